"""Modifies one row by its key without waiting. This is the fast path for most UPDATEs, DELETEs and INSERTs.

    encode the key -> lock -> assignments, entries and RETURNING (`row_functions`) -> write to a `RowStore`

A plan qualifies if it affects only one row (`shortcuts.py`) and none of its expressions can wait. If locking the row
requires a remote call, `try_change` returns a `MissingRow`, and the session makes that call. In any other case that it
cannot handle, such as a duplicate key or a second change to a published row, the fast path *declines*: it returns None,
and the statement runs through the operators.

Invariant: the write is the last step, so a change that raises an error or declines has written nothing and can be
retried. The transaction keeps any lock that the change took, as if the operator had taken it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.constraints.basic import RowRules
from shardforge.sql.execute.context import ExecContext, Row
from shardforge.sql.execute.dml.journal import may_need_step, note_change
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWrites
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.fastpath.row_stores import RowStore
from shardforge.sql.execute.generated.source import Generated
from shardforge.sql.execute.row_finder import RowFinder
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan.table_changes import TableChange
from shardforge.telemetry.usage import Counts, Usage
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Target
    from shardforge.sql.execute.operators.scans import TableScanOperator

INTERRUPTIBLE = False  # it reads the latest row versions without a snapshot


class OneRow(ABC):
    """The fast path of a statement that modifies one row."""

    __slots__ = ("_indexes", "_published", "is_self_contained", "table")

    def __init__(self, target: Target, indexes: Sequence[IndexWriter]) -> None:
        """`indexes` lists the indexes whose entries can change."""
        self.table: Table = target.table
        self._indexes = list(indexes)
        self._published = target.journal is not None
        self.is_self_contained = not may_wait(rules_of(target.change))
        """Whether the row's shard leader can run and commit the change as a transaction of its own.

        False if a function in a CHECK or an index could write or lock other rows.
        """

    @abstractmethod
    def try_change(self, store: RowStore, context: ExecContext, ctx: Parameters) -> list[Row] | MissingRow | None:
        """Modify the row, and return a list with its RETURNING row, or an empty list if no row was modified.

        Returns None to decline.
        """

    @abstractmethod
    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        """Record an execution in the table's usage statistics."""

    def _is_journal_step(self, store: RowStore, key: bytes) -> bool:
        """Whether this write may have to be recorded in the logical replication journal, which only the general path
        does.
        """
        if not self._published or store.transaction is None:
            return False
        note_change(store.transaction, self.table.id)
        return may_need_step(store.transaction, key)

    def entries(
        self, store: RowStore, key: bytes, old: Row | None, new: Row | None, ctx: Parameters
    ) -> RowWrites | None:
        """Lock the row's unique index entries, and return the writes for all its entries, or None to decline."""
        writes = RowWrites([])
        for index in self._indexes:
            before = None if old is None else index.entry(old, ctx)
            after = None if new is None else index.entry(new, ctx)
            if before == after:
                continue
            if self._published and index.index.unique and old is not None and new is not None:
                return None
            if before is not None:
                if before.unique and index.is_referable and not store.lock_old_key(key):
                    return None
                writes.add(before, None)
            if after is not None:
                writes.add(after, key)
        # Lock entries last, to avoid holding one while waiting for the row (rule R11).
        for entry, value in writes.writes:
            if entry in writes.unique and not (
                store.lock_old_key(entry) if value is None else store.lock_new_key(entry)
            ):
                return None
        return writes


def rules_of(change: TableChange) -> list[object]:
    """Return the expressions that a table evaluates for each row."""
    indexed: list[object] = [*change.index_expressions.values(), *change.index_predicates.values()]
    return [change.checks, change.generated, change.domains, *indexed, *[member.key for member in change.within]]


