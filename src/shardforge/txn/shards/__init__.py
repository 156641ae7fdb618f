"""Stores the controller's state in the meta shard.

`shardmap` defines the stored form of the shard map. `controller_rows` reads and writes the controller's rows.

Invariant: a former controller changes no row after its successor has read it.
"""
