"""Stores the state of the controller, the process that leads the meta shard and manages the cluster's shards.

`shardmap` defines the stored form of the shard map. `controller_rows` reads and writes the controller's rows in the
meta shard.

Invariant: a former controller changes no row after its successor has read it.
"""
