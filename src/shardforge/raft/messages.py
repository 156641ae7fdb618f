"""Defines the messages that Raft members send to each other, to their storage and to themselves.

These are plain values without logic. Every message is immutable, and msgspec encodes it as an array.

Source: etcd-io/raft raftpb, with the names spelled out.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

import msgspec

NO_NODE: Final = 0
"""The null node id, used for an unknown leader or a vote that has not been cast."""
APPEND_THREAD: Final = 2**63 - 1
"""The host's log writer, as a recipient or sender of storage messages."""
APPLY_THREAD: Final = 2**63 - 2
"""The host's state machine, as a recipient or sender of storage messages."""


class EntryKind(enum.IntEnum):
    """How the core interprets an entry's data."""

    NORMAL = 0
    CONF_CHANGE = 1


class MessageKind(enum.IntEnum):
    """The kind of a message. Storage messages never leave the process."""

    APPEND = 1
    APPEND_RESPONSE = 2
    HEARTBEAT = 3
    HEARTBEAT_RESPONSE = 4
    SNAPSHOT = 5
    VOTE = 6
    VOTE_RESPONSE = 7
    PRE_VOTE = 8
    PRE_VOTE_RESPONSE = 9
    TIMEOUT_NOW = 10
    PROPOSE = 11
    READ_INDEX = 12
    READ_INDEX_RESPONSE = 13
    TRANSFER_LEADER = 14
    STORAGE_APPEND = 15
    STORAGE_APPEND_RESPONSE = 16
    STORAGE_APPLY = 17
    STORAGE_APPLY_RESPONSE = 18
    BEAT = 19
    ECHO = 20
    HISTORY = 21


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One slot of the replicated log."""

    index: int
    term: int
    data: bytes
    kind: EntryKind = EntryKind.NORMAL


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that a voter must persist. `commit` may lag behind the known commit index."""

    term: int = 0
    vote: int = NO_NODE
    commit: int = 0


class ConfState(msgspec.Struct, frozen=True, array_like=True):
    """A group's membership as stored in snapshots and state machines. Node ids are sorted."""

    voters: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state machine as of an index. `data` is opaque to the core: the state itself, or where to fetch it."""

    index: int
    term: int
    conf_state: ConfState
    data: bytes = b""


class Message(msgspec.Struct, frozen=True, array_like=True):
    """A Raft message. Its kind determines which fields are used.

    `term` 0 marks a local message. `index` and `log_term` identify the entry before `entries`, a candidate's last
    entry, or the acknowledged index. `sent_at` is the send time on the leader's clock, which followers echo so that the
    leader can compute its lease. With that echo the follower promises not to vote for the next `promised_us`
    microseconds.

    Release 0.6 lacks `promised_us`. Its leaders assume their own default promise plus `longer_us`, the extension that a
    follower grants to a distant leader.
    """

    kind: MessageKind
    to: int
    sender: int
    term: int = 0
    index: int = 0
    log_term: int = 0
    commit: int = 0
    entries: Sequence[Entry] = ()
    reject: bool = False
    reject_hint: int = 0
    context: bytes = b""
    snapshot: Snapshot | None = None
    vote: int = NO_NODE
    sent_at: int = 0
    responses: Sequence[Message] = ()
    longer_us: int = 0
    promised_us: int = 0


LEADER_MESSAGES: Final = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})
"""The messages that only the leader of a term sends."""
HOST_MESSAGES: Final = frozenset({MessageKind.BEAT, MessageKind.ECHO, MessageKind.HISTORY})
"""Messages that hosts exchange about their sleeping groups and their disks. They are never passed to a group."""
PEER_RESPONSES: Final = frozenset(
    {
        MessageKind.APPEND_RESPONSE,
        MessageKind.HEARTBEAT_RESPONSE,
        MessageKind.VOTE_RESPONSE,
        MessageKind.PRE_VOTE_RESPONSE,
    }
)
"""Responses that are dropped unless the sender is a member."""
