"""Implements the UPDATE and DELETE operators.

`LockedSource` finds and locks the rows, and an `Updater` or `Deleter` then modifies them. Rows are processed in
independent portions if the table allows it, one at a time if triggers or functions can observe the order, and otherwise
all together.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.constraints.row_security import tests_of
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.dml.delete_locks import delete_locks_of
from shardforge.sql.execute.dml.independence import updates_independently
from shardforge.sql.execute.dml.locked_source import LockedSource
from shardforge.sql.execute.dml.modifiers import NO_TESTS, Deleter, Updater
from shardforge.sql.execute.dml.partitions import target_of
from shardforge.sql.execute.dml.returning import Returning, result_layout
from shardforge.sql.execute.dml.row_by_row import RowByRow, change_row_by_row
from shardforge.sql.execute.dml.table_change import TableOperator, new_row_tests
from shardforge.sql.execute.dml.target import Changed
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.fastpath.features import Feature, present
from shardforge.sql.execute.fastpath.onerow import DeleteByKey, UpdateByKey, rules_of
from shardforge.sql.execute.fastpath.row_functions import update_function
from shardforge.sql.execute.fastpath.shortcuts import (
    DELETE_BY_KEY,
    DELETE_IN_PORTIONS,
    DELETE_READ_ONCE,
    LOCK_BEFORE_SNAPSHOT,
    LOCKS_AHEAD,
    UPDATE_BY_KEY,
    UPDATE_IN_PORTIONS,
)
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.coordinator import LockStrength

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class _OfLockedRows(TableOperator):
    """The steps that UPDATE and DELETE share when they run row by row."""

    _source: LockedSource

    def open(self, run: Run) -> Cursor:
        return RowByRow(self, run, announced=True) if run.singly else super().open(run)

    async def open_source(self, run: Run) -> Cursor:
        return await self._source.candidates(run)

    async def lock_row(self, candidate: Row, seen: KeySet, run: Run) -> Row | None:
        return await self._source.lock_row(candidate, seen, run)

    @abstractmethod
    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Modify one row, which is given as (key, source row)."""


class Update(_OfLockedRows):
    """The UPDATE operator. Its batches are the RETURNING rows, and it stores the row count in `run.memo[self]`."""

    def __init__(self, node: nodes.Update, compiler: Compiler) -> None:
        statement = node.statement
        self.target = target_of(node.change)
        writer = self.target.writer
        tests = new_row_tests(node, self.target, compiler)
        self.updater = Updater(self.target, frozenset(dict(statement.assignments)), tests)
        super().__init__(node.columns, [self.updater])
        self._source = LockedSource(node.source, statement.key, self.updater.strength, compiler)
        layout = {column: offset for offset, column in enumerate(self._source.columns)}
        self._old = picker([layout[statement.old[attnum]] for attnum in writer.attnums])
        self._assignments = [
            (writer.position[attnum], compile_expression(value, layout)) for attnum, value in statement.assignments
        ]
        self._source.met = tests_of(node.met, layout, compiler, self.target.rules.shown)
        self._returning = (
            None
            if statement.returning is None
            else Returning(
                node, result_layout(statement.row, writer.position, self._source.columns), compiler, self.target
            )
        )
        assigned, fast_paths = self.updater.assigned, compiler.fast_paths
        row_tests = present((Feature.ROW_TESTS, tests != NO_TESTS))
        features = self.target.features_of_update(assigned) | row_tests
        self._in_portions = (
            self._returning is None
            and UPDATE_IN_PORTIONS.allows(features, fast_paths=fast_paths)
            and updates_independently(node.change, assigned)
        )
        scan = None if may_wait(statement.assignments) else self._source.by_key(self._returning)
        kept = assigned.intersection(writer.primary.shard_key)  # ORMs assign the shard key, but rarely change it
        by_key = self.target.features_of_update(assigned - kept) | row_tests if kept else features
        if scan is not None and UPDATE_BY_KEY.allows(by_key, fast_paths=fast_paths):
            indexes = self.target.indexes_of_update(assigned - kept)
            update = update_function(statement, scan.node, self.target, kept, has_entries=bool(indexes))
            self.one_row = UpdateByKey(scan, self.target, indexes, update)
        if scan is not None and scan.filter is None and LOCK_BEFORE_SNAPSHOT.allows(features, fast_paths=fast_paths):
            self.only_row = scan.access, self.updater.strength

    async def change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of updated rows, and the RETURNING rows."""
        if run.singly:
            return await change_row_by_row(self, run)
        row_by_row = self.updater.in_turn or bool(run.transaction.writes.hidden)
        if self._in_portions and not row_by_row:
            return await self._source.each(run, self._change_portion), []
        found = await self._source.rows(run, in_turn=row_by_row)
        if not found:
            return 0, []
        if row_by_row:
            count, combined = await self._in_turn(found, run)
        else:
            applied = await self._update_batch(found, run)
            count = sum(change.new is not None for change in applied) if self.target.fires else len(applied)
            combined = (new + row for (_, _, new), (_, row) in zip(applied, found, strict=True) if new is not None)
        if self._returning is None or not count:
            return count, []
        return count, await self._returning.rows(combined, run)

    async def _change_portion(self, found: Sequence[tuple[bytes, Row]], run: Run) -> None:
        """Update a portion of rows whose keys do not change. The changes need not be kept until the end."""
        await self._update_batch(found, run)
        await run.changed()

    async def _update_batch(self, found: Sequence[tuple[bytes, Row]], run: Run) -> Sequence[Changed]:
        changes: Sequence[Changed] = []
        for portion in portions(found):
            if changes:
                await run.changed()
            changes = run.spools.extended(changes, [self._assign(key, source, run) for key, source in portion])
        return await self.updater.many(changes, run)

    async def _in_turn(self, found: Sequence[tuple[bytes, Row]], run: Run) -> tuple[int, Iterable[Row]]:
        """Update one row at a time, so that BEFORE ROW triggers see the effects of earlier rows.

        Returns the number of stored rows and, for RETURNING, each stored row joined with its source row.
        """
        count = 0
        combined: Sequence[Row] = []
        for portion in portions(found):
            for key, source in portion:
                if (new := await self.updater.one(self._assign(key, source, run), run)) is not None:
                    count += 1
                    if self._returning is not None:
                        combined = run.spools.extended(combined, [new + source])
            await run.changed()
        return count, combined

    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Update one locked row."""
        key, source = row
        new = await self.updater.one(self._assign(key, source, run), run)
        if new is None or self._returning is None:
            return int(new is not None), []
        return 1, await self._returning.rows([new + source], run)

    def _assign(self, key: bytes, source: Row, run: Run) -> Changed:
        """Return the old row together with a copy that has the assigned values."""
        yield_point()
        old = tuple(self._old(source))
        values: list[Any] = list(old)
        for offset, function in self._assignments:
            values[offset] = function(source, run)
        return Changed(key, old, tuple(values))


