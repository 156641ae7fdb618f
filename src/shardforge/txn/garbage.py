"""Collecting versions that no reader can need.

A write that is applied makes its predecessor garbage from its own timestamp on, so what to collect is
known without looking: a queue a shard, in commit order, emptied up to the *horizon*, which is the oldest
snapshot in use and, while the queue is short, the retention time. A `sweep` finds what the queue does not
know: versions from before a restart.

Where much is collected, a few entries are put off, as stepping stones (`shard/sweep.py`).

Collecting is a replicated command that names engine keys, deferred so that it rides with other commands.
Invariant: of each key, the newest version at or before the horizon stays, unless it is a tombstone.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import NamedTuple

from shardforge.errors import ConsensusError, StorageError
from shardforge.ids import INFINITY, ShardId, Timestamp
from shardforge.keys import prefix_end
from shardforge.ports import Clock
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import due, tried, yield_now
from shardforge.shard.command import Collect, Outcome
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.replica import Replica
from shardforge.shard.router import Router
from shardforge.shard.sweep import STONES_US, is_much, is_stone, sweep_step
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline
from shardforge.txn.history import pairs_in
from shardforge.txn.holds import Holds
from shardforge.txn.participant import Participant
from shardforge.txn.rows import HeldLock
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.transaction import Transaction

INTERVAL_SECONDS = 0.5
KEYS_PER_COMMAND = 250
"""Looking them up and removing them takes some milliseconds, in which nobody else runs."""
PAUSE_SECONDS = 0.01
"""Between two commands, when there is much to collect."""
QUEUE_MAX = 20_000
"""Beyond so many entries a shard's retention gives way; snapshots in use never do."""
FOLLOWERS_US = 5_000_000
"""Nor do the last few seconds, which other nodes read at closed timestamps."""
WRITES_A_TURN = 500
SORTED_A_TURN = 4000
SWEEP_PAIRS = 2000
SWEEP_PAUSE_SECONDS = 0.1
SWEEP_DELAY_SECONDS = 60.0
SWEEP_HURRY_SECONDS = 6.0
"""The interval between sweeps while a disk is nearly full: a little longer than the last few seconds are kept."""


logger = logging.getLogger("shardforge.garbage")


class _Superseded(NamedTuple):
    since: Timestamp
    key: bytes
    version: Timestamp | None
    """The version that is garbage; None: look at the key."""
    stone: bool = False
    """Whether it has been put off once."""


