"""The controller's side of timestamps and membership, on the node that leads the meta shard.

It answers only under the meta shard's lease. It gives no timestamp above the durable window, and prepares the next
window well before. It gives none before `timekeeper` has set the time, and the segment of that time is durable.
A process that has not renewed its membership for `DEAD_SECONDS` is taken off the roster.
Invariant: a process has stopped serving, by its own clock, before it is taken off for its silence.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from shardforge.errors import ConsensusError
from shardforge.ids import INCARNATIONS_MAX, NodeId, Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.waiting import Signal, settle
from shardforge.shard.command import WINDOW_ANCHOR, WINDOW_RECORD, Enrol, Outcome, Window, record_of
from shardforge.shard.host import Host
from shardforge.shard.leader.messages import Allocate, Join, Leave, MovedError, News, Renew, Reserve
from shardforge.shard.lease import Lease
from shardforge.shard.ledger import Roster
from shardforge.shard.oracle.cluster_time import JUMP_US, ClusterTime
from shardforge.shard.oracle.horizon import Horizon, ProtectedTimestamp, holds_in, horizon_of
from shardforge.shard.oracle.timeline import Segment, Timeline
from shardforge.shard.oracle.timeline_records import forgetting, recording, timeline_in
from shardforge.shard.oracle.timestamps import TimestampOracle
from shardforge.shard.replica import Replica
from shardforge.storage.damage import DamageError

LEASE_SECONDS: Final = 3.0
"""A process serves for so long after it has sent a renewal that was answered."""
DEAD_SECONDS: Final = 4.0
LOOK_SECONDS: Final = 0.5
CUT_OFF_SHARE: Final = 0.25
"""Silence counts so little where a link is at fault, because the controller may turn out to be the one to go."""

log = logging.getLogger("shardforge.cluster")


class Term:
    """The controller's memory during one Raft term of the meta shard."""

    def __init__(self, host: Host, meta: Replica, clock: Clock, on_jump: Callable[[], None]) -> None:
        self.meta = meta
        self.number = meta.led_term
        self.lease = Lease(host, meta, clock)
        window = record_of(meta.engine, WINDOW_ANCHOR, WINDOW_RECORD)
        self.timestamps = TimestampOracle(Timestamp(0) if window is None else window.timestamp)
        self.timeline = timeline_in(meta.engine)
        self.time = ClusterTime(clock, on_jump)
        self.extending = False
        self.silences: dict[int, float] = {}
        """For how many seconds each process was listened to in vain."""
        self.readers: dict[int, Timestamp] = {}
        self.holds: tuple[int, list[ProtectedTimestamp]] = (0, [])
        """The holds as of an entry."""
        self.enrolling = False
        """Whether a change of the roster is in the log."""

    @property
    def is_dated(self) -> bool:
        """Whether the timeline reaches to the last timestamp."""
        return self.time.base_us is not None and self.timestamps.unrecorded is None


