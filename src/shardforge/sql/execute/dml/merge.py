"""Implements MERGE, which passes each row of the joined source to the operator of its WHEN clause.

The target rows are locked before the first modification. It is an error if two source rows would modify the same target
row. As with data-modifying CTEs, all clauses see the rows as they were when the statement began.

By default, the clauses run one after another. If triggers fire or RETURNING would reveal the order, rows are processed
in source order. With observable side effects (`Run.singly`), each row is joined, locked and modified before the next.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.locks import PLAIN
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run, portions
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.dml.instead import ThroughTriggers
from shardforge.sql.execute.dml.key_locks import note_first_locks
from shardforge.sql.execute.dml.modifiers import Modifier
from shardforge.sql.execute.dml.row_by_row import RowByRow, change_row_by_row
from shardforge.sql.execute.dml.table_change import TableOperator
from shardforge.sql.execute.dml.triggers import DELETE, INSERT, UPDATE
from shardforge.sql.execute.dml.update import Update
from shardforge.sql.execute.operators.basic import Change
from shardforge.sql.execute.operators.ctes import CteOperator, CteRows, rows_of
from shardforge.sql.execute.operators.locking import Restart
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes
from shardforge.txn.coordinator import LockStrength, WaitPolicy
from shardforge.txn.statement_locks import ask_ahead

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class Merge(Change):
    """The MERGE operator. Its batches are the RETURNING rows, and it stores the row count in `run.memo[self]`."""

    def __init__(
        self, node: nodes.Merge, compiler: Compiler, changes: Sequence[TableOperator | ThroughTriggers]
    ) -> None:
        super().__init__(node.columns)
        parts: list[Modifier | ThroughTriggers] = []
        for change in changes:
            parts += change.modifiers if isinstance(change, TableOperator) else [change]
        by_operation = {part.operation: part for part in parts}
        self._announced = [by_operation[one] for one in (INSERT, UPDATE, DELETE) if one in by_operation]
        """One modifier for each of INSERT, UPDATE and DELETE, so that its statement-level triggers fire only once."""
        updaters = [change.updater for change in changes if isinstance(change, Update)]
        for updater in updaters:  # UPDATE OF considers the columns of all clauses
            updater.assign(frozenset().union(*(other.assigned for other in updaters)))
            updater.captures_moves = False
        self._in_order = bool(node.columns) or any(
            isinstance(one, ThroughTriggers) or one.target.fires for one in parts
        )
        merged = node.merged
        plan = compiler.compile(merged.plan)
        self._merged = CteOperator(merged.name, plan, None, merged.union_all, merged.types, modifies=False)
        self._key, self._clause_offset = plan.layout[node.key], plan.layout[node.which]
        self._changes = dict(zip(node.places, changes, strict=True))
        self._strengths = {clause: _strength_of(self._changes[clause]).value for clause in node.changing}
        """The row lock strength of each clause that updates or deletes."""

    async def change(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of rows inserted, updated or deleted, and the RETURNING rows."""
        await self.begin(run)
        changed = await (change_row_by_row(self, run) if run.singly else self._change_rows(run))
        await self.end(run)
        return changed

    async def begin(self, run: Run) -> None:
        """Fire the BEFORE STATEMENT triggers."""
        for part in self._announced:
            await part.begin(run)

    async def end(self, run: Run) -> None:
        """Queue the AFTER STATEMENT triggers, in reverse order."""
        for part in reversed(self._announced):
            await part.end(run)

    def open(self, run: Run) -> Cursor:
        return RowByRow(self, run, announced=True) if run.singly else super().open(run)

    async def open_source(self, run: Run) -> Cursor:
        """Open a cursor over the joined rows, each tagged with its clause."""
        return self._merged.plan.open(run)

    async def lock_row(self, candidate: Row, seen: KeySet, run: Run) -> Row | None:
        """Lock the target row if its clause modifies it. Can raise Restart or 21000."""
        for key, strength in self._wanted([candidate], seen, run):
            if await _lock_in_order({key: LockStrength(strength)}, run):
                raise Restart
        return candidate if candidate[self._clause_offset] in self._changes else None

    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Pass one row to its clause."""
        run.ctes[self._merged.name] = [[row]]
        return await self._changes[row[self._clause_offset]].change_rows(run)

    async def _change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        with closing(CteRows(self._merged, run)) as rows:
            run.memo[self._merged.name] = rows
            run.ctes.pop(self._merged.name, None)
            await self._lock(run)
            if self._in_order:
                return await self._change_in_order(run)
            return sum([(await change.change_rows(run))[0] for change in self._changes.values()]), []

    async def _change_in_order(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Pass the rows to their clauses in source order."""
        name, count = self._merged.name, 0
        result: Sequence[Row] = []
        for batch in await rows_of(run, name):
            for clause, rows in groupby(batch, itemgetter(self._clause_offset)):
                if clause in self._changes:
                    run.ctes[name] = [list(rows)]
                    done, returned = await self._changes[clause].change_rows(run)
                    count += done
                    result = run.spools.extended(result, returned)
        return count, result

    async def _lock(self, run: Run) -> None:
        """Lock the rows that will be modified. Raises Restart, or 21000 if a row would be modified twice."""
        to_lock: Sequence[tuple[bytes, int]] = []
        seen = KeySet(run.spools)
        for batch in await rows_of(run, self._merged.name):
            to_lock = run.spools.extended(to_lock, self._wanted(batch, seen, run))
            await run.changed()
        changed = False
        for portion in portions(to_lock, BATCH_ROWS):
            changed |= await _lock_in_order({key: LockStrength(strength) for key, strength in portion}, run)
        if changed:
            raise Restart

    def _wanted(self, batch: Sequence[Row], seen: KeySet, run: Run) -> list[tuple[bytes, int]]:
        """Return the key and lock strength of each row to modify. Raises 21000 if a row would be modified twice."""
        rows = [row for row in batch if row[self._clause_offset] in self._strengths]
        keys = [row[self._key] for row in rows]
        untouched = run.written.absent(keys) if run.written else keys  # not yet modified by a CTE
        if len(seen.fresh(untouched)) < len(keys):
            raise QueryError(
                "MERGE command cannot affect row a second time",
                "21000",
                hint="Ensure that not more than one source row matches any one target row.",
            )
        return [(row[self._key], self._strengths[row[self._clause_offset]]) for row in rows]


def _strength_of(change: TableOperator | ThroughTriggers) -> LockStrength:
    return change.updater.strength if isinstance(change, Update) else LockStrength.UPDATE


async def _lock_in_order(strengths: Mapping[bytes, LockStrength], run: Run) -> bool:
    """Lock each row with its strength, and return whether any has changed since the snapshot."""
    transaction, changed = run.transaction, False
    await transaction.escalate_if_due()
    note_first_locks(strengths, run)
    try:
        if len(set(strengths.values())) > 1:
            await ask_ahead(transaction, {key: PLAIN[strength] for key, strength in strengths.items()})
        for strength, keys in groupby(each(strengths), strengths.__getitem__):
            held = await transaction.lock(list(keys), strength, WaitPolicy.FOUND)
            changed = changed or any(lock.changed for lock in held)
    finally:
        transaction.row_locks.drop_ahead()
    return changed
