"""Defines `RawNode`, the interface through which a host drives the Raft core.

The *host* is the code that embeds a Raft member, and does its I/O. It runs this loop:

    node.propose(data) / node.step(message) / node.tick()
    while node.has_ready():
        ready = node.ready()
        send ready.messages                                   immediately
        write ready.storage_append, durably if `must_sync` or it has responses;  then node.stored(it) -> send
        apply ready.storage_apply.entries, in order;                              then node.applied(it)

The host must process appends in the order of their `Ready`s, and must also apply entries in that order. It may take the
next `Ready` before either finishes. A storage-append without responses need not be made durable.

If `async_storage_writes` is off, the host handles the entries, hard state, snapshot and committed entries of the
`Ready` directly, makes them durable before it sends the messages, and then calls `advance`.

The initial voters of a group start with a membership and a log whose base index is above 0. A new member has neither,
and therefore receives both in a snapshot. The host must report the outcome of every snapshot message
(`report_snapshot`), and must call `apply_conf_change` when it applies a conf-change entry. Ticks may be late, but never
early.

Source: etcd-io/raft RawNode, and its asynchronous storage writes.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.raft import core, election, leader, membership, replication
from shardforge.raft.confchange import ConfChange, encode_conf_change
from shardforge.raft.config import Config
from shardforge.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_NODE,
    PEER_RESPONSES,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
)
from shardforge.raft.ready import Ready, SoftState
from shardforge.raft.state import Raft, Role

_STORAGE_APPEND = MessageKind.STORAGE_APPEND
_STORAGE_APPEND_RESPONSE = MessageKind.STORAGE_APPEND_RESPONSE
_STORAGE_APPLY = MessageKind.STORAGE_APPLY
_STORAGE_APPLY_RESPONSE = MessageKind.STORAGE_APPLY_RESPONSE
_LEADER = Role.LEADER
_NORMAL = EntryKind.NORMAL
_NOTHING: tuple[Entry, ...] = ()
_NO_HARD_STATE = (0, NO_NODE, 0)


class RawNode:
    """One voter of one group."""

    __slots__ = ("_advance", "_hard", "_lead", "_role", "_sync", "raft")

    def __init__(self, config: Config) -> None:
        self.raft = raft = Raft(config)
        self._sync = not config.async_storage_writes
        self._hard = (raft.term, raft.vote, raft.log.committed)
        self._lead = raft.lead
        self._role = raft.role
        self._advance: list[Message] = []

    # State.

    @property
    def term(self) -> int:
        """The current term."""
        return self.raft.term

    @property
    def lead(self) -> int:
        """The leader's id, or NO_NODE."""
        return self.raft.lead

    @property
    def is_leader(self) -> bool:
        """Whether this node leads in its current term. Another node may already lead in a later one."""
        return self.raft.role is Role.LEADER

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed."""
        return self.raft.log.committed

    @property
    def applied_index(self) -> int:
        """The highest index reported as applied."""
        return self.raft.log.applied

    @property
    def lease_until_us(self) -> int:
        """When the leader's lease expires, by the clock passed to `at`. 0 if this node has no lease."""
        return self.raft.lease_until_us

    # Inputs.

    def at(self, now_us: int) -> RawNode:
        """Set the time before a tick, step or read. The clock must be monotonic and keep running during suspend."""
        self.raft.now_us = now_us
        return self

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        core.tick(self.raft)

    def step(self, message: Message) -> bool:
        """Process a message from a peer or from storage. Returns False if it dropped a response from a non-member."""
        raft = self.raft
        if message.kind in PEER_RESPONSES and message.sender not in raft.tracker.progress and message.sender != raft.id:
            return False
        core.step(raft, message)
        return True

    def propose(self, data: bytes) -> int | None:
        """Propose an entry. Returns its index on the leader, 0 if it was forwarded, or None if it was rejected.

        The entry at that index is the proposal if it has the current term. Any other term means that the proposal was
        lost.
        """
        return self._propose(_NORMAL, (data,))

    def propose_conf_change(self, change: ConfChange) -> int | None:
        """Propose a membership change; see `propose`. A change that is not allowed now becomes an empty entry."""
        return self._propose(EntryKind.CONF_CHANGE, (encode_conf_change(change),))

    def _propose(self, kind: EntryKind, payloads: Sequence[bytes]) -> int | None:
        raft = self.raft
        if raft.role is _LEADER:
            return leader.propose(raft, kind, payloads)
        if raft.lead == NO_NODE or not raft.config.forward_proposals:
            return None
        entries = [Entry(0, 0, data, kind) for data in payloads]
        core.step(raft, Message(MessageKind.PROPOSE, raft.lead, raft.id, entries=entries))
        return 0

    def apply_conf_change(self, entry: Entry) -> ConfState:
        """Apply a committed membership change. Returns the membership to persist with the applied index."""
        return membership.apply_conf_change(self.raft, entry)

    def campaign(self) -> bool:
        """Start an election now.

        Returns False if this node is the leader, is ineligible, or has promised not to campaign during the leader's
        lease.
        """
        return election.stand(self.raft)

    def suspect_leader(self) -> None:
        """Report a broken connection to the leader's node.

        This node campaigns early unless it hears from the leader.
        """
        self.raft.suspect()

    @property
    def hurries(self) -> bool:
        """Whether this node will campaign early because it suspects the leader."""
        return self.raft.hurries > 0

    def inherit(self, since_us: int) -> None:
        """Lead the first term of a group that was split off another one; see `election.inherit`."""
        election.inherit(self.raft, since_us)

    def transfer_leader(self, to: int) -> None:
        """Transfer leadership. The attempt is abandoned after an election timeout."""
        core.step(self.raft, Message(MessageKind.TRANSFER_LEADER, NO_NODE, to))

    def read_index(self, context: bytes) -> None:
        """Request a linearizable read. `context` must be unique in the group.

        The result is a ReadState with this context, unless the request is dropped.
        """
        assert context, "a read needs a context"
        core.step(self.raft, Message(MessageKind.READ_INDEX, NO_NODE, self.raft.id, context=context))

    def forget_leader(self) -> None:
        """Forget the leader without campaigning, so that this node can vote for another one immediately."""
        raft = self.raft
        # Do nothing if leases are enabled: the leader's lease relies on this node's promise not to vote.
        if raft.role is Role.FOLLOWER and not raft.config.election_timeout_us:
            raft.lead = NO_NODE

    def tell_commit(self, index: int, to: int = NO_NODE) -> None:
        """Notify one member, or all, that the log is committed up to `index`; see `Config.told_every_us`."""
        if self.raft.role is _LEADER:
            replication.tell_commit(self.raft, index, to)

    def report_unreachable(self, node: int) -> None:
        """Report that messages to a member were lost."""
        leader.report_unreachable(self.raft, node)

    def report_snapshot(self, node: int, *, failed: bool) -> None:
        """Report whether a snapshot reached a member."""
        leader.report_snapshot(self.raft, node, failed=failed)

    # Outputs.

    def has_ready(self) -> bool:
        """Whether `ready` would return any work."""
        raft = self.raft
        log = raft.log
        return bool(
            raft.messages
            or raft.after_append
            or log.has_work(allow_unstable=self._sync)
            or raft.read_states
            or log.committed != self._hard[2]
            or raft.term != self._hard[0]
            or raft.vote != self._hard[1]
            or raft.role is not self._role
            or raft.lead != self._lead
        )

    def take_messages(self) -> list[Message]:
        """Take the messages that can be sent immediately, while the host is still writing an earlier `Ready`."""
        raft = self.raft
        messages, raft.messages = raft.messages, []
        return messages

    def ready(self) -> Ready:
        """Take the outstanding work. It is returned only once, so the host must do all of it."""
        raft = self.raft
        log = raft.log
        hard = (raft.term, raft.vote, log.committed)
        changed = hard != self._hard
        entries = log.next_unstable()
        committed: Sequence[Entry] = (
            log.next_committed(allow_unstable=self._sync) if log.applying < hard[2] else _NOTHING
        )
        ready = Ready(raft.messages, entries, committed)
        if entries:
            ready.must_sync = True
        if changed:
            ready.hard_state = HardState(*hard)
            if hard[0] != self._hard[0] or hard[1] != self._hard[1]:
                ready.must_sync = True
            self._hard = hard
        if raft.role is not self._role or raft.lead != self._lead:
            ready.soft_state = SoftState(raft.lead, raft.role)
            self._role, self._lead = raft.role, raft.lead
        if raft.read_states:
            ready.read_states, raft.read_states = raft.read_states, []
        if log.has_snapshot:
            ready.snapshot = log.next_snapshot()
        # The host now owns the lists in the `Ready`, so replace them even if they are empty.
        raft.messages = []
        if self._sync:
            self._add_own_responses(ready)
        else:
            self._add_storage_messages(ready, changed)
        raft.after_append = []
        log.accept_unstable()
        if committed:
            log.accept_applying(committed, allow_unstable=self._sync)
        return ready

    def _add_storage_messages(self, ready: Ready, hard_changed: bool) -> None:
        raft = self.raft
        responses = raft.after_append
        entries = ready.entries
        if entries or hard_changed or responses or ready.snapshot is not None:
            stored = self._stored_response(ready)
            if stored is not None:
                responses.append(stored)
            term, vote, commit = self._hard if hard_changed else _NO_HARD_STATE
            ready.storage_append = Message(
                _STORAGE_APPEND,
                APPEND_THREAD,
                raft.id,
                term,
                0,
                0,
                commit,
                entries,
                False,
                0,
                b"",
                ready.snapshot,
                vote,
                0,
                responses,
            )
        committed = ready.committed_entries
        if committed:
            ready.storage_apply = Message(
                _STORAGE_APPLY,
                APPLY_THREAD,
                raft.id,
                entries=committed,
                responses=(self._applied_response(committed),),
            )

    def _add_own_responses(self, ready: Ready) -> None:
        assert not self._advance, "the previous ready was not advanced"
        own = self.raft.id
        ready.messages = [*ready.messages, *(m for m in self.raft.after_append if m.to != own)]
        self._advance = [m for m in self.raft.after_append if m.to == own]
        stored = self._stored_response(ready)
        if stored is not None:
            self._advance.append(stored)
        if ready.committed_entries:
            self._advance.append(self._applied_response(ready.committed_entries))

    def _stored_response(self, ready: Ready) -> Message | None:
        """Build the response that marks the entire current tail as durable.

        It covers more than this `Ready`'s entries, because an earlier write's response may be ignored. That happens if
        the term has changed in the meantime, since a later write may be replacing the entries that the response
        reports.
        """
        raft = self.raft
        log = raft.log
        if log.has_unstable:
            index, log_term = log.last_index, log.last_term
        elif ready.snapshot is not None:
            index = log_term = 0
        else:
            return None
        return Message(
            _STORAGE_APPEND_RESPONSE,
            raft.id,
            APPEND_THREAD,
            raft.term,
            index,
            log_term,
            snapshot=ready.snapshot,
        )

    def _applied_response(self, entries: Sequence[Entry]) -> Message:
        return Message(_STORAGE_APPLY_RESPONSE, self.raft.id, APPLY_THREAD, entries=entries)

    def stored(self, message: Message) -> list[Message]:
        """Report that a storage-append is durable. Returns the messages that can now be sent to other nodes."""
        raft = self.raft
        raft.stored_term = max(raft.stored_term, message.term)
        own = raft.id
        others = []
        for response in message.responses:
            if response.to == own:
                core.step(raft, response)
            else:
                others.append(response)
        return others

    def applied(self, message: Message) -> None:
        """Report that a storage-apply has finished."""
        for response in message.responses:
            core.step(self.raft, response)

    def advance(self, _ready: Ready) -> None:
        """Report that the `Ready` has been processed. Only hosts that write synchronously call this."""
        self.raft.stored_term = self._hard[0]
        steps, self._advance = self._advance, []
        for message in steps:
            core.step(self.raft, message)
