"""Constraints that are checked when the statement, or the transaction, ends: deferrable PRIMARY KEY and UNIQUE, and
exclusion constraints (`exclusions`).

Two rows may have the same deferrable key until then. The entries of such a key are those of an index that is not
unique. Each key that a row got or lost has a guard: a stored key under the constraint's oid, without a value that
matters. Whoever changes the rows of a key locks and writes its guard. So of two transactions one waits for the other,
and a lost lock is noticed at the commit (rule R4).
Source: PostgreSQL 15, src/backend/commands/constraint.c (unique_key_recheck).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.keyspace import IndexSpace, guard_of
from shardforge.sql.execute.constraints.basic import unique_violation
from shardforge.sql.execute.constraints.exclusions import Exclusion
from shardforge.sql.execute.constraints.work_queue import Task
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.plan.table_changes import TableChange
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Changed

CHECKED_MAX: Final = 16_000
"""This many rows are checked at once. Their locks and guards cannot leave the memory meanwhile."""


class Timing(NamedTuple):
    """The properties that decide when a constraint is checked."""

    oid: int
    deferrable: bool
    initially_deferred: bool


class DeferrableKeys:
    """Every deferrable key and exclusion constraint of a changed table."""

    def __init__(self, change: TableChange, writer: RowWriter) -> None:
        self._keys = [
            _Constraint(change, index, (Exclusion if index.index.exclusion else _Key)(change, writer, index))
            for index in writer.indexes
            if index.index.guarded
        ]
        self.any = bool(self._keys)

    def changed(self, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Rows that came, went or changed. `alone`: see `WorkQueue.add`."""
        for key in self._keys:
            key.expect(changes, run, alone=alone)


class Rule(Protocol):
    """The rows that a constraint checks, and the check itself."""

    def due(self, change: Changed, run: Run) -> dict[bytes, Row]:
        """The rows to check because of a change, each under a key of its own."""
        ...

    async def check(self, due: Mapping[bytes, Row], run: Run) -> None:
        """Raise what is wrong."""
        ...


class _Constraint:
    """A constraint with its time."""

    def __init__(self, change: TableChange, index: IndexWriter, rule: Rule) -> None:
        own = index.index
        self._rule = rule
        timing = Timing(own.constraint_oid, own.deferrable, own.initially_deferred)
        self._task = Task(change.table.id, timing, partial(_check, rule))

    def expect(self, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Look at the rows when the statement, or the transaction, ends."""
        due = run.spools.of(item for change in each(changes) for item in self._rule.due(change, run).items())
        run.queue(self._task, due, alone=alone)


async def _check(rule: Rule, due: Sequence[tuple[bytes, Row]], run: Run) -> None:
    for group in run.spools.groups(due, CHECKED_MAX):
        await rule.check(dict(each(group)), run)
        await run.changed()


class _Key:
    """A deferrable key: no two rows have the same in the end."""

    def __init__(self, change: TableChange, writer: RowWriter, index: IndexWriter) -> None:
        self._change = change
        self._writer = writer
        self._index = index
        self._guard = IndexSpace(change.table, guard_of(index.index))

    def due(self, change: Changed, run: Run) -> dict[bytes, Row]:
        """By its guard: a row of each key that a row got or lost."""
        _, old, new = change
        before, after = (None if row is None else self._guard_of(row, run) for row in (old, new))
        if before == after:
            return {}
        return {key: row for key, row in ((before, old), (after, new)) if key is not None and row is not None}

    def _guard_of(self, row: Row, ctx: Any) -> bytes | None:
        values = self._index.values(row, ctx)
        if None in values and not self._index.index.nulls_not_distinct:
            return None
        return self._guard.unique_key(values, self._index.shard(row))

    async def check(self, due: Mapping[bytes, Row], run: Run) -> None:
        """Count the rows of these keys. Raises: 23505."""
        transaction = run.transaction
        held = await transaction.lock(Pile(each(due)), LockStrength.UPDATE, WaitPolicy.BLOCK)
        if any(lock.changed for lock in each(held)):
            transaction.begin_statement()
        for guard, row in each(due.items()):
            count = await self._count(row, run)
            if count > 1:
                raise unique_violation(self._change, self._writer, self._index.index, row, run)
            if count:
                run.put(guard, b"")
            else:
                run.delete(guard)

    async def _count(self, row: Row, run: Run) -> int:
        values = self._index.values(row, run)
        spans = self._index.space.spans_of_key(values, self._index.shard(row) or None)
        count = 0
        async for chunk in run.transaction.scan_spans(spans):
            count += len(chunk)
        return count
