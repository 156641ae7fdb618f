"""Gives the single-row fast path (`onerow.py`) one interface for locking and writing, wherever it runs.

Inside a transaction, it uses `InTransaction`. Otherwise the statement is a *lone change*: an autocommit change of one
row, which the row's shard leader runs and commits in one call. It then uses `AtLeader`, which collects its locks and
writes in a `Draft`. A lone INSERT first runs against `NewRow`, because its leader is unknown until its key is computed.

To *decline* is to give up this fast path, so that the statement runs through the operators.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from shardforge.scheduler.slices import DeclinedError
from shardforge.shard.leader.local import Draft
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.dml.rowwriter import RowWrites
from shardforge.sql.execute.host import ExecHost
from shardforge.sql.execute.write_guard import check_write
from shardforge.storage.newest_cache import Entry
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy

INTERRUPTIBLE = False  # it reads the latest row versions without a snapshot

type Writes = list[tuple[bytes, bytes | None]]


class RowStore(ABC):
    """The locking and writing interface for one execution of a single-row change.

    No method waits. A method that would have to wait returns None or raises DeclinedError.
    """

    def __init__(self, transaction: Transaction | None) -> None:
        self.transaction = transaction
        """The session's transaction, or None for a lone change."""
        self.is_found = False
        """Whether the requested row exists, even if it then fails the condition."""

    @abstractmethod
    def read(self, key: bytes) -> Entry | None:
        """Return the latest version of a row without locking it."""

    @abstractmethod
    def lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        """Lock a key, and return its latest version."""

    @abstractmethod
    def write(self, key: bytes, value: bytes | None, entries: RowWrites | None, *, is_locked: bool = True) -> None:
        """Write or delete a row together with its index entries. A row keyed by a new row number has no lock."""

    def lock_old_key(self, key: bytes) -> bool:
        """Lock a unique key that is being removed, or a row that others can reference through such a key."""
        return self.lock(key, LockStrength.UPDATE, WaitPolicy.BLOCK) is not None

    def lock_new_key(self, key: bytes) -> bool:
        """Lock a key that must be vacant. Returns False on a duplicate, and the general path then reports the error."""
        newest = self.lock(key, LockStrength.UPDATE, WaitPolicy.BLOCK)
        return newest is not None and newest[1] is None


class InTransaction(RowStore):
    """A store backed by the session's open transaction."""

    def __init__(self, session: ExecHost, transaction: Transaction, table: Table) -> None:
        """`table` is the descriptor with which the change encodes its row."""
        check_write(session, table)
        super().__init__(transaction)
        self._open = transaction

    def read(self, key: bytes) -> Entry | None:
        return self._open.try_newest(key)

    def lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        locked = self._open.try_lock(key, strength, policy)
        return None if locked is None else (0, locked.value)

    def write(self, key: bytes, value: bytes | None, entries: RowWrites | None, *, is_locked: bool = True) -> None:
        if entries is not None and entries.writes:
            writes: Writes = [(key, None), *entries.writes] if value is None else [*entries.writes, (key, value)]
            self._open.put_all(writes, entries.unique)
        elif value is None:
            self._open.delete(key)
        else:
            self._open.put(key, value, blind=not is_locked)


class AtLeader(RowStore):
    """A store backed by the draft of a lone change, which the row's leader commits."""

    def __init__(self, draft: Draft) -> None:
        super().__init__(None)
        self._draft = draft

    def read(self, key: bytes) -> Entry | None:
        return 0, self._draft.read(key)

    def lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        return 0, self._draft.lock(key, strength)

    def write(self, key: bytes, value: bytes | None, entries: RowWrites | None, *, is_locked: bool = True) -> None:
        if entries is not None and entries.unique:
            _check_unique(entries, [lock[0] for lock in self._draft.locks])
        self._draft.writes = [(key, value)] if entries is None else [*entries.writes, (key, value)]

    def add_row(self, vacant: list[bytes], writes: Writes) -> None:
        """Apply the locks and writes that a `NewRow` has recorded. Raises: DeclinedError."""
        for key in vacant:
            if not self.lock_new_key(key):
                raise DeclinedError
        self._draft.writes = writes


class NewRow(RowStore):
    """Only records the locks and writes of an autocommit INSERT. The leader of its key then applies them
    (`add_row`).
    """

    def __init__(self) -> None:
        super().__init__(None)
        self.key = b""
        self.vacant: list[bytes] = []
        """The keys that must be vacant."""
        self.writes: Writes = []

    def read(self, key: bytes) -> Entry | None:
        return None

    def lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        self.vacant.append(key)
        return 0, None

    def write(self, key: bytes, value: bytes | None, entries: RowWrites | None, *, is_locked: bool = True) -> None:
        if entries is not None:
            _check_unique(entries, self.vacant)
        self.key, self.writes = key, [(key, value)] if entries is None else [*entries.writes, (key, value)]


def _check_unique(entries: RowWrites, locked: list[bytes]) -> None:
    for key in entries.unique:
        assert key in locked, "a unique key is locked before it is written (rule R11)"
