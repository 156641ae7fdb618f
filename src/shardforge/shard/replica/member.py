"""A replica as a member of its shard's Raft group: what it knows of the group, says and hears, and is sent as a whole.

It takes what comes from outside (ticks, messages of others, announced snapshots) to the Raft core; what the core then
wants done, the pump does (`replica`).
Invariant: the core is told of a snapshot only when its state is here.
"""

from __future__ import annotations

import asyncio
import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Sequence

from shardforge.ids import NodeId
from shardforge.raft.confchange import ConfChange
from shardforge.raft.messages import NO_NODE, ConfState, Entry, Message, MessageKind, Snapshot
from shardforge.raft.sleep import disturbs
from shardforge.raft.state import Raft, Role
from shardforge.shard.disk.files import ShardFiles
from shardforge.shard.log.consensus import (
    TOLD_EVERY_US,
    LogReader,
    encode_membership,
    found,
    make_node,
    membership_of,
)
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.machine import Opened, StateMachine
from shardforge.shard.replica.staging import SnapshotStager
from shardforge.shard.state.application import Application
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError

_log = logging.getLogger("shardforge.shard")

_VOTES = frozenset((MessageKind.VOTE, MessageKind.PRE_VOTE))


class GroupMember(StateMachine, ABC):
    """One voter, or learner, of a shard's group."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        super().__init__(descriptor, files, context, opened)
        self.failure: Exception | None = None
        self.asleep = False
        """Whether it gets no ticks, because the beats of `sleep` stand for its heartbeats."""
        self._idle_index = self._idle_since_us = 0
        self._record_due = False
        self._telling: asyncio.TimerHandle | None = None
        """When the others are told what is committed."""
        self._staging = SnapshotStager(descriptor.id, files, context.blocking, context.fetch)
        is_new = not self._log.last_index
        state = found(self.engine, self._log, descriptor.voters)
        self.state = state
        members = membership_of(self.engine)
        self._reader = LogReader(self._log, members, state, self.pin_applied_state)
        self._node = make_node(
            context.node,
            self._reader,
            state.index,
            context.options.timing,
            random.Random(context.randomness.getrandbits(64)),
            self._now_us(),
            context.surroundings,
            is_new=is_new,
        )

    @abstractmethod
    def _wake_pump(self) -> None:
        """See to it that what the core wants done is done soon."""

    @abstractmethod
    def _follow_core(self) -> None:
        """Act on what a tick or a message has left for the pump."""

    @abstractmethod
    def _changed(self) -> None:
        """Tell the node that role, leader, members or the state of service are others now."""

    # ---- what the group is doing -----------------------------------------------------------------

    @property
    def lead(self) -> NodeId | None:
        """The group's leader, as far as this replica knows."""
        return NodeId(self._node.lead) if self._node.lead else None

    @property
    def hurries(self) -> bool:
        """Whether it is about to look for another leader."""
        return self._node.hurries

    @property
    def role(self) -> Role:
        """Whether this replica follows, leads, or stands for election."""
        return self._node.raft.role

    @property
    def is_leader(self) -> bool:
        """Whether this replica leads; it serves once an entry of its term is applied. One that has stopped does not."""
        return self.failure is None and self._node.is_leader

    @property
    def term(self) -> int:
        """The group's term, as far as this replica knows."""
        return self._node.term

    @property
    def members(self) -> ConfState:
        """The membership as of the last applied entry."""
        return self._reader.members

    @property
    def changing_members(self) -> bool:
        """Whether a membership change may be under way, so that none can be proposed."""
        raft = self._node.raft
        return raft.pending_conf_index > self.applied or bool(self.members.voters_outgoing)

    @property
    def commit_index(self) -> int:
        """The newest entry known to be committed."""
        return self._node.commit_index

    @property
    def first_index(self) -> int:
        """The oldest entry in the log: who lacks an older one needs a snapshot."""
        return self._node.raft.log.first_index

    @property
    def last_index(self) -> int:
        """The newest entry in the log."""
        return self._node.raft.log.last_index

    @property
    def alone(self) -> bool:
        """Whether this node is the only voter."""
        return self._node.raft.is_alone

    @property
    def only_copy(self) -> bool:
        """Whether no other node has the shard."""
        members = self.members
        return len({*members.voters, *members.voters_outgoing, *members.learners}) <= 1

    def followers(self) -> dict[NodeId, int]:
        """The newest entry that each other member has acknowledged, by the leader's knowledge."""
        progress = self._node.raft.tracker.progress
        return {NodeId(node): known.match for node, known in progress.items()}

    # ---- sleep -----------------------------------------------------------------------------------

    @property
    def raft(self) -> Raft:
        """The core's state, for the rules of sleep."""
        return self._node.raft

    def idle_us(self, now_us: int) -> int:
        """For how long these calls have found it awake, and with the same log."""
        if self._idle_index != self.last_index:
            self._idle_index, self._idle_since_us = self.last_index, now_us
        return now_us - self._idle_since_us

    def rouse(self) -> None:
        """End its sleep. This comes before anything that may change the core's state."""
        if self.asleep:
            self._idle_index = 0
            self._with.sleep.wake(self)

    # ---- what comes from outside -----------------------------------------------------------------

    def tick(self) -> None:
        """A tick of the group's clockwork has passed."""
        if self.failure is not None:
            return
        node = self._node.at(self._now_us())
        node.tick()
        self._send_now()
        if node.has_ready():
            self._follow_core()

    def lose(self, node: NodeId) -> None:
        """The connection from a node has broken, as when its process has ended."""
        if self.failure is None and self.lead == node and not self.asleep:
            self._node.suspect_leader()

    def step(self, message: Message) -> None:
        """Take a message of another member. A snapshot's is kept back until its state is here."""
        if self.failure is not None:
            return
        if self.asleep and disturbs(self._node.raft, message):
            self.rouse()
        if message.kind is MessageKind.SNAPSHOT:
            self._begin_fetch(message)
            return
        if message.kind in _VOTES and not self.members.voters:
            # It has no state yet. It may have been a voter, removed and made again: a member of old that missed the
            # removal must not win by its vote. Who is to vote was brought up to date before.
            return
        if message.kind is MessageKind.HEARTBEAT and message.term >= self.term and 0 < self.last_index < message.commit:
            # A leader calls only that committed which this replica has acknowledged.
            raise DamageError(
                f"its log ends at entry {self.last_index}, but it had entry {message.commit}: the disk is an old copy"
            )
        self._node.at(self._now_us()).step(message)
        self._send_now()
        if self._node.has_ready():
            self._follow_core()

    def _send_now(self) -> None:
        """Heartbeats and answers to them do not wait for the write that the pump may be waiting for."""
        messages = self._node.take_messages()
        if messages:
            self._send(messages)

    def _send(self, messages: Sequence[Message]) -> None:
        if any(message.kind is MessageKind.TIMEOUT_NOW for message in messages):
            self._changed()  # the lease is given up with it
        self._with.peers.add(self.id, messages)

    def tell_commits(self, node: int = NO_NODE) -> None:
        """Let a member, or all, know now what is committed: it is about to read that, or has to do its part."""
        if self._telling is not None and self.failure is None:
            self._node.at(self._now_us()).tell_commit(self.applied, node)
            self._send_now()

    def _tell_soon(self) -> None:
        """Let all know in a moment what is committed, unless they hear of it with the next entry."""
        if self._telling is None and self._node.is_leader and len(self._node.raft.tracker.progress) > 1:
            loop = asyncio.get_running_loop()
            self._telling = loop.call_later(TOLD_EVERY_US / 1e6, self._tell, self._node.commit_index)

    def _tell(self, index: int) -> None:
        self._telling = None
        if self.failure is None:
            self._node.at(self._now_us()).tell_commit(index)
            self._send_now()
            if self._node.commit_index > index:
                self._tell_soon()

    def _tell_no_more(self) -> None:
        if self._telling is not None:
            self._telling.cancel()
            self._telling = None

    # ---- who belongs, and who leads --------------------------------------------------------------

    def change_members(self, change: ConfChange) -> bool:
        """Propose a membership change; whether it was proposed: `members` tells when it is in force."""
        self.rouse()
        accepted = self.failure is None and bool(self._node.propose_conf_change(change))
        self._wake_pump()
        return accepted

    def hand_over(self, to: NodeId) -> None:
        """Let `to` lead: this leader, or the one that it knows, hands over when `to` has caught up."""
        self.rouse()
        self._node.at(self._now_us()).transfer_leader(to)
        self._send_now()
        self._wake_pump()

    def resign(self) -> None:
        """Let the voter with most of the log lead, if this one does. A sick one is the last choice."""
        followers, sick = self.followers(), self._with.surroundings.sick
        voters = [node for node in self.members.voters if node != self._with.node]
        if self.is_leader and voters:
            heir = max(voters, key=lambda node: (node not in sick, followers.get(NodeId(node), 0)))
            self.rouse()
            self._node.at(self._now_us()).transfer_leader(heir)
            self._send_now()

    def _apply_members(self, application: Application, entry: Entry) -> None:
        members = self._node.apply_conf_change(entry)
        self._reader.members = members
        application.batch.append(mvcc.put_membership(encode_membership(members)))
        self._record_due = True
        self._changed()

    @property
    def recorded(self) -> bool:
        """Whether span and members are written down as they are, and the engine is durable so far."""
        return not self._record_due

    def _record_members(self) -> None:
        members = self.members
        self._record({*members.voters, *members.voters_outgoing, *members.learners})

    # ---- snapshots -------------------------------------------------------------------------------

    def expire_pins(self) -> None:
        """Let go of states that nobody pulls: who was to have them, and pulls no other, is asked where it stands."""
        if self._pins.expire(self._clock.monotonic_ns() / 1e9) and self._node.is_leader:
            for node in sorted(self._node.raft.tracker.progress.keys() - self._pins.pullers()):
                self._node.report_snapshot(node, failed=True)

    def _begin_fetch(self, message: Message) -> None:
        assert message.snapshot is not None, "a snapshot's message names it"
        node = self._node
        if message.term < node.term or message.snapshot.index <= node.commit_index:
            node.at(self._now_us()).step(message)  # stale: the core says so to the sender
            self._wake_pump()
            return
        self._staging.begin(message, message.snapshot, self._fetched)

    def _fetched(self, message: Message) -> bool:
        """The message's state is here: let the core take it. Whether it did."""
        self.rouse()
        self._node.at(self._now_us()).step(message)
        self._wake_pump()
        return self._node.raft.log.has_snapshot

    async def _install(self, snapshot: Snapshot) -> None:
        """Put the fetched state in the engine's place."""
        await self._replace(self._staging.take(snapshot.index), snapshot.index)
        self._reader.restored(snapshot)
        self._record_due = True
        self._changed()
