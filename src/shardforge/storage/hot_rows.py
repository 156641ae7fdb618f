"""Caches where reverse scans have found rows with many versions, so that later scans can seek instead of stepping.

Versions are stored newest first, so a backward step enters a row at its oldest version and must pass all the others.
Even after garbage collection, thousands of engine tombstones can remain there until a compaction.

Invariant: an entry is only a hint, which a scan verifies before using it, so writes never need to invalidate entries.

PURE.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits

ROWS_MAX: Final = limits.declare(__name__, "ROWS_MAX", 1024, small=4)
USES_MAX: Final = limits.declare(__name__, "USES_MAX", 500, small=3)
"""An entry expires after this many uses, because stepping is faster once a row is no longer hot."""
_KEY_BYTES_MAX: Final = 256


class HotRows:
    """The hot rows of one shard, keyed by the position from which a scan reached them."""

    def __init__(self) -> None:
        self._entries: dict[bytes, tuple[bytes, int]] = {}

    def note(self, key: bytes, end: bytes) -> None:
        """Record that the last key before `end` has many versions."""
        if len(self._entries) >= ROWS_MAX:
            self._entries = {}
        if max(len(key), len(end)) <= _KEY_BYTES_MAX:
            self._entries[end] = key, USES_MAX

    def before(self, end: bytes) -> bytes | None:
        """Return the hot row that was the last key before `end`, if one is recorded."""
        found = self._entries.get(end) if self._entries else None
        if found is None:
            return None
        key, uses = found
        if uses > 1:
            self._entries[end] = key, uses - 1
        else:
            del self._entries[end]
        return key

    def forget(self, end: bytes) -> None:
        """Drop an entry that turned out to be useless."""
        self._entries.pop(end, None)
