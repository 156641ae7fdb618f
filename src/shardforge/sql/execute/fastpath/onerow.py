"""One row changed by its key, without waiting: the shortest way of the UPDATE, DELETE or INSERT of most transactions.

    key encode -> lock -> assignments, entries and RETURNING (`row_functions`) -> the transaction's writes

A plan qualifies when one row is all that it can concern: no foreign key is to be checked, no trigger fires and no
expression may have to wait. Where the row's lock takes a call, the session makes that (`MissingRow`). What else may
come, such as a duplicate key or a step of a published table's journal, is left to the operator (`update`, `insert`).
A change that is a transaction by itself takes the same steps in the `Draft` of its leader.

Invariant: whatever a change raises or however it declines, it has written nothing and may be tried again: the write is
its last step, and a lock that it took stays with the transaction as if it had been taken by the operator.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from shardforge.scheduler.yielding import DeclinedError
from shardforge.shard.leader.local import Draft
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.constraints.basic import RowRules
from shardforge.sql.execute.context import ExecContext, Row
from shardforge.sql.execute.dml.journal import is_step
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.generated.source import Generated
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.execute.usage import Counts, Usage
from shardforge.sql.plan.table_changes import TableChange
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Target
    from shardforge.sql.execute.operators.scans import TableScanOperator

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot

Writes: TypeAlias = list[tuple[bytes, bytes | None]]


class NewRow:
    """A row that is ready for a leader to insert."""

    def __init__(self, key: bytes, returned: Row) -> None:
        self.key = key
        self.returned = returned
        self.vacant: list[bytes] = []
        """The keys that must have no row yet."""
        self.writes: Writes = []


class OneRow(ABC):
    """A change of one row."""

    __slots__ = ("_indexes", "_published", "is_self_contained")

    def __init__(self, target: Target, indexes: Sequence[IndexWriter]) -> None:
        """`indexes`: those whose entries may change."""
        self._indexes = list(indexes)
        self._published = target.journal is not None
        self.is_self_contained = not may_wait(_rules_of(target.change))
        """Whether a leader may commit it. A function in a CHECK or an index may write or lock other rows."""

    @abstractmethod
    def try_change(self, context: ExecContext, params: Sequence[Any]) -> list[Row] | MissingRow | None:
        """The RETURNING row of the changed row, if any. None: nothing was written, and it takes the operator."""

    @abstractmethod
    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        """Count an execution in the statistics of the table."""

    def entries(
        self, transaction: Transaction | Draft, key: bytes, old: Row | None, new: Row | None, ctx: Parameters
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


def _rules_of(change: TableChange) -> list[object]:
    """The expressions that a table evaluates for its rows."""
    indexed: list[object] = [*change.index_expressions.values(), *change.index_predicates.values()]
    return [change.checks, change.generated, change.domains, *indexed, *[member.key for member in change.within]]


def _locks(transaction: Transaction | Draft, key: bytes) -> bool:
    """Lock a key that goes, or a row that others may refer to by such a key; False when that has to be waited for."""
    if isinstance(transaction, Draft):
        transaction.lock(key, LockStrength.UPDATE)
        return True
    return transaction.try_lock(key, LockStrength.UPDATE) is not None


def _claims(transaction: Transaction | Draft, key: bytes) -> bool:
    """Lock a new key; False when that has to be waited for, or it is a duplicate, which the operator explains."""
    if isinstance(transaction, Draft):
        return transaction.lock(key, LockStrength.UPDATE) is None
    lock = transaction.try_lock(key, LockStrength.UPDATE)
    return lock is not None and lock.value is None


def _write(transaction: Transaction | Draft, key: bytes, value: bytes | None, entries: Writes | None) -> None:
    if isinstance(transaction, Draft):
        transaction.writes = [*entries, (key, value)] if entries else [(key, value)]
    elif entries:
        transaction.put_all([(key, None), *entries] if value is None else [*entries, (key, value)])
    elif value is None:
        transaction.delete(key)
    else:
        transaction.put(key, value)


def add_row(draft: Draft, vacant: list[bytes], writes: Writes) -> None:
    """Insert a `NewRow` at its leader. Raises DeclinedError."""
    for key in vacant:
        if not _claims(draft, key):
            raise DeclinedError
    draft.writes = writes


def has_plain_entries(indexes: Sequence[IndexWriter]) -> bool:
    """Whether each of the indexes is complete, has one entry for a row at most, and checks it at once."""
    return all(one.index.state == "public" and not one.inverted and not one.index.guarded for one in indexes)


class ChangeByKey(OneRow):
    """The row that a condition on the whole primary key finds, locked."""

    __slots__ = ("_filter", "_reader", "_table", "_used", "access", "strength")

    def __init__(
        self, scan: TableScanOperator, target: Target, strength: LockStrength, indexes: Sequence[IndexWriter]
    ) -> None:
        super().__init__(target, indexes)
        self._table = scan.node.table.id
        self._used = scan.access.used
        self.access: AccessReader = scan.access
        self._reader: RowReader = scan.reader
        self._filter = scan.filter
        self.strength = strength

    def try_change(self, context: ExecContext, params: Sequence[Any]) -> list[Row] | MissingRow | None:
        """See `OneRow`."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        ctx = Parameters(context, params)
        key = self.access.key((), ctx)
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
            self.count(context.usage, value is not None, False)
            return []
        lock = transaction.try_lock(key, self.strength, WaitPolicy.EXISTING)
        return None if lock is None or lock.value != value else self.change_locked(context, ctx, key, value)

    def change_locked(self, context: ExecContext, ctx: Parameters, key: bytes, value: bytes | None) -> list[Row] | None:
        """The rest of `try_change`, once the row is locked or known to be absent."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        if value is None:
            if not context.coordinator.holds_lease():
                return None  # DDL that this process has missed may have moved the row (rule R8)
            self.count(context.usage, False, False)
            return []
        returned = self._change(transaction, key, value, ctx)
        if returned is None:
            return None
        self.count(context.usage, True, True)
        return [returned]

    def draft(self, draft: Draft, ctx: Parameters) -> list[Row] | None:
        """As `try_change`, at the row's leader. None: there is no row. Raises DeclinedError."""
        key = draft.key
        if self._filter is not None:
            value = draft.read(key)
            if value is not None and not self._filter([self._reader.row(key, value)], ctx):
                return []
        value = draft.lock(key, self.strength)
        if value is None:
            return None
        returned = self._change(draft, key, value, ctx)
        if returned is None:
            raise DeclinedError
        return [returned]

    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        """See `OneRow`."""
        lookups = usage.of(self._used)
        lookups.scans += 1
        lookups.rows_read += is_found
        if is_changed:
            self._count(usage.of(self._table))

    @abstractmethod
    def _change(self, transaction: Transaction | Draft, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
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

    def _change(self, transaction: Transaction | Draft, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        made: tuple[bytes, Writes | None, Row] | None = self._update(self, transaction, key, value, ctx.params, ctx)
        if made is None:
            return None
        patched, writes, returned = made
        _write(transaction, key, patched, writes)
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

    def _change(self, transaction: Transaction | Draft, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        if not self._indexes and self._returning is None:
            _write(transaction, key, None, None)
            return ()
        source = self._reader.row(key, value)
        writes = self.entries(transaction, key, tuple([source[place] for place in self._old]), None, ctx)
        if writes is None:
            return None
        returned: Row = () if self._returning is None else self._returning(source, ctx)
        _write(transaction, key, None, writes)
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
        number = self._row_number(context, transaction if self._hashed else None)
        if number is None and self._storage_id is not None:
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
        self.count(context.usage, False, True)
        return [returned]

    def new_row(self, context: ExecContext, ctx: Parameters) -> NewRow:
        """The row for `add_row`. Nothing is locked yet. Raises DeclinedError."""
        number = self._row_number(context, None)
        if number is None and self._storage_id is not None:
            raise DeclinedError
        source, values = self._insert(number, ctx.params, ctx)
        row = self._rules.completed(values, ctx)
        new = NewRow(self._row_key(row), () if self._returning is None else self._returning(row + source, ctx))
        if number is None:
            new.vacant.append(new.key)
        for index in self._indexes:
            entry = index.entry(row, ctx)
            if entry is not None:
                new.writes.append((entry.key, new.key))
                if entry.unique:
                    new.vacant.append(entry.key)
        new.writes.append((new.key, self._encode(row)))
        return new

    def _row_number(self, context: ExecContext, near: Transaction | None) -> int | None:
        """None: the table has a key of its own, or no number is at hand."""
        if self._storage_id is None:
            return None
        assert context.row_numbers is not None, "a session with tables has row numbers"
        return context.row_numbers.take_rowid(self._storage_id, near)

    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        """See `OneRow`."""
        usage.of(self._table).inserted += is_changed
