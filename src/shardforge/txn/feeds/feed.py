"""A change feed: the commits of a table, in commit order, with resolved timestamps. It runs in any process.

A `ChangeWatcher` tells the timestamps and keys, and a `Backlog` orders them. The values are read from the versions in
the store, which the feed pins from where it stands. A timestamp is *resolved* when every commit of the table at or
below it has been handed out.

Invariant: changes come in the order of (commit timestamp, key), each once, and none at or below a resolved timestamp
that was told before.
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
"""This many keys are read twice between two yields: some milliseconds."""
COALESCE_SECONDS = 0.005
"""Commits of so short a time are read together."""


class Change(NamedTuple):
    """One key's change by one commit."""

    timestamp: Timestamp
    key: bytes
    before: bytes | None
    after: bytes | None


class Feed:
    """The changes of some keys. Close it: until then, it keeps the versions from its position on."""

    def __init__(self, coordinator: Coordinator, keys: Keys, since: Timestamp, spill: Spill) -> None:
        self.coordinator = coordinator
        self.position = since
        """Everything up to here has been handed out."""
        self._backlog = Backlog(spill)
        self._watcher = ChangeWatcher(coordinator, keys, since, self._backlog.add, self.wake)
        self._has_news = False
        self._news = Signal()
        coordinator.snapshots.pin(since)

    @classmethod
    async def open(cls, coordinator: Coordinator, keys: Keys, spill: Spill, since: Timestamp | None = None) -> Feed:
        """The changes after a timestamp, which begin with a scan; None: after a moment within this call."""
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
        """Let go of old versions."""
        self._watcher.close()
        self._backlog.close()
        self.coordinator.snapshots.unpin(self.position)

    def wake(self) -> None:
        """End the current or the next `wait`."""
        self._has_news = True
        self._news.send()

    @property
    def backlog(self) -> int | None:
        """How many changes are known in this process to wait; None: more than memory keeps."""
        there, here = self._watcher.backlog, self._backlog.count
        return None if there is None or here is None else there + here

    async def wait(self, seconds: float) -> None:
        """Return when something was committed, a moment later, or after `seconds`."""
        if self._has_news or self._backlog.count != 0 or self._watcher.gap or await self._news.wait(seconds):
            await unpatched.sleep(COALESCE_SECONDS)
        self._has_news = False

    async def switch_to(self, keys: Keys, added: list[Bounds]) -> None:
        """Read other keys from where it stands. Only the spans that are new among them are scanned.

        A feed in which this has failed can only be closed.
        """
        old = self._watcher
        self._watcher = ChangeWatcher(self.coordinator, keys, self.position, self._backlog.add, self.wake)
        try:
            await self._watcher.pull(self.position, 0)
            await self._watcher.take_over(old, added)
            await self._scan(old)
        finally:
            old.close()

    async def fill(self, until: Timestamp, *, any_number: bool = True) -> None:
        """Find all commits up to an allocated timestamp. Without `any_number` it may raise UnknownChangesError."""
        await self._watcher.pull(until)
        if not any_number and self.position < until and self.backlog is None:
            raise UnknownChangesError
        await self._scan(self._watcher, any_number=any_number)
        await run_preemptible(self._backlog.settle)

    async def _scan(self, watcher: ChangeWatcher, *, any_number: bool = True) -> None:
        if watcher.gap is not None:
            async with aclosing(watcher.catch_up_scan()) as pages:
                async for hints in pages:
                    self._backlog.add(hints)
                    if self._backlog.is_full:
                        await run_preemptible(self._backlog.settle)
                        if not any_number:
                            raise UnknownChangesError

    async def due(self, until: Timestamp) -> list[Hint]:
        """After `fill`: the next BATCH hints up to its timestamp, or all. The last commit among them may have more."""
        return await self._between(behind(self.position), behind(until))

    async def hints(self, low: Hint, high: Hint) -> AsyncIterator[list[Hint]]:
        """After `fill`: the hints of [low, high) in order, BATCH at a time."""
        while some := await self._between(low, high):
            yield some
            low = some[-1][0], some[-1][1] + b"\x00"
            await yield_now()

    async def _between(self, low: Hint, high: Hint) -> list[Hint]:
        return await run_preemptible(self._backlog.between, low, high, BATCH)

    def advance(self, position: Timestamp) -> None:
        """The changes up to a timestamp are handed out."""
        if position > self.position:
            self.coordinator.snapshots.pin(position)
            self.coordinator.snapshots.unpin(self.position)
            self.position = position
            self._backlog.drop(position)


