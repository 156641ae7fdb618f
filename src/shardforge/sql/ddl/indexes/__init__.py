"""Creates, rebuilds and drops indexes, exclusion constraints and extended statistics.

`ddl.dispatch` calls `create_index`, `drop_index`, `reindex` and `statistics`, and `ddl.backfill` writes the entries.
`concurrently` has the steps for building or dropping an index while clients write; each step is its own transaction.
REINDEX writes the entries under a new index number and then removes the old ones.

`libraries` detects which ICU version produced the collation keys of older indexes, and `bounds` re-encodes partition
bounds for the current version.
"""
