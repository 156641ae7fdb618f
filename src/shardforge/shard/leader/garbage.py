"""Collecting versions that no reader can need.

A write that is applied makes its predecessor garbage from its own timestamp on, so what to collect is
known without looking: a queue a shard, in commit order, emptied up to the *horizon*, which is the oldest
snapshot in the cluster and, while the queue is short, the retention time. A `sweep` finds what the queue does not
know: versions from before this node led the shard, and those that very large transactions have replaced.

Where much is collected, a few entries are put off, as stepping stones (`shard/sweep.py`).

Collecting is a replicated command that names engine keys, deferred so that it rides with other commands.
Invariant: of each key, the newest version at or before the horizon stays, unless it is a tombstone.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import TYPE_CHECKING

from shardforge.encoding.keys import prefix_end
from shardforge.errors import StorageError
from shardforge.ids import INFINITY, ShardId, Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import due, free_tree_later, tried
from shardforge.shard.command import Collect, KeyValue, Outcome
from shardforge.shard.descriptor import Span
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.sweep import STONES_US, is_much, is_stone, sweep_step
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, Outline

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader

INTERVAL_SECONDS = 0.5
KEYS_PER_COMMAND = 250
"""Looking them up and removing them takes some milliseconds, in which nobody else runs."""
PAUSE_SECONDS = 0.01
"""Between two commands, when there is much to collect."""
QUEUE_MAX = 20_000
"""Beyond so many entries a shard's retention gives way; snapshots in use never do."""
FOLLOWERS_US = 5_000_000
"""Nor do the last few seconds, which other nodes read at closed timestamps."""
SORTED_A_TURN = 4000
SWEEP_PAIRS = 2000
SWEEP_PAUSE_SECONDS = 0.1
SWEEP_DELAY_SECONDS = 60.0
SWEEP_HURRY_SECONDS = 6.0
"""The interval between sweeps while a disk is nearly full: a little longer than the last few seconds are kept."""


logger = logging.getLogger("shardforge.garbage")


class Superseded:
    __slots__ = ("key", "since", "stone", "version")

    def __init__(self, since: Timestamp, key: bytes, version: Timestamp | None) -> None:
        self.since = since
        self.key = key
        self.version = version
        """The version that is garbage; None: look at the key."""
        self.stone = False
        """Whether it has been put off once."""


def note_superseded(
    queue: deque[Superseded], writes: Iterable[KeyValue], versions: KeyTable[int], timestamp: Timestamp
) -> None:
    """Note what writes make garbage. `versions`: what each locked row held before."""
    for key, value in writes:
        if value is None:
            queue.append(Superseded(timestamp, key, None))
        elif version := versions.get(key):  # a new row or an index entry follows nothing, or a tombstone
            queue.append(Superseded(timestamp, key, Timestamp(version)))


