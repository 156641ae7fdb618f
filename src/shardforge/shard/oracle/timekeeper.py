"""Compares the nodes' clocks and sets the cluster's time, using the rules in `clocks`.

The controller reads every node's clock before its first timestamp, when its own clock has jumped, and once a second.
The clocks of the *jurors*, the nodes with a replica of the meta shard, determine the time. A controller whose clock is
wrong transfers leadership to another voter. If that is not possible, it uses the jurors' time. Each node receives the
result and adjusts its `CorrectedClock`. Clocks are compared by their *base*: wall time minus monotonic time.

Invariants:
- No timestamp is derived from a clock that has not been compared since it last jumped.
- SQL gets its clock from `checked_clock`, so no session runs before its node knows the cluster's time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from shardforge.ids import NodeId
from shardforge.rpc.calls import Calls, Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.host.host import Host
from shardforge.shard.oracle.authority import Authority, ControllerState
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.oracle.clocks import (
    TOLERANCE_US,
    Reading,
    agree,
    format_offset,
    has_majority,
    is_far,
    offset_us,
    reference,
)
from shardforge.shard.oracle.cluster_time import JUMP_US, base_of
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.shard.timeline.timeline import SLOWNESS

ROUND_SECONDS: Final = 1.0
AGAIN_SECONDS: Final = 0.02
MAJORITY_WAIT_NS: Final = 1_500_000_000
"""After waiting this long for a majority of the clock readings, the controller sets the time from a minority.

Raft traffic is routed around broken links, but these RPCs are not.
"""
HAND_OVER_SECONDS: Final = 0.5
"""How long the controller waits for a leadership transfer before it compares the clocks again.

Like all waits for the time, it is short, because no process can renew its lease before the controller's first
timestamp.
"""
HAND_OVERS_MAX: Final = 3
"""After this many consecutive leadership transfers have failed or come back, the controller keeps its role."""
TRANSFER_COOLDOWN_NS: Final = 60 * 10**9
"""How long the controller then waits before it tries another transfer."""
READINGS_MAX: Final = 4
"""The maximum number of times a starting node reads the cluster's time to get a reading that is precise enough."""

log = logging.getLogger("shardforge.cluster")


class ClockQuestion(msgspec.Struct, frozen=True, array_like=True):
    """The controller's request for a node's clock reading."""

    right_base_us: int | None
    """What the node's `base_us` should have been in the last round, or None if it did not respond in that round."""
    right_range_us: tuple[int, int] | None = None
    """The range that contains the correct base. `right_base_us` is the point in it closest to the node's base."""


class ClockAnswer(msgspec.Struct, frozen=True, array_like=True):
    """A node's clock reading. Its wall time is `monotonic_us + base_us`."""

    monotonic_us: int
    base_us: int
    steady: bool


READ_CLOCK: Final = Method("clock", ClockQuestion, ClockAnswer, 1.0)


class _Heard(NamedTuple):
    reading: Reading
    base_us: int
    """The base relative to the node's own monotonic clock."""


