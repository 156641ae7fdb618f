"""This package creates, rebuilds and drops indexes, exclusion constraints and extended statistics.

`ddl.dispatch` calls `create_index`, `drop_index`, `reindex` and `statistics`, and `ddl.backfill` writes the entries.
`concurrently` has the steps by which an index is built or dropped while clients write, each a transaction of its own.
REINDEX writes the entries under a new number, and then removes the old ones.
`libraries` finds out which library ICU has made older keys, and `bounds` makes those of partitions anew.
"""
