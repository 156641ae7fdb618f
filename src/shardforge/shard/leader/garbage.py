"""Garbage-collects the row versions that no reader can need, in all shards that this node leads.

A write makes the previous version obsolete as of its commit timestamp, so most garbage is known without scanning. Each
shard has a queue of superseded versions in commit order, which is drained up to the GC *horizon*: the oldest snapshot
in the cluster or the start of the retention period, whichever is earlier. Only a nearly full disk shortens the
retention.

A `sweep` scans for garbage that is not queued: versions from before this node led the shard, versions replaced by very
large transactions, and those of a queue that was dropped for being too long. It reads only the shard's recently written
("dirty") spans (`shard/state/dirty_prefixes.py`).

Queue entries below the horizon are *ripe*. They are collected in key order with a single iterator. Removing many
adjacent versions leaves a long run of RocksDB tombstones, which a scan must skip in one blocking step. So a few
versions are left in place for a while as *stepping stones*, which break up the run (`shard/leader/sweep.py`).

The horizon advances only with the last allocated timestamp. In an idle cluster, the collector therefore allocates a
timestamp itself when the retention of some garbage has expired.

Collection is a replicated command that lists engine keys. It is deferred, so that it shares a log entry with other
commands.

Invariant: each key's newest version at or before the horizon is kept, unless it is a tombstone.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING

from shardforge import limits
from shardforge.errors import StorageError
from shardforge.ids import INFINITY, META_SHARD, ShardId, Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import due, free_tree_later, run_or_decline
from shardforge.shard.leader.dirt_watch import DirtWatch
from shardforge.shard.leader.sweep import STONES, STONES_US, Sweep, collection
from shardforge.shard.locks.pending import Pending
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.state.command import Collect, KeyValue, Outcome
from shardforge.storage import mvcc
from shardforge.storage.engine import EngineClosedError, Pair
from shardforge.storage.garbage_walk import GarbageWalk

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader

INTERVAL_SECONDS = 0.5
KEYS_PER_COMMAND = limits.declare(__name__, "KEYS_PER_COMMAND", 250, small=5)
"""Looking up and removing this many keys blocks the event loop for a few milliseconds."""
PAUSE_SECONDS = 0.01
"""The pause between two commands when there is a backlog."""
QUEUE_MAX = 20_000
"""Collection leaves stepping stones while a queue is longer than this."""
OVERDUE_MAX = 100_000
"""The total by which a process's queues may exceed `QUEUE_MAX`. Beyond it, a sweep replaces the longest queue."""
ENTRIES_MAX = limits.declare(__name__, "ENTRIES_MAX", 500_000, small=40)
"""The limit on the entries of all queues together (about 100 MB). Beyond it, a sweep replaces the longest queue."""
STONES_MAX = limits.declare(__name__, "STONES_MAX", 40_000, small=10)
"""Beyond this many stepping stones, the oldest ones are collected early."""
LOW_SPACE_RETENTION_US = 5_000_000
"""The retention on a nearly full disk. Other nodes read the last few seconds at closed timestamps."""
SORTED_A_TURN = limits.declare(__name__, "SORTED_A_TURN", 4000, small=5)
RIPE_MAX = limits.declare(__name__, "RIPE_MAX", 8000, small=12)
"""The maximum number of ripe entries that are sorted by key at a time."""
SWEEP_PAIRS = limits.declare(__name__, "SWEEP_PAIRS", 2000, small=20)
SWEEP_PAUSE_SECONDS = 0.1
"""The pause between two steps of a sweep that finds little garbage."""
TICK_SECONDS = 6.0
"""The interval between checks for due sweeps. It is slightly longer than the shortest retention."""
SWEEP_DELAY_SECONDS = 60.0
"""The interval between the sweeps of new tenures, unless a disk is nearly full."""


logger = logging.getLogger("shardforge.garbage")


class Superseded:
    __slots__ = ("key", "since", "stone", "version")

    def __init__(self, since: Timestamp, key: bytes, version: Timestamp | None) -> None:
        self.since = since
        self.key = key
        self.version = version
        """The obsolete version, or None if the key's versions have to be looked up."""
        self.stone = False
        """Whether the entry has already been deferred once as a stepping stone."""


