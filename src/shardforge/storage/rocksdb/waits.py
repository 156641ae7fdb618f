"""Calls of rocksdict that would wait for RocksDB's background work with the interpreter held, or on the event loop.

All instances of a process share one thread for compactions. So such a wait lasts as long as any shard's compaction.
"""

from __future__ import annotations

import contextlib
import math
import time
from pathlib import Path
from typing import Final

import rocksdict

LEVEL0_FILES_MAX: Final = 20
"""From this many files in level 0 on, writes are slowed down until compactions have caught up."""
_SLOWED_RATE_MAX: Final = 32 << 20
_SLOWED_RATE_MIN: Final = 4 << 20
"""The lowest rate of slowed writes. At it, the largest entry of ordinary writes waits for half a second."""
_STALLED: Final = "Write stall"
"""RocksDB says so instead of making a writer wait."""
_POLL_SECONDS: Final = 0.002
_NEEDS_FLUSH: Final = "requires flush"


def rate_at(level0_files: int) -> float:
    """The bytes a second that an instance may be written at. Four more files halve the rate."""
    if level0_files < LEVEL0_FILES_MAX:
        return math.inf
    return max(_SLOWED_RATE_MIN, _SLOWED_RATE_MAX * math.pow(0.5, (level0_files - LEVEL0_FILES_MAX) / 4))


def write_rate(database: rocksdict.Rdict) -> float:
    """The bytes a second that can be written now without a wait inside RocksDB."""
    figure = database.property_int_value
    if figure("rocksdb.is-write-stopped"):
        return 0.0
    return figure("rocksdb.actual-delayed-write-rate") or rate_at(figure("rocksdb.num-files-at-level0") or 0)


def try_writing(database: rocksdict.Rdict) -> None:
    """Write nothing, without waiting. Raises the failure in the background that has stopped the instance, if any."""
    options = rocksdict.WriteOptions()
    options.disable_wal = options.no_slowdown = True  # type: ignore[assignment, method-assign]
    try:
        database.write(rocksdict.WriteBatch(raw_mode=True), options)
    except Exception as error:
        if _STALLED not in str(error):
            raise


def begin_flush(database: rocksdict.Rdict) -> None:
    """Have the memtable written behind the caller's back, unless the caller would have to wait for that to begin."""
    with contextlib.suppress(Exception):  # the shard's own next flush says so
        if not database.property_int_value("rocksdb.num-immutable-mem-table"):
            database.flush(wait=False)


def link(database: rocksdict.Rdict, path: Path) -> None:
    """Move a synced table into the database. Blocks, but holds the interpreter only while MANIFEST is written."""
    options = rocksdict.IngestExternalFileOptions()
    options.set_move_files(True)
    options.set_allow_blocking_flush(False)
    try:
        database.ingest_external_file([str(path)], options)
    except Exception as error:
        if _NEEDS_FLUSH not in str(error):
            raise
        database.flush(wait=True)
        options.set_allow_blocking_flush(True)  # for the little that another thread may have written since
        database.ingest_external_file([str(path)], options)


def stop_background(database: rocksdict.Rdict) -> None:
    """Flush, and end the instance's flushes and compactions for good. Blocks."""
    with contextlib.suppress(Exception):  # the shard's log has what could not be flushed
        database.flush(wait=True)
    database.cancel_all_background(False)
    figure = database.property_int_value
    while figure("rocksdb.num-running-compactions") or figure("rocksdb.num-running-flushes"):
        time.sleep(_POLL_SECONDS)


def close(database: rocksdict.Rdict) -> None:
    """Flush and close. If readers keep the instance alive, it may still remove obsolete files. Blocks."""
    stop_background(database)
    with contextlib.suppress(Exception):  # it is closed, and says that it could not flush again
        database.close()
