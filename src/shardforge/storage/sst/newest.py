"""Records the newest timestamp in each SST file, so that an incremental backup can skip older files.

RocksDB's Python binding cannot collect this timestamp while a file is written. So the first backup that reads all
versions of a file stores the timestamp in an extended attribute of the file. Files are immutable, and all hard links
share the attribute, so it survives restarts and splits, and disappears with its file. If the attribute is missing, for
example because the file system has no extended attributes, the file is read.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from shardforge.ids import INFINITY
from shardforge.storage.rocksdb.checkpoints import CopiedFile
from shardforge.storage.rows.versions import timestamps_of
from shardforge.storage.sst.pairs import Pairs
from shardforge.storage.sst.reader import Table

_ATTRIBUTE: Final = "user.shardforge.newest"
_VERSIONS: Final = b"v"
_VERSIONS_END: Final = b"w"

log = logging.getLogger("shardforge.storage")


def versions_unless_older(file: CopiedFile, table: Table, start: bytes, end: bytes, after: int) -> Iterator[Pairs]:
    """Yield a file's entries in a span of versions, unless the file is known to have none later than `after`."""
    known = _recorded_newest(file.path)
    if known <= after:
        return
    newest = 0
    for pairs in table.pairs(start, end):
        newest = max(newest, int(timestamps_of(pairs.keys).max()))  # a deletion has its version's timestamp
        yield pairs
    if known == INFINITY and not _has_versions_outside(file, table, start, end):
        _note(file.path, newest)


def _has_versions_outside(file: CopiedFile, table: Table, start: bytes, end: bytes) -> bool:
    if _VERSIONS <= file.first < start or end <= file.last < _VERSIONS_END:
        return True
    before = file.first < start and next(table.pairs(_VERSIONS, start), None) is not None
    return before or (end <= file.last and next(table.pairs(end, _VERSIONS_END), None) is not None)


def _fingerprint(path: Path) -> bytes:
    """Return the file's size and modification time, which are stored with the timestamp to detect a stale attribute.

    Copying another file over this one would leave the attribute in place.
    """
    facts = path.stat()
    return b"%d %d " % (facts.st_size, facts.st_mtime_ns)


def _recorded_newest(path: Path) -> int:
    """Return the recorded timestamp, or INFINITY if there is none."""
    if sys.platform != "linux":
        return INFINITY
    try:
        note, contents = os.getxattr(path, _ATTRIBUTE), _fingerprint(path)
        return int(note[len(contents) :]) if note.startswith(contents) else INFINITY
    except OSError, ValueError:
        return INFINITY


def _note(path: Path, newest: int) -> None:
    if sys.platform == "linux":
        try:
            os.setxattr(path, _ATTRIBUTE, b"%b%d" % (_fingerprint(path), newest))
        except OSError as error:
            log.debug("could not record the newest timestamp of a file: %s", error)
