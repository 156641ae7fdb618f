"""Reads what has changed in an engine since a timestamp, using the cheapest method that is available:

    notes   Seek to the keys listed in the change notes (`change_notes`), if these go back far enough.
    files   In a checkpoint, skip the files that contain no later version (`sst.newest`).
    scan    Read everything that neither of these rules out.

Invariant: the reader finds every later version that the engine had when the reader was created, and still has. Only a
shard's leader knows whether any have been garbage collected (`shard/leader/changes.py`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import yield_point
from shardforge.storage import mvcc
from shardforge.storage.change_notes import Changed, ChangeNotes
from shardforge.storage.engine import Engine, Pair

if TYPE_CHECKING:
    from shardforge.storage.rocksdb.checkpoints import Copy
    from shardforge.storage.sst.pairs import Pairs

SPANS_MAX: Final = limits.declare(__name__, "SPANS_MAX", 64, small=2)
"""Up to this many changed spans are read directly from the files. For more, RocksDB's seeks are faster."""
LOOKED_MAX: Final = limits.declare(__name__, "LOOKED_MAX", 50_000, small=40)
"""`versions` returns after examining this many pairs, however few of them are new."""

_end_of: Final = itemgetter(1)


class ChangeReader:
    """Reads the changes after one timestamp. Its methods, including the constructor, may yield."""

    def __init__(self, engine: Engine, notes: ChangeNotes, after: int) -> None:
        self._engine = engine
        self._after = after
        self._notes = notes
        self._changed = notes.changed_spans(after, b"")
        self.uses = 0
        """The number of calls to `pairs`."""

    def _changed_from(self, key: bytes) -> Changed:
        """Return the changed spans at and after a user key."""
        changed = self._changed
        if not changed.start <= key < changed.end:
            changed = self._changed = self._notes.changed_spans(self._after, key)
        return changed

    def pairs(self, start: bytes, end: bytes, *, stubs: bool = False) -> Iterator[Pair]:
        """Scan the engine's versions or deletion records in [start, end). Unchanged keys may be omitted."""
        engine, kind = self._engine, start[:1]
        scan = engine.scan_stubs if stubs else engine.scan
        self.uses += 1
        end = min(end, kind + b"\xff")
        while start < end:
            _, known_until, spans = self._changed_from(start[1:])
            at = bisect_right(spans, start[1:], key=_end_of)
            if at == len(spans) or spans[at][0] >= known_until:
                start = kind + known_until
                continue
            if kind + spans[at][0] >= end:
                return
            low, high = max(start, kind + spans[at][0]), min(end, kind + spans[at][1])
            start, is_empty = high, True
            for pair in scan(low, high):
                is_empty = False
                yield pair
            if is_empty and start < end:  # few keys have deletion records, so one seek skips many spans
                following = engine.first_stub(start, end)
                start = end if following is None else following[0]
            yield_point()

    def versions(
        self, start: bytes, end: bytes, until: int, count_max: int
    ) -> tuple[list[tuple[bytes, Timestamp]], bytes]:
        """Return the keys and timestamps of the first changes in a span of user keys, and the key to resume from.

        The resume key is empty at the end. All versions of one key are returned together, even beyond `count_max`.
        """
        found: list[tuple[bytes, Timestamp]] = []
        newest, oldest = mvcc.newest_suffix(until), mvcc.newest_suffix(self._after)
        last = b""
        for examined, (engine_key, _) in enumerate(self.pairs(*mvcc.history_span(start, end), stubs=True)):
            if not examined % mvcc.LOOKED_AT_ONCE:
                yield_point()
            key = mvcc.key_of(engine_key)
            if not start <= key < end:
                continue
            if last and key != last and (len(found) >= count_max or examined >= LOOKED_MAX):
                return found, key
            last = key
            if newest <= engine_key[-8:] < oldest:
                found.append((key, Timestamp(mvcc.time_of(engine_key, b""))))
        return found, b""

    def columns(self, checkpoint: Copy, start: bytes, end: bytes, size: int) -> Iterator[Pairs]:
        """Like `pairs`, but read a checkpoint's versions as columns.

        Older versions may be returned too. Only those written after the reader's timestamp are guaranteed correct.
        """
        # Imported here because it loads pyarrow, which only worker processes should do.
        from shardforge.storage.sst.long_scans import in_columns, pairs_between

        _, known_until, spans = self._changed_from(start[1:])
        if len(spans) > SPANS_MAX or known_until < min(end[1:], b"\xff"):
            yield from in_columns(self.pairs(start, end), size)
            return
        for span in spans:
            low, high = mvcc.versions_of(*span)
            if max(low, start) < min(high, end):
                yield from pairs_between(checkpoint, max(low, start), min(high, end), size, self._after)
