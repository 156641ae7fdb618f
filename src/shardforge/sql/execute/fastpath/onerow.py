"""One row changed by its key, without waiting: the shortest way of the UPDATE, DELETE or INSERT of most transactions.

    key encode -> lock -> assignments, entries and RETURNING (`row_functions`) -> the transaction's writes

A plan qualifies when one row is all that it can concern: no foreign key is to be checked, no trigger fires and no
expression may have to wait. Where the row's lock takes a call, the session makes that (`MissingRow`). What else may
come, such as a duplicate key or a step of a published table's journal, is left to the operator (`update`, `insert`).

Invariant: whatever a change raises or however it declines, it has written nothing and may be tried again: the write is
its last step, and a lock that it took stays with the transaction as if it had been taken by the operator.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.constraints.basic import RowRules
from shardforge.sql.execute.context import ExecContext, Row
from shardforge.sql.execute.dml.journal import is_step
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.generated.source import Generated
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.usage import Counts
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Target
    from shardforge.sql.execute.operators.scans import TableScanOperator

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot

Writes: TypeAlias = list[tuple[bytes, bytes | None]]


class OneRow(ABC):
    """A change of one row."""

    __slots__ = ("_indexes", "_published")

    def __init__(self, target: Target, indexes: Sequence[IndexWriter]) -> None:
        """`indexes`: those whose entries may change."""
        self._indexes = list(indexes)
        self._published = target.journal is not None

    @abstractmethod
    def try_change(self, context: ExecContext, params: Sequence[Any]) -> list[Row] | MissingRow | None:
        """The RETURNING row of the changed row, if any. None: nothing was written, and it takes the operator."""

    def entries(
        self, transaction: Transaction, key: bytes, old: Row | None, new: Row | None, ctx: Parameters
    ) -> Writes | None:
        """The writes of the row's index entries, with the unique ones locked; None when that takes the operator."""
        writes: Writes = []
        for index in self._indexes:
            before = None if old is None else index.entry(old, ctx)
            after = None if new is None else index.entry(new, ctx)
            if before == after:
                continue
            if self._published and index.index.unique and old is not None and new is not None:
                return None
            if before is not None:
                if before.unique and not (_locks(transaction, key) and _locks(transaction, before.key)):
                    return None
                writes.append((before.key, None))
            if after is not None:
                if after.unique and not _claims(transaction, after.key):
                    return None
                writes.append((after.key, key))
        return writes


def _locks(transaction: Transaction, key: bytes) -> bool:
    """Lock a key that goes, or a row that others may refer to by such a key; False when that has to be waited for."""
    return transaction.try_lock(key, LockStrength.UPDATE) is not None


def _claims(transaction: Transaction, key: bytes) -> bool:
    """Lock a new key; False when that has to be waited for, or it is a duplicate, which the operator explains."""
    lock = transaction.try_lock(key, LockStrength.UPDATE)
    return lock is not None and lock.value is None


def has_plain_entries(indexes: Sequence[IndexWriter]) -> bool:
    """Whether each of the indexes is complete, has one entry for a row at most, and checks it at once."""
    return all(one.index.state == "public" and not one.inverted and not one.index.guarded for one in indexes)


class ChangeByKey(OneRow):
    """The row that a condition on the whole primary key finds, locked."""

    __slots__ = ("_access", "_filter", "_reader", "_table", "_used", "strength")

    def __init__(
        self, scan: TableScanOperator, target: Target, strength: LockStrength, indexes: Sequence[IndexWriter]
    ) -> None:
        super().__init__(target, indexes)
        self._table = scan.node.table.id
        self._used = scan.access.used
        self._access: AccessReader = scan.access
        self._reader: RowReader = scan.reader
        self._filter = scan.filter
        self.strength = strength

    def try_change(self, context: ExecContext, params: Sequence[Any]) -> list[Row] | MissingRow | None:
        """See `OneRow`."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        ctx = Parameters(context, params)
        key = self._access.key((), ctx)
        if key is None:
            return []
        if self._published and is_step(transaction, key):
            return None
        if self._filter is None:
            lock = transaction.try_lock(key, self.strength, WaitPolicy.EXISTING)
            if lock is not None:
                return self.change_locked(context, ctx, key, lock.value)
            return MissingRow(context, ctx, key) if transaction.sees_newest and transaction.row_locks.is_plain else None
        newest = transaction.try_newest(key)  # a row that fails the condition must not be locked
        if newest is None:
            return None
        value = newest[1]
        if value is None or not self._filter([self._reader.row(key, value)], ctx):
            context.usage.of(self._used).count_lookup(value)
            return []
        lock = transaction.try_lock(key, self.strength, WaitPolicy.EXISTING)
        return None if lock is None or lock.value != value else self.change_locked(context, ctx, key, value)

    def change_locked(self, context: ExecContext, ctx: Parameters, key: bytes, value: bytes | None) -> list[Row] | None:
        """The rest of `try_change`, once the row is locked or known to be absent."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        context.usage.of(self._used).count_lookup(value)
        if value is None:
            return []
        returned = self._change(transaction, key, value, ctx)
        if returned is None:
            return None
        self._count(context.usage.of(self._table))
        return [returned]

    @abstractmethod
    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        """Write the change of the locked row, and return its RETURNING row; None when that takes the operator."""

    @abstractmethod
    def _count(self, counts: Counts) -> None:
        """Count such a change of the table."""


