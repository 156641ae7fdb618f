"""Implements the controller's requests to shard leaders: membership changes, transfers, splits and merges.

It contains both the calling side, which runs on the controller (the meta shard's leader), and the handlers, which run
on the shard's leader. The controller acts on reports that may be out of date, so each handler rechecks that the request
is safe. A replica is *quarantined* if its rows may be wrong, and a quarantined leader refuses changes.

`controller.shard_map` drives splits and merges. The `ORDER` request makes a leader commit one command in its shard's
log. Each attempt, even at a split, first commits `BeginMerge` with a fencing number, so that the shard rejects the
commands of earlier attempts.

- Split: `SURVEY` (by size) or `FORECAST` (by load) chooses the key, and `CUT` commits the `Split`.
- Merge: `COPY` reads a page of the right shard, and `ABSORB` stores it in the left one, where it is not visible yet.
  `SEAL` then blocks the right shard's reads and writes, and the remaining changes are copied. Finally an `ORDER` of
  `Merge` makes the left shard serve the copied keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from shardforge.cluster.forecast import Forecast, cut_for_size, forecast
from shardforge.cluster.goal import may_remove, nodes_of
from shardforge.cluster.splitpoint import Survey
from shardforge.cluster.usage import LOAD_MIN
from shardforge.errors import ConsensusError
from shardforge.ids import Bounds, NodeId, ShardId
from shardforge.ports import Blocking, Clock
from shardforge.raft.confchange import ConfChange
from shardforge.raft.messages import ConfState
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.scheduler.waiting import Signal, settle
from shardforge.scheduler.yielding import run_preemptible, yield_now
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.pauses import loads_paused
from shardforge.shard.leader.quarantine import refusal
from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.leader.work_sample import SampledRequest, WorkSample
from shardforge.shard.replica.merge_copy import MergeCopy, Page, clear_except_boundary_key
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.shard.state.command import Absorb, BeginMerge, Merge, Outcome, Seal, Split
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair, Snapshot, Sparse
from shardforge.storage.files import off_loop

SURVEY_PAIRS = 3_000
"""The number of key-value pairs that one call on a thread reads."""
LAG_MAX = 1_000
"""The maximum lag, in entries, of a follower at a split. It can create the child shard only by replaying the log."""
DEAD_SHARE = 0.4
"""A shard is compacted when a survey finds that this fraction of its files is dead data."""
LOADS_SECONDS = 3.0
"""How long a split or merge waits for a large transaction that its client keeps open."""
PAGE_SECONDS = 10.0
"""The timeout for copying one page. Exceeding it aborts a merge that may have been copying for many minutes."""
SAMPLE_SECONDS = 1.0
"""How long a leader samples its load before a split."""


class Balance(NamedTuple):
    """The total bytes of a shard's versions, and its best split key, which is empty if there is none."""

    total: int
    at: bytes


CHANGE_FROM = Method("change-from", tuple[ShardId, ConfState, ConfChange], bool, 2.0)
HAND_OVER = Method("hand-over", tuple[ShardId, NodeId, bool], NOTHING, 2.0)
CATCH_UP = Method("catch-up", tuple[ShardId, int], NOTHING, 1.0)
SPARE = Method("spare-replica", tuple[ShardId, NodeId], int, 2.0)
SURVEY = Method("survey", ShardId, Balance, 60.0)
FORECAST = Method("forecast", ShardId, Forecast, SAMPLE_SECONDS + 3)
ORDER = Method("reshape.order", tuple[ShardId, BeginMerge | Seal | Absorb | Merge], ShardDescriptor, 2.0)
ABSORB = ORDER._replace(seconds=PAGE_SECONDS)
CUT = Method("reshape.cut", tuple[ShardId, int, bytes, ShardId], ShardDescriptor, 60.0)
SEAL = Method("reshape.seal", tuple[ShardId, int, int], Merge, LOADS_SECONDS + 1)
COPY = Method("reshape.copy", tuple[ShardId, int, int, bool], Page, PAGE_SECONDS)
"""Requests one page of a shard's data for a merge. Takes (shard, attempt, page number, whether it must be sealed)."""


