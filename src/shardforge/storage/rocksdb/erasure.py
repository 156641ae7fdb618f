"""Removes deleted keys and their values from all files of a RocksDB instance, while it stays open.

A deleted value stays in a file until a compaction merges it with its tombstone. The MANIFEST lists the first and last
key of files that are long gone, and the info log quotes the bounds of manual compactions.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import rocksdict

from shardforge.ids import Bounds
from shardforge.storage.files import OS_FILES, matching
from shardforge.storage.rocksdb.large_values import AHEAD, AHEAD_END, STUBS, STUBS_END, pieces_span
from shardforge.storage.rocksdb.options import MANIFEST_BYTES
from shardforge.storage.space import COMPACTED_FILES

_VERSIONS: Final = b"v"
_BOOKKEEPING: Final = ((b"", _VERSIONS), (STUBS, STUBS_END), (AHEAD, AHEAD_END))
"""The spans of everything except versions. They are small, and many of their keys and values quote rows."""
PADDING: Final = bytes(MANIFEST_BYTES)
"""A key that is never stored. It is the first key of any file with its tombstone, and so fills the MANIFEST."""


def erase_in_steps(
    database: rocksdict.Rdict,
    folder: Path,
    spans: Sequence[Bounds],
    compact: Callable[[bytes, bytes, bool], None],
    pad: Callable[[], None],
) -> Iterator[bool]:
    """Implement `Engine.erase_in_steps` for a flushed instance. Raises OSError, and RocksDB's errors unchanged.

    `compact` takes a span, and whether to rewrite its files in the last level too. `pad` deletes `PADDING` and flushes.
    """
    spans = [*_BOOKKEEPING, *spans]
    for start, end in _in_parts(spans, _last_level(database)):
        compact(start, end, False)
        yield False
    # RocksDB moves a file down unchanged if nothing lies below it, with its tombstones, which are keys.
    spans += [pieces_span(start, end) for start, end in spans]
    for file in _last_level(database):
        first, last = file["start_key"], file["end_key"]
        if (file["num_deletions"] or first < _VERSIONS) and any(first < end and start <= last for start, end in spans):
            compact(first, first, True)
            yield False
    old = _names(folder, "MANIFEST-*")
    while old & _names(folder, "MANIFEST-*"):  # RocksDB cannot be asked for a new one, but replaces one that is full
        pad()
        compact(b"", PADDING, True)
        yield False
    old = _names(folder, "*.sst") - _live(database)
    while old := (old & _names(folder, "*.sst")) - _live(database):
        yield True  # iterators, which our snapshots are too, keep the replaced files alive
    _empty_info_logs(folder)


def _last_level(database: rocksdict.Rdict) -> list[Mapping[str, Any]]:
    files = database.live_files()
    level = max((file["level"] for file in files), default=0)
    return [file for file in files if file["level"] == level]


def _in_parts(spans: Sequence[Bounds], files: Sequence[Mapping[str, Any]]) -> Iterator[Bounds]:
    """Divide the spans between files, because a replica cannot be closed during a compaction."""
    cuts = sorted(file["start_key"] for file in files)[COMPACTED_FILES::COMPACTED_FILES]
    for start, end in spans:
        yield from pairwise([start, *(cut for cut in cuts if start < cut < end), end])


def _live(database: rocksdict.Rdict) -> set[str]:
    return {file["name"].lstrip("/") for file in database.live_files()}


def _names(folder: Path, pattern: str) -> set[str]:
    return {path.name for path in matching(OS_FILES, folder, pattern)}


def _empty_info_logs(folder: Path) -> None:
    """Remove the old info logs, and truncate the current one, which RocksDB keeps open."""
    for path in matching(OS_FILES, folder, "LOG.old.*"):
        path.unlink(missing_ok=True)
    with suppress(FileNotFoundError):
        os.truncate(folder / "LOG", 0)
