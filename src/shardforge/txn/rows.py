"""Defines isolation levels, lock wait policies, and a transaction's records of locked and read rows. PURE."""

from __future__ import annotations

import enum
from typing import NamedTuple

from shardforge.encoding.colocated_indexes import ColocatedIndex, colocated_index
from shardforge.ids import Timestamp
from shardforge.scheduler.keytables import KeyTable
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.remote_filter import IndexKeys


class Isolation(enum.Enum):
    """The isolation levels; READ UNCOMMITTED is READ COMMITTED, as in PostgreSQL."""

    READ_COMMITTED = "read committed"
    REPEATABLE_READ = "repeatable read"
    SERIALIZABLE = "serializable"


class WaitPolicy(enum.Enum):
    """How a lock request treats a row that another transaction has locked, and a key that has no row."""

    BLOCK = "wait"
    ERROR = "nowait"
    SKIP = "skip locked"
    PROPOSE = "propose"
    """The key belongs to a row proposed by ON CONFLICT; see `conditional_locks`."""
    NEW = "new"
    """The key is for a new row. An existing row is returned even if the REPEATABLE READ snapshot does not see it."""
    LEAVING = "leaving"
    """Like BLOCK, for an index key that is being removed because its locked row changes.

    The entry may be newer than the snapshot, if the index was built after the snapshot.
    """
    EXISTING = "existing"
    """Like FOUND, for a change by primary key. Above READ COMMITTED, the snapshot determines whether there is a row."""
    FOUND = "found"
    """Like BLOCK, but a key without a row is neither locked nor waited for."""
    REQUIRED = "required"
    """Like FOUND, but locking stops at the first key without a row."""


class Locked:
    """The result of `Transaction.lock` for one row, with its newest value or the transaction's own write."""

    __slots__ = ("changed", "granted", "key", "value")

    def __init__(self, key: bytes, *, granted: bool, value: bytes | None, changed: bool) -> None:
        self.key = key
        self.granted = granted
        self.value = value
        self.changed = changed
        """Whether another transaction committed a change to the row after the statement's snapshot."""


class HeldLock(NamedTuple):
    """A transaction's record of a lock that it holds."""

    strength: LockStrength
    version: Timestamp
    """The row's newest version when the lock was granted, or 0 if the key had no row."""


class ReadSet:
    """The keys and spans that a transaction has read. A span's bounds grow as its scan advances."""

    __slots__ = ("indexes", "keys", "spans")

    def __init__(self) -> None:
        self.keys: KeyTable[None] = KeyTable()
        self.spans: list[list[bytes]] = []
        self.indexes: dict[int, ColocatedIndex] = {}
        """The index that was read, by the position of each span that also contains the keys of other indexes."""

    def forget_keys(self) -> None:
        """Replace the keys with covering spans. A change between two keys then counts as a conflict too. May yield."""
        spans = KeySpans()
        spans.add(self.keys)
        self.spans += [[start, end] for start, end in spans.bounds]
        self.keys.clear()

    def open_span(self, edge: bytes, index: ColocatedIndex | None) -> list[bytes]:
        """Add an empty span at the starting point of a scan, and return it for the scan to extend."""
        if index is not None:
            self.indexes[len(self.spans)] = index
        span = [edge, edge]
        self.spans.append(span)
        return span

    def add_whole(self, keys: IndexKeys) -> None:
        """Add all keys of a table or an index, for a statement that reads a copy of them."""
        place = keys.place()
        index = None if place is None else colocated_index(*place)
        for start, end in keys.whole():
            self.open_span(start, index)[1] = end
