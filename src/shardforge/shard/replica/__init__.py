"""A replica is one node's copy of a shard."""
