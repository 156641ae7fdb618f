"""Tracks which rows of a table have changed, for a vector index that is maintained asynchronously.

The index (`index`) is updated by a background task after commits, so it can be behind a query's snapshot, or ahead of
it. This module therefore keeps the keys of the changed rows that are not yet indexed (*unread*), and of those that were
indexed recently. A query calls `differing` to get the keys whose rows may differ between the index and its snapshot,
and reads those rows itself.

The keys arrive as *hints*, which are (commit timestamp, row key) pairs that the shard leaders collect for a *watch* on
the table. To *pull* is to fetch them. Unlike a change feed, this keeps no row versions and waits for no commit, because
it need not report values or their order.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Final

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.ids import INFINITY, Timestamp
from shardforge.shard.leader.watches import Hint
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.feeds.bookmarks import is_history_lost
from shardforge.txn.feeds.change_watcher import ChangeWatcher

UNREAD_MAX: Final = limits.declare(__name__, "UNREAD_MAX", 40_000, small=8)
"""If more keys than this are unread, they are all discarded and the table is rescanned."""
RECENT_MAX: Final = limits.declare(__name__, "RECENT_MAX", 20_000, small=8)
"""The number of recently indexed keys that are remembered for readers with older snapshots."""
PENDING_MAX: Final = 5_000
"""A query bypasses the index while more keys than this are being committed in one shard."""


class ChangedKeys:
    """Tracks the changed keys of one table. It must be closed."""

    def __init__(self, coordinator: Coordinator, space: IndexSpace) -> None:
        self.noted = asyncio.Event()
        self.space = space
        self._watcher = ChangeWatcher(coordinator, space, Timestamp(0), self._note, self.noted.set)
        self.spans, self.owns = self._watcher.spans, self._watcher.owns
        self.lost = True
        """Whether changes may have been missed since the last scan began."""
        self._oracle = coordinator.oracle
        self._pull_lock = asyncio.Lock()
        self._pulled_at = Timestamp(0)
        self._pending: list[bytes] | None = None
        """The keys that were being committed at the last pull, possibly at or before its timestamp.

        None if there were too many to list.
        """
        self._unread: dict[bytes, Timestamp] = {}
        self._recent: deque[tuple[Timestamp, dict[bytes, Timestamp]]] = deque()
        """Recently indexed keys with their last commit timestamps, grouped by the timestamp at which they were read."""
        self._recent_count = 0
        self._oldest_snapshot = INFINITY
        """The oldest snapshot whose differences from the index are known."""
        self._missed_up_to = Timestamp(0)
        """An upper bound on the timestamps of missed commits."""

    def close(self) -> None:
        """Close the watches."""
        self.doubt(INFINITY)
        self._watcher.close()

    async def pull(self, snapshot: Timestamp = INFINITY) -> None:
        """Fetch changes from the leaders, unless that was done since `snapshot`. Waiting queries share one pull."""
        async with self._pull_lock:
            if self._pulled_at < snapshot and self._missed_up_to < INFINITY:
                at = self._oracle.last if snapshot == INFINITY else max(snapshot, self._oracle.last)
                self._pending, self._pulled_at = await self._watcher.pull(at, PENDING_MAX), at

    def _note(self, hints: Sequence[Hint]) -> None:
        unread = self._unread
        if self.lost or len(unread) + len(hints) > UNREAD_MAX:
            self.doubt(max((timestamp for timestamp, _ in hints), default=self._missed_up_to))
            return
        for timestamp, key in hints:
            unread[key] = max(timestamp, unread.get(key, timestamp))
        self.noted.set()

    def doubt(self, timestamp: Timestamp) -> None:
        """Record that any row may have changed at this timestamp, so that a full scan is needed."""
        self._missed_up_to = max(self._missed_up_to, timestamp, *self._unread.values())
        self.lost, self._oldest_snapshot, self._unread = True, INFINITY, {}
        self.noted.set()

    # ---- for the maintenance task ------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Pull, and recover the changes that new watches have missed. If they are too many or unknown, set `lost`."""
        if self.noted.is_set() or self.lost:
            self.noted.clear()
            await self.pull()
        while (gap := self._watcher.gap) is not None and not self.lost:
            try:
                if not gap.overflowed:
                    async for hints in self._watcher.catch_up_scan():
                        self._note(hints)
                    continue
            except QueryError as error:
                if not is_history_lost(error):
                    raise
            self.doubt(gap.until)

    def begin_scan(self) -> None:
        """Start recording keys again. The scan must allocate its timestamp after this call."""
        self.lost = False

    def scanned(self, at: Timestamp) -> None:
        """Record that the index has all rows as of this timestamp."""
        self.lost = self._missed_up_to > at  # a large commit can have a timestamp that is still in the future
        if not self.lost:
            self._oldest_snapshot, self._recent_count = at, 0
            self._recent.clear()
            self._watcher.skip_to(at)
            self._unread = {key: timestamp for key, timestamp in self._unread.items() if timestamp > at}

    def unread(self, count: int) -> list[bytes]:
        """Return up to `count` keys that the index has yet to read."""
        return list(islice(self._unread, count))

    async def unread_up_to(self, at: Timestamp) -> list[bytes] | None:
        """Pull, and return all keys whose commits up to this timestamp the index may lack, or None if unknown."""
        await self.pull()
        if self.lost or self._watcher.gap is not None or self._watcher.closed < at:
            self.noted.set()
            return None
        return list(self._unread)

    def read(self, keys: Sequence[bytes], at: Timestamp) -> None:
        """Record that the index has these rows as of this timestamp."""
        unread = self._unread
        done = {key: unread[key] for key in keys if key in unread}
        for key, timestamp in done.items():
            if timestamp <= at:
                del unread[key]
        self._recent.append((at, done))
        self._recent_count += len(done)
        while self._recent_count > RECENT_MAX:
            until, forgotten = self._recent.popleft()
            self._oldest_snapshot = max(self._oldest_snapshot, until)
            self._recent_count -= len(forgotten)

    # ---- for queries -------------------------------------------------------------------------------

    def differing(self, transaction: Transaction, most: int) -> list[bytes] | None:
        """Return the keys whose rows can differ between a transaction and the index. Call `pull` first.

        Returns None if there are more than `most`, or if they are unknown.
        """
        snapshot = transaction.snapshot
        if snapshot < self._oldest_snapshot or len(self._unread) > most or transaction.streamed is not None:
            return None
        if self._pending is None or self._watcher.gap is not None:
            self.noted.set()
            return None
        keys = [*self._unread, *self._pending]
        for at, done in reversed(self._recent):
            if at <= snapshot:
                break
            keys += [key for key, timestamp in done.items() if timestamp > snapshot]
        if transaction.writes.values:
            own_writes = (key for start, end in self.spans for key, _ in transaction.writes.in_span(start, end))
            keys += islice(own_writes if self.owns is None else filter(self.owns, own_writes), most + 1)
        return keys if len(keys) <= most else None