class ChangeByKey(OneRow):
    """Locks and modifies the row that a condition on the full primary key selects.

    The row's key can be a guess (`row_finder`). The caller of `change_key` or `change_locked` must then decline if
    there is no row (`AccessReader.discard_guess`).
    """

    __slots__ = ("_filter", "_reader", "_used", "access", "strength")

    def __init__(
        self, scan: TableScanOperator, target: Target, strength: LockStrength, indexes: Sequence[IndexWriter]
    ) -> None:
        super().__init__(target, indexes)
        self._used = scan.access.used
        self.access: AccessReader = scan.access
        self._reader: RowReader = scan.reader
        self._filter = scan.filter
        self.strength = strength

    def try_change(self, store: RowStore, context: ExecContext, ctx: Parameters) -> list[Row] | MissingRow | None:
        key = self.access.row_key(ctx, context.hints)
        if key is None:
            return None if self.access.guesses else []
        rows = self.change_key(store, context, ctx, key)
        if (
            isinstance(rows, list)
            and not rows
            and self.access.discard_guess(key, context.hints, is_found=store.is_found)
        ):
            return None
        return rows

    def change_key(
        self, store: RowStore, context: ExecContext, ctx: Parameters, key: bytes
    ) -> list[Row] | MissingRow | None:
        """Continue `try_change` once the key is known.

        A shard leader that runs the change for a session in another process starts here, with the key that it received.
        """
        if self._is_journal_step(store, key):
            return None
        if self._filter is None:
            locked = store.lock(key, self.strength, WaitPolicy.EXISTING)
            return MissingRow(context, ctx, key) if locked is None else self.change_locked(store, ctx, key, locked[1])
        newest = store.read(key)  # a row that fails the condition must not be locked
        if newest is None:
            return None
        value = newest[1]
        store.is_found = value is not None
        if value is None or not self._filter([self._reader.row(key, value)], ctx):
            return []
        locked = store.lock(key, self.strength, WaitPolicy.EXISTING)
        return None if locked is None or locked[1] != value else self.change_locked(store, ctx, key, value)

    def change_locked(self, store: RowStore, ctx: Parameters, key: bytes, value: bytes | None) -> list[Row] | None:
        """Continue `try_change` once the row is locked or known to be absent."""
        if value is None:
            return []
        store.is_found = True
        returned = self._change(store, key, value, ctx)
        return None if returned is None else [returned]

    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        lookups = usage.of(self._used)
        lookups.scans += 1
        lookups.rows_read += is_found
        if is_changed:
            self._count(usage.of(self.table.id))

    @abstractmethod
    def _change(self, store: RowStore, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        """Write the change to the locked row, and return its RETURNING row, or None to decline."""

    @abstractmethod
    def _count(self, counts: Counts) -> None:
        """Increment the table's counter for this kind of change."""


class UpdateByKey(ChangeByKey):
    """An UPDATE that does not change the row's key. It declines if an assigned shard key gets another value."""

    __slots__ = ("_update",)

    def __init__(
        self, scan: TableScanOperator, target: Target, indexes: Sequence[IndexWriter], update: Generated
    ) -> None:
        """`update` is the plan's `update_function`."""
        super().__init__(scan, target, LockStrength.NO_KEY_UPDATE, indexes)
        self._update = update

    def _change(self, store: RowStore, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        result: tuple[bytes, RowWrites | None, Row] | None = self._update(self, store, key, value, ctx.params, ctx)
        if result is None:
            return None
        patched, writes, returned = result
        store.write(key, patched, writes)
        return returned

    def _count(self, counts: Counts) -> None:
        counts.updated += 1


class DeleteByKey(ChangeByKey):
    """A DELETE of a row that no foreign key can reference."""

    __slots__ = ("_old", "_returning")

    def __init__(self, scan: TableScanOperator, target: Target, old: Sequence[int], returning: Function | None) -> None:
        """`old` gives the position in the scan's row of each column of the stored row."""
        super().__init__(scan, target, LockStrength.UPDATE, target.writer.indexes)
        self._old = list(old)
        self._returning = returning

    def _change(self, store: RowStore, key: bytes, value: bytes, ctx: Parameters) -> Row | None:
        if not self._indexes and self._returning is None:
            store.write(key, None, None)
            return ()
        source = self._reader.row(key, value)
        writes = self.entries(store, key, tuple([source[offset] for offset in self._old]), None, ctx)
        if writes is None:
            return None
        returned: Row = () if self._returning is None else self._returning(source, ctx)
        store.write(key, None, writes)
        return returned

    def _count(self, counts: Counts) -> None:
        counts.deleted += 1


class InsertOne(OneRow):
    """An INSERT of a single VALUES row."""

    __slots__ = (
        "_encode",
        "_finder",
        "_hashed",
        "_insert",
        "_is_extended",
        "_returning",
        "_row_key",
        "_rules",
        "_storage_id",
    )

    def __init__(self, insert: Generated, numbered: int | None, target: Target, returning: Function | None) -> None:
        """`insert` is the plan's `insert_function`. `returning` takes the stored row followed by the VALUES row.

        `numbered` is the storage id whose row numbers serve as keys, or None if the key consists of table columns.
        """
        super().__init__(target, target.writer.indexes)
        self._insert = insert
        self._returning = returning
        self._storage_id = numbered
        self._hashed = target.table.sharding.kind == "hash"
        self._is_extended: bool = target.writer.is_extended
        self._finder: RowFinder | None = target.finder
        self._rules: RowRules = target.rules
        self._row_key: Callable[[Row], bytes] = target.writer.row_key
        self._encode: Callable[[Row], bytes] = target.writer.encode

    def try_change(self, store: RowStore, context: ExecContext, ctx: Parameters) -> list[Row] | None:
        number: int | None = None
        if self._storage_id is not None:
            assert context.row_numbers is not None, "a session with tables has row numbers"
            number = context.row_numbers.take_rowid(self._storage_id, store.transaction if self._hashed else None)
            if number is None:  # no preallocated row number is available
                return None
        source, values = self._insert(number, ctx.params, ctx)
        row = self._rules.completed(values, ctx)
        key = self._row_key(row)
        is_extended = self._is_extended  # see `dml.target` for the order of the locks
        if self._is_journal_step(store, key) or (number is None and not is_extended and not store.lock_new_key(key)):
            return None
        writes = self.entries(store, key, None, row, ctx)
        if writes is None or (is_extended and not store.lock_new_key(key)):
            return None
        returned: Row = () if self._returning is None else self._returning(row + source, ctx)
        if self._finder is not None:
            self._finder.note((key,), context.hints)
        store.write(key, self._encode(row), writes, is_locked=number is None)
        return [returned]

    def count(self, usage: Usage, is_found: bool, is_changed: bool) -> None:
        usage.of(self.table.id).inserted += is_changed
