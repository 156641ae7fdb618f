"""DDL of types, domains, casts, collations and objects of text search."""
