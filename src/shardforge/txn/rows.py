"""How transactions ask for rows, and what they know of those that they have locked. PURE."""

from __future__ import annotations

import enum
from typing import NamedTuple

from shardforge.ids import Timestamp
from shardforge.scheduler.keytables import KeyTable
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.locks import LockStrength


class Isolation(enum.Enum):
    """The isolation levels; READ UNCOMMITTED is READ COMMITTED, as in PostgreSQL."""

    READ_COMMITTED = "read committed"
    REPEATABLE_READ = "repeatable read"
    SERIALIZABLE = "serializable"


class WaitPolicy(enum.Enum):
    """The way to treat a row that another transaction has locked."""

    BLOCK = "wait"
    ERROR = "nowait"
    SKIP = "skip locked"
    PROPOSE = "propose"
    """The key is for a row to come: see `conditional_locks`."""
    NEW = "new"
    """The key is for a new row. A row that has it is given also where REPEATABLE READ does not see it."""
    LEAVING = "leaving"
    """Like BLOCK, for a key that a locked row gives up. It may be newer than the snapshot, if its index is."""
    EXISTING = "existing"
    """Like FOUND, for a change by key. Above READ COMMITTED, the snapshot says whether there is a row."""
    FOUND = "found"
    """Like BLOCK, but a key without a row is neither locked nor waited for."""
    REQUIRED = "required"
    """Like FOUND, but no key is locked after one without a row."""


class Locked:
    """A row after `Transaction.lock`: the newest value, own writes included."""

    __slots__ = ("changed", "granted", "key", "value")

    def __init__(self, key: bytes, *, granted: bool, value: bytes | None, changed: bool) -> None:
        self.key = key
        self.granted = granted
        self.value = value
        self.changed = changed
        """Whether another transaction has committed it after the statement's snapshot."""


class HeldLock(NamedTuple):
    """A transaction's record of a lock that it holds."""

    strength: LockStrength
    version: Timestamp
    """The row's newest version when the lock was granted; 0: the key had no row."""


class ReadSet:
    """Keys and spans that were read. A span's bounds grow as its scan goes on."""

    __slots__ = ("keys", "spans")

    def __init__(self) -> None:
        self.keys: KeyTable[None] = KeyTable()
        self.spans: list[list[bytes]] = []

    def forget_keys(self) -> None:
        """Let spans stand for the keys. A change between two of them counts as a conflict from now on. It yields."""
        spans = KeySpans()
        spans.add(self.keys)
        self.spans += [[start, end] for start, end in spans.bounds]
        self.keys.clear()

    def open_span(self, start: bytes, end: bytes, *, reverse: bool) -> list[bytes]:
        """A span of which nothing has been read yet."""
        span = [end, end] if reverse else [start, start]
        self.spans.append(span)
        return span
