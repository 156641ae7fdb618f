"""This package makes files for the storage engine from whole columns of rows, in worker processes.

    choice    decides whether workers get a job, or the node does it row by row
    lines     cuts what a client sends in a COPY into blocks
    texts     reads a block as columns, and refuses what PostgreSQL may read otherwise; `documents` reads jsonb
    tuples    does the same for the binary format, whose fields `framing` finds
    entries   makes the keys of many rows in an index
    runs      writes sorted files of versions; `seen` finds a unique key that is there twice
    jobs      loads rows, or copies stored rows into other indexes or another layout
    checking  tests a constraint on stored rows
    formulas  carries expressions to a worker; `evaluation` computes them there, for the `distinct` rows of a block
    columns   reads stored rows as Arrow columns, for the columnar copy
    paging    makes the pages of a backup
    sources   copies engines, or fetches pages from other nodes; `stored` reads both in the worker
    amounts   asks the leaders of shards how many rows and bytes they have
    encoding  only makes rows, which a session then writes
    workers   runs the jobs in processes, or in place

The callers (`copy.bulk`, `ddl.backfill.by_workers`) give a job to a worker, and an `adder` sends its files
through the logs of the shards (`txn.bulk.ingest`).

Invariant: with worker processes, the event loop works only for rows whose expressions need a session.
"""
