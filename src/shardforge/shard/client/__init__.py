"""This package finds the leader of any key, and calls it.

router      finds the shard of a key or span
client      a handle for each shard, through which calls reach its leader
"""
