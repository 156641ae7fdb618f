"""Stored definitions under later DDL, on ShardForge and on PostgreSQL: see `compare`."""
