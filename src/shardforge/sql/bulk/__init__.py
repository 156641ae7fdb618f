"""Bulk processing in worker processes: builds storage engine files from rows, a column at a time.

    choice    decides whether a job runs in a worker, or row by row in the node
    lines     splits the data of a COPY into blocks
    texts     parses a block into columns, and declines what PostgreSQL may parse differently; `documents` parses jsonb
    tuples    does the same for the binary format, whose fields `framing` locates
    entries   encodes the index keys of many rows
    runs      writes sorted files of row versions; `seen` detects duplicate unique keys
    jobs      loads rows, or copies stored rows into other indexes or another layout
    checking  validates a constraint on stored rows
    formulas  serializes expressions for a worker; `evaluation` evaluates them on the `distinct` rows of a block
    columns   reads stored rows as Arrow columns, for the columnar copy
    paging    builds the pages of a backup
    sources   checkpoints engines, or fetches pages from other nodes; `stored` reads both in the worker
    amounts   requests row and byte counts from shard leaders
    encoding  only encodes rows, which a session then writes
    workers   runs the jobs in worker processes, or in the node's own process

The callers (`copy.bulk`, `ddl.backfill.by_workers`) give a job to a worker, and an `adder` ingests the resulting files
through the shards' logs (`txn.bulk.ingest`).

Invariant: with worker processes, the event loop processes only those rows whose expressions need a session.
"""
