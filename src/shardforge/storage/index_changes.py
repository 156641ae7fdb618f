"""Finds out whether a colocated index has changed, without stepping over the versions of other indexes. PURE.

A vacancy can be skipped here too: it has no row for any reader from the snapshot on, so all of them see the same.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.encoding.colocated_indexes import ColocatedIndex
from shardforge.ids import Bounds
from shardforge.storage import mvcc
from shardforge.storage.engine import Readable, Walk
from shardforge.storage.gaps import Gaps
from shardforge.storage.vacancy_search import VacancySearch

MOVES_MAX: Final = limits.declare(__name__, "MOVES_MAX", 256, small=2)
"""A step ends after about this many seeks and iterator steps, which take a millisecond or two."""


class ChangeSearch:
    """Searches a span for a version of one index with after < timestamp <= until. It must be closed."""

    def __init__(
        self, engine: Readable, gaps: Gaps, index: ColocatedIndex, span: Bounds, after: int, until: int
    ) -> None:
        self.found = False
        self.moves = 0
        """The seeks and iterator steps so far."""
        self._gaps = gaps
        self._index = index
        self._start, self._end = span
        self._after, self._until = after, until
        low, self._high = mvcc.history_span(self._start, self._end)
        self._vacancies = VacancySearch(index, after)
        self._missed_from = self._start
        walk = engine.walk(self._high, thorough=True)
        walk.seek(low, self._high, False)
        self._walk: Walk | None = walk

    def step(self) -> bool:
        """Continue the search, and return whether it needs another step. Raises StorageError."""
        assert self._walk is not None, "it is open"
        before = self.moves
        has_more = self._advance(self._walk, before + MOVES_MAX)
        self._walk.end_read(self.moves - before)
        return has_more

    def _advance(self, walk: Walk, limit: int) -> bool:
        while self.moves < limit:
            self.moves += 1
            engine_key: bytes | None = walk.key()
            if engine_key is None or engine_key >= self._high:
                self.found = engine_key is None and walk.gave_up()  # this raises if corruption has stopped it
                return False
            key = mvcc.key_of(engine_key)
            bound = self._index.onward(key)
            if bound is not None:
                if not self._skip(walk, key, bound):
                    return False
            elif self._start <= key < self._end and self._after < mvcc.time_of(engine_key, b"") <= self._until:
                self.found = True
                return False
            else:
                self._vacancies.misses, self._missed_from = 0, key
                walk.next()
        return True

    def _skip(self, walk: Walk, key: bytes, bound: bytes) -> bool:
        """Seek from another index's key to `bound`, or past the vacancies there. Return False at the span's end."""
        vacancies = self._vacancies
        vacancies.misses += 1
        bound = vacancies.skip(walk, self._gaps, bound, self._end, self._missed_from, MOVES_MAX)
        self.moves += vacancies.seeks
        if vacancies.seeks:
            self._missed_from = bound
        if bound >= self._end:
            return False
        walk.seek(max(b"v" + bound, b"v" + key + mvcc.AFTER_OLDEST), self._high, False)
        return True

    def close(self) -> None:
        """Release the iterator, which would otherwise pin its files for as long as a traceback refers to the search."""
        if self._walk is not None:
            self._walk.close()
            self._walk = None
