"""This package keeps one shard's Raft log on disk, as segments of checksummed records.

A replica appends to `log` and syncs it. `format` defines the bytes, and `index` knows where each entry is. At start,
`recovery` reads the files and tells a torn tail from damage. `remains` salvages a damaged log that no other node has.

Invariant: this is the only write-ahead log. It holds every entry after the one that the engine has made durable.
"""