class Authority:
    """One node's. Its calls raise MovedError unless the node leads the meta shard."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self.term: Term | None = None
        self.full = ""
        self.lacks_space = False
        """The controller's loop sets both; see `Horizon`."""
        self.excluded: Collection[NodeId] = frozenset()
        """The nodes whose processes may neither join nor renew their leases, because of cut links."""
        self.cut_off: Collection[NodeId] = frozenset()
        """The other nodes that run, and do not reach this one."""
        self.requests = 0
        """Calls for timestamps, for monitoring."""
        self.on_roster: Callable[[Roster], None] = lambda roster: None
        self.on_timeline: Callable[[Timeline], None] = lambda timeline: None
        self.time_wanted = Signal()
        """Sent when timestamps begin to wait for a comparison of clocks."""
        self._host = host
        self._clock = clock
        self._extended = Signal()
        self._roster_settled = Signal()

    def on_change(self, replica: Replica) -> None:
        """A replica's role or members have changed."""
        term = self.term
        if term is not None and replica is term.meta:
            term.lease.drop()
            if replica.led_term != term.number:
                self.term = None

    def begin(self, meta: Replica) -> None:
        """This node leads the meta shard. Raises DamageError."""
        if self.term is None:
            self.term = Term(self._host, meta, self._clock, self.time_wanted.send)
            self.on_roster(meta.ledger.roster)
            self.on_timeline(self.term.timeline)
            self.time_wanted.send()

    def leased_term(self) -> int:
        """The meta shard's term while this node leads it under its lease; else 0."""
        term = self.term
        return term.number if term is not None and term.lease.held() else 0

    async def _leased(self) -> Term:
        while True:
            term = self.term
            if term is None:
                raise MovedError
            if term.lease.held():
                return term
            await self._host.heard()

    @staticmethod
    def _news(
        term: Term, numbers: Sequence[int], call: Allocate | Renew | None = None, horizon: Horizon | None = None
    ) -> News:
        """The answer, with what the caller lacks of the roster and the timeline, as far as its call tells."""
        roster = term.meta.ledger.roster
        if call is None:
            return News(numbers, term.timestamps.last, roster, horizon, None)
        changed = None if roster.version == call.version else roster
        segments = term.timeline.after(call.segment) if term.is_dated else None
        return News(numbers, term.timestamps.last, changed, horizon, segments)

    # ---- time ------------------------------------------------------------------------------------

    def set_time(self, term: Term, base_us: int, *, borrowed: bool) -> None:
        """Clocks have been compared; see `ClusterTime.set`."""
        time, timestamps = term.time, term.timestamps
        jumps = time.base_us is None or abs(base_us - time.base_us) > JUMP_US
        reached = timestamps.position(time.steady_us())
        time.set(base_us, borrowed=borrowed)
        if jumps:
            timestamps.begin_segment(time.steady_us(), reached)
            self._prepare(term, time.steady_us())
        self._extended.send()

    def present(self) -> Timestamp:
        """The timestamp of this moment, without giving it; 0 unless this node is the controller and knows the time."""
        term = self.term
        return term.timestamps.position(term.time.steady_us()) if term is not None and term.is_dated else Timestamp(0)

    def _record(self, term: Term, segment: Segment, outcome: Outcome) -> None:
        if outcome is not Outcome.APPLIED:
            return
        before, term.timeline = term.timeline, term.timeline.extended([segment])
        for old in before.segments:
            if old >= term.timeline.segments[0]:
                break
            term.meta.defer(forgetting(old), lambda _: None)  # the next controller finds one that has stayed
        self.on_timeline(term.timeline)  # before this process draws another timestamp
        term.timestamps.record(segment)
        self._extended.send()

    # ---- timestamps ------------------------------------------------------------------------------

    def try_next(self) -> Timestamp | None:
        """A timestamp above all given before; None if it takes `draw`."""
        term = self.term
        if term is None or not term.lease.held():
            return None
        time_us = term.time.now_us()
        if not time_us:
            return None
        if term.timestamps.is_low(time_us):
            self._prepare(term, time_us)
        return term.timestamps.try_next(time_us)

    def _prepare(self, term: Term, time_us: int) -> None:
        """Propose a window. A new segment comes behind it, so that no later controller begins one at the same place."""
        if term.extending:
            return
        term.extending = True
        bound, segment = term.timestamps.proposed_window(time_us), term.timestamps.unrecorded
        term.meta.propose(Window(WINDOW_ANCHOR, bound), partial(self._extend, term, bound))
        if segment is not None:
            term.meta.propose(recording(segment), partial(self._record, term, segment))

    def _extend(self, term: Term, bound: Timestamp, outcome: Outcome) -> None:
        term.extending = False
        if outcome is Outcome.APPLIED:
            term.timestamps.extend(bound)
            self._extended.send()

    def draw(self, call: Allocate) -> News | Coroutine[Any, Any, News]:
        """See `Allocate`."""
        self.requests += 1
        return self._try_allocate(call) or self._draw_later(call)

    def _try_allocate(self, call: Allocate) -> News | None:
        term = self.term
        if term is None or not term.lease.held():
            return None
        if call.after:
            term.timestamps.reach(call.after, term.time.steady_us())
        numbers: list[int] = []
        for _ in range(call.count):
            drawn = self.try_next()
            if drawn is None:
                return None
            numbers.append(drawn)
        return self._news(term, numbers, call)

    async def _draw_later(self, call: Allocate) -> News:
        while True:
            await self._leased()
            news = self._try_allocate(call)
            if news is not None:
                return news
            await self._extended.wait(LOOK_SECONDS / 10)

    async def reserve(self, call: Reserve) -> News:
        """See `Reserve`."""
        await self._draw_later(Allocate(0, 1))  # the distance counts from the clock
        term = await self._leased()
        reserved = term.timestamps.reserve(call.distance_us)
        return self._news(term, [] if reserved is None else [reserved])

    # ---- membership ------------------------------------------------------------------------------

    async def join(self, call: Join) -> News:
        """See `Join`."""
        term = await self._turn_to_enrol()
        roster = term.meta.ledger.roster
        if roster.start_at(call.node) != call.former or call.node in self.excluded:
            return self._news(term, [])
        start = roster.last_start % INCARNATIONS_MAX + 1
        while start in roster.members:
            start = start % INCARNATIONS_MAX + 1
        await self._enrol(term, [call.former], {start: call.node})
        return self._news(term, [start])

    async def leave(self, call: Leave) -> News:
        """See `Leave`."""
        term = await self._turn_to_enrol()
        if call.start in term.meta.ledger.roster.members:
            await self._enrol(term, [call.start], {})
        return self._news(term, [])

    async def _turn_to_enrol(self) -> Term:
        term = await self._leased()
        while term.enrolling:
            await self._roster_settled.wait()
            term = await self._leased()
        return term

    async def _enrol(self, term: Term, gone: list[int], new: dict[int, NodeId]) -> None:
        before = term.meta.ledger.roster
        members = {start: node for start, node in before.members.items() if start not in gone} | new
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        version = max(before.version + 1, term.timestamps.last)  # it grows also where a salvage has lost the roster
        roster = Roster(version, members, max(new, default=before.last_start))
        term.enrolling = True
        term.meta.propose(Enrol(before.version, roster), partial(self._enrolled, term, outcome))
        if await outcome is not Outcome.APPLIED:
            raise ConsensusError("the roster could not be changed", hint="Try again in a moment.")
        for start in gone:
            term.readers.pop(start, None)

    def _enrolled(self, term: Term, waiter: asyncio.Future[Outcome], outcome: Outcome) -> None:
        if outcome is Outcome.APPLIED:
            self.on_roster(term.meta.ledger.roster)  # before this process draws another timestamp
        settle(waiter, outcome)
        term.enrolling = False
        self._roster_settled.send()

    async def renew(self, call: Renew) -> News:
        """See `Renew`."""
        term = await self._leased()
        members = term.meta.ledger.roster.members
        overdue = term.silences.get(call.start, 0.0) >= DEAD_SECONDS
        if overdue or call.start not in members or members[call.start] in self.excluded:
            return self._news(term, [], call)
        term.silences.pop(call.start, None)
        term.readers[call.start] = call.oldest
        readers = [term.readers.get(start, Timestamp(0)) for start in members]
        try:
            if term.holds[0] != term.meta.applied:
                term.holds = term.meta.applied, holds_in(term.meta.engine)
        except DamageError:  # nothing is removed until the holds can be read again
            readers = [Timestamp(0)]
        horizon = horizon_of(readers, term.holds[1], lacks_space=self.lacks_space, full=self.full)
        return self._news(term, [call.start], call, horizon)

    async def watch(self) -> None:
        """Declare silent processes dead, until cancelled. A pause of this process counts as one look."""
        while True:
            await self._clock.sleep(LOOK_SECONDS)
            term = self.term
            if term is None:
                continue
            members = term.meta.ledger.roster.members
            term.silences = {start: self._silence(term, start, node) for start, node in members.items()}
            dead = [start for start, seconds in term.silences.items() if seconds >= DEAD_SECONDS]
            if dead and not term.enrolling:
                log.warning("the processes of nodes %s are silent, and declared dead", [members[one] for one in dead])
                with suppress(ConsensusError):  # the next look tries again
                    await self._enrol(term, dead, {})

    def _silence(self, term: Term, start: int, node: NodeId) -> float:
        """A process's silence after one more look."""
        if start not in term.silences:
            return 0.0
        return term.silences[start] + LOOK_SECONDS * (CUT_OFF_SHARE if node in self.cut_off else 1.0)
