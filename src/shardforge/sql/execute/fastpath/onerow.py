"""One row changed by its key, without waiting: the shortest way of the UPDATE, DELETE or INSERT of most transactions.

    key encode -> lock -> decode -> assignments -> encode -> the transaction's writes

A plan qualifies when one row is all that it can concern: no index entry appears or goes, no foreign key is to be
checked, nothing is returned and no expression may have to wait. Where the row's lock is another's, it is waited for
(`change`). What else may come is left to the operator (`update`, `insert`).

Invariant: whatever a change raises or however it declines, it has written nothing and may be tried again: the write is
its last step, and a lock that it took stays with the transaction as if it had been taken by the operator.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from shardforge.scheduler.yielding import DeclinedError, tried
from shardforge.sql.execute.access import AccessReader, RowReader
from shardforge.sql.execute.context import ExecContext, Row
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.fastpath.point import Parameters
from shardforge.sql.execute.usage import Counts
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Target
    from shardforge.sql.execute.scans import TableScanOperator

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot


class OneRow(ABC):
    """A change of one row."""

    __slots__ = ()

    @abstractmethod
    def change_now(self, context: ExecContext, params: Sequence[Any]) -> int | None:
        """How many rows were changed, 0 or 1; None when nothing was written: it takes `change`."""

    async def change(self, context: ExecContext, params: Sequence[Any]) -> int | None:
        """The same, once the row's lock is there; None when nothing was written and it takes the operator."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        if transaction.writes.large or not await self._wait(transaction, Parameters(context, params)):
            return None
        try:
            return tried(self.change_now, context, params)
        except DeclinedError:
            return None

    async def _wait(self, transaction: Transaction, ctx: Parameters) -> bool:
        """Return when `change_now` may be tried again; False: only the operator can tell."""
        return False


class _ByKey(OneRow):
    """The row that a condition on the whole primary key finds, locked."""

    __slots__ = ("_access", "_filter", "_reader", "_strength", "_table", "_used")

    def __init__(self, scan: TableScanOperator, strength: LockStrength) -> None:
        self._table = scan.node.table.id
        self._used = scan.access.used
        self._access: AccessReader = scan.access
        self._reader: RowReader = scan.reader
        self._filter = scan.filter
        self._strength = strength

    def change_now(self, context: ExecContext, params: Sequence[Any]) -> int | None:
        """See `OneRow`."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        ctx = Parameters(context, params)
        key = self._access.key((), ctx)
        if key is None:
            return 0
        value: bytes | None = None
        wanted = True
        if self._filter is not None:  # a row that fails the condition must not be locked
            newest = transaction.newest_now(key)
            if newest is None:
                return None
            value = newest[1]
            wanted = value is not None and bool(self._filter([self._reader.row(key, value)], ctx))
        if wanted:
            lock = transaction.lock_now(key, self._strength, WaitPolicy.EXISTING)
            if lock is None or (self._filter is not None and lock.value != value):
                return None
            value = lock.value
        found = context.usage.of(self._used)
        found.scans += 1
        if value is None:
            return 0
        found.rows_read += 1
        if not wanted:
            return 0
        self._change(transaction, key, value, ctx)
        self._count(context.usage.of(self._table))
        return 1

    async def _wait(self, transaction: Transaction, ctx: Parameters) -> bool:
        """See `OneRow`: the row is locked when this returns."""
        if transaction.isolation is not Isolation.READ_COMMITTED or self._filter is not None:
            return False
        key = self._access.key((), ctx)
        if key is not None:
            await transaction.lock([key], self._strength, WaitPolicy.EXISTING)
        return True

    @abstractmethod
    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> None:
        """Write the change of the locked row."""

    @abstractmethod
    def _count(self, counts: Counts) -> None:
        """Count such a change of the table."""


class UpdateByKey(_ByKey):
    """UPDATE of a row that stays where it is, in the table and in every index."""

    __slots__ = ("_assignments", "_completed", "_encode", "_old")

    def __init__(
        self,
        scan: TableScanOperator,
        strength: LockStrength,
        target: Target,
        old: Sequence[int],
        assignments: Sequence[tuple[int, Function]],
    ) -> None:
        super().__init__(scan, strength)
        self._old = list(old)
        self._assignments = list(assignments)
        self._completed: Callable[[Row, Any], Row] = target.rules.completed
        self._encode: Callable[[Row], bytes] = target.writer.encode

    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> None:
        source = self._reader.row(key, value)
        values: list[Any] = [source[place] for place in self._old]
        for offset, function in self._assignments:
            values[offset] = function(source, ctx)
        transaction.put(key, self._encode(self._completed(tuple(values), ctx)))

    def _count(self, counts: Counts) -> None:
        counts.updated += 1


class DeleteByKey(_ByKey):
    """DELETE from a table without further indexes."""

    __slots__ = ()

    def _change(self, transaction: Transaction, key: bytes, value: bytes, ctx: Parameters) -> None:
        transaction.delete(key)

    def _count(self, counts: Counts) -> None:
        counts.deleted += 1


class InsertOne(OneRow):
    """INSERT of one row of VALUES into a table without further indexes."""

    __slots__ = (
        "_completed",
        "_defaults",
        "_encode",
        "_pick",
        "_row_key",
        "_source",
        "_storage_id",
        "_table",
    )

    def __init__(
        self,
        source: Function,
        defaults: Sequence[Function],
        pick: Callable[[Row], Sequence[Any]],
        numbered: int | None,
        target: Target,
    ) -> None:
        """`pick` makes a stored row of the source's values, the defaults, NULL and the row number.

        `numbered`: whose row numbers are the keys; None: the key is among the columns.
        """
        self._source = source
        self._defaults = list(defaults)
        self._pick = pick
        self._storage_id = numbered
        self._table = target.table.id
        self._completed: Callable[[Row, Any], Row] = target.rules.completed
        self._row_key: Callable[[Row], bytes] = target.writer.row_key
        self._encode: Callable[[Row], bytes] = target.writer.encode

    def change_now(self, context: ExecContext, params: Sequence[Any]) -> int | None:
        """See `OneRow`."""
        transaction = context.transaction
        assert transaction is not None, "a statement runs in a transaction"
        number: int | None = None
        if self._storage_id is not None:
            numbers = context.row_numbers
            assert numbers is not None, "a session with tables has row numbers"
            number = numbers.take_rowid(self._storage_id)
            if number is None:
                return None
        ctx = Parameters(context, params)
        values = [*self._source((), ctx), *[default((), ctx) for default in self._defaults]]
        row = self._completed(tuple(self._pick((*values, None, number))), ctx)
        key = self._row_key(row)
        if number is None:
            lock = transaction.lock_now(key, LockStrength.UPDATE)
            if lock is None or lock.value is not None:
                return None  # to be waited for, or a duplicate, which the operator explains
        transaction.put(key, self._encode(row), blind=number is not None)
        context.usage.of(self._table).inserted += 1
        return 1
