"""Configures RocksDB instances, both intact and corrupt ones, and rebuilds a lost MANIFEST."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any, Final

import rocksdict

from shardforge.storage.engine import Compression
from shardforge.storage.files import OS_FILES, matching
from shardforge.storage.rocksdb.engine_folders import remove_logs
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.space import COMPACTED_FILES
from shardforge.storage.sst.writer import table_options

_MEGABYTE: Final = 1 << 20
_NON_DATA_FILES: Final = 10
"""RocksDB subtracts this from `max_open_files` for its non-data files."""
_BACKGROUND_JOBS_MAX: Final = 2
_INFO_LOGS_KEPT: Final = 2
_MEMTABLES_MAX: Final = 4
"""Number of memtables that may wait for a flush before RocksDB stalls all writers.

A higher number uses no more memory, because the memtable budget is shared.
"""
_ARENA_BLOCK_SIZE: Final = 64 << 10
"""A memtable's allocation unit, which even a nearly empty shard takes from the shared memory. The default is 1 MB."""
_TOMBSTONE_WINDOW: Final = 50_000
"""A file is compacted immediately if this many consecutive keys are nearly all tombstones, which slow every scan."""
_FIRST_LEVEL_FILES: Final = 4
MANIFEST_BYTES: Final = 64 << 10
"""RocksDB starts a new manifest at this size.

Opening a mirror (a secondary instance) holds the GIL for a time that is quadratic in the manifest's size.
"""
_WAL_PREALLOCATION: Final = 64 << 10
"""The space that RocksDB preallocates for its WAL at a time.

It is set through `max_total_wal_size`, which has no other effect when there is only one column family.
"""
_NEVER: Final = 1 << 20

PROPERTIES: Final = {
    "keys_estimate": "rocksdb.estimate-num-keys",
    "sst_bytes": "rocksdb.live-sst-files-size",
    "live_data_bytes": "rocksdb.estimate-live-data-size",
    "memtable_bytes": "rocksdb.cur-size-all-mem-tables",
    "table_reader_bytes": "rocksdb.estimate-table-readers-mem",
    "block_cache_bytes": "rocksdb.block-cache-usage",
    "block_cache_capacity_bytes": "rocksdb.block-cache-capacity",
    "block_cache_pinned_bytes": "rocksdb.block-cache-pinned-usage",
    "pending_compaction_bytes": "rocksdb.estimate-pending-compaction-bytes",
    "running_flushes": "rocksdb.num-running-flushes",
    "running_compactions": "rocksdb.num-running-compactions",
    "level0_files": "rocksdb.num-files-at-level0",
    "background_errors": "rocksdb.background-errors",
    "snapshots": "rocksdb.num-snapshots",
}
"""The RocksDB properties that are exported as metrics, by metric name."""


def _compression(name: Compression) -> Any:
    kinds = rocksdict.DBCompressionType
    return {"none": kinds.none, "lz4": kinds.lz4, "zstd": kinds.zstd, "snappy": kinds.snappy}[name]()


def _reading_options(shared: SharedMemory) -> rocksdict.Options:
    table = table_options()
    table.set_block_cache(shared.cache)
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table)
    options.set_arena_block_size(_ARENA_BLOCK_SIZE)
    options.set_keep_log_file_num(_INFO_LOGS_KEPT)
    options.set_max_log_file_size(_MEGABYTE)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def mirror_options(shared: SharedMemory) -> rocksdict.Options:
    """Return the options of a secondary instance."""
    options = _reading_options(shared)
    options.set_max_open_files(-1)  # the primary may delete files at any time
    options.set_max_file_opening_threads(1)  # otherwise each catch-up starts fifteen threads
    return options


def options_of(
    shared: SharedMemory,
    write_buffer_size: int,
    compression: Compression,
    file_size: int,
    open_files: int,
    *,
    damaged: bool,
) -> rocksdict.Options:
    """Return the options of one shard's instance.

    With `damaged`, the instance opens despite unreadable files, fails only when they are accessed, and runs no
    compactions.
    """
    options = _reading_options(shared)
    options.create_if_missing(True)
    options.set_write_buffer_manager(shared.write_buffers)
    options.set_write_buffer_size(write_buffer_size)
    options.set_max_write_buffer_number(_MEMTABLES_MAX)
    options.set_max_total_wal_size(_WAL_PREALLOCATION)
    options.set_compression_type(_compression(compression))
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_target_file_size_base(file_size)
    options.set_max_bytes_for_level_base(_FIRST_LEVEL_FILES * file_size)
    options.set_max_compaction_bytes(COMPACTED_FILES * file_size)
    options.set_max_manifest_file_size(MANIFEST_BYTES)
    options.set_manifest_preallocation_size(2 * MANIFEST_BYTES)
    # RocksDB's own write stalls hold the GIL, and make every flush wait for a compaction; see `rocksdb.waits`.
    options.set_level_zero_slowdown_writes_trigger(_NEVER)
    options.set_level_zero_stop_writes_trigger(_NEVER)
    options.set_soft_pending_compaction_bytes_limit(0)
    options.set_hard_pending_compaction_bytes_limit(0)
    options.set_max_open_files(open_files + _NON_DATA_FILES)
    options.set_table_cache_num_shard_bits(1)  # the default of 64 partitions evicts when just five files share one
    options.set_max_background_jobs(_BACKGROUND_JOBS_MAX)
    options.set_avoid_unnecessary_blocking_io(True)  # otherwise the last reader deletes old files on the event loop
    options.add_compact_on_deletion_collector_factory(_TOMBSTONE_WINDOW, _TOMBSTONE_WINDOW * 9 // 10, 0.0)
    options.set_paranoid_checks(not damaged)
    options.set_disable_auto_compactions(damaged)
    return options


def make_manifest(folder: Path) -> list[str]:
    """Rebuild a database from the data files in a directory. Return the names of those omitted as corrupt.

    Raises RocksDB's errors unchanged.
    """
    remove_logs(folder)
    before = {file.name for file in matching(OS_FILES, folder, "*.sst")}
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table_options())
    rocksdict.Rdict.repair(str(folder), options)
    return sorted(before & {file.name for file in matching(OS_FILES, folder / "lost", "*.sst")})


def read_only(folder: Path) -> closing[rocksdict.Rdict]:
    """Open a database that has no writer. The open-file limit keeps RocksDB from opening all its files up front."""
    options = rocksdict.Options(raw_mode=True)
    options.set_max_open_files(32)
    return closing(rocksdict.Rdict(str(folder), options, {"default": options}, rocksdict.AccessType.read_only()))


def files_of(folder: Path) -> list[tuple[Path, bytes, bytes]]:
    """Return the data files of a database that has no writer, each with its first and last key."""
    with read_only(folder) as database:
        return live_files(database, folder)


def live_files(database: rocksdict.Rdict, folder: Path) -> list[tuple[Path, bytes, bytes]]:
    """Like `files_of`, for an open database."""
    return [(folder / file["name"].lstrip("/"), file["start_key"], file["end_key"]) for file in database.live_files()]


def until(end: bytes) -> rocksdict.ReadOptions:
    """Return the options for an iterator with the exclusive upper bound `end`."""
    options = rocksdict.ReadOptions()
    options.set_iterate_upper_bound(end)
    return options
