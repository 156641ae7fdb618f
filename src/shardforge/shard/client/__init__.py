"""This package finds the leader of any key, and calls it.

router      finds the shard of a key or span
client      has a handle for each shard, through which calls reach its leader
door        says what a handle knows of a leader in its own process
"""