def note_superseded(
    queue: deque[Superseded],
    writes: Iterable[KeyValue],
    versions: KeyTable[int],
    timestamp: Timestamp,
    *,
    rewrites: bool = False,
) -> None:
    """Queue the versions that `writes` make obsolete. `versions` has the previous version of each locked row.

    `rewrites` means that an index entry may have been deleted and written again, so keys without a known version are
    queued for lookup.
    """
    for key, value in writes:
        if value is None:
            queue.append(Superseded(timestamp, key, None))
        elif version := versions.get(key):  # a new row or index entry replaces nothing, or only a tombstone
            queue.append(Superseded(timestamp, key, Timestamp(version)))
        elif rewrites:
            queue.append(Superseded(timestamp, key, None))


class GarbageCollector:
    """The garbage collector for all shards that one node leads."""

    def __init__(
        self,
        led: dict[ShardId, Leader],
        oracle: Oracle,
        clock: Clock,
        retention_us: int,
        lacks_space: Callable[[], bool],
    ) -> None:
        """`lacks_space` returns whether this node's disk is nearly full, which shortens the retention."""
        self.collected = 0
        self.oldest_here: Callable[[Timestamp], Timestamp] = lambda otherwise: otherwise
        """Returns this process's oldest read timestamp, which must be respected before the controller learns of it."""
        self._led = led
        self._oracle = oracle
        self._clock = clock
        self._retention_us = retention_us
        self._lacks_space_here = lacks_space
        self._unsorted: list[deque[Superseded]] = []
        """Entries of earlier tenures, to be moved to current queues. There may be millions, so this is incremental."""
        self._ripe: dict[ShardId, list[Superseded]] = {}
        """The ripe entries taken from each shard's queue, in descending key order. No list is empty."""
        self._keys_taken = 0
        self._stones: deque[tuple[Timestamp, Superseded]] = deque()
        """The stepping stones, each with the timestamp until which it is deferred."""
        self._unneeded_stones = 0
        """The number of stones at the front of `_stones` that are no longer needed."""
        self._unswept: dict[ShardId, Timestamp] = {}
        """Shards that may have unqueued garbage, from before their tenure or up to the given timestamp."""
        self._awaited: dict[ShardId, Timestamp] = {}
        """The horizon at which to sweep each shard.

        It is the first `unqueued_until` seen, so that later commits cannot keep postponing the sweep.
        """
        self._with_stones: dict[ShardId, int] = {}
        """Shards in which a sweep left stepping stones, with a monotonic-clock deadline for removing them."""
        self._logged_retention_us = retention_us
        """The retention that was last logged."""
        self._sweeping: set[Leader] = set()
        self._watches: dict[ShardId, DirtWatch] = {}
        self._forgetting = asyncio.Lock()
        self._to_forget: set[Leader] = set()
        """The leaders that are waiting for `_forgetting` in order to remove their retained deletions."""
        self._sweeps = 0
        self._last = Timestamp(0)
        self._idle_since_us = 0
        """When `_last` was first observed as the last timestamp."""
        self._ticked_us = clock.monotonic_ns() // 1000
        self._last_pass_state = False, Timestamp(0)
        """Whether a disk was nearly full, and the value of `deletions_since`, at the last pass over all shards."""
        self._seconds_to_pass = SWEEP_DELAY_SECONDS

    def adopt(self, leader: Leader) -> None:
        """Register a new tenure (period of leadership), and schedule a sweep for the garbage of earlier leaders."""
        self._watches[leader.replica.id] = DirtWatch(leader, self._now_us())
        self._unswept[leader.replica.id] = Timestamp(0)

    def inherit(self, leader: Leader) -> None:
        """Take over the garbage queue of a tenure that is ending.

        The queue is worth keeping because this node may lead the same keys again, for example after a split.
        """
        self._forget_sweeps(leader.replica.id)
        self._watches.pop(leader.replica.id, None)
        self._to_forget.discard(leader)
        leader.garbage.extendleft(self._ripe.pop(leader.replica.id, ()))
        if leader.replica.led_term:
            self._unsorted.append(leader.garbage)
        else:
            free_tree_later(leader.garbage)
        leader.garbage = deque()

    def _forget_sweeps(self, shard: ShardId) -> None:
        self._unswept.pop(shard, None)
        self._awaited.pop(shard, None)
        self._with_stones.pop(shard, None)

    def _now_us(self) -> int:
        return self._clock.monotonic_ns() // 1000

    @property
    def kept_us(self) -> int:
        """The current retention period for old versions."""
        return min(self._retention_us, LOW_SPACE_RETENTION_US) if self._lacks_space() else self._retention_us

    def _lacks_space(self) -> bool:
        return self._oracle.horizon.lacks_space or self._lacks_space_here()

    def __len__(self) -> int:
        """Return the number of queued versions."""
        queues = [leader.garbage for leader in self._led.values()]
        return sum(map(len, queues + self._unsorted)) + sum(map(len, self._ripe.values())) + len(self._stones)

    def horizon(self) -> Timestamp:
        """Return the GC horizon. No current or future reader reads below it."""
        newest = self._oracle.ago(self.kept_us)
        return min(newest, self.oldest_here(newest), self._oracle.horizon.oldest)

    def collect(self) -> int:
        """Propose one command per shard to remove ripe garbage. Return the number of engine keys to be removed."""
        self._requeue_stones()
        self._route_entries()
        self._bound_queues()
        total = 0
        horizon = self.horizon()
        for shard, leader in list(self._led.items()):
            if not leader.open or not (leader.garbage or shard in self._ripe):
                continue
            ripe = self._ripe.get(shard) or _sorted_ripe(leader, horizon)
            if not ripe or ripe[-1].since > horizon:  # a historical read may have moved the horizon back
                continue
            self._ripe[shard] = ripe
            try:
                keys = run_or_decline(self._take, leader, ripe, horizon)
            finally:
                if not ripe:
                    del self._ripe[shard]
            if keys:
                total += len(keys)
                command = collection(leader, keys, horizon, self._oracle.horizon.deletions_since)
                leader.defer(command, partial(_note_if_lost, leader, horizon))
        self.collected += total
        return total

    def _bound_queues(self) -> None:
        """Drop the longest queues and schedule sweeps instead, so that heavy writes cannot exhaust memory."""
        while _are_too_long([len(leader.garbage) for leader in self._led.values()]):
            leader = max(self._led.values(), key=_queue_length)
            leader.note_unqueued(self._oracle.last)
            free_tree_later(leader.garbage)
            leader.garbage = deque()

    def _age_dirt(self) -> None:
        """Make shards forget the dirty spans whose garbage has been collected."""
        now_us = self._now_us()
        for shard, watch in list(self._watches.items()):
            if watch.is_due(now_us) and (watch.is_swept or not self._has_left(self._led[shard], watch.older_until)):
                watch.age(now_us)

    def _has_left(self, leader: Leader, until: Timestamp) -> bool:
        """Whether a shard may still have garbage from commits up to `until`."""
        shard = leader.replica.id
        if leader.unqueued_until or leader in self._sweeping or shard in self._unswept or shard in self._with_stones:
            return True
        return shard in self._ripe or leader.closed_below(until) < until or self._has_queued(leader, until)

    def hurry(self, leader: Leader, until: Timestamp) -> bool:
        """Give up the stepping stones, and return whether a shard's queue has no more entries up to `until`."""
        self._unneeded_stones = len(self._stones)
        ripe = self._ripe.get(leader.replica.id, [])
        return not self._has_queued(leader, until) and all(entry.since > until for entry in ripe)

    def _has_queued(self, leader: Leader, until: Timestamp) -> bool:
        if self._unsorted:
            return True
        # The queue is only roughly ordered. An entry that is missed here is still collected, unless the tenure ends.
        for entry in islice(leader.garbage, SORTED_A_TURN):
            if entry.since <= until:
                return True
        span = leader.descriptor.span
        return any(entry.since <= until and entry.key in span for _, entry in self._stones)

    def _requeue_stones(self) -> None:
        stones, requeued = self._stones, deque[Superseded]()
        now = INFINITY if self._lacks_space() else self._oracle.last
        self._unneeded_stones = max(self._unneeded_stones, len(stones) - STONES_MAX)
        while stones and (self._unneeded_stones or stones[0][0] <= now) and len(requeued) < KEYS_PER_COMMAND:
            self._unneeded_stones = max(0, self._unneeded_stones - 1)
            requeued.append(stones.popleft()[1])
        if requeued:
            self._unsorted.append(requeued)

    def _route_entries(self) -> None:
        """Move some entries from `_unsorted` to the front of their shards' queues, whose entries are mostly newer."""
        leaders = sorted(self._led.values(), key=lambda one: one.descriptor.span) if self._unsorted else []
        starts = [leader.descriptor.span.start for leader in leaders]
        for _ in range(SORTED_A_TURN):
            while self._unsorted and not self._unsorted[-1]:
                self._unsorted.pop()
            if not self._unsorted:
                return
            entry = self._unsorted[-1].pop()
            index = bisect_right(starts, entry.key) - 1
            if index >= 0 and entry.key < leaders[index].descriptor.span.end:
                leaders[index].garbage.appendleft(entry)

    def _take(self, leader: Leader, ripe: list[Superseded], horizon: Timestamp) -> list[bytes]:
        """Pop the next ripe entries, and return the sorted engine keys of their garbage."""
        leaves_stones = len(leader.garbage) + len(ripe) > QUEUE_MAX and not self._lacks_space()
        keys: set[bytes] = set()
        key = looked_up = b""
        with closing(GarbageWalk(leader.engine, horizon)) as walk:
            for taken in range(KEYS_PER_COMMAND):
                # Stop when the time slice is used up, because a lookup next to a large value is slow.
                if not ripe or ripe[-1].since > horizon or (taken and due()):
                    break
                entry = ripe.pop()
                if entry.key != key:
                    key = entry.key
                    self._keys_taken += 1
                if leaves_stones and not self._keys_taken % STONES and not entry.stone:
                    entry.stone = True
                    self._stones.append((Timestamp(self._oracle.last + STONES_US), entry))
                elif entry.version is not None:
                    keys.add(mvcc.version_key(key, entry.version))
                elif key != looked_up:
                    looked_up = key
                    keys.update(walk.garbage_of(key))
        return sorted(keys)

    def jobs(self) -> list[Job]:
        """Return the jobs that collect queued garbage and that sweep for the rest."""
        return [
            Job("garbage collection", Lifetime.PROCESS, self.run, INTERVAL_SECONDS, backoff=(INTERVAL_SECONDS, 1.0)),
            Job("garbage sweeps", Lifetime.PROCESS, self.run_sweeps, TICK_SECONDS),
        ]

    async def run(self) -> None:
        """Collect the queued garbage below the horizon."""
        if self._now_us() - self._ticked_us >= int(TICK_SECONDS * 1e6):
            self._ticked_us = self._now_us()
            self._tick()
        self._log_retention()
        self._age_dirt()
        while self.collect() or self._unsorted or self._has_ripe():
            await self._clock.sleep(PAUSE_SECONDS)

    def _log_retention(self) -> None:
        kept_us = self.kept_us
        if kept_us < self._logged_retention_us:
            logger.warning(
                "old row versions are kept for only %d s instead of %d s, because a disk is nearly full",
                kept_us // 1_000_000,
                self._retention_us // 1_000_000,
            )
        elif kept_us > self._logged_retention_us:
            logger.info("old row versions are kept for %d s again", kept_us // 1_000_000)
        self._logged_retention_us = kept_us

    def _has_ripe(self) -> bool:
        """Whether `collect` has more ripe entries, even if its last ones produced no keys."""
        horizon = self.horizon()
        return any(self._led[shard].open and ripe[-1].since <= horizon for shard, ripe in self._ripe.items())

    def _tick(self) -> None:
        """Track the work that waits for the horizon or for compactions, and advance the horizon of an idle cluster."""
        for shard, leader in self._led.items():
            if leader.unqueued_until:
                self._awaited.setdefault(shard, leader.unqueued_until)
        if self._stones and all(_is_compacted(one) for one in self._led.values()):
            self._unneeded_stones = len(self._stones)
        if self._last != self._oracle.last:
            self._last, self._idle_since_us = self._oracle.last, self._now_us()
        elif self._needs_new_timestamp():
            self._oracle.allocate(1, _ignore)

    def _needs_new_timestamp(self) -> bool:
        """Whether allocating a new timestamp would end the retention of some garbage.

        An allocation writes an entry to the meta shard, which wakes all idle nodes. The catalog's own garbage is not
        worth that.
        """
        queues = [leader.garbage for shard, leader in self._led.items() if leader.garbage and shard != META_SHARD]
        waiting = [queue[0].since for queue in queues] + list(self._awaited.values())
        waiting += [leader.unqueued_until for leader in self._led.values() if leader.unqueued_until]
        kept_us, idle_us = self.kept_us, self._now_us() - self._idle_since_us
        cutoff = self._oracle.ago(kept_us)
        retained = [timestamp for timestamp in waiting if timestamp > cutoff]
        return len(retained) > 0 and self._oracle.timeline.age_us(min(retained), self._last) + idle_us > kept_us

    async def run_sweeps(self) -> None:
        """Sweep shards with known garbage, and each shard some time after its tenure began.

        Sweeps run one at a time.
        """
        await self._sweep_known()
        self._seconds_to_pass -= TICK_SECONDS
        lacks_space, since = self._lacks_space(), self._oracle.horizon.deletions_since
        if self._seconds_to_pass > 0 and not lacks_space:
            return
        lacked_space, last_since = self._last_pass_state
        if lacks_space and not lacked_space:  # versions that earlier sweeps retained may now be collectable
            self._unswept = dict.fromkeys(self._led, self._oracle.last)
        for shard, leader in list(self._led.items()):
            if shard in self._unswept or since != last_since:
                await self._clean(leader, sweeps=shard in self._unswept)
                await self._sweep_known()  # a pass over large shards takes hours
        self._last_pass_state, self._seconds_to_pass = (lacks_space, since), SWEEP_DELAY_SECONDS

    async def _sweep_known(self) -> None:
        """Sweep the shards whose garbage is below the horizon, and those whose stepping stones are no longer needed."""
        ripe = [shard for shard, awaited in self._awaited.items() if awaited <= self.horizon()]
        for shard in ripe + list(self._with_stones):
            leader = self._led.get(shard)
            if leader is not None and self._is_due(leader, self.horizon()):
                await self._clean(leader, sweeps=True)

    def _is_due(self, leader: Leader, horizon: Timestamp) -> bool:
        shard, is_urgent = leader.replica.id, self._lacks_space()
        sweep_horizon = self._awaited.get(shard, INFINITY)
        if sweep_horizon <= horizon:
            # An unresolved intent has not replaced any version yet.
            return is_urgent or leader.closed_below(sweep_horizon) == sweep_horizon
        if shard not in self._with_stones:
            return False
        return is_urgent or _is_compacted(leader) or self._with_stones[shard] <= self._now_us()

    async def _clean(self, leader: Leader, *, sweeps: bool) -> None:
        if not leader.open or not self._oracle.horizon.oldest:
            return
        try:
            if sweeps:
                await self.sweep(leader)
            self._forget_later(leader)
        except (StorageError, EngineClosedError) as error:
            logger.debug("the garbage sweep of shard %d is postponed: %s", leader.replica.id, error)
            self._unswept[leader.replica.id] = self._oracle.last

    def _forget_later(self, leader: Leader) -> None:
        start, end = mvcc.deletions_span(*leader.descriptor.span.bounds)
        if leader.open and leader not in self._to_forget and leader.engine.first(start, end) is not None:
            self._to_forget.add(leader)
            _ = leader.tasks.spawn(self._forget_under_lock(leader))  # it may take minutes, and frees little space

    async def _forget_under_lock(self, leader: Leader) -> None:
        await self._forgetting.acquire()
        self._to_forget.discard(leader)
        try:
            await self.forget_deletions(leader)
        except (StorageError, EngineClosedError) as error:
            logger.debug("the removal of retained deletions in shard %d is postponed: %s", leader.replica.id, error)
            self._unswept[leader.replica.id] = self._oracle.last
        finally:
            self._forgetting.release()

    async def forget_deletions(self, leader: Leader) -> None:
        """Remove a shard's retained deletions that no backup needs any longer."""
        start, end = mvcc.deletions_span(*leader.descriptor.span.bounds)
        while leader.open and (found := list(islice(leader.engine.scan(start, end), KEYS_PER_COMMAND))):
            if (command := expiry_of(leader, found, backed_up_until(leader))) is not None:
                leader.defer(command, _ignore)
            start = found[-1][0] + b"\x00"
            await self._clock.sleep(SWEEP_PAUSE_SECONDS)

    async def sweep(self, leader: Leader) -> None:
        """Scan all versions in a shard's dirty spans, collect the garbage, and record what must be retained for now."""
        self._sweeping.add(leader)
        try:
            await self._sweep(leader)
        finally:
            self._sweeping.discard(leader)

    async def _sweep(self, leader: Leader) -> None:
        shard = leader.replica.id
        swept_until = leader.closed_below(self.horizon())
        until = max(leader.tenure, leader.unqueued_until, self._unswept.get(shard, Timestamp(0)))
        leader.unqueued_until = Timestamp(0) if leader.closed_below(until) == until else until
        self._forget_sweeps(shard)
        self._sweeps += 1
        sweep = Sweep(leader, until, self._sweeps, SWEEP_PAIRS)
        while leader.open and not sweep.done:
            horizon = self.horizon()
            swept_until = min(swept_until, horizon)
            removed = await self.step(leader, sweep, horizon)
            leader.note_unqueued(sweep.retained)
            if not sweep.done:
                await self._clock.sleep(PAUSE_SECONDS if sweep.needs_stones(removed) else SWEEP_PAUSE_SECONDS)
        if leader.open and sweep.left_stones:
            self._with_stones[shard] = self._now_us() + STONES_US
        elif leader.open:
            self._watches[shard].swept = swept_until

    async def step(self, leader: Leader, sweep: Sweep, horizon: Timestamp) -> int:
        """Run a sweep's next step, and return the number of removed keys. Raises StorageError.

        A shard runs one step at a time, or a slow one could log a key that an erasure has already removed.
        """
        await leader.sweep_turn.acquire()
        try:
            removed = await sweep.step(horizon, self._oracle.horizon.deletions_since)
        finally:
            leader.sweep_turn.release()
        self.collected += removed
        return removed


def backed_up_until(leader: Leader) -> Timestamp:
    """Return the timestamp up to which no backup needs deletion records."""
    horizon = leader.oracle.horizon  # any protected timestamp not yet known here is above `oldest`
    return Timestamp(max(1, min(horizon.deletions_since or INFINITY, horizon.oldest)))


def expiry_of(leader: Leader, records: list[Pair], until: Timestamp) -> Collect | None:
    """Return the command that removes those of the deletion records that are not later than `until`, if any."""
    keys = mvcc.expired_deletions(records, until)
    return collection(leader, keys, Timestamp(0), until) if keys else None


def _sorted_ripe(leader: Leader, horizon: Timestamp) -> list[Superseded]:
    """Pop the first ripe entries from a leader's queue, and return them in descending key order."""
    queue = leader.garbage
    ripe: list[Superseded] = []
    while queue and len(ripe) < RIPE_MAX and queue[0].since <= horizon and not _is_unresolved(leader.pending, queue[0]):
        ripe.append(queue.popleft())
    ripe.sort(key=attrgetter("key"), reverse=True)
    return ripe


def _are_too_long(lengths: list[int]) -> bool:
    return sum(lengths) > ENTRIES_MAX or sum([max(0, length - QUEUE_MAX) for length in lengths]) > OVERDUE_MAX


def _queue_length(leader: Leader) -> int:
    return len(leader.garbage)


def _note_if_lost(leader: Leader, horizon: Timestamp, outcome: Outcome) -> None:
    """If a `Collect` was not applied, leave its garbage for a sweep to find."""
    if outcome is not Outcome.APPLIED:
        leader.note_unqueued(horizon)


def _is_unresolved(pending: Pending, entry: Superseded) -> bool:
    """Whether a deletion is still an intent, in which case a lookup of its key would find no garbage."""
    commit = pending.by_key.get(entry.key) if entry.version is None else None
    return commit is not None and commit.timestamp == entry.since


def _is_compacted(leader: Leader) -> bool:
    """Whether a shard no longer needs stepping stones. Its followers compact by the same rules."""
    return len(leader.garbage) <= QUEUE_MAX and leader.replica.compactions.has_caught_up


def _ignore(_: object) -> None:
    """Ignore an outcome. Failures are retried anyway: deletions in the next round, allocations at the next tick."""
