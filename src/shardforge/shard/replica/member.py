"""Implements a replica's membership in its shard's Raft group: the group's state, and messaging with its members.

`GroupMember` passes ticks, messages and snapshots to the Raft core. Storing and applying the resulting entries is left
to the replica's main loop, the *pump* (`replica`).

Invariant: the core learns of a snapshot only after the snapshot's data has been fetched.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence

from shardforge.ids import NodeId
from shardforge.raft.confchange import ConfChange
from shardforge.raft.conflicts import ConflictError, check_entry
from shardforge.raft.messages import NO_NODE, ConfState, Entry, Message, MessageKind, Snapshot
from shardforge.raft.sleep import disturbs
from shardforge.raft.state import Raft, Role
from shardforge.shard.log.consensus import TOLD_EVERY_US, LogReader, encode_membership, found, make_node, membership_of
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.replica.staging import SnapshotStager
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import applied_of
from shardforge.shard.state.terms import term_at
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine

FOREVER_US = 1 << 62
"""The lease expiry time of a group's only voter."""

_VOTES = frozenset((MessageKind.VOTE, MessageKind.PRE_VOTE))


class GroupMember:
    """One voter or learner of a shard's Raft group."""

    def __init__(
        self,
        machine: StateMachine,
        voters: Sequence[NodeId],
        context: ReplicaContext,
        wake_pump: Callable[[], None],
        changed: Callable[[], None],
        fail: Callable[[Exception], None],
    ) -> None:
        """Resume from the machine's engine and log. If both are empty, bootstrap a new group of `voters`.

        `wake_pump` is called when the core may have new work, and `changed` when the members or the lease change.
        `fail` stops the replica.
        """
        self.id = machine.id
        self.failure: Exception | None = None
        """The error that stopped the replica. Once it is set, the member neither sends nor processes messages."""
        self.asleep = False
        """Whether the member is not being ticked, because the combined heartbeats of `sleep` replace its own."""
        self.staging = SnapshotStager(machine.id, machine.files, context.blocking, context.fetch)
        self._machine = machine
        self._with = context
        self._clock = context.clock
        self._wake_pump = wake_pump
        self._changed = changed
        self._fail = fail
        self._idle_index = self._idle_since_us = 0
        self._commit_timer: asyncio.TimerHandle | None = None
        """The timer that sends the commit index to the other members."""
        self._catching_up: dict[int, int] = {}
        """Members that were sent a snapshot and still lag, each with its match index at the last log truncation."""
        is_new = not machine.log.last_index
        machine.state = found(machine.engine, machine.log, voters)
        self.reader = LogReader(machine.log, membership_of(machine.engine), machine.state, machine.pin_applied_state)
        self.core = make_node(
            context.node,
            self.reader,
            machine.applied,
            context.options.timing,
            random.Random(context.randomness.getrandbits(64)),
            self.now_us(),
            context.surroundings,
            is_new=is_new,
        )

    def now_us(self) -> int:
        """Return the monotonic time, which the core uses for leases."""
        return self._clock.monotonic_ns() // 1000

    # ---- group state -----------------------------------------------------------------------------

    @property
    def lead(self) -> NodeId | None:
        """The group's leader, as far as this replica knows."""
        return NodeId(self.core.lead) if self.core.lead else None

    @property
    def hurries(self) -> bool:
        """Whether this replica is about to start an expedited election."""
        return self.core.hurries

    @property
    def role(self) -> Role:
        """Whether this replica is a follower, a candidate or the leader."""
        return self.core.raft.role

    @property
    def is_leader(self) -> bool:
        """Whether this replica leads and has not stopped. It serves only once an entry of its term is applied."""
        return self.failure is None and self.core.is_leader

    @property
    def term(self) -> int:
        """The group's term, as far as this replica knows."""
        return self.core.term

    @property
    def members(self) -> ConfState:
        """The membership as of the last applied entry."""
        return self.reader.members

    @property
    def changing_members(self) -> bool:
        """Whether a membership change may be in progress, so that no other can be proposed."""
        raft = self.core.raft
        return raft.pending_conf_index > self._machine.applied or bool(self.members.voters_outgoing)

    @property
    def commit_index(self) -> int:
        """The newest entry known to be committed."""
        return self.core.commit_index

    @property
    def first_index(self) -> int:
        """The oldest entry in the log. A member that lacks an older one needs a snapshot."""
        return self.core.raft.log.first_index

    @property
    def last_index(self) -> int:
        """The newest entry in the log."""
        return self.core.raft.log.last_index

    @property
    def alone(self) -> bool:
        """Whether this node is the only voter."""
        return self.core.raft.is_alone

    @property
    def nodes(self) -> set[int]:
        """The nodes of all voters and learners."""
        members = self.members
        return {*members.voters, *members.voters_outgoing, *members.learners}

    @property
    def only_copy(self) -> bool:
        """Whether the shard has no other replica."""
        return len(self.nodes) <= 1

    @property
    def has_applied_own_term(self) -> bool:
        """Whether this replica has applied an entry of the current term."""
        return self._machine.state.term == self.term

    def followers(self) -> dict[NodeId, int]:
        """Return each member's match index. This is meaningful only on the leader."""
        progress = self.core.raft.tracker.progress
        return {NodeId(node): member.match for node, member in progress.items()}

    def lease_until_us(self, now_us: int) -> int:
        """Return the monotonic time until which no other member can become leader."""
        if self.alone:
            return FOREVER_US
        if self.asleep and self.core.is_leader:
            self._with.sleep.extend_lease(self)
        return self.core.at(now_us).lease_until_us

    # ---- sleep -----------------------------------------------------------------------------------

    @property
    def raft(self) -> Raft:
        """The core's state, for use by the sleep rules."""
        return self.core.raft

    def idle_us(self, now_us: int) -> int:
        """Return how long the member has been awake with an unchanged log. Changes are noticed only by this method."""
        if self._idle_index != self.last_index:
            self._idle_index, self._idle_since_us = self.last_index, now_us
        return now_us - self._idle_since_us

    def rouse(self) -> None:
        """Wake the member. Call this before anything that may change the core's state."""
        if self.asleep:
            self._idle_index = 0
            self._with.sleep.wake(self)

    # ---- ticks and messages ----------------------------------------------------------------------

    def tick(self) -> bool:
        """Pass a tick to the core. Return whether the core has work for the pump."""
        if self.failure is not None:
            return False
        node = self.core.at(self.now_us())
        node.tick()
        self._send_now()
        return node.has_ready()

    def lose(self, node: NodeId) -> None:
        """Suspect the leader if the connection to its node just broke. Its process may have exited."""
        if self.failure is None and self.lead == node and not self.asleep:
            self.core.suspect_leader()

    def step(self, message: Message) -> bool:
        """Pass another member's message to the core. Return whether the core has work for the pump.

        A message that announces a snapshot is deferred until the snapshot's data has been fetched.
        """
        if self.failure is not None:
            return False
        if self.asleep and disturbs(self.core.raft, message):
            self.rouse()
        if message.kind is MessageKind.SNAPSHOT:
            self._begin_fetch(message)
            return False
        if message.kind in _VOTES and not self.members.voters:
            # A replica without state does not vote. It may be a voter that was removed and recreated, and a former
            # member that missed the removal must not win with its vote. A real voter receives its state first.
            return False
        if message.kind is MessageKind.HEARTBEAT and message.term >= self.term and 0 < self.last_index < message.commit:
            # A heartbeat's commit index never exceeds what this replica has acknowledged, so the log has lost entries.
            raise DamageError(
                f"its log ends at entry {self.last_index}, but it had entry {message.commit}: the disk is an old copy"
            )
        self.core.at(self.now_us()).step(message)
        self._send_now()
        return self.core.has_ready()

    def _send_now(self) -> None:
        """Send the messages that depend on no write, such as heartbeats. The pump may be waiting for the disk."""
        messages = self.core.take_messages()
        if messages:
            self.send(messages)

    def send(self, messages: Sequence[Message]) -> None:
        """Queue messages for the next frames to the other members' nodes."""
        if any(message.kind is MessageKind.TIMEOUT_NOW for message in messages):
            self._changed()  # this message gives up the lease
        self._with.peers.add(self.id, messages)

    def send_commit_index(self, node: int = NO_NODE) -> None:
        """Send the commit index now, to `node` or to all members, because they are about to need the entries."""
        if self._commit_timer is not None and self.failure is None:
            self.core.at(self.now_us()).tell_commit(self._machine.applied, node)
            self._send_now()

    def schedule_commit_index(self) -> None:
        """Send the commit index to all members after a short delay, unless the next entry carries it first."""
        if self._commit_timer is None and self.core.is_leader and len(self.core.raft.tracker.progress) > 1:
            loop = asyncio.get_running_loop()
            self._commit_timer = loop.call_later(TOLD_EVERY_US / 1e6, self._tell, self.core.commit_index)

    def _tell(self, index: int) -> None:
        self._commit_timer = None
        if self.failure is None:
            self.core.at(self.now_us()).tell_commit(index)
            self._send_now()
            if self.core.commit_index > index:
                self.schedule_commit_index()

    def stop(self, error: Exception) -> None:
        """Stop participating in the group."""
        self.rouse()
        self.failure = error
        if self._commit_timer is not None:
            self._commit_timer.cancel()
            self._commit_timer = None

    # ---- membership and leadership ---------------------------------------------------------------

    def change_members(self, change: ConfChange) -> bool:
        """Propose a membership change, and return whether the core accepted it.

        `members` changes once it is applied.
        """
        self.rouse()
        accepted = self.failure is None and bool(self.core.propose_conf_change(change))
        self._wake_pump()
        return accepted

    def hand_over(self, to: NodeId) -> None:
        """Ask the group's leader, local or remote, to transfer leadership to a node once that node has caught up."""
        self.rouse()
        self.core.at(self.now_us()).transfer_leader(to)
        self._send_now()
        self._wake_pump()

    def resign(self) -> None:
        """If this member is the leader, transfer leadership to the most up-to-date voter, preferring healthy nodes."""
        followers, sick = self.followers(), self._with.surroundings.sick
        voters = [node for node in self.members.voters if node != self._with.node]
        if self.is_leader and voters:
            target = max(voters, key=lambda node: (node not in sick, followers.get(NodeId(node), 0)))
            self.rouse()
            self.core.at(self.now_us()).transfer_leader(target)
            self._send_now()

    def apply_members(self, application: Application, entry: Entry) -> None:
        """Apply a committed membership change, and add the new membership to the entry's batch."""
        members = self.core.apply_conf_change(entry)
        self.reader.members = members
        application.batch.append(mvcc.put_membership(encode_membership(members)))
        self._changed()

    # ---- snapshots -------------------------------------------------------------------------------

    def expire_pins(self) -> None:
        """Release the pinned snapshots that are no longer being fetched.

        The snapshots of members that are not fetching are reported to the core as failed, so that it probes those
        members again.
        """
        if self._machine.pins.expire(self._clock.monotonic_ns() / 1e9) and self.core.is_leader:
            for node in sorted(self.core.raft.tracker.progress.keys() - self._machine.pins.pullers()):
                self.core.report_snapshot(node, failed=True)

    def spare_for_snapshots(self, cut_to: int) -> int:
        """Return the index up to which the log can be truncated without stranding members that get a snapshot.

        Without the entries that follow its snapshot, a member would need another snapshot immediately, and might never
        catch up. Once it has the snapshot, entries are kept only as long as it makes progress between truncations.
        """
        members = self.core.raft.tracker.progress if self.is_leader else {}
        needed_indexes = {
            node: progress.pending_snapshot or progress.match
            for node, progress in members.items()
            if progress.pending_snapshot or progress.match > self._catching_up.get(node, progress.match)
        }
        self._catching_up = {node: members[node].match for node, index in needed_indexes.items() if index < cut_to}
        return min([cut_to, *needed_indexes.values()])

    def _begin_fetch(self, message: Message) -> None:
        assert message.snapshot is not None, "a snapshot's message names it"
        node = self.core
        if message.term < node.term or message.snapshot.index <= node.commit_index:
            node.at(self.now_us()).step(message)  # the snapshot is stale, and the core responds accordingly
            self._wake_pump()
            return
        self.staging.begin(message, message.snapshot, self._fetched)

    def _fetched(self, message: Message, staged: Engine) -> bool:
        """Pass a snapshot's message to the core, now that its data has arrived. Return whether the core accepts it."""
        if self.failure is not None:
            return False
        self.rouse()
        try:
            if message.term >= self.term:  # the leader's log may be truncated, but its state lists its recent terms
                term = term_at(staged, applied_of(staged), self.id, self.commit_index)
                check_entry(self.raft.log, message.sender, self.commit_index, term)
            self.core.at(self.now_us()).step(message)
        except ConflictError as conflict:
            self._fail(conflict)
            return False
        self._wake_pump()
        return self.core.raft.log.has_snapshot

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the engine with the fetched snapshot."""
        await self._machine.install(self.staging.take(snapshot.index), snapshot.index)
        self.reader.restored(snapshot)
        self._changed()
