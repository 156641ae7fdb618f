"""DDL of roles, privileges, ownership and policies."""
