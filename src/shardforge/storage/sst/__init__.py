"""Reads and writes RocksDB's sorted files (SST files) in bulk, for loads, index builds and long scans.

`writer` builds files outside the engine, which then ingests them whole. `reader` reads many blocks of a file at once,
and `pairs` converts them to columns. `long_scans` reads a span of an engine's checkpoint that way where it is faster,
and through RocksDB otherwise. `newest` records the newest timestamp of each file, for incremental backups.
"""
