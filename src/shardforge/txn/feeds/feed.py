"""Implements a change feed: a table's commits in commit order, with resolved timestamps. It can run in any process.

A `ChangeWatcher` supplies *hints*, the timestamps and keys of committed rows, and a `Backlog` sorts them. The values
are read from the stored versions, which the feed pins from its current position onward. A timestamp is *resolved* when
every commit to the table at or below it has been delivered.

Invariant: changes are delivered exactly once, ordered by (commit timestamp, key), and never at or below a resolved
timestamp that was already reported.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, MutableMapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

from shardforge import limits, unpatched
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.waiting import Signal
from shardforge.scheduler.yielding import each, run_preemptible, yield_now
from shardforge.shard.calls.feeds import ReadChanges
from shardforge.shard.client.client import Shard, ShardClient, ask_all
from shardforge.shard.leader.watches import Hint
from shardforge.storage.spill import Spill
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.backlog import Backlog
from shardforge.txn.feeds.change_watcher import ChangeWatcher, Keys
from shardforge.txn.point_reads import values_at
from shardforge.txn.remote_filter import IndexKeys

BATCH = limits.declare(__name__, "BATCH", 250, small=3)
"""Number of keys whose old and new values are read between two yields, which takes a few milliseconds."""
COALESCE_SECONDS = 0.005
"""Commits that arrive within this interval are read together."""


class Change(NamedTuple):
    """The change that one commit made to one key."""

    timestamp: Timestamp
    key: bytes
    before: bytes | None
    after: bytes | None


class Feed:
    """A stream of the changes to a set of keys. It pins the versions from its position onward until it is closed."""

    def __init__(self, coordinator: Coordinator, keys: Keys, since: Timestamp, spill: Spill) -> None:
        self.coordinator = coordinator
        self.position = since
        """All changes up to this timestamp have been delivered."""
        self._backlog = Backlog(spill)
        self._watcher = ChangeWatcher(coordinator, keys, since, self._backlog.add, self.wake)
        self._was_woken = False
        self._wakeup = Signal()
        coordinator.snapshots.pin(since)

    @classmethod
    async def open(cls, coordinator: Coordinator, keys: Keys, spill: Spill, since: Timestamp | None = None) -> Feed:
        """Open a feed of the changes after `since`, which starts with a catch-up scan.

        If `since` is None, start now.
        """
        feed = cls(coordinator, keys, coordinator.oracle.last if since is None else since, spill)
        try:
            await feed._watcher.pull(feed.position, 0)
            if since is None:
                feed.advance(await coordinator.oracle.next())
                feed._watcher.skip_to(feed.position)
        except BaseException:
            feed.close()
            raise
        return feed

    def close(self) -> None:
        """Close the watches, and unpin the old versions."""
        self._watcher.close()
        self._backlog.close()
        self.coordinator.snapshots.unpin(self.position)

    def wake(self) -> None:
        """End the current or the next `wait`."""
        self._was_woken = True
        self._wakeup.send()

    @property
    def backlog(self) -> int | None:
        """The number of undelivered changes known to this process, or None if they exceed the memory limit."""
        at_leaders, buffered = self._watcher.backlog, self._backlog.count
        return None if at_leaders is None or buffered is None else at_leaders + buffered

    async def wait(self, seconds: float) -> None:
        """Wait until shortly after something has been committed, or for at most `seconds`."""
        if self._was_woken or self._backlog.count != 0 or self._watcher.gap or await self._wakeup.wait(seconds):
            await unpatched.sleep(COALESCE_SECONDS)
        self._was_woken = False

    async def switch_to(self, keys: Keys, added: list[Bounds]) -> None:
        """Switch to different keys at the current position. Only the `added` spans need a catch-up scan.

        If this fails, the feed must be closed.
        """
        old = self._watcher
        self._watcher = ChangeWatcher(self.coordinator, keys, self.position, self._backlog.add, self.wake)
        try:
            await self._watcher.pull(self.position, 0)
            await self._watcher.take_over(old, added)
            await self._catch_up(old)
        finally:
            old.close()

    async def fill(self, until: Timestamp, *, any_number: bool = True) -> None:
        """Collect all commits up to an allocated timestamp. Unless `any_number`, too many raise UnknownChangesError."""
        await self._watcher.pull(until)
        if not any_number and self.position < until and self.backlog is None:
            raise UnknownChangesError
        await self._catch_up(self._watcher, any_number=any_number)
        await run_preemptible(self._backlog.settle)

    async def _catch_up(self, watcher: ChangeWatcher, *, any_number: bool = True) -> None:
        if watcher.gap is not None:
            async with aclosing(watcher.catch_up_scan()) as pages:
                async for hints in pages:
                    self._backlog.add(hints)
                    if self._backlog.is_full:
                        await run_preemptible(self._backlog.settle)
                        if not any_number:
                            raise UnknownChangesError

    async def due(self, until: Timestamp) -> list[Hint]:
        """After `fill`, return up to BATCH of the next hints through `until`. The last commit may be incomplete."""
        return await self._between(behind(self.position), behind(until))

    async def hints(self, low: Hint, high: Hint) -> AsyncIterator[list[Hint]]:
        """After `fill`, iterate over the hints in [low, high) in order, BATCH at a time."""
        while batch := await self._between(low, high):
            yield batch
            low = batch[-1][0], batch[-1][1] + b"\x00"
            await yield_now()

    async def _between(self, low: Hint, high: Hint) -> list[Hint]:
        return await run_preemptible(self._backlog.between, low, high, BATCH)

    def advance(self, position: Timestamp) -> None:
        """Record that all changes up to `position` have been delivered."""
        if position > self.position:
            self.coordinator.snapshots.pin(position)
            self.coordinator.snapshots.unpin(self.position)
            self.position = position
            self._backlog.drop(position)


def behind(timestamp: Timestamp) -> Hint:
    """Return the exclusive upper bound of all hints at a timestamp."""
    return Timestamp(timestamp + 1), b""


async def changes(feed: Feed, until: Timestamp | None = None) -> AsyncIterator[list[Change]]:
    """Iterate over all changes up to an allocated timestamp, or up to now. Afterwards `feed.position` is resolved."""
    until = until or await feed.coordinator.oracle.next()
    await feed.fill(until)
    async for hints in feed.hints(behind(feed.position), behind(until)):
        if batch := await read_changes(feed.coordinator.client, hints):
            yield batch
        feed.advance(Timestamp(hints[-1][0] - 1))
    feed.advance(until)


async def read_changes(client: ShardClient, hints: Sequence[Hint]) -> list[Change]:
    """Read the old and new values for the hints, with one call per shard unless the rows are large."""
    values: dict[Hint, tuple[bytes | None, bytes | None]] = {}
    while len(values) < len(hints):
        by_shard: dict[Shard, list[Hint]] = defaultdict(list)
        for hint in hints:
            if hint not in values:
                by_shard[client.router.shard_of(hint[1])].append(hint)
        responses = await ask_all([(shard, ReadChanges(shard_hints)) for shard, shard_hints in by_shard.items()])
        for shard_hints, response in zip(by_shard.values(), responses, strict=True):
            values.update(zip(shard_hints, () if response is None else response.values, strict=False))
    return [Change(*hint, *values[hint]) for hint in hints if values[hint] != (None, None)]


async def rows_at(
    coordinator: Coordinator, keys: IndexKeys, at: Timestamp
) -> AsyncGenerator[list[tuple[bytes, bytes]]]:
    """Iterate over the keys and values as of a timestamp, whose versions must still be retained."""
    transaction = coordinator.begin_past(at)
    try:
        async with aclosing(transaction.scan_index(keys)) as chunks:
            async for chunk in chunks:
                yield chunk
    finally:
        await transaction.rollback()


class Net(NamedTuple):
    """The net changes between two timestamps."""

    keys: list[bytes]
    """All keys that were written, including those whose final value equals their original one."""
    old: list[bytes]
    """The values that were deleted or replaced."""
    new: list[bytes]
    until: Timestamp


class UnknownChangesError(Exception):
    """There are more changes than the watches can hold, or than the caller accepts."""


class NetChanges:
    """Computes a feed's net changes for a caller that has the table's state at `since`. It pins versions until closed.

    A call to `up_to` may fail or be cancelled at any point. The next call then includes its changes too.
    """

    def __init__(self, feed: Feed) -> None:
        self.since = feed.position
        self._feed = feed
        self._snapshots = feed.coordinator.snapshots
        self._keys: MutableMapping[bytes, None] = {}
        """The keys written between `since` and the feed's position."""
        self._snapshots.pin(self.since)

    def close(self) -> None:
        """Close the feed, and unpin the old versions."""
        self._feed.close()
        self._snapshots.unpin(self.since)

    @property
    def backlog(self) -> int | None:
        """The number of changed keys known to this process, or None if they exceed what the watches can hold."""
        waiting = self._feed.backlog
        return None if waiting is None else waiting + len(self._keys)

    async def up_to(self, until: Timestamp, *, any_number: bool = True, bytes_max: float = math.inf) -> Net:
        """Return the net changes up to an allocated timestamp, or up to a later one that a failed call requested.

        Raises UnknownChangesError after reading more than `bytes_max`, or if there are too many changes and
        `any_number` is false.
        """
        feed, coordinator = self._feed, self._feed.coordinator
        await feed.fill(until, any_number=any_number)
        async for hints in feed.hints(behind(feed.position), behind(until)):
            await run_preemptible(self._note, hints)
        feed.advance(until)
        net = Net(await run_preemptible(Pile, each(self._keys)), Pile(), Pile(), feed.position)
        size = 0
        for at in range(0, len(net.keys), BATCH):
            await yield_now(queued=True)
            keys = net.keys[at : at + BATCH]
            old = await values_at(coordinator, keys, self.since)
            new = await values_at(coordinator, keys, feed.position)
            size += sum(map(len, filter(None, (*old, *new))))
            if size > bytes_max:
                raise UnknownChangesError
            for before, after in zip(old, new, strict=True):
                if before != after:
                    net.old.extend(() if before is None else (before,))
                    net.new.extend(() if after is None else (after,))
        return net

    def _note(self, hints: Sequence[Hint]) -> None:
        self._keys.update((key, None) for _, key in hints)
        self._keys = roomy(self._keys)

    def taken(self) -> None:
        """Record that the caller has applied the last result, and advance `since` to its end."""
        self._snapshots.pin(self._feed.position)
        self._snapshots.unpin(self.since)
        self.since, self._keys = self._feed.position, {}