class ShardLeaders:
    """Sends requests to a shard's leader, which may be this node. All methods raise DatabaseError."""

    def __init__(self, services: ShardServices, calls: Calls, blocking: Blocking) -> None:
        self._host = services.host
        self._leaders = services.leaders
        self._calls = calls
        self._blocking = blocking
        calls.answer(CHANGE_FROM, self._change_from)
        calls.answer(HAND_OVER, self._hand_over)
        calls.answer(CATCH_UP, self._catch_up)
        calls.answer(SPARE, self._spare)
        calls.answer(SURVEY, self._survey)
        calls.answer(FORECAST, self._forecast)
        calls.answer(ORDER, self._order)
        calls.answer(SEAL, self._seal)
        calls.answer(COPY, self._copy)
        calls.answer(CUT, self._cut)

    async def change(self, leader: NodeId, shard: ShardId, members: ConfState, change: ConfChange) -> bool:
        """Ask the leader to propose `change`, and return whether the change was proposed.

        If the call fails, the change may still have been proposed. The leader declines if the membership is no longer
        `members`, because two removals that are each safe may be unsafe together. It also declines to remove a replica
        that the shard may still need, because the controller's reports may be out of date.
        """
        return await self._calls.to(leader, CHANGE_FROM, (shard, members, change))

    async def hand_over(self, leader: NodeId, shard: ShardId, to: NodeId, *, forced: bool) -> None:
        """Transfer the leadership.

        Unless `forced`, the leader refuses if that would abort a bulk load or stall writers.
        """
        await self._calls.to(leader, HAND_OVER, (shard, to, forced))

    async def spare(self, leader: NodeId, shard: ShardId, node: NodeId) -> int:
        """Ask the leader to confirm that `node` is not a member, so that its leftover replica can be deleted.

        Returns the log index as of which that is true. Raises if the node is, or may be, a member. The controller's
        reports are not proof: the node may have been added again since, and must not lose entries that it has
        acknowledged.
        """
        return await self._calls.to(leader, SPARE, (shard, node))

    async def ask[A, R](self, leader: NodeId, method: Method[A, R], argument: A) -> R:
        """Request one step of a split or merge. After an error, it is unknown whether the step was executed."""
        return await self._calls.to(leader, method, argument)

    # ---- handlers on the leader ------------------------------------------------------------------

    def _led_replica(self, shard: ShardId, *, serving: bool = True) -> Replica:
        """Return the local replica of a shard. Raises ConsensusError unless this node leads the shard.

        With `serving`, the replica must also have applied an entry of its own term.
        """
        replica = self._host.find(shard)
        if replica is None or not (replica.led_term if serving else replica.group.is_leader):
            raise ConsensusError(f"shard {shard} is not led by this node", hint="Try again.")
        return replica

    def _leader(self, shard: ShardId) -> Leader:
        leader = self._leaders.led.get(shard)
        if leader is None:
            raise ConsensusError(f"shard {shard} is not led by this node", hint="Try again.")
        return leader

    async def _change_from(self, asked: tuple[ShardId, ConfState, ConfChange]) -> bool:
        shard, members, change = asked
        replica = self._led_replica(shard, serving=False)
        _check_not_quarantined(replica)
        group, is_damaged = replica.group, replica.damage is not None
        return (
            group.members == members
            and may_remove(members, change, group.followers(), group.first_index, is_damaged=is_damaged)
            and group.change_members(change)
        )

    async def _hand_over(self, request: tuple[ShardId, NodeId, bool]) -> None:
        shard, to, forced = request
        replica = self._led_replica(shard, serving=False)
        _check_not_quarantined(replica)
        replica.group.send_commit_index()
        await self._calls.to(to, CATCH_UP, (shard, replica.machine.applied))
        if not forced and (self._leader(shard).occupied or not _keeps_up(replica, to)):
            raise ConsensusError(f"shard {shard} is busy, or node {to} lags behind", hint="Try again.")
        self._led_replica(shard, serving=False).group.hand_over(to)

    async def _catch_up(self, asked: tuple[ShardId, int]) -> None:
        """On the target of a leadership transfer, wait briefly until the local replica has applied the given index.

        A new voter ignores a leadership transfer until it has applied the entry that made it a voter.
        """
        replica, applied = self._host.find(asked[0]), Signal()
        if replica is not None and replica.machine.when_applied(asked[1], applied.send):
            await applied.wait(CATCH_UP.seconds / 2)

    async def _spare(self, asked: tuple[ShardId, NodeId]) -> int:
        shard, node = asked
        replica = self._led_replica(shard)
        if replica.group.changing_members:
            raise ConsensusError(f"the members of shard {shard} are changing", hint="Try again.")
        if node in nodes_of(replica.group.members):
            raise ConsensusError(f"node {node} is a member of shard {shard}", "55000")
        _check_not_quarantined(replica)
        if replica.damage is not None:  # the removed replica may be the last intact one
            raise ConsensusError(f"the leader of shard {shard} has damaged files", "XX001", hint="Try again.")
        return replica.machine.applied

    async def _forecast(self, shard: ShardId) -> Forecast:
        leader = self._leader(shard)
        sample, span = await self._sample(leader), leader.descriptor.span
        predict = partial(forecast, sample, span.start, span.end, gathers_most=self._host.turns.gathers_most)
        return await run_preemptible(predict)

    async def _sample(self, leader: Leader) -> list[SampledRequest]:
        [sample] = await sample_loads([leader.load], self._leaders.clock)
        return sample.pieces()

    async def _survey(self, shard: ShardId) -> Balance:
        """Return the shard's size and its best split key, estimated from its file sizes and a sample of its load.

        It first waits for bulk loads in progress to finish, so that their rows are counted.
        """
        leader = self._leader(shard)
        sample = await self._sample(leader) if leader.load.requests > LOAD_MIN and not leader.occupied else []
        async with loads_paused(self._leader(shard), LOADS_SECONDS):
            return await self._balance(self._led_replica(shard), sample)

    async def _balance(self, replica: Replica, sample: list[SampledRequest]) -> Balance:
        span = replica.descriptor.span
        await replica.flusher.flush()
        size = replica.machine.size_bytes
        survey = Survey(size)
        is_estimate = await weigh(replica, span.bounds, self._blocking, survey.add)
        if is_estimate and survey.total < size * (1 - DEAD_SHARE):
            replica.compactions.want([(b"", b"\xff")])
        at = await run_preemptible(cut_for_size, sample, survey.candidates, survey.total, span.start, span.end)
        return Balance(survey.total, at or b"")

    async def _prepare_split(self, shard: ShardId) -> None:
        """Raise ConsensusError unless a split can start now, and flush the replica.

        A majority must be nearly caught up, because each follower creates the child shard by replaying its own log.
        """
        replica = self._led_replica(shard)
        if replica.group.changing_members:
            raise ConsensusError(f"the members of shard {shard} are changing", hint="Try again.")
        if self._host.lacks_space():  # until they are compacted, both halves contain all files
            raise ConsensusError(f"the leader of shard {shard} has too little room on its disk", hint="Try again.")
        voters = replica.group.members.voters
        if 2 * sum(_keeps_up(replica, NodeId(node)) for node in voters) <= len(voters):
            raise ConsensusError(f"too few replicas of shard {shard} have caught up", hint="Try again.")
        await replica.flusher.flush()

    async def _cut(self, request: tuple[ShardId, int, bytes, ShardId]) -> ShardDescriptor:
        shard, attempt, at, child = request
        async with loads_paused(self._leader(shard), LOADS_SECONDS):
            await self._prepare_split(shard)
            replica = self._led_replica(shard)
            epoch = replica.descriptor.epoch + 1
            return await self._order((shard, Split(child, at, epoch, self._host.node, replica.led_term, attempt)))

    async def _seal(self, request: tuple[ShardId, int, int]) -> Merge:
        """Seal the right shard of a merge, and return the `Merge` command for the left shard.

        The command carries the left shard's new epoch, and the state that the left shard inherits: the garbage
        collection progress (`ledger`), the recently written key ranges (`dirt`), and the stored results of writes that
        their senders may not have received yet (`receipts`).
        """
        shard, attempt, epoch = request
        async with loads_paused(self._leader(shard), LOADS_SECONDS):
            sealed = await self._order((shard, Seal(attempt, sealed=True)))
        receipts = await run_preemptible(mvcc.receipts, Sparse(self._led_replica(shard).machine.engine))
        state = self._led_replica(shard).machine
        return Merge(
            attempt,
            shard,
            sealed.span,
            epoch,
            state.gc_threshold,
            sealed.absorbed,
            state.ledger,
            receipts,
            state.dirt.prefixes(),
        )

    async def _order(self, request: tuple[ShardId, BeginMerge | Split | Seal | Absorb | Merge]) -> ShardDescriptor:
        """Commit a split or merge command in the shard's log, and return the resulting descriptor.

        This works in a sealed shard too. Raises ConsensusError if the command is refused.
        """
        shard, command = request
        if isinstance(command, Absorb) and command.first:
            command = await clear_except_boundary_key(command, self._led_replica(shard).machine.engine, self._blocking)
        replica = self._led_replica(shard)
        if not isinstance(command, Seal) or command.sealed:
            _check_not_quarantined(replica)
        if isinstance(command, BeginMerge | Absorb):
            done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
            replica.propose(command, partial(settle, done))
            outcome = await done
        elif command.merge_attempt != replica.machine.state.merge_attempt:
            # A stale attempt. The log would reject it too, but proposing it would needlessly interrupt this leader's
            # service.
            outcome = Outcome.REFUSED
        elif isinstance(command, Seal) and command.sealed == replica.machine.sealed:
            outcome = Outcome.APPLIED
        else:
            outcome = await self._leaders.reshape(replica, command)
        if outcome is not Outcome.APPLIED:
            raise ConsensusError(f"shard {shard} cannot be split or merged now", hint="Try again in a moment.")
        return replica.descriptor

    async def _copy(self, asked: tuple[ShardId, int, int, bool]) -> Page:
        shard, attempt, number, is_sealed = asked
        machine = self._led_replica(shard).machine
        if machine.state.merge_attempt != attempt or (is_sealed and not machine.sealed):
            raise ConsensusError(f"the merge of shard {shard} was given up", hint="Try again.")
        if machine.merge_copy is None:
            machine.merge_copy = MergeCopy(machine.descriptor, attempt, machine.applied)
        return await machine.merge_copy.page(number, machine.engine, self._blocking)