class UpdateByKey(ChangeByKey):
    """UPDATE of a row that keeps its key."""

    __slots__ = ("_update",)

    def __init__(
        self, scan: TableScanOperator, target: Target, indexes: Sequence[IndexWriter], update: Generated
    ) -> None:
        """`update` is the plan's `update_function`."""
        super().__init__(scan, target, LockStrength.NO_KEY_UPDATE, indexes)
        self._update = update

    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        made: tuple[bytes, Writes | None, Row] | None = self._update(self, transaction, key, value, ctx.params, ctx)
        if made is None:
            return None
        patched, writes, returned = made
        if writes:
            transaction.put_all([*writes, (key, patched)])
        else:
            transaction.put(key, patched)
        return returned

    def _count(self, counts: Counts) -> None:
        counts.updated += 1


class DeleteByKey(ChangeByKey):
    """DELETE of a row that no foreign key can refer to."""

    __slots__ = ("_old", "_returning")

    def __init__(self, scan: TableScanOperator, target: Target, old: Sequence[int], returning: Function | None) -> None:
        """`old`: where the scan's row has the columns of the stored one."""
        super().__init__(scan, target, LockStrength.UPDATE, target.writer.indexes)
        self._old = list(old)
        self._returning = returning

    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        if not self._indexes and self._returning is None:
            transaction.delete(key)
            return ()
        source = self._reader.row(key, value)
        writes = self.entries(transaction, key, tuple([source[place] for place in self._old]), None, ctx)
        if writes is None:
            return None
        returned: Row = () if self._returning is None else self._returning(source, ctx)
        transaction.put_all([(key, None), *writes])
        return returned

    def _count(self, counts: Counts) -> None:
        counts.deleted += 1


class InsertOne(OneRow):
    """INSERT of one row of VALUES."""

    __slots__ = ("_encode", "_hashed", "_insert", "_returning", "_row_key", "_rules", "_storage_id", "_table")

    def __init__(self, insert: Generated, numbered: int | None, target: Target, returning: Function | None) -> None:
        """`insert` is the plan's `insert_function`. `returning` takes the stored row followed by that of VALUES.

        `numbered`: whose row numbers are the keys; None: the key is among the columns.
        """
        super().__init__(target, target.writer.indexes)
        self._insert = insert
        self._returning = returning
        self._storage_id = numbered
        self._hashed = target.table.sharding.kind == "hash"
        self._table = target.table.id
        self._rules: RowRules = target.rules
        self._row_key: Callable[[Row], bytes] = target.writer.row_key
        self._encode: Callable[[Row], bytes] = target.writer.encode

    def try_change(self, context: ExecContext, params: Sequence[Any]) -> list[Row] | None:
        """See `OneRow`."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        number: int | None = None
        if self._storage_id is not None:
            numbers = context.row_numbers
            assert numbers is not None, "a session with tables has row numbers"
            number = numbers.take_rowid(self._storage_id, transaction if self._hashed else None)
            if number is None:
                return None
        ctx = Parameters(context, params)
        source, values = self._insert(number, params, ctx)
        row = self._rules.completed(values, ctx)
        key = self._row_key(row)
        if (self._published and is_step(transaction, key)) or (number is None and not _claims(transaction, key)):
            return None
        writes = self.entries(transaction, key, None, row, ctx)
        if writes is None:
            return None
        returned: Row = () if self._returning is None else self._returning(row + source, ctx)
        if writes:
            transaction.put_all([*writes, (key, self._encode(row))])
        else:
            transaction.put(key, self._encode(row), blind=number is not None)
        context.usage.of(self._table).inserted += 1
        return [returned]
