"""Random combinations of SQL's features, run on ShardForge and on PostgreSQL: see `compare`."""
