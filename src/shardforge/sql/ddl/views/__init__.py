"""DDL of views, materialized views and rules."""
