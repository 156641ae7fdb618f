"""Stores one shard's Raft log on disk, as segments of checksummed records.

A replica appends to `log` and syncs it. `format` defines the on-disk format, and `index` tracks the location of each
entry. At start-up, `recovery` reads the files and distinguishes a torn tail from corruption. `salvage` rescues the
readable entries of a corrupt log if no other node has a copy.

Invariant: this is the only write-ahead log. It holds every entry after the last one that the engine has made durable.
"""
