"""DDL of tables, their partitions and their inheritance."""
