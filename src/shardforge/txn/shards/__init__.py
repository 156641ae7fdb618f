"""This package holds what the controller keeps in the meta shard.

`shardmap` gives the stored form of the map of shards. `controller_rows` reads and writes the controller's rows.

Invariant: a former controller changes no row after its successor has read it.
"""