async def sample_loads(loads: Sequence[RequestRate], clock: Clock) -> list[WorkSample]:
    """Return a sample of each load that covers `SAMPLE_SECONDS`. Concurrent callers share a sample in progress."""
    samples = [load.sample or WorkSample() for load in loads]
    for load, sample in zip(loads, samples, strict=True):
        load.sample = sample
    try:
        await clock.sleep(SAMPLE_SECONDS)
    finally:
        for load, sample in zip(loads, samples, strict=True):
            if load.sample is sample:  # otherwise this one has ended, and a later caller has begun another
                load.sample = None
    return samples


async def weigh(replica: Replica, span: Bounds, blocking: Blocking, add: Callable[[bytes, int], None]) -> bool:
    """Pass keys of a span to `add` in order, each with the bytes up to the next. The replica must have been flushed.

    Returns True if they are a sample from the files' indexes, and False if they are all versions of a small shard.
    """
    start, end = mvcc.versions_of(*span)
    weights = await off_loop(blocking, partial(replica.machine.engine.weights, start, end), "read a shard")
    if weights is not None:
        for key, weight in weights:
            add(mvcc.key_of(key), weight)
        return True
    snapshot = replica.machine.engine.snapshot()
    try:
        while pairs := await off_loop(blocking, partial(_pairs, snapshot, start, end), "read a shard"):
            for key, value in pairs:
                add(mvcc.key_of(key), len(key) + len(value))
            start = pairs[-1][0] + b"\x00"
            await yield_now()
    finally:
        snapshot.close()
    return False


def _check_not_quarantined(replica: Replica) -> None:
    """Raise XX001 for a quarantined replica, so that no other leader, member or shard ends up serving its rows."""
    if replica.files.quarantine:
        raise refusal(replica.id, replica.files.quarantine)


def _keeps_up(replica: Replica, node: NodeId) -> bool:
    return replica.group.followers().get(node, 0) >= max(1, replica.group.last_index - LAG_MAX)


def _pairs(state: Snapshot, start: bytes, end: bytes) -> list[Pair]:
    return list(islice(state.scan(start, end), SURVEY_PAIRS))
