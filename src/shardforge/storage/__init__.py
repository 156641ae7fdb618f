"""Provides ordered key-value storage, and the write-ahead log that makes it durable. It is independent of SQL and Raft.

A replica has one `Engine` and one log, and calls both synchronously. `mvcc` stores row versions as key-value pairs in
the engine.

    engine      the engine interface: get, scan, write a batch, snapshot, flush, checkpoint
    engines     the interface that opens engines by their directories
    files       the file system interface, and its real implementation
    memory      an in-memory engine, which can simulate the loss of unflushed writes
    rocksdb/    the RocksDB engine, with one instance per shard
    mvcc        versions, intents, commit records and the applied index within one engine
    changes     reads what has changed since a timestamp
    neighbours  reads many versions or intents with adjacent keys
    rows/       encodes a row's columns as bytes, by schema version
    sst/        reads and writes RocksDB's sorted files in bulk
    wal/        one shard's Raft log, as segments of checksummed records
    layout      the data directory: file names, identity files and the lock
    side_files  reads files outside the data directory, on threads that are allowed to hang
    spill       anonymous temporary files, for data that does not fit in memory

Invariants: an engine has no write-ahead log of its own. After a crash it holds an earlier state at a known applied
index, and the entries after that index are in `wal`. Each batch is atomic.
"""