class GarbageCollector:
    """The collector of one node, over the shards that it leads."""

    def __init__(
        self,
        led: dict[ShardId, Leader],
        oracle: Oracle,
        clock: Clock,
        retention_us: int,
        lacks_space: Callable[[], bool],
    ) -> None:
        """`lacks_space`: whether this node's disk is nearly full. Retention gives way then."""
        self.collected = 0
        self.oldest_here: Callable[[Timestamp], Timestamp] = lambda otherwise: otherwise
        """Gives this process's oldest reader, which counts before the controller has heard of it."""
        self._led = led
        self._oracle = oracle
        self._clock = clock
        self._retention_us = retention_us
        self._lacks_space_here = lacks_space
        self._unsorted: list[deque[Superseded]] = []
        """The queues of earlier tenures. They may have millions of entries, so `collect` sorts a few."""
        self._stones: deque[tuple[Timestamp, Superseded]] = deque()
        """The versions whose collection was put off, and until when."""
        self._unswept: dict[ShardId, Timestamp] = {}
        """Shards that need a look at all versions, and from when on."""

    def adopt(self, leader: Leader) -> None:
        """A tenure begins. It does not know what earlier leaders have left."""
        self._unswept[leader.replica.id] = Timestamp(0)

    def inherit(self, leader: Leader) -> None:
        """A tenure ends. Its keys may be led here again, after a split for instance."""
        self._unswept.pop(leader.replica.id, None)
        if leader.replica.led_term:
            self._unsorted.append(leader.garbage)
        else:
            free_tree_later(leader.garbage)
        leader.garbage = deque()

    def _lacks_space(self) -> bool:
        return self._oracle.horizon.lacks_space or self._lacks_space_here()

    def __len__(self) -> int:
        """How many versions are known to become garbage."""
        queues = [leader.garbage for leader in self._led.values()]
        return sum(map(len, queues + self._unsorted)) + len(self._stones)

    def horizon(self, *, retained: bool = True) -> Timestamp:
        """No reader, now or later, reads below it."""
        kept_us = self._retention_us if retained else min(self._retention_us, FOLLOWERS_US)
        newest = self._oracle.ago(kept_us)
        return min(newest, self.oldest_here(newest), self._oracle.horizon.oldest)

    def collect(self) -> int:
        """Propose the removal of what is garbage now, one command a shard; the number of engine keys."""
        self._lift_stones()
        self._sort_some()
        total = 0
        horizon = self.horizon(retained=not self._lacks_space())
        for leader in list(self._led.values()):
            if not leader.open or not leader.garbage:
                continue
            limit = self.horizon(retained=False) if len(leader.garbage) > QUEUE_MAX else horizon
            keys = tried(self._take, leader, leader.garbage, limit)
            if keys:
                total += len(keys)
                leader.defer(Collect(keys, limit, self._oracle.horizon.deletions_since), _ignore)
        self.collected += total
        return total

    def _put_off(self, entry: Superseded) -> bool:
        """Whether the entry is to be a stone, which it is from now on."""
        if entry.stone or not is_stone(entry.key, entry.since) or self._lacks_space():
            return False
        entry.stone = True
        self._stones.append((Timestamp(self._oracle.last + STONES_US), entry))
        return True

    def _lift_stones(self) -> None:
        stones, lifted = self._stones, deque[Superseded]()
        now = INFINITY if self._lacks_space() else self._oracle.last
        while stones and stones[0][0] <= now and len(lifted) < KEYS_PER_COMMAND:
            lifted.append(stones.popleft()[1])
        if lifted:
            self._unsorted.append(lifted)

    def _sort_some(self) -> None:
        """Put entries before those that their shards have now, which are mostly newer: the newest first."""
        leaders = sorted(self._led.values(), key=_span_of) if self._unsorted else []
        starts = [leader.descriptor.span.start for leader in leaders]
        for _ in range(SORTED_A_TURN):
            while self._unsorted and not self._unsorted[-1]:
                self._unsorted.pop()
            if not self._unsorted:
                return
            entry = self._unsorted[-1].pop()
            place = bisect_right(starts, entry.key) - 1
            if place >= 0 and entry.key < leaders[place].descriptor.span.end:
                leaders[place].garbage.appendleft(entry)

    def _take(self, leader: Leader, queue: deque[Superseded], horizon: Timestamp) -> list[bytes]:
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
            else:
                keys += mvcc.garbage(Outline(leader.engine), key, prefix_end(key), horizon).keys
        return keys

    async def run(self) -> None:
        """Collect until cancelled."""
        while True:
            await self._clock.sleep(INTERVAL_SECONDS)
            try:
                while self.collect() or self._unsorted:
                    await self._clock.sleep(PAUSE_SECONDS)
            except DamageError as error:
                logger.debug("garbage stays until damaged files are repaired: %s", error)

    async def run_sweeps(self) -> None:
        """Sweep each shard some time after its tenure began, and again where needed; slowly, beside other work."""
        lacked, remembered = False, Timestamp(0)
        while True:
            lacks = await self._sweep_is_due()
            if lacks and not lacked:  # what an earlier sweep kept for its retention may go now
                self._unswept = dict.fromkeys(self._led, Timestamp(0))
            since = self._oracle.horizon.deletions_since
            for shard, leader in list(self._led.items()):
                if not leader.open or not self._oracle.horizon.oldest:
                    continue
                if 0 < leader.unqueued_until <= self.horizon(retained=not lacks):
                    leader.unqueued_until = self._unswept[shard] = Timestamp(0)
                sweeps = self._unswept.get(shard, INFINITY) <= self._oracle.last
                try:
                    if sweeps:
                        del self._unswept[shard]
                        await self.sweep(leader)
                    if sweeps or since != remembered:
                        await self.forget_deletions(leader)
                except (StorageError, EngineClosedError) as error:
                    logger.debug("shard %d is not swept now: %s", shard, error)
                    self._unswept[shard] = Timestamp(0)
            lacked, remembered = lacks, since

    async def _sweep_is_due(self) -> bool:
        """Pause between two rounds of sweeps; whether a disk is nearly full."""
        left = SWEEP_DELAY_SECONDS
        while left > 0:
            await self._clock.sleep(min(left, SWEEP_HURRY_SECONDS))
            left -= SWEEP_HURRY_SECONDS
            if self._lacks_space():
                return True
        return False

    async def forget_deletions(self, leader: Leader) -> None:
        """Remove what a shard remembers of deletions that no backup asks for any more."""
        start, end = mvcc.deletions_span(*leader.descriptor.span.bounds)
        while leader.open and (found := list(islice(leader.engine.scan(start, end), KEYS_PER_COMMAND))):
            horizon = self._oracle.horizon  # a protection that is not known here yet begins after `oldest`
            keys = mvcc.forgotten_deletions(found, max(1, min(horizon.deletions_since or INFINITY, horizon.oldest)))
            if keys:
                leader.defer(Collect(keys), _ignore)
            start = found[-1][0] + b"\x00"
            await self._clock.sleep(SWEEP_PAUSE_SECONDS)

    async def sweep(self, leader: Leader) -> None:
        """Look at every version of a shard once, and collect what is garbage."""
        at: bytes | None = leader.descriptor.span.start
        while at is not None and leader.open:
            horizon, since = self.horizon(retained=not self._lacks_space()), self._oracle.horizon.deletions_since
            removed, at = await sweep_step(leader.replica, at, horizon, SWEEP_PAIRS, since)
            self.collected += removed
            if is_much(removed, SWEEP_PAIRS):
                self._unswept.setdefault(leader.replica.id, Timestamp(self._oracle.last + STONES_US))
            if at is not None:
                await self._clock.sleep(SWEEP_PAUSE_SECONDS)


def _span_of(leader: Leader) -> Span:
    return leader.descriptor.span


def _ignore(_: Outcome) -> None:
    """Ignore a Collect's outcome: the next sweep finds again what a lost one names."""
