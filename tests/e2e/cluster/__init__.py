"""Clusters of real processes: failover, partitions, and shards that split, merge and move."""
