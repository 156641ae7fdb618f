"""This package does the part of DDL that reads all rows of a table: index builds, constraint checks and rewrites.

`by_rows` works row by row in the node. `by_workers` and `checks` hand whole columns to a worker process (`sql.bulk`),
and `questions` evaluates what the worker cannot. `rewrite` copies a table into new storage, `conversion` says what
becomes of each row, and `catchup` applies what others commit meanwhile. `writer` writes the new keys.

Invariant: new keys are written under a marker, by which they are removed if the statement fails.
"""
