"""Implements the leader's side of log replication: sending appends and handling the responses.

In PROBE the leader sends one append and waits. In REPLICATE it pipelines appends up to the in-flight limits. A member
whose next entry has been compacted receives a snapshot. Only entries of the leader's own term are committed by counting
replicas.

Source: thesis sections 3.5, 3.6 and 10.2.1; etcd-io/raft.
"""

from __future__ import annotations

from shardforge.raft.conflicts import beyond_log_error
from shardforge.raft.log import data_size
from shardforge.raft.messages import NO_NODE, Message, MessageKind
from shardforge.raft.progress import Progress, ProgressState
from shardforge.raft.readindex import ReadState
from shardforge.raft.state import Raft

_APPEND = MessageKind.APPEND


def send_append(raft: Raft, to: int, *, even_empty: bool = True, tells: bool = False) -> bool:
    """Send a member its missing entries, subject to flow control. Returns False if nothing was sent.

    With `tells`, the message carries the current commit index even if the member was sent an update very recently.
    """
    progress = raft.tracker.progress[to]
    if progress.paused:
        return False
    log = raft.log
    previous = progress.next - 1
    previous_term = log.term(previous)
    if previous_term is None:
        return _send_snapshot(raft, to, progress)
    # Empty appends are sent even if the window is full. Their rejection reveals that the earlier ones were lost.
    full = progress.state is ProgressState.REPLICATE and progress.inflights.full
    entries = [] if full else log.entries_from(progress.next, raft.config.message_bytes_max)
    if not entries and not even_empty:
        return False
    commit = log.committed
    if tells or _is_commit_update_due(raft, progress):
        progress.told_us = raft.now_us
    else:
        commit = progress.sent_commit
    raft.messages.append(
        Message(
            _APPEND,
            to,
            raft.id,
            raft.term,
            previous,
            previous_term,
            commit,
            entries,
            sent_at=raft.now_us,
        )
    )
    progress.sent_entries(len(entries), data_size(entries))
    progress.sent_commit = commit
    return True


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    if not progress.recently_active:
        return False
    snapshot = raft.log.snapshot()
    if snapshot is None:
        return False
    progress.become_snapshot(snapshot.index)
    raft.messages.append(Message(MessageKind.SNAPSHOT, to, raft.id, raft.term, snapshot=snapshot))
    return True


def broadcast_append(raft: Raft, *, even_empty: bool = True) -> None:
    """Send every other member its missing entries."""
    for node in raft.tracker.progress:
        if node != raft.id:
            send_append(raft, node, even_empty=even_empty)


def broadcast_heartbeat(raft: Raft, context: bytes) -> None:
    """Send every other member a heartbeat with the commit index that is safe for it."""
    for node, progress in raft.tracker.progress.items():
        if node == raft.id:
            continue
        # Beyond `match` the member may have divergent entries, which it must not treat as committed.
        commit = min(progress.match, raft.log.committed)
        raft.messages.append(
            Message(
                MessageKind.HEARTBEAT,
                node,
                raft.id,
                raft.term,
                commit=commit,
                context=context,
                sent_at=raft.now_us,
            )
        )
        progress.sent_commit = commit


def advance_commit(raft: Raft) -> bool:
    """Commit the highest entry that a quorum has stored, if it is from the current term."""
    index = raft.tracker.committed()
    if index <= raft.log.committed or not counts_for_commit(raft, index):
        return False
    raft.log.commit_to(index)
    return True


def _sends_commit_at_once(raft: Raft) -> bool:
    """Whether commit index updates are sent immediately instead of being batched.

    They are immediate during a membership change, because a removed member receives nothing once the leader has applied
    its removal.
    """
    return not raft.config.told_every_us or raft.pending_conf_index > raft.log.applied


def _is_commit_update_due(raft: Raft, progress: Progress) -> bool:
    return raft.now_us - progress.told_us >= raft.config.told_every_us or _sends_commit_at_once(raft)


def tell_commit(raft: Raft, index: int, to: int = NO_NODE) -> None:
    """Send the commit index to one member, or to all, unless it was already sent one that covers `index`."""
    for node, progress in raft.tracker.progress.items():
        if node == raft.id or to not in (NO_NODE, node):
            continue
        if progress.sent_commit < index and progress.can_learn_commit(raft.log.committed):
            send_append(raft, node, tells=True)


