"""Rows in bulk: files for the storage engine made from whole columns, in a process of its own.

    lines     what a client sends in a COPY, cut into blocks; texts: a block as columns. What PostgreSQL may read
              otherwise is refused
    entries   the keys of many rows in an index
    runs      sorted files of versions; seen: whether a unique key is there twice
    jobs      what a worker does: loading, and copying what is stored into other indexes or another layout
    encoding  or only making rows, which a session writes
    workers   processes that do it, and the same in place

Whoever has such work (`session.copy.bulk`, `ddl.backfill.by_workers`) gives it to a worker, and sends the files that
come back through the logs of the shards (`txn.bulk.ingest`). The event loop does no work a row.
"""
