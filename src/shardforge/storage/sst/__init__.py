"""This package reads and writes RocksDB's sorted files (SST files) in bulk, for loads, index builds and long scans.

`writer` makes files away from the engine, which then links them in whole. `reader` reads many blocks of a file at once,
and `pairs` turns them into columns. `long_scans` reads a span of an engine's checkpoint that way where it is quicker,
and through RocksDB otherwise. `newest` notes the newest timestamp of each file, for incremental backups.
"""
