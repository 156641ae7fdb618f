"""Logical replication between two databases of one cluster, over real connections."""
