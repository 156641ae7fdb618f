"""This package keeps the map of shards, and lets transactions go on while it changes.

`shardmap` stores the map as rows of the meta shard, and `maprows` writes them in ordinary transactions. `attach` begins
a leader term in a shard. The controller calls `split` and `merge`, and `leader_change` follows a shard to its new
leader.

Invariant: no commit begins in a span while its shard is being split (`fences`).
"""