def counts_for_commit(raft: Raft, index: int) -> bool:
    """Whether the entry is from the current term. An older one can be replaced even on a quorum (thesis 3.6.2)."""
    return raft.log.term(index) == raft.term


def on_append_response(raft: Raft, message: Message) -> None:
    """Handle a member's response to an append, or the leader's acknowledgement that its own entries are durable."""
    sender = message.sender
    progress = raft.tracker.progress.get(sender)
    if progress is None:
        return
    progress.recently_active = True
    raft.take_promise(progress, message.sent_at, message.longer_us, message.promised_us)
    if message.reject:
        _on_rejection(raft, message, progress)
        return
    index = message.index
    if index > raft.log.last_index:
        raise beyond_log_error(sender, index)
    state = progress.state
    if not progress.acknowledge(index) and not (progress.match == index and state is ProgressState.PROBE):
        return
    if state is ProgressState.REPLICATE:
        progress.inflights.free_to(index)
    elif state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.match + 1 >= raft.log.first_index:
        # However the member obtained its state, it can now catch up from the log.
        progress.become_probe()
        progress.become_replicate()
    advanced = advance_commit(raft)
    if advanced and raft.pending_reads:
        release_pending_reads(raft)
    if _sends_commit_at_once(raft):
        if advanced:
            broadcast_append(raft)
        elif sender != raft.id and progress.can_learn_commit(raft.log.committed):
            send_append(raft, sender)
    if sender != raft.id:
        while send_append(raft, sender, even_empty=False):
            pass
        if sender == raft.transferee and progress.match == raft.log.last_index:
            send_timeout_now(raft, sender)


def _on_rejection(raft: Raft, message: Message, progress: Progress) -> None:
    hint = message.reject_hint
    if message.log_term:
        hint, _ = raft.log.conflict_hint(hint, message.log_term)
    if progress.reject(message.index, hint):
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        send_append(raft, message.sender)


def on_heartbeat_response(raft: Raft, message: Message) -> None:
    """Mark the member as active, extend the lease, send an append if it lags, and confirm reads."""
    progress = raft.tracker.progress.get(message.sender)
    if progress is None:
        return
    progress.recently_active = True
    progress.flow_paused = False
    raft.take_promise(progress, message.sent_at, message.longer_us, message.promised_us)
    if progress.match < raft.log.last_index or progress.state is ProgressState.PROBE:
        send_append(raft, message.sender)
    if message.context:
        _confirm_reads(raft, message)


def _confirm_reads(raft: Raft, message: Message) -> None:
    confirmed = raft.reads.confirm(message.sender, message.context)
    if raft.tracker.is_won(confirmed):
        for request, index in raft.reads.release(message.context):
            respond_to_read(raft, request, index)


def respond_to_read(raft: Raft, request: Message, index: int) -> None:
    """Deliver a confirmed read index to the node that requested it, which may be this one."""
    if request.sender in (NO_NODE, raft.id):
        raft.read_states.append(ReadState(index, request.context))
        return
    raft.messages.append(
        Message(
            MessageKind.READ_INDEX_RESPONSE,
            request.sender,
            raft.id,
            raft.term,
            index,
            context=request.context,
        )
    )


def begin_read(raft: Raft, request: Message) -> None:
    """Confirm a read at the current commit index, using the lease or else a round of heartbeats."""
    index = raft.log.committed
    if raft.is_alone or raft.lease_until_us > raft.now_us:
        respond_to_read(raft, request, index)
        return
    raft.reads.add(request, index, raft.id)
    broadcast_heartbeat(raft, request.context)


def release_pending_reads(raft: Raft) -> None:
    """Start the reads that were waiting for this term's first commit."""
    if raft.committed_in_term:
        waiting, raft.pending_reads = raft.pending_reads, []
        for request in waiting:
            begin_read(raft, request)


def send_timeout_now(raft: Raft, to: int) -> None:
    """Make the transfer target campaign immediately. The leader has no lease for the rest of this term."""
    raft.lease_given_up = True
    raft.messages.append(Message(MessageKind.TIMEOUT_NOW, to, raft.id, raft.term))
