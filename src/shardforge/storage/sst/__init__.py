"""RocksDB's sorted files, read and written in bulk."""
