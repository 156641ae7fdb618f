"""Avoids the rocksdict calls that would wait for RocksDB's background work while holding the GIL or the event loop.

All instances of a process share one compaction thread, so such a wait can last as long as any shard's compaction. This
module provides variants that do not wait that way. It also computes the rate to which callers must throttle their
writes, since RocksDB's own write stalls would hold the GIL.
"""

from __future__ import annotations

import contextlib
import math
import time
from pathlib import Path
from typing import Final

import rocksdict

LEVEL0_FILES_MAX: Final = 20
"""With this many files in level 0, writes are throttled until compactions have caught up."""
_SLOWED_RATE_MAX: Final = 32 << 20
_SLOWED_RATE_MIN: Final = 4 << 20
"""The lowest throttled write rate. At this rate, the largest log entry of normal writes waits half a second."""
_STALLED: Final = "Write stall"
"""RocksDB's error for a write with `no_slowdown` that would have to wait."""
_POLL_SECONDS: Final = 0.002
_NEEDS_FLUSH: Final = "requires flush"


def rate_at(level0_files: int) -> float:
    """Return the allowed write rate in bytes per second. It halves with every four more files in level 0."""
    if level0_files < LEVEL0_FILES_MAX:
        return math.inf
    return max(_SLOWED_RATE_MIN, _SLOWED_RATE_MAX * math.pow(0.5, (level0_files - LEVEL0_FILES_MAX) / 4))


def write_rate(database: rocksdict.Rdict) -> float:
    """Return the bytes per second that can currently be written without stalling inside RocksDB."""
    figure = database.property_int_value
    if figure("rocksdb.is-write-stopped"):
        return 0.0
    return figure("rocksdb.actual-delayed-write-rate") or rate_at(figure("rocksdb.num-files-at-level0") or 0)


def try_writing(database: rocksdict.Rdict) -> None:
    """Probe with an empty, non-blocking write. Raises the background error that has stopped the instance, if any."""
    options = rocksdict.WriteOptions()
    options.disable_wal = options.no_slowdown = True  # type: ignore[assignment, method-assign]
    try:
        database.write(rocksdict.WriteBatch(raw_mode=True), options)
    except Exception as error:
        if _STALLED not in str(error):
            raise


def begin_flush(database: rocksdict.Rdict) -> None:
    """Start a background flush, unless the caller would have to wait for it to start."""
    with contextlib.suppress(Exception):  # the shard's next explicit flush reports the error
        if not database.property_int_value("rocksdb.num-immutable-mem-table"):
            database.flush(wait=False)


def link(database: rocksdict.Rdict, path: Path) -> None:
    """Move a synced SST file into the database. Blocks, but holds the GIL only while the MANIFEST is written."""
    options = rocksdict.IngestExternalFileOptions()
    options.set_move_files(True)
    options.set_allow_blocking_flush(False)
    try:
        database.ingest_external_file([str(path)], options)
    except Exception as error:
        if _NEEDS_FLUSH not in str(error):
            raise
        database.flush(wait=True)
        options.set_allow_blocking_flush(True)  # another thread may have written a little since
        database.ingest_external_file([str(path)], options)


def stop_background(database: rocksdict.Rdict) -> None:
    """Flush, and then permanently stop the instance's flushes and compactions. Blocks."""
    with contextlib.suppress(Exception):  # the Raft log has whatever could not be flushed
        database.flush(wait=True)
    database.cancel_all_background(False)
    int_property = database.property_int_value
    while int_property("rocksdb.num-running-compactions") or int_property("rocksdb.num-running-flushes"):
        time.sleep(_POLL_SECONDS)


def close(database: rocksdict.Rdict) -> None:
    """Flush and close the instance. If readers keep it alive, it may still delete obsolete files. Blocks."""
    stop_background(database)
    with contextlib.suppress(Exception):  # it closes anyway, and only reports that it could not flush again
        database.close()
