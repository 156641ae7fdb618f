"""How RocksDB's instances are set up, whole ones and those whose files are damaged, and how a lost MANIFEST is made."""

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
_NOT_FOR_DATA: Final = 10
"""RocksDB takes this many off `max_open_files` for its other files."""
_BACKGROUND_JOBS_MAX: Final = 2
_INFO_LOGS_KEPT: Final = 2
_MEMTABLES_MAX: Final = 4
"""This many memtables may wait for their flush before RocksDB stops all writers.

More take no more memory: that is shared.
"""
_ARENA_BLOCK_SIZE: Final = 64 << 10
"""A shard of a few rows takes this much of the shared memory, where RocksDB's default is 1 MB."""
_REMOVED_WINDOW: Final = 50_000
"""A file with this many keys in a row, nearly all removed, is compacted at once: every scan would step over them."""
_FIRST_LEVEL_FILES: Final = 4
_MANIFEST_BYTES: Final = 64 << 10
"""RocksDB then begins another. Opening a mirror holds the interpreter for a time that grows with the square of this."""
_LOG_AHEAD: Final = 64 << 10
"""The room that RocksDB reserves for its log at a time. With one column family, the limit has no other effect."""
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
"""The RocksDB properties that are metrics, by the metrics' names."""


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
    """The options of a secondary instance."""
    options = _reading_options(shared)
    options.set_max_open_files(-1)  # the primary removes files without asking
    options.set_max_file_opening_threads(1)  # or each catch-up starts fifteen threads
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
    """The options of one shard's instance.

    `damaged`: it opens though files cannot be read, which fails when they are asked for, and it rewrites none.
    """
    options = _reading_options(shared)
    options.create_if_missing(True)
    options.set_write_buffer_manager(shared.write_buffers)
    options.set_write_buffer_size(write_buffer_size)
    options.set_max_write_buffer_number(_MEMTABLES_MAX)
    options.set_max_total_wal_size(_LOG_AHEAD)
    options.set_compression_type(_compression(compression))
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_target_file_size_base(file_size)
    options.set_max_bytes_for_level_base(_FIRST_LEVEL_FILES * file_size)
    options.set_max_compaction_bytes(COMPACTED_FILES * file_size)
    options.set_max_manifest_file_size(_MANIFEST_BYTES)
    options.set_manifest_preallocation_size(2 * _MANIFEST_BYTES)
    # RocksDB's own brakes hold the interpreter, and make every flush wait for a compaction: see `rocksdb.waits`.
    options.set_level_zero_slowdown_writes_trigger(_NEVER)
    options.set_level_zero_stop_writes_trigger(_NEVER)
    options.set_soft_pending_compaction_bytes_limit(0)
    options.set_hard_pending_compaction_bytes_limit(0)
    options.set_max_open_files(open_files + _NOT_FOR_DATA)
    options.set_table_cache_num_shard_bits(1)  # in the default 64 parts, a file is closed when five fall into one
    options.set_max_background_jobs(_BACKGROUND_JOBS_MAX)
    options.set_avoid_unnecessary_blocking_io(True)  # else the last reader of old files removes them, on the event loop
    options.add_compact_on_deletion_collector_factory(_REMOVED_WINDOW, _REMOVED_WINDOW * 9 // 10, 0.0)
    options.set_paranoid_checks(not damaged)
    options.set_disable_auto_compactions(damaged)
    return options


def make_manifest(folder: Path) -> list[str]:
    """Make a database of the data files in a folder; the names of those that it lacks, as they are damaged.

    Raises whatever RocksDB says.
    """
    remove_logs(folder)
    before = {file.name for file in matching(OS_FILES, folder, "*.sst")}
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table_options())
    rocksdict.Rdict.repair(str(folder), options)
    return sorted(before & {file.name for file in matching(OS_FILES, folder / "lost", "*.sst")})


def read_only(folder: Path) -> closing[rocksdict.Rdict]:
    """Open a database that nobody writes to. With a limit of open files, RocksDB does not open them all at once."""
    options = rocksdict.Options(raw_mode=True)
    options.set_max_open_files(32)
    return closing(rocksdict.Rdict(str(folder), options, {"default": options}, rocksdict.AccessType.read_only()))


def files_of(folder: Path) -> list[tuple[Path, bytes, bytes]]:
    """The data files of a database that nobody writes to, with the first and the last key of each."""
    with read_only(folder) as database:
        return live_files(database, folder)


def live_files(database: rocksdict.Rdict, folder: Path) -> list[tuple[Path, bytes, bytes]]:
    """The same of a database that is open."""
    return [(folder / file["name"].lstrip("/"), file["start_key"], file["end_key"]) for file in database.live_files()]


def until(end: bytes) -> rocksdict.ReadOptions:
    """Options of an iterator that need not look at or past `end`."""
    options = rocksdict.ReadOptions()
    options.set_iterate_upper_bound(end)
    return options
