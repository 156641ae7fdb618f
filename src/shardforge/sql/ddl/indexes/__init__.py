"""DDL of indexes and extended statistics."""
