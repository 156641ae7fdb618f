"""Remembers where backward scans have met rows with many versions, so that the next ones need no step backwards.

Such a step enters a row at its oldest version. After a sweep, thousands of removed keys lie there until a compaction.

Invariant: a note is only a guess, which a scan checks before it uses it. So no write has to correct one.
PURE.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits

ROWS_MAX: Final = limits.declare(__name__, "ROWS_MAX", 1024, small=4)
USES_MAX: Final = limits.declare(__name__, "USES_MAX", 500, small=3)
"""A note then ends, because steps are quicker for a row that has cooled down."""
_KEY_BYTES_MAX: Final = 256


class HotRows:
    """The hot rows of one shard, each by the place from which a scan came to it."""

    def __init__(self) -> None:
        self._notes: dict[bytes, tuple[bytes, int]] = {}

    def note(self, key: bytes, end: bytes) -> None:
        """Remember that the last key before `end` has many versions."""
        if len(self._notes) >= ROWS_MAX:
            self._notes = {}
        if max(len(key), len(end)) <= _KEY_BYTES_MAX:
            self._notes[end] = key, USES_MAX

    def before(self, end: bytes) -> bytes | None:
        """The hot row that was the last key before `end`."""
        found = self._notes.get(end) if self._notes else None
        if found is None:
            return None
        key, uses = found
        if uses > 1:
            self._notes[end] = key, uses - 1
        else:
            del self._notes[end]
        return key

    def forget(self, end: bytes) -> None:
        """The note was of no use."""
        self._notes.pop(end, None)