class Delete(_OfLockedRows):
    """The DELETE operator. Its batches are the RETURNING rows, and it stores the row count in `run.memo[self]`."""

    def __init__(self, node: nodes.Delete, compiler: Compiler) -> None:
        statement = node.statement
        self.target = target_of(node.change)
        self._deleter = Deleter(self.target)
        super().__init__(node.columns, [self._deleter])
        self._source = LockedSource(node.source, statement.key, LockStrength.UPDATE, compiler)
        layout = {column: offset for offset, column in enumerate(self._source.columns)}
        self._source.met = tests_of(node.met, layout, compiler, self.target.rules.shown)
        offsets = [layout[statement.row[attnum]] for attnum in self.target.writer.attnums]
        self._stored = picker(offsets)
        self._returning = None if statement.returning is None else Returning(node, layout, compiler)
        features, fast_paths = self.target.features, compiler.fast_paths
        self._in_portions = self._returning is None and DELETE_IN_PORTIONS.allows(features, fast_paths=fast_paths)
        if DELETE_READ_ONCE.allows(features, fast_paths=fast_paths):
            self._source.keep_only({layout[statement.row[attnum]] for attnum in self.target.indexed_columns})
        scan = self._source.by_key(self._returning)
        if scan is not None and DELETE_BY_KEY.allows(features, fast_paths=fast_paths):
            returning = None if self._returning is None else self._returning.single
            self.one_row = DeleteByKey(scan, self.target, offsets, returning)
        waits_only_for_locks = not compiler.singly and self._source.met is None and not may_wait(rules_of(node.change))
        if waits_only_for_locks and LOCKS_AHEAD.allows(features, fast_paths=fast_paths):
            self._source.locks = delete_locks_of(self.target, offsets)

    async def change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of deleted rows, and the RETURNING rows."""
        if run.singly:
            return await change_row_by_row(self, run)
        try:
            return await self._delete(run)
        finally:
            run.transaction.row_locks.drop_ahead()

    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Delete one locked row."""
        key, source = row
        is_deleted = await self._deleter.one(Changed(key, tuple(self._stored(source)), None), run)
        if not is_deleted or self._returning is None:
            return int(is_deleted), []
        return 1, await self._returning.rows([source], run)

    async def _delete(self, run: Run) -> tuple[int, Sequence[Row]]:
        if self._in_portions:
            return await self._source.each(run, self._change_portion), []
        found = await self._source.rows(run)
        if not found:
            return 0, []
        deleted = await self._deleter.many(run.spools.of(self._deletions(found)), run)
        if self._returning is None or not deleted:
            return len(deleted), []
        sources = _sources_of(deleted, found) if len(deleted) < len(found) else (source for _, source in found)
        return len(deleted), await self._returning.rows(sources, run)

    async def _change_portion(self, found: Sequence[tuple[bytes, Row]], run: Run) -> None:
        """Delete a portion of rows that nothing else depends on."""
        await self.target.delete(list(self._deletions(found)), run)
        await run.changed()

    def _deletions(self, found: Sequence[tuple[bytes, Row]]) -> Iterator[Changed]:
        stored = self._stored
        return (Changed(key, tuple(stored(row)), None) for key, row in found)


def _sources_of(deleted: Sequence[Changed], found: Sequence[tuple[bytes, Row]]) -> Iterator[Row]:
    """Yield the source rows of `deleted`, which is a subsequence of `found`."""
    remaining = iter(found)
    for change in deleted:
        yield next(source for key, source in remaining if key == change.key)
