"""Calls of rocksdict that would wait for RocksDB's background work with the interpreter held, or on the event loop.

All instances of a process share one thread for compactions. So such a wait lasts as long as any shard's compaction.
"""

from __future__ import annotations

import contextlib
import time
from pathlib import Path
from typing import Final

import rocksdict

_POLL_SECONDS: Final = 0.002
_NEEDS_FLUSH: Final = "requires flush"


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