class Timekeeper:
    """One node's part in the comparison of clocks."""

    def __init__(
        self,
        host: Host,
        authority: Authority,
        oracle: Oracle,
        calls: Calls,
        nodes: Callable[[], Iterable[NodeId]],
        clock: CorrectedClock,
        tasks: Tasks,
    ) -> None:
        self.offsets: dict[NodeId, int] = {}
        """On the controller, how many microseconds each node's clock is ahead of the cluster's time."""
        self._host = host
        self._authority = authority
        self._calls = calls
        self._nodes = nodes
        self._oracle = oracle
        self._clock = clock.machine
        self._corrected = clock
        self._tasks = tasks
        self._pause: float | None = None
        """The seconds until the next comparison; None if this node was not the controller in the last round."""
        self._right_base_us: int | None = None
        self._is_wrong = False
        self._has_answered = False
        self._verdicts: dict[NodeId, ClockQuestion] = {}
        """The correct base for each node, kept until it is sent to that node."""
        self._waiting_since_ns: int | None = None
        """When timestamp allocation started waiting because too few voters responded."""
        self._transfers = 0
        self._last_transfer_ns = 0
        calls.answer(READ_CLOCK, self._on_read_clock)

    # ---- this node's clock -----------------------------------------------------------------------

    @property
    def offset_us(self) -> int:
        """How far this node's clock is ahead of the cluster's time, or 0 until that time is known."""
        return 0 if self._right_base_us is None else base_of(self._clock) - self._right_base_us

    @property
    def _is_steady(self) -> bool:
        return self._right_base_us is not None and not is_far(self.offset_us)

    async def checked_clock(self) -> CorrectedClock:
        """Return the node's clock once it knows the cluster's time. Raises 57P03 if there is no controller.

        A node that has just started does not wait for the controller's next rounds. It allocates a timestamp and uses
        that timestamp's time.
        """
        readings: list[Reading] = []
        while self._right_base_us is None:
            if readings and (len(readings) == READINGS_MAX or _width_us(readings[-1]) <= JUMP_US):
                best, own_us = min(readings, key=_width_us), base_of(self._clock)
                self._learn(own_us + offset_us(best, own_us), (best.low_us, best.high_us))
            else:
                readings.append(await self._read_cluster_time())
        return self._corrected

    async def _read_cluster_time(self) -> Reading:
        asked_us = self._clock.monotonic_ns() // 1000
        timestamp = await self._oracle.next()
        time_us = self._oracle.timeline.time_of(timestamp)
        return Reading(time_us - self._clock.monotonic_ns() // 1000, time_us - asked_us)

    async def _on_read_clock(self, question: ClockQuestion) -> ClockAnswer:
        # A result computed for an earlier process may refer to the monotonic clock from before a reboot.
        if question.right_base_us is not None and self._has_answered:
            self._learn(question.right_base_us, question.right_range_us)
        self._has_answered = True
        return ClockAnswer(self._clock.monotonic_ns() // 1000, base_of(self._clock), self._is_steady)

    def _learn(self, right_base_us: int, range_us: tuple[int, int] | None = None) -> None:
        self._right_base_us = right_base_us
        self._corrected.follow(Reading(*range_us or (right_base_us, right_base_us)))
        offset = self.offset_us
        if is_far(offset) != self._is_wrong:
            self._is_wrong = is_far(offset)
            _tell("this node", offset)

    # ---- at the controller -----------------------------------------------------------------------

    def job(self) -> Job:
        """Return the job that compares clocks whenever this node leads the meta shard."""
        return Job("clock comparison", Lifetime.PROCESS, self._round, self._wait, at_once=True, backoff=(0.1, 1.0))

    async def _round(self) -> None:
        if (state := self._authority.state) is None:
            self.offsets, self._verdicts, self._waiting_since_ns, self._pause = {}, {}, None, None
        else:
            self._pause = await self._compare(state)

    async def _wait(self) -> None:
        if self._pause:
            await self._authority.time_wanted.wait(self._pause)
        elif self._pause is None and not await self._authority.time_wanted.wait(ROUND_SECONDS):
            self._transfers = 0

    async def _compare(self, state: ControllerState) -> float:
        """Run one round of comparison, and return the seconds until the next."""
        here, members = self._host.node, state.meta.group.members
        voters = [NodeId(node) for node in members.voters]
        others = sorted({*self._nodes(), *voters} - {here})
        jurors = {here, *voters, *(node for node in others if node in members.learners)}
        heard: dict[NodeId, _Heard] = {}
        verdicts, self._verdicts = self._verdicts, {}
        asking = {self._tasks.spawn(self._ask(node, verdicts.get(node, ClockQuestion(None)), heard)) for node in others}
        readings = self._readings(heard, jurors)
        while asking and (state.time.usable or not _is_settled(readings.values(), len(jurors))):
            _, asking = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)
            readings = self._readings(heard, jurors)
        if state is not self._authority.state:
            return 0.0
        running_us = state.time.base_us
        if 2 * sum(node in readings for node in voters) <= len(voters):
            if state.time.usable:
                return ROUND_SECONDS
            if not self._has_waited_long():
                return AGAIN_SECONDS
            running_us = self._right_base_us
        self._waiting_since_ns = None
        right = reference(readings.values(), len(jurors), running_us, self._recorded_us(state))
        is_right = agree(readings[here], right)
        base_us = readings[here].low_us if is_right else _borrowed_base(right, state.time.base_us)
        self._judge(heard, base_us, others)
        # With a single juror, the next round would adopt any jump of its clock, so let sessions see jumps at once.
        if len(jurors) == 1:
            self._corrected.follow_machine()
        heirs = [node for node in voters if node in readings and agree(readings[node], right)]
        unfit = self._host.surroundings.sick.union(self._authority.excluded)
        if not is_right and self._hand_over(state, [node for node in heirs if node not in unfit]):
            return HAND_OVER_SECONDS
        self._authority.set_time(state, base_us, borrowed=not is_right)
        return AGAIN_SECONDS if asking else ROUND_SECONDS

    def _has_waited_long(self) -> bool:
        now_ns = self._clock.monotonic_ns()
        if self._waiting_since_ns is None:
            self._waiting_since_ns = now_ns
        return now_ns - self._waiting_since_ns > MAJORITY_WAIT_NS

    async def _ask(self, node: NodeId, question: ClockQuestion, responses: dict[NodeId, _Heard]) -> None:
        sent_us = self._clock.monotonic_ns() // 1000
        answer = await self._calls.to(node, READ_CLOCK, question)
        received_us = self._clock.monotonic_ns() // 1000
        # A slower reading would be so wide that it agrees with any clock.
        if received_us - sent_us <= READ_CLOCK.seconds * 1e6:
            time_us = answer.monotonic_us + answer.base_us
            responses[node] = _Heard(Reading(time_us - received_us, time_us - sent_us, answer.steady), answer.base_us)

    def _readings(self, responses: Mapping[NodeId, _Heard], jurors: Collection[NodeId]) -> dict[NodeId, Reading]:
        """Return the jurors' readings, with a fresh one for this node."""
        base_us = base_of(self._clock)
        readings = {node: one.reading for node, one in responses.items() if node in jurors}
        return readings | {self._host.node: Reading(base_us, base_us, self._is_steady)}

    def _recorded_us(self, state: ControllerState) -> int:
        """Return the base of a clock that now shows the last time that the cluster is known to have reached.

        That time is derived from the window, the durable upper bound on timestamps, which runs ahead of it.
        """
        recorded_us = state.timeline.time_of(state.timestamps.window) - SLOWNESS * WINDOW_US
        return recorded_us - self._clock.monotonic_ns() // 1000

    def _judge(self, responses: Mapping[NodeId, _Heard], base_us: int, others: Collection[NodeId]) -> None:
        """Record each clock's offset from the cluster's time. A node that did not respond keeps its previous offset."""
        self._learn(base_us)
        offsets = {node: offset for node, offset in self.offsets.items() if node in others}
        for node, (reading, node_base_us) in responses.items():
            offset, was_far = offset_us(reading, base_us), is_far(offsets.get(node, 0))
            if not is_far(offset) and _width_us(reading) > TOLERANCE_US:
                continue  # a response this slow cannot prove that the clock is right
            if is_far(offset) != was_far:
                _tell(f"node {node}", offset)
            right_range_us = node_base_us + base_us - reading.high_us, node_base_us + base_us - reading.low_us
            offsets[node], self._verdicts[node] = offset, ClockQuestion(node_base_us - offset, right_range_us)
        self.offsets = offsets | {self._host.node: self.offset_us}

    def _hand_over(self, state: ControllerState, heirs: Sequence[NodeId]) -> bool:
        """Stop allocating timestamps and transfer leadership to another voter. Return False if that is futile."""
        now_ns = self._clock.monotonic_ns()
        if not heirs or (self._transfers >= HAND_OVERS_MAX and now_ns - self._last_transfer_ns < TRANSFER_COOLDOWN_NS):
            return False
        heir = heirs[self._transfers % len(heirs)]
        self._transfers, self._last_transfer_ns = self._transfers + 1, now_ns
        log.warning("transferring the controller role to node %d, because the clock of this node is wrong", heir)
        state.time.usable = False
        state.meta.group.hand_over(heir)
        return True


def _width_us(reading: Reading) -> int:
    return reading.high_us - reading.low_us


def _is_settled(readings: Collection[Reading], jurors: int) -> bool:
    """Whether more responses can no longer change the outcome."""
    return len(readings) == jurors or any(has_majority(one, readings, jurors) for one in readings)


def _borrowed_base(reference_reading: Reading, running_us: int | None) -> int:
    """Return the base of another node's clock, keeping the current base if the difference is only jitter."""
    if running_us is not None and abs(offset_us(reference_reading, running_us)) <= JUMP_US:
        return running_us
    return (reference_reading.low_us + reference_reading.high_us) // 2


def _tell(whose: str, offset: int) -> None:
    if is_far(offset):
        log.warning("the clock of %s is wrong: it is %s", whose, format_offset(offset))
    else:
        log.info("the clock of %s is right again", whose)
