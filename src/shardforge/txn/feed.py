"""A change feed: the commits of a table, in commit order, with resolved timestamps. It runs in any process.

A `Subscription` tells the timestamps and keys. The values are read from the versions in the store, which the feed pins
from where it stands. A timestamp is *resolved* when every commit of the table at or below it has been handed out.

Invariant: changes come in the order of (commit timestamp, key), each once, and none at or below a resolved timestamp
that was told before.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, MutableMapping, Sequence
from contextlib import aclosing
from itertools import groupby
from typing import NamedTuple

from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each, parts, run_preemptible, yield_now
from shardforge.shard.access import Access, Shard, ask_all
from shardforge.shard.leader.messages import ReadChanges
from shardforge.shard.leader.watches import Hint
from shardforge.shard.waiting import Signal
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.point_reads import values_at
from shardforge.txn.subscription import Keys, Subscription

BATCH = 250
"""So many keys are read twice between two yields: some milliseconds."""
COALESCE_SECONDS = 0.005
"""Commits of so short a time are read together."""


class Change(NamedTuple):
    """One key's change by one commit."""

    timestamp: Timestamp
    key: bytes
    before: bytes | None
    after: bytes | None


class Feed:
    """Made by `open`. Close it: until then, versions since where it stands are kept."""

    def __init__(self, coordinator: Coordinator, keys: Keys, since: Timestamp, hints_max: int | None = None) -> None:
        self.coordinator = coordinator
        self.position = since
        """Everything up to here has been handed out."""
        self.hints: list[Hint] = Pile()
        self.subscription = Subscription(coordinator, keys, since, self._keep, self._wake, hints_max)
        self._has_news = False
        self._news = Signal()
        coordinator.snapshots.pin(since)

    @classmethod
    async def open(
        cls, coordinator: Coordinator, keys: Keys, since: Timestamp | None = None, *, hints_max: int | None = None
    ) -> Feed:
        """The changes after a timestamp, which begin with a scan; None: after a moment within this call.

        `hints_max` is for callers of `due` that know `LARGE`.
        """
        feed = cls(coordinator, keys, coordinator.oracle.last if since is None else since, hints_max)
        try:
            await feed.subscription.pull(feed.position, 0)
            if since is None:
                feed.advance(await coordinator.oracle.next(), feed.hints)
                feed.subscription.skip_to(feed.position)
        except BaseException:
            feed.close()
            raise
        return feed

    def close(self) -> None:
        """Let go of old versions."""
        self.subscription.close()
        self.coordinator.snapshots.unpin(self.position)

    def _keep(self, hints: Sequence[Hint]) -> None:
        self.hints += hints

    def _wake(self) -> None:
        self._has_news = True
        self._news.send()

    async def wait(self, seconds: float) -> None:
        """Return when something was committed, a moment later, or after so many seconds."""
        if self._has_news or self.hints or self.subscription.gap or await self._news.wait(seconds):
            await asyncio.sleep(COALESCE_SECONDS)
        self._has_news = False

    async def due(self, until: Timestamp) -> tuple[list[Hint], Timestamp, list[Hint]]:
        """After a pull up to `until`: the next changes in order, and the arguments of `advance` behind them."""
        subscription = self.subscription
        if subscription.gap is not None and subscription.gap.since <= self.position:
            await subscription.scan()
        reached = until if subscription.gap is None else min(until, subscription.gap.since)
        due, later = await run_preemptible(_divided, self.hints, self.position, reached)
        return due, reached, later

    def advance(self, position: Timestamp, later: list[Hint]) -> None:
        """The changes up to a timestamp are handed out."""
        self.coordinator.snapshots.pin(position)
        self.coordinator.snapshots.unpin(self.position)
        self.position, self.hints = position, later


