"""What a shard's leaders hand down to each other through its log, beside the rows. PURE."""

from __future__ import annotations

import msgspec

from shardforge.ids import NodeId, Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader, Write


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """The processes that may run transactions. One that a fresh roster lacks is dead (rule R8)."""

    version: int = 0
    members: dict[int, NodeId] = {}
    """The node of each incarnation."""
    last_incarnation: int = 0

    def incarnation_at(self, node: NodeId) -> int:
        """The incarnation of a node's process; 0 if it has none."""
        return next((incarnation for incarnation, its in self.members.items() if its == node), 0)


class Ledger(msgspec.Struct, frozen=True, array_like=True):
    """One shard's ledger. A split copies it, and a merge joins two."""

    collected: Timestamp = Timestamp(0)
    """A reader below this timestamp may miss versions of tables that still exist."""
    missed: dict[int, Timestamp] = {}
    """The last reclaim that each process has not answered. Its locks from before are lost (rule R6)."""
    roster: Roster = Roster()
    """Only the meta shard has one."""

    def joined(self, other: Ledger) -> Ledger:
        """Return the ledger with the later `collected` of the two, and with the missed reclaims of both."""
        missed = {
            incarnation: max(lock_epoch, self.missed.get(incarnation, lock_epoch))
            for incarnation, lock_epoch in other.missed.items()
        }
        return Ledger(max(self.collected, other.collected), self.missed | missed, self.roster)


_decode = msgspec.msgpack.Decoder(Ledger).decode


def ledger_of(reader: Reader) -> Ledger:
    """The ledger in an engine. Data of earlier releases has none, and does not tell dropped tables from others."""
    data = reader.get(mvcc.LEDGER_KEY)
    return Ledger(mvcc.gc_threshold(reader)) if data is None else _decode(data)


def put_ledger(ledger: Ledger) -> Write:
    """The ledger as the engine keeps it."""
    return mvcc.LEDGER_KEY, msgspec.msgpack.encode(ledger)
