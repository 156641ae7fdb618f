"""A change feed: the commits in some spans, in commit order, with resolved timestamps.

Commits leave only hints here, timestamp and key; the values are read from the versions in the store, which the feed
pins from where it stands. Beyond `HINTS_MAX` hints they are dropped and the spans are scanned for versions instead, so
a slow reader costs writers nothing and has no queue. A feed that begins at an earlier timestamp begins with such a
scan.

A timestamp R is *resolved* when every commit at or below it is applied: it was given before some moment at which no
pending commit without a timestamp was left, and all pending commits with one were above it.

Invariant: changes come in the order of (commit timestamp, key), each once, and none at or below a resolved timestamp
that was told before. Holds for the leader term in which the feed was made.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, MutableMapping, Sequence
from typing import NamedTuple

from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each, free_later, parts, run_preemptible, yield_now
from shardforge.shard.remote.replica import StaleSpanError
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Outline
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.participant import Participant
from shardforge.txn.reads import moved, read_settled

HINTS_MAX = 50_000
BATCH = 500
VERSIONS_A_TURN = 2000
COALESCE_SECONDS = 0.005
"""Commits of so short a time are read together."""

Place = tuple[Timestamp, bytes]


class Change(NamedTuple):
    """One key's change by one commit."""

    timestamp: Timestamp
    key: bytes
    before: bytes | None
    after: bytes | None


