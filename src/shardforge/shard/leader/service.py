"""Manages a node's *tenures*: the periods in which its replicas lead their shards.

Each tenure is one `Leader`. It starts when a replica becomes leader, and serves transactions once it has collected the
existing locks from all processes (`reclaim`). It ends when the replica stops leading, when the shard is split or
merged, or when the replica's quarantine changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from shardforge.errors import ConsensusError
from shardforge.ids import META_SHARD, NodeId, ShardId, incarnation_of
from shardforge.ports import Blocking, Clock
from shardforge.rpc.calls import Calls
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks, settle
from shardforge.shard.calls.lone_changes import DECLINED
from shardforge.shard.calls.messages import Handled, Handler
from shardforge.shard.calls.sequences import AskSequences, SequenceResults
from shardforge.shard.client.client import ShardClient
from shardforge.shard.host.idle import IdleSkipper
from shardforge.shard.host.quarantine import quarantine_of
from shardforge.shard.leader import (
    bulk_loads,
    changes,
    commits,
    endings,
    locking,
    lone_changes,
    reads,
    stored,
    validation,
)
from shardforge.shard.leader.allocation import Allocation
from shardforge.shard.leader.garbage import GarbageCollector
from shardforge.shard.leader.inbox import Inbox
from shardforge.shard.leader.leader import CommitListener, Leader
from shardforge.shard.leader.orphans import TICK_SECONDS, Orphans
from shardforge.shard.leader.read_priority import ReadPriority
from shardforge.shard.leader.reclaim import begin_tenure
from shardforge.shard.locks.waits import LockWaits
from shardforge.shard.oracle.authority import Authority
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import Command, Outcome


class SqlHooks:
    """Callbacks through which leaders evaluate SQL. The SQL layer installs them, and the defaults decline."""

    def __init__(self, remote_filters: reads.RemoteFilters) -> None:
        self.remote_filters = remote_filters
        self.next_key: locking.NextKey = lambda _: None
        self.compute: lone_changes.Compute = lambda _change, _draft: DECLINED
        self.query: reads.Query = lambda _query: DECLINED
        self.sequences: Callable[[AskSequences], Handled[SequenceResults]] = _refuse_sequences


def _refuse_sequences(_call: AskSequences) -> SequenceResults:
    raise ConsensusError("the controller does not serve sequences yet", hint="Try again in a moment.")


def _ask_sequences(leader: Leader, call: AskSequences) -> Handled[SequenceResults]:
    return leader.sql.sequences(call)


class TenureCounters:
    """The metrics of all tenures of one node."""

    def __init__(self) -> None:
        self.reclaims = 0
        self.locks_lost = 0
        """Counts missed reclaims, deaths of processes with locks, and commits aborted for an unresponsive process."""
        self.orphans_resolved = 0
        self.streamed_writes = 0
        self.remote_filter_pages = 0


class Leaders:
    """The tenures of one node, and the services that they share."""

    def __init__(
        self,
        client: ShardClient,
        authority: Authority,
        oracle: Oracle,
        calls: Calls,
        clock: Clock,
        blocking: Blocking,
        retention_us: int,
        remote_filters: reads.RemoteFilters,
    ) -> None:
        self.host = client.host
        self.client = client
        self._authority = authority
        self.oracle = oracle
        self.calls = calls
        self.clock = clock
        self.blocking = blocking
        self.sql = SqlHooks(remote_filters)
        self.led: dict[ShardId, Leader] = {}
        self.listeners: list[CommitListener] = []
        self.allocation = Allocation(oracle, self.host.turns)
        self.priority = ReadPriority(clock)
        self.waits = LockWaits()
        self.garbage = GarbageCollector(self.led, oracle, clock, retention_us, self.host.lacks_space)
        self.counters = TenureCounters()
        self.call_tasks = Tasks()
        """The tasks of waiting calls. They outlive their tenure, so that their callers get a response."""
        self._inbox = Inbox(self.led, client.network, self.host.peers)
        self._orphans: dict[ShardId, Orphans] = {}
        self._orphans_skipper = IdleSkipper()
        self._former: dict[ShardId, NodeId] = {}
        """For each shard, the last other node that led it."""
        self._reshaping: list[ShardId] = []
        self._members: dict[int, NodeId] = {}
        self._stopped = False
        self.handlers: dict[type, Handler[Leader]] = {}
        self.handle(*reads.HANDLERS, *stored.HANDLERS, *changes.HANDLERS, *locking.HANDLERS, *lone_changes.HANDLERS)
        self.handle(*commits.HANDLERS, *validation.HANDLERS, *endings.HANDLERS, *bulk_loads.HANDLERS)
        self.handle(AskSequences.answered_by(_ask_sequences))
        self.host.listen(self._on_change)
        self.host.turns.is_alone = client.is_alone
        oracle.listeners.append(self._on_roster)

    # ---- calls -----------------------------------------------------------------------------------

    def handle(self, *handlers: tuple[type, Handler[Leader]]) -> None:
        """Register handlers for more call types. A handler that encounters corruption is retried after the repair."""
        self.handlers.update(handlers)

    # ---- tenures ---------------------------------------------------------------------------------

    def listen(self, listener: CommitListener) -> None:
        """Subscribe a listener to the commits of all current and future tenures on this node."""
        for listeners in [self.listeners, *[leader.listeners for leader in self.led.values()]]:
            listeners.append(listener)

    def unlisten(self, listener: CommitListener) -> None:
        """Undo `listen`."""
        for listeners in [self.listeners, *[leader.listeners for leader in self.led.values()]]:
            listeners.remove(listener)

    def _on_change(self, replica: Replica) -> None:
        self._authority.on_change(replica)
        if replica.id == META_SHARD:  # the meta shard's quarantine applies to all other shards
            for one in [one for one in self.led.values() if one.quarantine != quarantine_of(self.host, one.replica)]:
                self.renew(one)
        shard, leader = replica.id, self.led.get(replica.id)
        if replica.group.lead is not None and replica.group.lead != self.host.node:
            self._former[shard] = replica.group.lead
        if leader is not None:
            leader.lease.drop()
            leader.changed.send()
            is_same = leader.descriptor.epoch == leader.replica.descriptor.epoch
            is_same = is_same and leader.quarantine == quarantine_of(self.host, leader.replica)
            if leader.replica.led_term == leader.term and is_same:
                return
            self._end(leader)
        if replica.led_term and not replica.machine.sealed and shard not in self._reshaping and not self._stopped:
            leader = self.led[shard] = Leader(self, replica)
            self._orphans[shard] = Orphans(leader, self.client, self.calls)
            self.garbage.adopt(leader)
            self.counters.reclaims += 1
            begin, renew = partial(self._begin, leader, self._former.pop(shard, None)), partial(self.renew, leader)
            job = Job(
                "lock reclaim", Lifetime.TENURE, begin, None, backoff=(0.02, 1.0), stop_owner=renew, subject=shard
            )
            _ = self.host.jobs.start(job, leader.tasks)

    async def _begin(self, leader: Leader, former: NodeId | None) -> None:
        await begin_tenure(leader, former, self.client, self.calls, self._authority)
        self._orphans[leader.replica.id].tick()

    def _end(self, leader: Leader) -> None:
        del self.led[leader.replica.id], self._orphans[leader.replica.id]
        handle = self.client.router.shard_of(leader.descriptor.span.start)
        if handle.leader is leader:
            self.client.forget(handle)
        self.garbage.inherit(leader)
        leader.end()

    def renew(self, leader: Leader) -> None:
        """End a tenure whose in-memory state may be wrong. A new one starts if the replica still leads."""
        if not leader.over:
            self._end(leader)
            self._on_change(leader.replica)

    async def reshape(self, replica: Replica, command: Command) -> Outcome:
        """End the current tenure and propose a Split, Seal or Merge.

        The next tenure starts after the outcome is known.
        """
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._reshaping.append(replica.id)
        if replica.id in self.led:
            self._end(self.led[replica.id])
        replica.propose(command, partial(self._on_reshape_outcome, replica, outcome))
        return await outcome

    def _on_reshape_outcome(self, replica: Replica, waiter: asyncio.Future[Outcome], outcome: Outcome) -> None:
        self._reshaping.remove(replica.id)
        asyncio.get_running_loop().call_soon(self._on_change, replica)  # a split has not updated the descriptor yet
        settle(waiter, outcome)

    def _on_roster(self) -> None:
        before, self._members = self._members, self.oracle.members
        if dead := before.keys() - self._members.keys():
            self._orphans_skipper.end()
            for leader in self.led.values():
                leader.has_strays = True
                self.counters.locks_lost += len(dead.intersection(map(incarnation_of, leader.holders)))  # rule R8

    def job(self) -> Job:
        """Return the job that handles slow calls and cleans up orphans."""
        return Job("calls and orphans", Lifetime.PROCESS, self._tick, self._wait, backoff=(TICK_SECONDS, TICK_SECONDS))

    async def _wait(self) -> None:
        await self.clock.sleep(self.host.pause(TICK_SECONDS))

    async def _tick(self) -> None:
        self._inbox.tick()
        self.client.tick(TICK_SECONDS)
        self._tick_orphans()

    def _tick_orphans(self) -> None:
        stillness = self.host.stillness
        if not self._orphans_skipper.skips(self.client.now(), stillness):
            for orphans in list(self._orphans.values()):
                orphans.tick()
            if stillness is not None and not all(orphans.is_idle for orphans in self._orphans.values()):
                self._orphans_skipper.end()

    async def stop(self) -> None:
        """End all tenures and start no new ones."""
        self._stopped = True
        ended = list(self.led.values())
        for leader in ended:
            self._end(leader)
        await self.call_tasks.stop()
        for leader in ended:
            await leader.tasks.stop()
