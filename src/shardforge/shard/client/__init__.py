"""Routes a key to its shard's leader and sends calls to that leader.

router        maps a key or span to its shard
client        keeps a handle for each shard, through which calls reach its leader
local_access  the direct interface to a leader in the same process
"""