class GarbageCollector:
    """The collector of one node, over the shards that it leads."""

    def __init__(
        self,
        router: Router[Participant],
        snapshots: Snapshots,
        newest_timestamp: Callable[[], Timestamp],
        clock: Clock,
        retention_us: int,
        holds: Holds,
        lacks_space: Callable[[], bool] = lambda: False,
    ) -> None:
        """`lacks_space`: whether the disk is nearly full. Retention gives way then."""
        self._lacks_space_here = lacks_space
        self.others_lack_space = False
        """Whether the disk of another node is nearly full."""
        self._router = router
        self._snapshots = snapshots
        self._newest_timestamp = newest_timestamp
        self._clock = clock
        self._retention_us = retention_us
        self._holds = holds
        self._hold_ended = False
        holds.ended.append(self._note_ended_hold)
        self._queues: dict[ShardId, deque[_Superseded]] = {shard.replica.id: deque() for shard in router.shards}
        self._unsorted: list[deque[_Superseded]] = []
        """Queues of shards that were split or merged. They may have millions of entries, so `collect` sorts a few."""
        self._stones: deque[tuple[Timestamp, _Superseded]] = deque()
        """The versions whose collection was put off, and until when."""
        self._unswept: dict[ShardId, Timestamp] = {}
        """Shards that need a look at all versions, and from when on: remote ones with deleted rows, or for stones."""
        self.spared: set[ShardId] = set()
        """Shards of which nothing is collected now: they are about to be a part of others."""
        self.collected = 0
        self.began = newest_timestamp()
        """Earlier leader terms have removed nothing that a reader from here on needs."""
        self.kept_from = Timestamp(max(0, self.began - retention_us))
        """Everything that a reader from here on needs is there, in the shards that `learn` was told of."""

    def learn(self, kept_from: Timestamp) -> None:
        """The leader term begins in a shard that has stored from when on it has all versions."""
        self.kept_from = max(self.kept_from, min(kept_from, self.began))

    def divided(self, parent: ShardId, child: ShardDescriptor) -> None:
        """A shard was split: what is known of keys that are the child's goes with them."""
        self._unsorted.append(self._queues[parent])
        self._queues[parent], self._queues[child.id] = deque(), deque()
        if parent in self._unswept:
            self._unswept[child.id] = self._unswept[parent]

    def merged(self, left: ShardId, right: ShardId) -> None:
        """A shard became a part of another, and what is known of its keys with it."""
        self._unsorted.append(self._queues.pop(right))
        if right in self._unswept:
            self._unswept[left] = min(self._unswept.pop(right), self._unswept.get(left, INFINITY))

    def _lacks_space(self) -> bool:
        return self.others_lack_space or self._lacks_space_here()

    def _note_ended_hold(self) -> None:
        self._hold_ended = True

    def __len__(self) -> int:
        """How many versions are known to become garbage."""
        return sum(map(len, (*self._queues.values(), *self._unsorted))) + len(self._stones)

    def superseded(self, transaction: Transaction, timestamp: Timestamp) -> None:
        """Note what the transaction's writes, applied at `timestamp`, make garbage."""
        self._note(transaction.writes.values.items(), transaction.locks, timestamp)

    async def superseded_many(self, transaction: Transaction, timestamp: Timestamp) -> None:
        """Note the versions that a large transaction has superseded, yielding meanwhile."""
        writes = transaction.written()
        while part := list(islice(writes, WRITES_A_TURN)):
            self._note(part, transaction.locks, timestamp)
            await yield_now()

    def _note(
        self,
        writes: Iterable[tuple[bytes, object]],
        locks: KeyTable[HeldLock],
        timestamp: Timestamp,
    ) -> None:
        shard_of = self._router.shard_of
        for key, value in writes:
            held = locks.get(key)
            if value is None:
                entry = _Superseded(timestamp, key, None)
            elif held is None or not held.version:
                # New, or an index entry: a blind put follows nothing, or a tombstone with its own entry.
                continue
            else:
                entry = _Superseded(timestamp, key, held.version)
            self._queues[shard_of(key).replica.id].append(entry)

    def horizon(self, *, retained: bool = True) -> Timestamp:
        """No reader, now or later, reads below it."""
        newest = self._newest_timestamp()
        kept_us = self._retention_us if retained else min(self._retention_us, FOLLOWERS_US)
        newest = Timestamp(max(0, newest - kept_us))
        return min(newest, self._snapshots.oldest(newest), self._holds.oldest(newest))

    def collect(self) -> int:
        """Propose the removal of what is garbage now, one command a shard; the number of engine keys."""
        self._lift_stones()
        self._sort_some()
        total = 0
        horizon = self.horizon(retained=not self._lacks_space())
        for participant in self._router.shards:
            if participant.replica.id in self.spared:
                continue
            queue = self._queues[participant.replica.id]
            limit = self.horizon(retained=False) if len(queue) > QUEUE_MAX else horizon
            keys = tried(self._take, participant, queue, limit)
            if keys:
                self.kept_from = max(self.kept_from, limit)
                total += len(keys)
                participant.defer(Collect(keys, limit, self._holds.deletions_since), _ignore)
        self.collected += total
        return total

    def _put_off(self, entry: _Superseded) -> bool:
        """Whether the entry is to be a stone, which it is from now on."""
        if entry.stone or not is_stone(entry.key, entry.since) or self._lacks_space():
            return False
        self._stones.append((Timestamp(self._newest_timestamp() + STONES_US), entry._replace(stone=True)))
        return True

    def _lift_stones(self) -> None:
        stones, lifted = self._stones, deque[_Superseded]()
        now = INFINITY if self._lacks_space() else self._newest_timestamp()
        while stones and stones[0][0] <= now and len(lifted) < KEYS_PER_COMMAND:
            lifted.append(stones.popleft()[1])
        if lifted:
            self._unsorted.append(lifted)

    def _sort_some(self) -> None:
        """Put entries before those that their shards have now, which are mostly newer: the newest first."""
        for _ in range(SORTED_A_TURN):
            while self._unsorted and not self._unsorted[-1]:
                self._unsorted.pop()
            if not self._unsorted:
                return
            entry = self._unsorted[-1].pop()
            self._queues[self._router.shard_of(entry.key).replica.id].appendleft(entry)

    def _take(self, participant: Participant, queue: deque[_Superseded], horizon: Timestamp) -> list[bytes]:
        keys: list[bytes] = []
        much = len(queue) > QUEUE_MAX
        for looked in range(KEYS_PER_COMMAND):
            if not queue or queue[0].since > horizon or (looked and due()):  # beside a large value a look takes long
                break
            entry = queue.popleft()
            if much and self._put_off(entry):
                continue
            key, version = entry.key, entry.version
            if version is not None:
                keys.append(mvcc.put_version(key, version, b"")[0])
            elif participant.remote is not None:
                self._unswept[participant.replica.id] = Timestamp(0)
            else:
                keys += mvcc.garbage(Outline(participant.replica.engine), key, prefix_end(key), horizon).keys
        return keys

    async def run(self) -> None:
        """Collect until cancelled."""
        while True:
            await self._clock.sleep(INTERVAL_SECONDS)
            while self.collect() or self._unsorted:
                await self._clock.sleep(PAUSE_SECONDS)

    async def run_sweeps(self) -> None:
        """Sweep every shard once, some time after the start; slowly, beside other work; then those that need it."""
        first, lacked = True, False
        while True:
            lacks = await self._sweep_is_due()
            if first or (lacks and not lacked):  # what an earlier sweep kept for its retention may go now
                self._unswept = {participant.replica.id: Timestamp(0) for participant in self._router.shards}
            first, lacked = False, lacks
            for participant in list(self._router.shards):
                if self._unswept.get(participant.replica.id, INFINITY) <= self._newest_timestamp():
                    del self._unswept[participant.replica.id]
                    await self.sweep(participant)
            if self._hold_ended:
                self._hold_ended = False
                for participant in list(self._router.shards):
                    await self.forget_deletions(participant)

    async def _sweep_is_due(self) -> bool:
        """Pause between two rounds of sweeps; whether a disk is nearly full."""
        left = SWEEP_DELAY_SECONDS
        while left > 0:
            await self._clock.sleep(min(left, SWEEP_HURRY_SECONDS))
            left -= SWEEP_HURRY_SECONDS
            if self._lacks_space():
                return True
        return False

    async def forget_deletions(self, participant: Participant) -> None:
        """Remove what a shard remembers of deletions that no backup asks for any more."""
        span = participant.descriptor.span
        start, end = mvcc.deletions_span(span.start, span.end)
        try:
            while found := await pairs_in(participant, start, end, KEYS_PER_COMMAND):
                keys = mvcc.forgotten_deletions(found, self._holds.deletions_since)
                if keys:
                    participant.defer(Collect(keys), _ignore)
                start = found[-1][0] + b"\x00"
                await self._clock.sleep(SWEEP_PAUSE_SECONDS)
        except (ConsensusError, StorageError) as error:  # the next hold that ends begins it again
            logger.debug("shard %d remembers deletions for longer: %s", participant.replica.id, error)

    async def sweep(self, participant: Participant) -> None:
        """Look at every version of a shard once, and collect what is garbage."""
        at: bytes | None = participant.descriptor.span.start
        while at is not None and participant.term:
            horizon = self.horizon(retained=not self._lacks_space())
            self.kept_from = max(self.kept_from, horizon)
            try:
                removed, at = await self._sweep_step(participant, at, horizon)
            except (ConsensusError, StorageError) as error:
                if participant.remote is None and participant.term:
                    raise
                logger.debug("shard %d is not swept now: %s", participant.replica.id, error)
                return
            self._note_swept(participant, removed)
            if at is not None:
                await self._clock.sleep(SWEEP_PAUSE_SECONDS)

    async def _sweep_step(self, participant: Participant, at: bytes, horizon: Timestamp) -> tuple[int, bytes | None]:
        replica, since = participant.replica, self._holds.deletions_since
        if participant.remote is None:
            assert isinstance(replica, Replica), "it is led here"
            return await sweep_step(replica, at, horizon, SWEEP_PAIRS, since)
        step = await participant.remote.sweep(at, horizon, SWEEP_PAIRS, since)
        return step.collected, step.resume or None

    def _note_swept(self, participant: Participant, removed: int) -> None:
        self.collected += removed
        if is_much(removed, SWEEP_PAIRS):
            self._unswept.setdefault(participant.replica.id, Timestamp(self._newest_timestamp() + STONES_US))


def _ignore(_: Outcome) -> None:
    """Ignore a Collect's outcome: the next sweep finds again what a lost one names."""
