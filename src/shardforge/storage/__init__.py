"""This package stores bytes in key order, and the log that makes them durable. It knows neither SQL nor Raft.

A replica has one `Engine` and one log, and calls both synchronously. `mvcc` lays versions over the engine's pairs.

    engine      the port: get, scan, write a batch, snapshot, flush, checkpoint
    engines     the port that opens engines by their folders
    files       the port for files, and the real ones
    memory      an engine in a sorted map, which can lose what was not flushed
    rocksdb/    an engine in RocksDB, one instance for each shard
    mvcc        versions, intents, records and the applied index inside one engine
    changes     reads what has changed since a timestamp
    neighbours  reads many versions or intents that lie side by side
    rows/       a row's columns as bytes, by schema version
    sst/        RocksDB's sorted files, read and written in bulk
    wal/        one shard's Raft log: segments of checksummed records
    layout      the data directory: names, identity files, the lock
    side_files  reads files outside the data directory, on threads that may hang
    spill       files without a name, for what does not fit into memory

Invariants: an engine never logs. After a crash it holds an earlier state at a known applied index, and the entries
after that index are in `wal`. A batch is there whole or not at all.
"""
