"""Logical replication with real PostgreSQL servers and their clients."""
