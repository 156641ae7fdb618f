"""Defines `Ready`, the batch of work that the core passes to its host; see `rawnode`. PURE."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from shardforge.raft.messages import Entry, HardState, Message, Snapshot
from shardforge.raft.readindex import ReadState
from shardforge.raft.state import Role


class SoftState(msgspec.Struct, frozen=True):
    """The leader as far as this node knows, and the node's own role. It need not be stored."""

    lead: int
    role: Role


class Ready(msgspec.Struct):
    """A batch of work for the host. A field is None or empty if there is no work of that kind."""

    messages: Sequence[Message]
    """The messages to other nodes. Send them immediately, or after the writes if those are synchronous."""
    entries: Sequence[Entry]
    committed_entries: Sequence[Entry]
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    soft_state: SoftState | None = None
    read_states: Sequence[ReadState] = ()
    must_sync: bool = False
    """Whether the entries, term or vote must be durable before anything that depends on them."""
    storage_append: Message | None = None
    """The entries and snapshot to write, plus term, vote and commit if its term is not 0.

    Deliver its `responses` after the write.
    """
    storage_apply: Message | None = None
    """Committed entries to apply. All of them are already in log storage."""