class Feed:
    """The changes of the spans after `since`. Close it: until then, versions since where it stands are kept."""

    def __init__(
        self,
        coordinator: Coordinator,
        spans: Iterable[tuple[bytes, bytes]],
        owns: Callable[[bytes], bool] | None,
        since: Timestamp,
    ) -> None:
        """`owns` tells which keys of the spans count; the caller knows that nothing since `since` is collected."""
        self._coordinator = coordinator
        self._spans = sorted(spans)
        self._starts = [start for start, _ in self._spans]
        self._owns = owns
        self._hints_max = HINTS_MAX
        self._hints: list[Place] = []
        self._hinted = Timestamp(0)
        """No hint was later."""
        self._scan_due = since < coordinator.oracle.last
        self._unsure = coordinator.oracle.last
        """Commits up to here may have left no hint, also such as are not resolved yet."""
        self._waiter: asyncio.Future[bool] | None = None
        self.position = since
        """Everything up to here has been handed out."""
        self.scans = 0
        coordinator.snapshots.pin(since)
        coordinator.feeds.append(self)

    def close(self) -> None:
        """Let go of old versions."""
        self._coordinator.feeds.remove(self)
        self._coordinator.snapshots.unpin(self.position)

    # ---- what commits tell -----------------------------------------------------------------------

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """The keys are committed at the timestamp; told before their pending commits go."""
        if self._scan_due:
            self._unsure = max(self._unsure, timestamp)
        else:
            mine = [(timestamp, key) for key in keys if self._is_mine(key)]
            if mine:
                self._hints += mine
                self._hinted = max(self._hinted, timestamp)
            if len(self._hints) > self._hints_max:
                self._forget_hints()
        if self._waiter is not None:
            _set(self._waiter, True)

    def doubt(self, timestamp: Timestamp) -> None:
        """A commit at the timestamp has an unknown outcome: when nothing hides it any more, a scan tells."""
        self._forget_hints()
        self._unsure = max(self._unsure, timestamp)

    def _forget_hints(self) -> None:
        """Drop the hints. Scans find out what they said, until all of them are resolved."""
        self._unsure = max(self._unsure, self._hinted)
        free_later(self._hints)
        self._hints = []
        self._scan_due = True

    def _is_mine(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        if at < 0 or key >= self._spans[at][1]:
            return False
        return self._owns is None or self._owns(key)

    async def wait(self, seconds: float) -> None:
        """Return when something was committed, a moment later, or after so many seconds."""
        if self._hints:  # above what is resolved: their commits end soon
            seconds = min(seconds, COALESCE_SECONDS)
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(seconds, _set, waiter, False)
        self._waiter = waiter
        try:
            if await waiter:
                await asyncio.sleep(COALESCE_SECONDS)
        finally:
            timer.cancel()
            self._waiter = None

    # ---- what the reader gets --------------------------------------------------------------------

    async def resolve(self) -> Timestamp:
        """The newest resolved timestamp."""
        now = await self._coordinator.oracle.next()
        bound = int(now)
        for participant in self._coordinator.router.shards:
            participant.check_serving()
            for commit in participant.pending.commits.values():
                if not commit.timestamp:
                    return self.position  # it may have been given one already
                bound = min(bound, commit.timestamp - 1)
        return max(self.position, Timestamp(bound))

    async def _places(self, until: Timestamp) -> tuple[list[Place], Timestamp]:
        """Where changes are, in order, up to a timestamp that is no later than `until`."""
        if not self._scan_due:
            left, self._hints = self._hints, []  # commits leave new ones meanwhile
            try:
                due, left = await run_preemptible(_divided, left, self.position, until)
            finally:
                self._hints += left
            return due, until
        self._scan_due = False
        try:
            found, reached = await self._scan(until)
        except BaseException:
            self._forget_hints()
            raise
        if reached < max(until, self._unsure):
            self._forget_hints()
        self._hints = [place for place in self._hints if place[0] > reached]
        return found, reached

    async def _scan(self, until: Timestamp) -> tuple[list[Place], Timestamp]:
        """The first places after where the feed stands, by looking at all versions of the spans."""
        self.scans += 1
        found: dict[Timestamp, list[bytes]] = defaultdict(Pile)
        looked = count = 0
        for start, end in self._spans:
            async for key, timestamp in self._versions(start, end, until):
                looked += 1
                if looked % VERSIONS_A_TURN == 0:
                    await yield_now(queued=True)
                if timestamp > until or not (self._owns is None or self._owns(key)):
                    continue
                found[timestamp].append(key)
                count += 1
                if count > 2 * self._hints_max and len(found) > 1:  # a transaction is never cut
                    count, until = _keep_first(found, count, self._hints_max)
        return await run_preemptible(_in_order, found), until

    async def _versions(self, start: bytes, end: bytes, until: Timestamp) -> AsyncIterator[tuple[bytes, Timestamp]]:
        """(key, timestamp) of versions after where the feed stands, each once, by whichever nodes lead the shards."""
        router, seen = self._coordinator.router, Timestamp(0)
        while start < end:
            participant, _, high = router.part(start, end)
            if participant.remote is None:
                participant.check_serving()
            try:
                async for key, timestamp in versions(participant, start, high, self.position, until):
                    if key != start:
                        start, seen = key, Timestamp(0)
                    elif seen and timestamp >= seen:
                        continue
                    yield key, timestamp
                    seen = timestamp
            except StaleSpanError:
                await moved(participant)
            except DamageError as damage:  # another node is about to lead the shard
                await participant.replaced(damage)
            else:
                start, seen = high, Timestamp(0)

    async def _read(self, place: Place) -> Change:
        timestamp, key = place
        router = self._coordinator.router
        after = await read_settled(router, key, timestamp)
        before = await read_settled(router, key, Timestamp(timestamp - 1))
        return Change(timestamp, key, before, after)

    def _advance(self, position: Timestamp) -> None:
        if position > self.position:
            snapshots = self._coordinator.snapshots
            snapshots.pin(position)
            snapshots.unpin(self.position)
            self.position = position


async def versions(
    participant: Participant, start: bytes, end: bytes, since: Timestamp, until: Timestamp
) -> AsyncIterator[tuple[bytes, Timestamp]]:
    """(key, timestamp) of versions of a shard's keys, wherever it is led."""
    if participant.remote is None:
        portions = mvcc.version_portions(Outline(participant.replica.engine), start, end, since, until)
        for number, found in enumerate(portions):
            for version in found:
                yield version.key, Timestamp(version.timestamp)
            if number:
                await yield_now(queued=True)
        return
    while start:
        page = await participant.remote.versions_in(start, end, since, until)
        for key, timestamp in page.found:
            yield key, Timestamp(timestamp)
        start = page.resume


def _set(waiter: asyncio.Future[bool], committed: bool) -> None:
    if not waiter.done():
        waiter.set_result(committed)


def _keep_first(found: dict[Timestamp, list[bytes]], count: int, count_max: int) -> tuple[int, Timestamp]:
    """Drop the last of several transactions with `count` keys: how many keys are left, and up to when they are all."""
    for timestamp in sorted(found)[:0:-1]:
        count -= len(found.pop(timestamp))
        if count <= count_max:
            break
    return count, Timestamp(timestamp - 1)


def _divided(hints: Sequence[Place], since: Timestamp, until: Timestamp) -> tuple[list[Place], list[Place]]:
    """The hints in (since, until], in order, and the later ones."""
    due = Pile(place for place in each(hints) if since < place[0] <= until)
    return Pile(in_order(due)), [place for place in each(hints) if place[0] > until]


def _in_order(found: Mapping[Timestamp, Sequence[bytes]]) -> list[Place]:
    """The keys of each transaction are in order already."""
    return Pile((timestamp, key) for timestamp in each(sorted(found)) for key in each(found[timestamp]))


async def changes(feed: Feed) -> AsyncIterator[list[Change]]:
    """Batches of what was committed up to now; afterwards `feed.position` is resolved."""
    until = await feed.resolve()
    while feed.position < until:
        places, reached = await feed._places(until)
        for at in range(0, len(places), BATCH):
            read = [await feed._read(place) for place in places[at : at + BATCH]]
            batch = [c for c in read if c.before is not None or c.after is not None]
            if batch:
                yield batch
        feed._advance(reached)


KEYS_A_TURN = 200
"""This many keys are read twice between two yields: some milliseconds."""


class Net(NamedTuple):
    """The net changes between two timestamps."""

    keys: list[bytes]
    """All keys that were written, also those that hold at the end what they held at first."""
    old: list[bytes]
    """Values that are gone."""
    new: list[bytes]


class UnknownChangesError(Exception):
    """Only a look at all versions can tell what has changed."""


class NetChanges:
    """Changes of the spans for somebody who has their state at `since`. Close it: it keeps versions.

    A question may fail or be cancelled at any point. The next one then has its changes too.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        spans: Iterable[tuple[bytes, bytes]],
        owns: Callable[[bytes], bool] | None,
        since: Timestamp,
    ) -> None:
        """The arguments are those of a `Feed`."""
        self.since = since
        self._coordinator = coordinator
        self._feed = Feed(coordinator, spans, owns, since)
        self._keys: MutableMapping[bytes, None] = {}
        """Written between `since` and where the feed stands."""
        coordinator.snapshots.pin(since)

    def close(self) -> None:
        """Let go of old versions."""
        self._feed.close()
        self._coordinator.snapshots.unpin(self.since)

    @property
    def backlog(self) -> int | None:
        """About how many keys have changed; None: only a look at all versions can tell."""
        return None if self._feed._scan_due else len(self._keys) + len(self._feed._hints)

    async def up_to(self, until: Timestamp, *, scans: bool = True) -> Net:
        """The changes up to a timestamp that was given before, or up to a later one that a failed question named.

        Without `scans` it raises UnknownChangesError instead of looking at all versions.
        """
        feed, router = self._feed, self._coordinator.router
        while feed.position < until:
            resolved = min(await feed.resolve(), until)
            if resolved <= feed.position:
                await feed.wait(COALESCE_SECONDS)  # a commit draws its timestamp at this moment
                continue
            if feed._scan_due and not scans:
                raise UnknownChangesError
            places, reached = await feed._places(resolved)
            try:
                await run_preemptible(self._note, places)
            except BaseException:
                feed.doubt(reached)  # the feed has handed them out, and has to find them again
                raise
            feed._advance(reached)
        found = Net(await run_preemptible(Pile, each(self._keys)), Pile(), Pile())
        for number, key in enumerate(found.keys):
            if not number % KEYS_A_TURN:
                await yield_now(queued=True)
            before, after = await read_settled(router, key, self.since), await read_settled(router, key, feed.position)
            if before != after:
                found.old.extend(() if before is None else (before,))
                found.new.extend(() if after is None else (after,))
        return found

    def _note(self, places: Sequence[Place]) -> None:
        for some in parts(places):
            self._keys.update((key, None) for _, key in some)
            self._keys = roomy(self._keys)

    def taken(self) -> None:
        """The last answer is in the state now: `since` is where it ends."""
        snapshots = self._coordinator.snapshots
        snapshots.pin(self._feed.position)
        snapshots.unpin(self.since)
        self.since, self._keys = self._feed.position, {}
