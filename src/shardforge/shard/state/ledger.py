"""Defines the *ledger*: replicated state, other than rows, that a shard's leaders pass on to their successors.

From the ledger, a new leader learns how far garbage collection has advanced and which processes have lost their locks.
The meta shard's ledger also holds the roster of live processes. PURE.
"""

from __future__ import annotations

import msgspec

from shardforge.ids import NodeId, Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader, Write


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """The processes that may run transactions. A process that is missing from a current roster is dead (rule R8)."""

    version: int = 0
    members: dict[int, NodeId] = {}
    """The node of each live process, by *incarnation*: the number that the process got when it joined."""
    last_incarnation: int = 0

    def incarnation_at(self, node: NodeId) -> int:
        """Return the incarnation of a node's process, or 0 if it has none."""
        return next((incarnation for incarnation, member_node in self.members.items() if member_node == node), 0)


class Ledger(msgspec.Struct, frozen=True, array_like=True):
    """One shard's ledger. A split copies it, and a merge combines two."""

    collected: Timestamp = Timestamp(0)
    """A read below this timestamp might need a garbage-collected version of a table that still exists."""
    missed: dict[int, Timestamp] = {}
    """For each process, the last lock reclaim (a leader's request for its locks) that it failed to answer.

    The locks that it acquired before then are lost (rule R6).
    """
    roster: Roster = Roster()
    """Used only in the meta shard."""

    def joined(self, other: Ledger) -> Ledger:
        """Return the ledger with the later `collected` of the two, and with the missed reclaims of both."""
        missed = {
            incarnation: max(lock_epoch, self.missed.get(incarnation, lock_epoch))
            for incarnation, lock_epoch in other.missed.items()
        }
        return Ledger(max(self.collected, other.collected), self.missed | missed, self.roster)


_decode = msgspec.msgpack.Decoder(Ledger).decode


def ledger_of(reader: Reader) -> Ledger:
    """Load the ledger from an engine.

    Data from earlier releases has no ledger. `collected` is then the engine's GC threshold, which also counts the
    removal of dropped tables.
    """
    data = reader.get(mvcc.LEDGER_KEY)
    return Ledger(mvcc.gc_threshold(reader)) if data is None else _decode(data)


def put_ledger(ledger: Ledger) -> Write:
    """Return the write that stores a ledger."""
    return mvcc.LEDGER_KEY, msgspec.msgpack.encode(ledger)
