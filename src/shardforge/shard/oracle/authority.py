"""Implements the controller's side of timestamp allocation and membership, on the meta shard's leader.

The controller responds only while it holds the meta shard's lease. It allocates timestamps in memory, up to a durable
upper bound (the *window*) that it extends well in advance. The next controller starts above that bound, so no timestamp
is reused. Allocation starts only after `timekeeper` has set the cluster time, and the *timeline*, which maps timestamps
to wall time, has a durable segment for that time.

The *roster* lists the live processes. A process joins it under a new *incarnation* number, and then renews a lease. A
process that has not renewed its lease for `DEAD_SECONDS` is removed from the roster.

Invariant: an unresponsive process has stopped serving, by its own clock, before it is removed from the roster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, Final

from shardforge.errors import ConsensusError
from shardforge.ids import INCARNATIONS_MAX, INFINITY, NodeId, Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal, settle
from shardforge.shard.calls.controller import Allocate, Join, Leave, News, Renew, Reserve
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.host.host import Host
from shardforge.shard.host.lease import Lease
from shardforge.shard.oracle.cluster_time import JUMP_US, ClusterTime
from shardforge.shard.oracle.timestamps import TimestampOracle
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import WINDOW_ANCHOR, WINDOW_RECORD, Enrol, Outcome, Window, record_of
from shardforge.shard.state.ledger import Roster
from shardforge.shard.timeline.horizon import Horizon, ProtectedTimestamp, horizon_of, protected_in
from shardforge.shard.timeline.records import forgetting, recording, timeline_in
from shardforge.shard.timeline.timeline import Segment, Timeline
from shardforge.storage.damage import DamageError

LEASE_SECONDS: Final = 3.0
"""How long a process may serve after sending a renewal that succeeded."""
DEAD_SECONDS: Final = 4.0
TICK_SECONDS: Final = 0.5
CUT_OFF_SHARE: Final = 0.25
"""For a node that a broken link has cut off, the time without a renewal is multiplied by this factor.

Such a node gets more time because the controller itself may turn out to be the node to exclude.
"""

log = logging.getLogger("shardforge.cluster")


class ControllerState:
    """The controller's in-memory state for one Raft term of the meta shard."""

    def __init__(self, host: Host, meta: Replica, clock: Clock, on_jump: Callable[[], None]) -> None:
        self.meta = meta
        self.term = meta.led_term
        self.lease = Lease(host, meta, clock)
        window = record_of(meta.machine.engine, WINDOW_ANCHOR, WINDOW_RECORD)
        self.timestamps = TimestampOracle(Timestamp(0) if window is None else window.timestamp)
        self.timeline = timeline_in(meta.machine.engine)
        self.time = ClusterTime(clock, on_jump)
        self.extending = False
        self.silences: dict[int, float] = {}
        """For each process, the seconds counted since its last renewal."""
        self.readers: dict[int, Timestamp] = {}
        self.protected: tuple[int, list[ProtectedTimestamp]] = (0, [])
        """A cache of the protected timestamps, with the applied index at which they were read."""
        self.enrolling = False
        """Whether a roster change is in flight."""

    @property
    def is_dated(self) -> bool:
        """Whether the durable timeline covers the last timestamp."""
        return self.time.base_us is not None and self.timestamps.unrecorded is None


