"""The places in which a change of one row locks and writes. One interface lets `onerow.py` have one way for all."""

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

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot

type Writes = list[tuple[bytes, bytes | None]]


class RowStore(ABC):
    """Where one execution of a change takes its locks and leaves its writes.

    No step waits. One that would have to wait returns None, or raises DeclinedError.
    """

    def __init__(self, transaction: Transaction | None) -> None:
        self.transaction = transaction
        """The session's transaction. A lone change has none."""
        self.is_found = False
        """Whether the row that the statement asks for exists, even if it then fails the condition."""

    @abstractmethod
    def read(self, key: bytes) -> Entry | None:
        """The newest version of a row, which is not locked by this."""

    @abstractmethod
    def lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        """Lock a key, and return its newest version."""

    @abstractmethod
    def write(self, key: bytes, value: bytes | None, entries: RowWrites | None, *, is_locked: bool = True) -> None:
        """Write or delete a row together with its index entries. A row under a new row number has no lock."""

    def lock_old_key(self, key: bytes) -> bool:
        """Lock a unique key that goes away, or a row to which others may refer by such a key."""
        return self.lock(key, LockStrength.UPDATE, WaitPolicy.BLOCK) is not None

    def lock_new_key(self, key: bytes) -> bool:
        """Lock a key that must have no row yet. For a duplicate it declines, and the operator reports the error."""
        newest = self.lock(key, LockStrength.UPDATE, WaitPolicy.BLOCK)
        return newest is not None and newest[1] is None


class InTransaction(RowStore):
    """The session's open transaction."""

    def __init__(self, session: ExecHost, transaction: Transaction, table: Table) -> None:
        """`table` is the descriptor by which the change encodes its row."""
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
    """The draft of a lone change, which the leader of its row commits."""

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
        """Carry out what a `NewRow` has noted. Raises DeclinedError."""
        for key in vacant:
            if not self.lock_new_key(key):
                raise DeclinedError
        self._draft.writes = writes


class NewRow(RowStore):
    """The notes of a lone INSERT. It has to compute its row before it knows which leader will store it."""

    def __init__(self) -> None:
        super().__init__(None)
        self.key = b""
        self.vacant: list[bytes] = []
        """The keys that must have no row yet."""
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
