"""Moves a forward scan of a colocated index past its vacancies, and finds those that are not known yet. PURE.

A search seeks from tenant to tenant without reading any value, and stops at the first hash that may have a row. It
looks at stored versions rather than at the rows that its reader sees, because its findings serve readers at other
timestamps too. For the same reason, it runs only on an iterator that shows the engine's current state.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.encoding.colocated_indexes import ColocatedIndex, hash_at
from shardforge.encoding.keys import colocated_boundary, is_colocated
from shardforge.storage import mvcc
from shardforge.storage.engine import Walk
from shardforge.storage.gaps import Gaps
from shardforge.storage.vacancies import DELETED, LAST_HASH, NOTHING, OCCUPIED, OTHERS, IndexVacancies

MISSES_MIN: Final = limits.declare(__name__, "MISSES_MIN", 3, small=1)
"""A scan searches again after this many consecutive reads without a row of its index.

An index that has rows in every tenant misses at most twice in a row, so its scans do not pay for searches.
"""
HASH_SEEKS_MAX: Final = limits.declare(__name__, "HASH_SEEKS_MAX", 1024, small=8)
"""A hash that needs more seeks than this counts as occupied, because a search cannot yield within a hash."""


class VacancySearch:
    """The searches of one scan."""

    def __init__(self, index: ColocatedIndex, timestamp: int) -> None:
        self._index = index
        self._timestamp = timestamp
        self.misses = MISSES_MIN
        """The scan's consecutive reads that found no row of the index. The scan counts them."""
        self.seeks = 0
        """The number of seeks in the last call of `skip`."""
        self.gave_up = False
        """Whether the iterator gave up in that call because of too many tombstones."""
        self._occupied = -1
        """The hash at which the last search stopped."""

    def skip(self, walk: Walk, gaps: Gaps, start: bytes, end: bytes, missed_from: bytes, seeks_max: int) -> bytes:
        """Return a bound in [start, end] below which the scan sees no row, after about `seeks_max` seeks at most.

        A search begins just after the hash of `missed_from`, where the scan's misses began, so that they are not
        repeated by the next scan.
        """
        self.seeks, self.gave_up = 0, False
        if not is_colocated(start) or start >= end:
            return start
        vacancies, first = gaps.vacancies.of(self._index), hash_at(start)
        at = vacancies.after(first, self._timestamp)
        stop = hash_at(end) if is_colocated(end) else LAST_HASH  # the iterator may end within the hash of `end`
        if self.misses >= MISSES_MIN and first != self._occupied and walk.is_current() and not gaps.is_paused:
            unknown = vacancies.after(min(first, hash_at(missed_from) + 1), self._timestamp)
            if unknown < stop:
                at = max(at, self._search(walk, gaps, vacancies, unknown, stop, seeks_max))
        return start if at == first else min(colocated_boundary(at), end)

    def _search(self, walk: Walk, gaps: Gaps, vacancies: IndexVacancies, at: int, stop: int, seeks_max: int) -> int:
        """Record the vacancies from the hash `at` on, and return the first hash that is not known to be vacant."""
        high = _start_of(stop)
        self._seek(walk, _start_of(at), high)
        while not self.gave_up:
            engine_key: bytes | None = walk.key()
            following = stop if engine_key is None or engine_key >= high else hash_at(engine_key[1:])
            if following > at:
                vacancies.note(at, following, NOTHING, self._timestamp)
            at = vacancies.after(following, self._timestamp)
            if at >= stop or self.seeks > seeks_max:
                break
            if at > following:
                self._seek(walk, _start_of(at), high)
                continue
            contents = self._examine(walk, gaps, _start_of(at + 1), high)
            if self.gave_up:
                break
            if contents == OCCUPIED:
                self._occupied, self.misses = at, 0
                break
            vacancies.note(at, at + 1, contents, self._timestamp)
            at += 1
        return at

    def _examine(self, walk: Walk, gaps: Gaps, end: bytes, high: bytes) -> int:
        """Classify the hash at whose first pair the iterator is. Unless it is occupied, move on to the bound `end`."""
        contents, limit = NOTHING, self.seeks + HASH_SEEKS_MAX
        while True:
            engine_key: bytes | None = walk.key()
            if engine_key is None or engine_key >= end:
                return contents
            key = mvcc.key_of(engine_key)
            if self.seeks >= limit:
                return OCCUPIED
            bound = self._index.onward(key)
            if bound is not None:
                if self._index.precedes(key):
                    contents = max(contents, OTHERS)
            elif mvcc.is_row(engine_key) or not mvcc.seen_by(engine_key, self._timestamp):
                return OCCUPIED
            else:  # each seek lands on a key's newest version, so this row is deleted
                contents, bound = DELETED, gaps.after(key, self._timestamp)
            self._seek(walk, min(max(b"v" + bound, b"v" + key + mvcc.AFTER_OLDEST), end), high)

    def _seek(self, walk: Walk, target: bytes, high: bytes) -> None:
        walk.seek(target, high, False)
        self.seeks += 1
        self.gave_up = walk.key() is None and walk.gave_up()


def _start_of(shard_hash: int) -> bytes:
    return b"v" + colocated_boundary(shard_hash)