class Authority:
    """Allocates timestamps and maintains the roster. Calls raise MovedError unless this node leads the meta shard."""

    def __init__(self, host: Host, clock: Clock, nodes: Callable[[], Iterable[NodeId]]) -> None:
        """`nodes` returns the nodes whose addresses are known."""
        self.state: ControllerState | None = None
        self.full = ""
        self.lacks_space = False
        """Which disks are full, and whether any is nearly full. The controller's loop sets both, for the `Horizon`."""
        self.excluded: Collection[NodeId] = frozenset()
        """The nodes whose processes may neither join nor renew their leases, because of broken links."""
        self.cut_off: Collection[NodeId] = frozenset()
        """The other nodes that are running but cannot reach this one."""
        self.requests = 0
        """The number of timestamp requests, for monitoring."""
        self.on_roster: Callable[[Roster], None] = lambda roster: None
        self.on_timeline: Callable[[Timeline], None] = lambda timeline: None
        self.on_begin: Callable[[ControllerState], None] = lambda state: None
        self.time_wanted = Signal()
        """Signalled when timestamp allocation starts waiting for a clock comparison."""
        self._host = host
        self._clock = clock
        self._nodes = nodes
        self._extended = Signal()
        self._roster_settled = Signal()

    def on_change(self, replica: Replica) -> None:
        """Handle a change in a replica's role or members."""
        state = self.state
        if state is not None and replica is state.meta:
            state.lease.drop()
            if replica.led_term != state.term:
                # Tasks that still hold this state must not publish anything during a later term.
                state.lease.watch(None)
                state.timestamps.watch(None)
                self.state = None

    def begin(self, meta: Replica) -> None:
        """Become the controller, now that this node leads the meta shard. Raises DamageError."""
        if self.state is None:
            self.state = ControllerState(self._host, meta, self._clock, self.time_wanted.send)
            self.on_begin(self.state)
            self.on_roster(meta.machine.ledger.roster)
            self.on_timeline(self.state.timeline)
            self.time_wanted.send()

    def leased_term(self) -> int:
        """Return the meta shard's term if this node leads it and holds its lease, otherwise 0."""
        state = self.state
        return state.term if state is not None and state.lease.held() else 0

    async def _wait_for_lease(self, *, upkeep: bool = False) -> ControllerState:
        while True:
            state = self.state
            if state is None:
                raise MovedError
            if state.lease.held(upkeep):
                return state
            await self._host.heard()

    @staticmethod
    def _news(
        state: ControllerState,
        numbers: Sequence[int],
        call: Allocate | Renew | None = None,
        horizon: Horizon | None = None,
    ) -> News:
        """Build a response. If `call` reports the caller's roster and timeline, include only what the caller lacks."""
        roster = state.meta.machine.ledger.roster
        if call is None:
            return News(numbers, state.timestamps.last, roster, horizon, None)
        changed = None if roster.version == call.version else roster
        segments = state.timeline.after(call.segment) if state.is_dated else None
        return News(numbers, state.timestamps.last, changed, horizon, segments)

    # ---- time ------------------------------------------------------------------------------------

    def set_time(self, state: ControllerState, base_us: int, *, borrowed: bool) -> None:
        """Set the cluster's time to the result of a comparison of the nodes' clocks."""
        time, timestamps = state.time, state.timestamps
        jumps = time.base_us is None or abs(base_us - time.base_us) > JUMP_US
        reached = timestamps.position(time.steady_us())
        time.set(base_us, borrowed=borrowed)
        if jumps:
            timestamps.begin_segment(time.steady_us(), reached)
            self._propose_window(state, time.steady_us())
        self._extended.send()

    def present(self) -> Timestamp:
        """Return the current timestamp without allocating it, or 0 unless this is the controller and knows the time."""
        state = self.state
        return (
            state.timestamps.position(state.time.steady_us()) if state is not None and state.is_dated else Timestamp(0)
        )

    def _record(self, state: ControllerState, segment: Segment, outcome: Outcome) -> None:
        if outcome is not Outcome.APPLIED:
            return
        before, state.timeline = state.timeline, state.timeline.extended([segment])
        for old in before.segments:
            if old >= state.timeline.segments[0]:
                break
            # If this is lost, the next controller finds the segment again.
            state.meta.defer(forgetting(old), lambda _: None)
        self.on_timeline(state.timeline)  # before this process allocates another timestamp
        state.timestamps.record(segment)
        self._extended.send()

    # ---- timestamps ------------------------------------------------------------------------------

    def try_next(self) -> Timestamp | None:
        """Allocate a timestamp without waiting, or return None if the caller must use `allocate`."""
        state = self.state
        if state is None or not state.lease.held():
            return None
        time_us = state.time.now_us()
        if not time_us:
            return None
        if state.timestamps.needs_new_window(time_us):
            self._propose_window(state, time_us)
        return state.timestamps.try_next(time_us)

    def last(self) -> Timestamp:
        """Return the last allocated timestamp. The caller must hold the meta shard's lease."""
        self.requests += 1
        state = self.state
        if state is None:
            raise MovedError
        state.lease.held()  # refreshes the lease's expiry time for the processes that read it in shared memory
        return state.timestamps.last

    def try_next_many(self, count: int) -> list[Timestamp] | None:
        """Like `try_next`, for `count` timestamps. The lease and the clocks are checked only once."""
        state = self.state
        found: list[Timestamp] = []
        while len(found) < count:
            allocated = state.timestamps.try_next(0) if found and state is not None else self.try_next()
            if allocated is None:
                return None
            found.append(allocated)
        return found

    def _propose_window(self, state: ControllerState, time_us: int) -> None:
        """Propose a new window, followed by any new segment.

        This order ensures that no later controller starts a segment at the same timestamp.
        """
        if state.extending:
            return
        state.extending = True
        bound, segment = state.timestamps.proposed_window(time_us), state.timestamps.unrecorded
        state.meta.propose(Window(WINDOW_ANCHOR, bound), partial(self._on_window_outcome, state, bound))
        if segment is not None:
            state.meta.propose(recording(segment), partial(self._record, state, segment))

    def _on_window_outcome(self, state: ControllerState, bound: Timestamp, outcome: Outcome) -> None:
        state.extending = False
        if outcome is Outcome.APPLIED:
            state.timestamps.extend(bound)
            self._extended.send()

    def allocate(self, call: Allocate) -> News | Coroutine[Any, Any, News]:
        """Allocate timestamps immediately, or wait for the lease and for a durable window that covers them."""
        self.requests += 1
        return self._try_allocate(call) or self._allocate_later(call)

    def _try_allocate(self, call: Allocate) -> News | None:
        state = self.state
        if state is None or not state.lease.held():
            return None
        if call.after:
            state.timestamps.reach(call.after, state.time.steady_us())
        numbers = self.try_next_many(call.count)
        return None if numbers is None else self._news(state, numbers, call)

    async def _allocate_later(self, call: Allocate) -> News:
        while True:
            await self._wait_for_lease()
            news = self._try_allocate(call)
            if news is not None:
                return news
            await self._extended.wait(TICK_SECONDS / 10)

    async def reserve(self, call: Reserve) -> News:
        """Reserve a future timestamp for a bulk load, if one is available."""
        await self._allocate_later(Allocate(0, 1))  # the distance is measured from the current time
        state = await self._wait_for_lease()
        reserved = state.timestamps.reserve(call.distance_us)
        return self._news(state, [] if reserved is None else [reserved])

    # ---- membership ------------------------------------------------------------------------------

    async def join(self, call: Join) -> News:
        """Replace a node's incarnation, and respond once the roster is replicated. An excluded node is refused."""
        state = await self._wait_for_roster_turn()
        roster = state.meta.machine.ledger.roster
        if roster.incarnation_at(call.node) != call.former or not self._admits(call.node):
            return self._news(state, [])
        incarnation = roster.last_incarnation % INCARNATIONS_MAX + 1
        while incarnation in roster.members:
            incarnation = incarnation % INCARNATIONS_MAX + 1
        await self._change_roster(state, [call.former], {incarnation: call.node})
        return self._news(state, [incarnation])

    def _admits(self, node: NodeId) -> bool:
        """Whether a node may be on the roster. Its address must be known, because each new process calls all members.

        A node that was removed may not know it yet, and only a serving controller can inform it.
        """
        return node not in self.excluded and (node == self._host.node or node in self._nodes())

    async def leave(self, call: Leave) -> News:
        """Remove a process from the roster. A late duplicate has no effect."""
        state = await self._wait_for_roster_turn()
        if call.incarnation in state.meta.machine.ledger.roster.members:
            await self._change_roster(state, [call.incarnation], {})
        return self._news(state, [])

    async def _wait_for_roster_turn(self) -> ControllerState:
        state = await self._wait_for_lease()
        while state.enrolling:
            await self._roster_settled.wait()
            state = await self._wait_for_lease()
        return state

    async def _change_roster(self, state: ControllerState, gone: list[int], new: dict[int, NodeId]) -> None:
        before = state.meta.machine.ledger.roster
        members = {incarnation: node for incarnation, node in before.members.items() if incarnation not in gone} | new
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        # Deriving the version from the last timestamp keeps it increasing even if a salvage has lost the roster.
        version = max(before.version + 1, state.timestamps.last)
        roster = Roster(version, members, max(new, default=before.last_incarnation))
        state.enrolling = True
        state.meta.propose(
            Enrol(before.version, roster),
            partial(self._enrolled, state, bool(before.members.keys() - members), outcome),
        )
        if await outcome is not Outcome.APPLIED:
            raise ConsensusError("the roster could not be changed", hint="Try again in a moment.")
        for incarnation in gone:
            state.readers.pop(incarnation, None)

    def _enrolled(
        self, state: ControllerState, removes: bool, waiter: asyncio.Future[Outcome], outcome: Outcome
    ) -> None:
        if outcome is Outcome.APPLIED:
            if removes:
                # The new roster releases the dead process's locks. That process may have committed a load at a reserved
                # timestamp, which the next holder of these locks must see (rule R8).
                state.timestamps.reach(INFINITY, state.time.steady_us())
            self.on_roster(state.meta.machine.ledger.roster)  # before this process allocates another timestamp
        settle(waiter, outcome)
        state.enrolling = False
        self._roster_settled.send()

    async def renew(self, call: Renew) -> News:
        """Renew a process's lease, unless it is overdue or excluded, and return the GC horizon."""
        state = await self._wait_for_lease(upkeep=True)
        members = state.meta.machine.ledger.roster.members
        overdue = state.silences.get(call.incarnation, 0.0) >= DEAD_SECONDS
        if overdue or call.incarnation not in members or not self._admits(members[call.incarnation]):
            return self._news(state, [], call)
        state.silences.pop(call.incarnation, None)
        state.readers[call.incarnation] = call.oldest
        readers = [state.readers.get(incarnation, Timestamp(0)) for incarnation in members]
        try:
            if state.protected[0] != state.meta.machine.applied:
                state.protected = state.meta.machine.applied, protected_in(state.meta.machine.engine)
        except DamageError:  # suspend garbage collection until the protected timestamps are readable again
            readers = [Timestamp(0)]
        horizon = horizon_of(readers, state.protected[1], lacks_space=self.lacks_space, full=self.full)
        return self._news(state, [call.incarnation], call, horizon)

    def job(self) -> Job:
        """Return the job that declares unresponsive processes dead. A stall of this process counts as only one tick."""
        return Job("roster", Lifetime.PROCESS, self._tick, TICK_SECONDS, backoff=(TICK_SECONDS, TICK_SECONDS))

    async def _tick(self) -> None:
        state = self.state
        if state is None:
            return
        members = state.meta.machine.ledger.roster.members
        state.silences = {incarnation: self._silence(state, incarnation, node) for incarnation, node in members.items()}
        dead = [incarnation for incarnation, seconds in state.silences.items() if seconds >= DEAD_SECONDS]
        if dead and not state.enrolling:
            log.warning(
                "the processes of nodes %s are not responding, and are declared dead", [members[one] for one in dead]
            )
            await self._change_roster(state, dead, {})

    def _silence(self, state: ControllerState, incarnation: int, node: NodeId) -> float:
        """Return how long a process has been silent, including the current tick."""
        if incarnation not in state.silences:
            return 0.0
        return state.silences[incarnation] + TICK_SECONDS * (CUT_OFF_SHARE if node in self.cut_off else 1.0)
