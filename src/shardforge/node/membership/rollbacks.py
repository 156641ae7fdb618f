"""Detects that a member's disk was rolled back, and limits the harm (docs/internals/rollbacks.md).

A disk that is restored from a snapshot forgets Raft votes and acknowledged entries, which can lose commits. To detect
that, each node persists a *history* and sends it to its peers. The history lists its recent *runs* (process lifetimes),
each with a counter that grows while the node writes. For example, if a peer remembers counter 90 and the restarted node
reports 70, the node's disk was rolled back. `cluster.history` has the rules.

1. After a detected rollback, Raft messages to and from that node are dropped until `takeover` has computed its
   *floors*: for each shard, an upper bound on what it may have voted for or acknowledged.
2. A restarted node may vote before its rollback is detected. It therefore adds its votes to its history, as *ballots*,
   until all members have seen its new run.
3. If a rolled-back node's ballot elected a log that lacks entries of some replica, that replica stops and publishes a
   *conflict*. The shard is then *quarantined* (marked as possibly having lost commits).

Any change of a history other than its counter is called *news*.

Invariant: a peer reads all of this node's news before any later Raft message, because the news is prepended to every
frame until the peer acknowledges it. A healthy node therefore never waits for the exchange.

Invariant: a conflict is stored or acknowledged only after the resulting quarantines are durable. Only a newly learned
conflict causes quarantines.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.cluster.history import Ballot, Conflict, History, Run, is_news, merged, unsafe_ballots
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.ports import Clock
from shardforge.raft.conflicts import ConflictError
from shardforge.raft.messages import Message, MessageKind
from shardforge.raft.state import Role
from shardforge.scheduler.waiting import Signal
from shardforge.shard.host.host import Host
from shardforge.shard.host.quarantine import quarantine, store_quarantines
from shardforge.shard.replica.replica import Replica
from shardforge.shard.transport.wire import decode, encode
from shardforge.storage.damage import DamageError
from shardforge.versions import ClusterVersion

Histories = Mapping[NodeId, History]

ROUND_SECONDS: Final = 1.0
"""The interval between saves. A node persists its counter in one round, and its peers persist it in their next one."""
SINCE: Final = ClusterVersion.V0_7
_HISTORIES: Final = msgspec.msgpack.Decoder(dict[NodeId, History])

log = logging.getLogger("shardforge.cluster")


class RollbackWatch:
    """One process's knowledge of all members' disks."""

    def __init__(
        self,
        host: Host,
        peering: NodeAgent,
        clock: Clock,
        stored: Histories,
        store: Callable[[Histories], Awaitable[None]],
    ) -> None:
        self._node = host.node
        self._host = host
        self._peering = peering
        self._clock = clock
        self._store = store
        self._others = dict(stored)
        self._own = self._others.pop(host.node, History())
        """This node's history. All its runs are durable."""
        self._began = self._next_run()
        self._floored = self._own.floored
        self._appends = 0
        """The node's count of log appends at the last save.

        The run's counter grows only if there have been more since.
        """
        self._voted: dict[ShardId, tuple[int, int]] = {}
        self._is_verified = False
        """Whether all members have seen this run, and none has detected a rollback."""
        self._rolled_back: set[NodeId] = set()
        self._edition = clock.wall_us()  # a restarted process must not reuse its earlier numbers
        self._encoded = b""
        self._is_urgent = False
        self._woken = Signal()
        self._quarantine_pending = False
        """Whether a conflict has caused a quarantine that may not be durable yet."""
        host.on_history = self._on_history
        host.listen(self._on_change)
        self._update_message_filter()
        for conflict in self._own.conflicts:
            if (replica := host.find(conflict.shard)) is not None:
                replica.fail(ConflictError(conflict.reason))

    @property
    def is_behind(self) -> bool:
        """Whether this node's disk has been rolled back, so that it needs floors."""
        return self._own.is_behind and self._own.lost >= self._floored

    @property
    def _is_published(self) -> bool:
        return bool(self._own.runs) and self._own.runs[-1].began == self._began

    def _members(self) -> set[NodeId]:
        return {node for node, _ in self._peering.book.nodes if node != self._node}

    def _next_run(self) -> int:
        return max(self._clock.wall_us(), self._own.lost + 1, *(run.began + 1 for run in self._own.runs))

    def note_floors(self) -> None:
        """Start a new run, because new floors are durable. The next `save` publishes it."""
        self._began = self._floored = max(self._next_run(), self._began + 1)
        self._voted = {}
        self._wake()

    def note_start(self) -> None:
        """Record the votes that involve no message, because a shard's only voter elects itself."""
        for replica in self._host.replicas:
            if replica.group.alone and not replica.group.only_copy:
                self._note_vote(replica.id, _last_entry(replica))

    # ---- the rounds ------------------------------------------------------------------------------

    async def until_due(self) -> None:
        """Wait until the next `save` is due."""
        if not self._is_urgent:
            await self._woken.wait(self._host.pause(ROUND_SECONDS))
        await self._clock.sleep(0)  # a simulated node may be paused here

    def _wake(self) -> None:
        self._is_urgent = True
        self._woken.send()

    async def save(self) -> None:
        """Persist the histories, and then publish this node's. Raises StorageError."""
        self._is_urgent = False
        await store_quarantines(self._host)
        self._quarantine_pending, members = False, self._members()
        if not members or not self._host.gate.allows(SINCE):
            return
        self._withdraw_conflicts()
        self._drop_verified_ballots()
        appends, floored, was_published = self._host.counters.appends, self._floored, self._is_published
        run = Run(self._began, self._own.runs[-1].writes + (appends != self._appends) if was_published else 0)
        await self._store(
            {**self._histories_of(members), self._node: replace(self._own.with_run(run), floored=floored)}
        )
        has_grown = run not in self._own.runs
        self._own, self._appends = replace(self._own.with_run(run), floored=floored), appends
        if not was_published:
            self._spread()
        counter = encode({self._node: self._own}) if has_grown and was_published else b""
        for node in sorted(members if counter else members - self._host.peers.informed):
            self._send(node, 0, counter)

    def _histories_of(self, nodes: set[NodeId]) -> dict[NodeId, History]:
        return {node: history for node, history in self._others.items() if node in nodes}

    # ---- the exchange ----------------------------------------------------------------------------

    def _spread(self) -> None:
        """Prepend the current histories to all frames, until each peer has acknowledged them."""
        self._edition, self._encoded = self._edition + 1, b""
        self._host.peers.informed.clear()
        self._host.peers.preface = self._preface
        self._update_message_filter()

    def _preface(self, node: int) -> Message:
        if not self._encoded:
            own = {self._node: self._own} if self._is_published else {}
            self._encoded = encode({**self._histories_of(self._members()), **own})
        return Message(MessageKind.HISTORY, node, self._node, index=self._edition, context=self._encoded)

    def _send(self, node: int, acknowledged: int, histories: bytes = b"") -> None:
        message = Message(MessageKind.HISTORY, node, self._node, commit=acknowledged, context=histories)
        self._host.peers.add(META_SHARD, [message])

    def _on_history(self, message: Message) -> None:
        """Handle a peer's histories, or its acknowledgement. Raises NetworkError if they cannot be decoded."""
        if message.context:
            news = [self._learn(node, one) for node, one in decode(message.context, _HISTORIES).items() if one.runs]
            if any(news):
                self._spread()
                self._wake()
        if message.index and not self._quarantine_pending:  # otherwise let the sender resend its news
            self._send(message.sender, message.index)
        if message.commit == self._edition:
            self._host.peers.informed.add(message.sender)
            self._drop_verified_ballots()

    def _learn(self, node: NodeId, received: History) -> bool:
        """Merge one history and act on it. Returns whether it is news that must be passed on to the peers."""
        if node == self._node:
            before, self._own = self._own, replace(self._own, lost=self._own.loss_shown_by(received))
            return self._own != before
        known = self._others.get(node)
        self._others[node] = after = received if known is None else merged(known, received)
        for conflict in after.conflicts:
            if known is None or conflict not in known.conflicts:
                self._quarantine_keys(conflict)
        if known is None:
            return True
        for ballot in unsafe_ballots(known, after):
            self._judge(node, ballot)
        return is_news(known, after)

    # ---- votes -----------------------------------------------------------------------------------

    def _update_message_filter(self) -> None:
        histories = {**self._others, self._node: self._own}
        rolled_back = {node for node, history in histories.items() if history.is_behind}
        for node in sorted(rolled_back - self._rolled_back):
            log.warning("the disk of node %d went back in time, so it does not vote until it has caught up", node)
        self._rolled_back = rolled_back
        self._host.screen = self._admits if rolled_back or not self._is_verified else None

    def _admits(self, shard: ShardId, message: Message) -> bool:
        """Return whether the node may process a Raft message, and record the vote that it may cause."""
        if self._node in self._rolled_back or message.sender in self._rolled_back:
            return False
        kind, replica = message.kind, self._host.find(shard)
        if self._is_verified or replica is None:
            return True
        raft = replica.group.raft
        if kind is MessageKind.HEARTBEAT and message.commit > raft.log.last_index:
            # Processing this heartbeat would mark the replica as corrupt and rebuild it. Floors are cheaper, so drop
            # the heartbeat until the leader's node has seen this node's history, and so has checked it for a rollback.
            return message.sender in self._host.peers.informed or not self._host.gate.allows(SINCE)
        if kind is MessageKind.VOTE and raft.log.is_up_to_date(message.index, message.log_term):
            self._note_vote(shard, (message.log_term, message.index))
        elif kind is MessageKind.VOTE_RESPONSE and raft.role is Role.CANDIDATE and not message.reject:
            self._note_vote(shard, _last_entry(replica))
        return True

    def _note_vote(self, shard: ShardId, last: tuple[int, int]) -> None:
        if shard not in self._voted or last < self._voted[shard]:
            self._voted[shard] = last
            ballot = Ballot(self._began, shard, last, self._floored)
            self._revise(replace(self._own, ballots=(*self._own.ballots, ballot)))

    def _drop_verified_ballots(self) -> None:
        """Drop the ballots once every member has seen them. After that, no member can object to this run."""
        if self._is_verified or not self._is_published or self._own.is_behind:
            return
        if self._members() <= self._host.peers.informed:
            self._is_verified = True
            self._update_message_filter()
            if self._own.ballots:
                self._revise(replace(self._own, ballots=()))

    def _revise(self, own: History) -> None:
        self._own = replace(own, revision=own.revision + 1)
        if self._host.gate.allows(SINCE):
            self._spread()
            self._wake()

    def _judge(self, voter: NodeId, ballot: Ballot) -> None:
        """Stop the local replica if a rolled-back voter voted for a log that lacks some of this replica's entries."""
        replica = self._host.find(ballot.shard)
        if replica is not None and _last_entry(replica) > ballot.last:
            replica.fail(
                ConflictError(
                    f"the disk of node {voter} went back in time, and it then voted for a log"
                    f" that lacks entries up to {replica.group.last_index}"
                )
            )

    # ---- conflicts -------------------------------------------------------------------------------

    def _on_change(self, replica: Replica) -> None:
        """Quarantine a replica that has found a conflict.

        Once an operator accepts the loss, mark it for replacement.
        """
        if not isinstance(error := replica.failure, ConflictError):
            return
        if all(one.shard != replica.id for one in self._own.conflicts):
            span = replica.descriptor.span
            conflict = Conflict(replica.id, span.start, span.end, error.message, self._clock.wall_us())
            self._revise(replace(self._own, conflicts=(*self._own.conflicts, conflict)))
            self._quarantine(replica, f"node {self._node} has commits that the others may lack: {error.message}")
        elif not replica.files.quarantine:
            replica.group.failure = DamageError(f"its group continues without its commits: {error.message}")

    def _quarantine_keys(self, conflict: Conflict) -> None:
        for replica in self._host.replicas:
            if replica.id == conflict.shard or replica.descriptor.span.overlaps(conflict.start, conflict.end):
                self._quarantine(replica, f"it may lack commits that another replica has: {conflict.reason}")

    def _quarantine(self, replica: Replica, reason: str) -> None:
        quarantine(self._host, replica, reason)
        self._quarantine_pending = True
        self._wake()

    def _withdraw_conflicts(self) -> None:
        """Forget the conflicts of replicas that were replaced."""
        stopped = {replica.id for replica in self._host.replicas if replica.failure} if self._own.conflicts else ()
        conflicts = tuple(one for one in self._own.conflicts if one.shard in stopped)
        if conflicts != self._own.conflicts:
            self._revise(replace(self._own, conflicts=conflicts))


def _last_entry(replica: Replica) -> tuple[int, int]:
    entries = replica.group.raft.log
    return entries.last_term, entries.last_index