def behind(timestamp: Timestamp) -> Hint:
    """The bound behind all hints of a timestamp."""
    return Timestamp(timestamp + 1), b""


async def changes(feed: Feed, until: Timestamp | None = None) -> AsyncIterator[list[Change]]:
    """Batches of all commits up to an allocated timestamp, or up to now. Afterwards `feed.position` is resolved."""
    until = until or await feed.coordinator.oracle.next()
    await feed.fill(until)
    async for hints in feed.hints(behind(feed.position), behind(until)):
        if batch := await read_changes(feed.coordinator.client, hints):
            yield batch
        feed.advance(Timestamp(hints[-1][0] - 1))
    feed.advance(until)


async def read_changes(client: ShardClient, hints: Sequence[Hint]) -> list[Change]:
    """The changes of the hints, by one call for each shard unless the rows are large."""
    values: dict[Hint, tuple[bytes | None, bytes | None]] = {}
    while len(values) < len(hints):
        wanted: dict[Shard, list[Hint]] = defaultdict(list)
        for hint in hints:
            if hint not in values:
                wanted[client.router.shard_of(hint[1])].append(hint)
        answers = await ask_all([(shard, ReadChanges(some)) for shard, some in wanted.items()])
        for some, answer in zip(wanted.values(), answers, strict=True):
            values.update(zip(some, () if answer is None else answer.values, strict=False))
    return [Change(*hint, *values[hint]) for hint in hints if values[hint] != (None, None)]


async def rows_at(
    coordinator: Coordinator, keys: IndexKeys, at: Timestamp
) -> AsyncGenerator[list[tuple[bytes, bytes]]]:
    """The keys and values that are there at a timestamp whose versions are kept."""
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
    """All keys that were written, also those that hold at the end what they held at first."""
    old: list[bytes]
    """Values that are gone."""
    new: list[bytes]
    until: Timestamp


class UnknownChangesError(Exception):
    """More has changed than watches keep, or than the caller takes."""


class NetChanges:
    """A feed's changes for somebody who has the table's state at `since`. Close it: it keeps versions.

    A question may fail or be cancelled at any point. The next one then has its changes too.
    """

    def __init__(self, feed: Feed) -> None:
        self.since = feed.position
        self._feed = feed
        self._snapshots = feed.coordinator.snapshots
        self._keys: MutableMapping[bytes, None] = {}
        """Written between `since` and where the feed stands."""
        self._snapshots.pin(self.since)

    def close(self) -> None:
        """Close the feed, and let go of old versions."""
        self._feed.close()
        self._snapshots.unpin(self.since)

    @property
    def backlog(self) -> int | None:
        """How many keys are known in this process to have changed; None: more than watches keep."""
        waiting = self._feed.backlog
        return None if waiting is None else waiting + len(self._keys)

    async def up_to(self, until: Timestamp, *, any_number: bool = True, bytes_max: float = math.inf) -> Net:
        """The changes up to a timestamp that was given before, or up to a later one that a failed question named.

        It may raise UnknownChangesError without `any_number`, and does when it has read more than `bytes_max`.
        """
        feed, coordinator = self._feed, self._feed.coordinator
        await feed.fill(until, any_number=any_number)
        async for hints in feed.hints(behind(feed.position), behind(until)):
            await run_preemptible(self._note, hints)
        feed.advance(until)
        found = Net(await run_preemptible(Pile, each(self._keys)), Pile(), Pile(), feed.position)
        size = 0
        for at in range(0, len(found.keys), BATCH):
            await yield_now(queued=True)
            keys = found.keys[at : at + BATCH]
            old = await values_at(coordinator, keys, self.since)
            new = await values_at(coordinator, keys, feed.position)
            size += sum(map(len, filter(None, (*old, *new))))
            if size > bytes_max:
                raise UnknownChangesError
            for before, after in zip(old, new, strict=True):
                if before != after:
                    found.old.extend(() if before is None else (before,))
                    found.new.extend(() if after is None else (after,))
        return found

    def _note(self, hints: Sequence[Hint]) -> None:
        self._keys.update((key, None) for _, key in hints)
        self._keys = roomy(self._keys)

    def taken(self) -> None:
        """The last answer is in the state now: `since` is where it ends."""
        self._snapshots.pin(self._feed.position)
        self._snapshots.unpin(self.since)
        self.since, self._keys = self._feed.position, {}
