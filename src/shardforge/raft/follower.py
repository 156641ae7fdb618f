"""Handles the appends, heartbeats and snapshots that a follower receives from its leader.

Source: thesis sections 3.5 and 5; etcd-io/raft.
"""

from __future__ import annotations

from shardforge.raft import confchange, conflicts
from shardforge.raft.messages import NO_NODE, Message, MessageKind, Snapshot
from shardforge.raft.readindex import ReadState
from shardforge.raft.state import Raft, Role


def on_append(raft: Raft, message: Message) -> None:
    """Append the leader's entries, or reject them with a hint of where the logs may match. Raises ConflictError."""
    _follow(raft, message)
    log = raft.log
    if message.index < log.committed:
        conflicts.check_append(log, message)
        raft.respond_to_append(message.sender, log.committed, message.sent_at)
        return
    last_match = log.append_after(message.index, message.log_term, message.entries, message.commit)
    if last_match is not None:
        raft.respond_to_append(message.sender, last_match, message.sent_at)
        return
    conflicts.check_append(log, message)
    hint, hint_term = log.conflict_hint(min(message.index, log.last_index), message.log_term)
    raft.respond(
        Message(
            MessageKind.APPEND_RESPONSE,
            message.sender,
            raft.id,
            raft.term,
            message.index,
            hint_term,
            reject=True,
            reject_hint=hint,
            sent_at=message.sent_at,
            longer_us=raft.longer_us,
            promised_us=raft.promised_us,
        )
    )


def on_heartbeat(raft: Raft, message: Message) -> None:
    """Acknowledge a heartbeat and adopt its commit index, which the leader has capped at this log's match index."""
    if message.commit and not raft.log.last_index:
        return  # a delayed heartbeat for the replica that this empty one replaces
    _follow(raft, message)
    raft.log.commit_to(message.commit)
    raft.messages.append(
        Message(
            MessageKind.HEARTBEAT_RESPONSE,
            message.sender,
            raft.id,
            raft.term,
            context=message.context,
            sent_at=message.sent_at,
            longer_us=raft.longer_us,
            promised_us=raft.promised_us,
        )
    )


def on_snapshot(raft: Raft, message: Message) -> None:
    """Restore from the leader's snapshot if this log cannot catch up by appends. Raises ConflictError."""
    _follow(raft, message)
    snapshot = message.snapshot
    if snapshot is not None:
        conflicts.check_entry(raft.log, message.sender, snapshot.index, snapshot.term)
    restored = snapshot is not None and _restore(raft, snapshot)
    index = raft.log.last_index if restored else raft.log.committed
    raft.respond_to_append(message.sender, index, message.sent_at)


def _follow(raft: Raft, message: Message) -> None:
    if raft.role is not Role.FOLLOWER:
        raft.become_follower(message.term, message.sender)
    raft.election_elapsed = raft.leaderless_ticks = raft.leaderless_terms = raft.hurries = 0
    raft.lead = message.sender
    raft.promise(message.sender)


def _restore(raft: Raft, snapshot: Snapshot) -> bool:
    log = raft.log
    state = snapshot.conf_state
    if snapshot.index <= log.committed:
        return False
    members = (*state.voters, *state.voters_outgoing, *state.learners)
    if raft.id not in members:
        return False
    if log.matches(snapshot.index, snapshot.term):
        log.commit_to(snapshot.index)
        return False
    log.restore(snapshot)
    raft.conf_index = snapshot.index
    raft.tracker.progress.clear()
    raft.tracker.switch_to(confchange.restore(state), log.last_index)
    return True


def on_proposal(raft: Raft, message: Message) -> bool:
    """Forward a proposal to the leader, if forwarding is enabled and a leader is known."""
    if raft.lead == NO_NODE or not raft.config.forward_proposals:
        return False
    _forward(raft, message)
    return True


def on_read_index(raft: Raft, message: Message) -> None:
    """Forward a read to the leader. If there is none, the read is dropped and the caller must retry."""
    if raft.lead != NO_NODE:
        _forward(raft, message)


def on_read_index_response(raft: Raft, message: Message) -> None:
    """Record that the leader has confirmed one of this node's reads."""
    raft.read_states.append(ReadState(message.index, message.context))


def on_transfer_leader(raft: Raft, message: Message) -> None:
    """Forward a transfer request to the leader. If there is none, the request is dropped."""
    if raft.lead != NO_NODE:
        _forward(raft, message)


def _forward(raft: Raft, message: Message) -> None:
    sender = message.sender if message.kind is MessageKind.TRANSFER_LEADER else raft.id
    raft.messages.append(Message(message.kind, raft.lead, sender, entries=message.entries, context=message.context))
