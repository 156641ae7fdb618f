"""The keys of a table's rows that commits have changed: those that an index has yet to read, and its last ones.

Unlike a change feed it keeps no versions and waits for no commit, as it need not tell values or their order.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from shardforge.ids import INFINITY, Timestamp
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.coordinator import Coordinator, Transaction

UNREAD_MAX: Final = 40_000
"""Of more changed keys none is kept, and the table is scanned."""
RECENT_MAX: Final = 20_000
"""Keys that are remembered for readers with older snapshots."""


class ChangedKeys:
    """A `CommitListener` for one table."""

    def __init__(self, coordinator: Coordinator, space: IndexSpace) -> None:
        self.spans = sorted(space.whole())
        self.owns = space.owner()
        self.noted = asyncio.Event()
        self.lost = True
        """Whether changes may have been missed since the last scan began."""
        self._coordinator = coordinator
        self._starts = [start for start, _ in self.spans]
        self._unread: dict[bytes, Timestamp] = {}
        self._recent: deque[tuple[Timestamp, dict[bytes, Timestamp]]] = deque()
        """Keys with their last commits, by the timestamp at which they were read."""
        self._recent_count = 0
        self._since = INFINITY
        """The oldest snapshot whose differences from the index are known."""
        self._missed = Timestamp(0)
        """No commit that was missed is later."""

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """The keys are committed at the timestamp."""
        mine = [key for key in keys if self._is_mine(key)]
        if not mine:
            return
        unread = self._unread
        if self.lost or len(unread) + len(mine) > UNREAD_MAX:
            self.doubt(timestamp)
            return
        for key in mine:
            unread[key] = max(timestamp, unread.get(key, timestamp))
        self.noted.set()

    def doubt(self, timestamp: Timestamp) -> None:
        """Any row may have changed at the timestamp: only a scan can tell."""
        self._missed = max(self._missed, timestamp, *self._unread.values())
        self.lost, self._since, self._unread = True, INFINITY, {}
        self.noted.set()

    def _is_mine(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        return at >= 0 and key < self.spans[at][1] and (self.owns is None or self.owns(key))

    # ---- for the task that keeps the index ---------------------------------------------------------

    def begin_scan(self) -> None:
        """Keep keys from now on. The scan draws its timestamp after this."""
        self.lost = False

    def scanned(self, at: Timestamp) -> None:
        """The index has all rows as of a timestamp."""
        self.lost = self._missed > at  # a large commit may have a timestamp that is yet to come
        if not self.lost:
            self._since, self._recent_count = at, 0
            self._recent.clear()
            self._unread = {key: timestamp for key, timestamp in self._unread.items() if timestamp > at}

    def unread(self, count: int) -> list[bytes]:
        """Some of the keys that the index has yet to read."""
        return list(islice(self._unread, count))

    def read(self, keys: Sequence[bytes], at: Timestamp) -> None:
        """The index has these rows as of a timestamp."""
        unread = self._unread
        done = {key: unread[key] for key in keys if key in unread}
        for key, timestamp in done.items():
            if timestamp <= at:
                del unread[key]
        self._recent.append((at, done))
        self._recent_count += len(done)
        while self._recent_count > RECENT_MAX:
            until, forgotten = self._recent.popleft()
            self._since = max(self._since, until)
            self._recent_count -= len(forgotten)

    # ---- for queries -------------------------------------------------------------------------------

    def differing(self, transaction: Transaction, most: int) -> list[bytes] | None:
        """The keys of rows that a transaction may see otherwise than the index; None: too many, or unknown."""
        snapshot = transaction.snapshot
        if snapshot < self._since or len(self._unread) > most or transaction.streamed is not None:
            return None
        keys = list(self._unread)
        for at, done in reversed(self._recent):
            if at <= snapshot:
                break
            keys += [key for key, timestamp in done.items() if timestamp > snapshot]
        for participant in self._coordinator.router.shards:
            if not participant.term:
                return None  # its pending commits are not known
            for commit in participant.pending.commits.values():  # each is noted before it goes
                if not commit.hides_from(snapshot):
                    continue
                if len(commit.keys) <= most:
                    keys += filter(self._is_mine, commit.keys)
                elif any(commit.touches(start, end) for start, end in self.spans):
                    return None
        if transaction.writes.values:
            own = (key for start, end in self.spans for key, _ in transaction.writes.in_span(start, end))
            keys += islice(own if self.owns is None else filter(self.owns, own), most + 1)
        return keys if len(keys) <= most else None