def _divided(hints: Sequence[Hint], since: Timestamp, until: Timestamp) -> tuple[list[Hint], list[Hint]]:
    """The hints in (since, until], in order and each once, and the later ones."""
    due = Pile(hint for hint in each(hints) if since < hint[0] <= until)
    return Pile(hint for hint, _ in groupby(in_order(due))), Pile(hint for hint in each(hints) if hint[0] > until)


async def changes(feed: Feed) -> AsyncIterator[list[Change]]:
    """Batches of all that was committed before this call. Afterwards `feed.position` is resolved."""
    until = await feed.coordinator.oracle.next()
    await feed.subscription.pull(until)
    while feed.position < until:
        due, reached, later = await feed.due(until)
        for at in range(0, len(due), BATCH):
            if batch := await read_changes(feed.coordinator.access, due[at : at + BATCH]):
                yield batch
            await yield_now()
        feed.advance(reached, later)


async def read_changes(access: Access, hints: Sequence[Hint]) -> list[Change]:
    """The changes of the hints, by one call for each shard unless the rows are large."""
    values: dict[Hint, tuple[bytes | None, bytes | None]] = {}
    while len(values) < len(hints):
        wanted: dict[Shard, list[Hint]] = defaultdict(list)
        for hint in hints:
            if hint not in values:
                wanted[access.router.shard_of(hint[1])].append(hint)
        answers = await ask_all([(shard, ReadChanges(some)) for shard, some in wanted.items()])
        for some, answer in zip(wanted.values(), answers, strict=True):
            values.update(zip(some, () if answer is None else answer.values, strict=False))
    return [Change(*hint, *values[hint]) for hint in hints if values[hint] != (None, None)]


async def rows_at(
    coordinator: Coordinator, keys: Keys, at: Timestamp
) -> AsyncGenerator[list[tuple[bytes, bytes]], None]:
    """The keys and values that are there at a timestamp whose versions are kept."""
    transaction, owns = coordinator.begin_past(at), keys.owner()
    try:
        async with aclosing(transaction.scan_spans(keys.whole())) as chunks:
            async for chunk in chunks:
                yield [(key, value) for key, value in chunk if owns is None or owns(key)]
    finally:
        await transaction.rollback()


class Net(NamedTuple):
    """The net changes between two timestamps."""

    keys: list[bytes]
    """All keys that were written, also those that hold at the end what they held at first."""
    old: list[bytes]
    """Values that are gone."""
    new: list[bytes]


class UnknownChangesError(Exception):
    """More has changed than watches keep."""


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
        waiting = self._feed.subscription.backlog
        return None if waiting is None else waiting + len(self._keys) + len(self._feed.hints)

    async def up_to(self, until: Timestamp, *, any_number: bool = True) -> Net:
        """The changes up to a timestamp that was given before, or up to a later one that a failed question named.

        Without `any_number` it may raise UnknownChangesError.
        """
        feed, access = self._feed, self._feed.coordinator.access
        await feed.subscription.pull(until)
        while feed.position < until:
            if not any_number and self.backlog is None:
                raise UnknownChangesError
            due, reached, later = await feed.due(until)
            await run_preemptible(self._note, due)
            feed.advance(reached, later)
        found = Net(await run_preemptible(Pile, each(self._keys)), Pile(), Pile())
        for at in range(0, len(found.keys), BATCH):
            await yield_now(queued=True)
            keys = found.keys[at : at + BATCH]
            old, new = await values_at(access, keys, self.since), await values_at(access, keys, feed.position)
            for before, after in zip(old, new, strict=True):
                if before != after:
                    found.old.extend(() if before is None else (before,))
                    found.new.extend(() if after is None else (after,))
        return found

    def _note(self, hints: Sequence[Hint]) -> None:
        for some in parts(hints):
            self._keys.update((key, None) for _, key in some)
            self._keys = roomy(self._keys)

    def taken(self) -> None:
        """The last answer is in the state now: `since` is where it ends."""
        self._snapshots.pin(self._feed.position)
        self._snapshots.unpin(self.since)
        self.since, self._keys = self._feed.position, {}
