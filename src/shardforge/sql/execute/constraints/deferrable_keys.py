"""Schedules the checks of deferrable PRIMARY KEY and UNIQUE constraints, and of exclusion constraints.

These are checked at the end of the statement or transaction. Until then two rows can have the same deferrable key, so
its index entries use the format of a non-unique index, and locking an entry cannot exclude a concurrent duplicate.
Instead, all rows that can conflict share a key, called a *guard*. A writer takes a lock under the guard, called a
*claim*, which shows its row's uncommitted values to other transactions. This module decides when each check runs, and
`guarded` performs it.

As in PostgreSQL, a row whose check is postponed first gets an *early* check, which never waits or raises an error. A
row that passes needs no further check: later writers wait for its claim, and it never waits for them.

Source: PostgreSQL 15, src/backend/commands/constraint.c (unique_key_recheck).
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.constraints.basic import unique_violation
from shardforge.sql.execute.constraints.early_checks import NO_TICKET
from shardforge.sql.execute.constraints.exclusions import Exclusion
from shardforge.sql.execute.constraints.guarded import Conflict, GuardedIndex, NewRow, Values
from shardforge.sql.execute.constraints.work_queue import Task
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.plan.table_changes import TableChange

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Changed

CHECKED_MAX: Final = limits.declare(__name__, "CHECKED_MAX", 16_000, small=2)
"""The number of rows checked in one batch. Their locks and guards must stay in memory during the check."""

type _Due = tuple[bytes, Row, int]
"""A row awaiting its check: (index entry, row, ticket from `EarlyChecks`)."""


class Timing(NamedTuple):
    """The properties that decide when a constraint is checked."""

    oid: int
    deferrable: bool
    initially_deferred: bool


class DeferrableKeys:
    """All deferrable keys and exclusion constraints of a modified table."""

    def __init__(self, change: TableChange, writer: RowWriter) -> None:
        self._keys = [
            _Constraint(change, index, (Exclusion if index.index.exclusion else _Key)(change, writer, index))
            for index in writer.indexes
            if index.index.guarded
        ]
        self.any = bool(self._keys)

    def changed(self, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Queue the checks for inserted, deleted or updated rows. See `WorkQueue.add` for `alone`."""
        for key in self._keys:
            key.expect(changes, run, alone=alone)


class _Constraint:
    """A constraint together with its timing."""

    def __init__(self, change: TableChange, entries: IndexWriter, index: GuardedIndex) -> None:
        own = entries.index
        self._index = index
        self._timing = Timing(own.constraint_oid, own.deferrable, own.initially_deferred)
        recheck = Task(change.table.id, None, partial(_recheck_neighbours, index))
        self._task = Task(change.table.id, self._timing, partial(_check, index, recheck))
        self._early_task = Task(change.table.id, None, partial(_check_early, index))

    def expect(self, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Queue the rows to be checked at the end of the statement or transaction."""
        deferral = run.exec.deferral
        alone = alone and self._timing.deferrable  # PostgreSQL interleaves only deferrable checks with triggers
        early = deferral.early_checks() if alone or deferral.deferred(self._timing) else None
        due = run.spools.of(
            (entry, new, NO_TICKET if early is None else early.ticket(entry))
            for _, old, new in each(changes)
            if (entry := self._index.entry_to_check(old, new, run)) is not None
        )
        if due and due[len(due) - 1][2] != NO_TICKET:
            run.queue(self._early_task, due, alone=False)
        run.queue(self._task, due, alone=alone)


async def _check_early(index: GuardedIndex, due: Sequence[_Due], run: Run) -> None:
    early = run.exec.deferral.early_checks()
    for batch in run.spools.groups(due, CHECKED_MAX):
        entries = {ticket: entry for entry, _, ticket in each(batch)}
        doubtful = early.other_unpassed_entries(entries)
        if doubtful is None:
            return
        passed = await index.check_early(await _still_written(batch, run), doubtful, run)
        for ticket, entry in entries.items():
            if entry in passed:
                early.note_passed(ticket)


async def _check(index: GuardedIndex, recheck: Task, due: Sequence[_Due], run: Run) -> None:
    """Check the queued rows. Raises 23505 or 23P01."""
    early = run.exec.deferral.early_checks()
    for batch in run.spools.groups(due, CHECKED_MAX):
        unchecked = [one for one in each(batch) if not early.has_passed(one[2])]
        rows = await _still_written(unchecked, run)
        if len(rows) < len(unchecked):
            written = dict(rows)
            run.queue(recheck, [row for entry, row, _ in each(unchecked) if entry not in written], alone=False)
        conflict = await index.check(rows, run)
        if conflict is not None:
            raise index.violation(_later_row_first(conflict, due), run)
        await run.changed()


async def _recheck_neighbours(index: GuardedIndex, removed: Sequence[Row], run: Run) -> None:
    """Recheck the neighbours of the rows in `removed`, which were removed before their own check. Raises 23P01.

    A neighbour may have passed only because it was compared with such a row (`Exclusion.hidden_by`). This runs after
    the other checks.
    """
    for batch in run.spools.groups(removed, CHECKED_MAX):
        conflict = await index.check(await index.hidden_by(batch, run), run)
        if conflict is not None:
            raise index.violation(conflict, run)
        await run.changed()


async def _still_written(due: Sequence[_Due], run: Run) -> list[tuple[bytes, Row]]:
    """Return (entry, row) for the queued rows whose index entries the transaction has not since removed.

    If an update replaced an entry, the new entry is queued for its own check.
    """
    rows, buffered = {entry: row for entry, row, _ in each(due)}, run.transaction.writes.values
    intents = await run.transaction.intents_on([entry for entry in each(rows) if entry not in buffered])
    return [(entry, row) for entry, row in each(rows.items()) if intents.get(entry, buffered.get(entry)) is not None]


def _later_row_first(conflict: Conflict, due: Sequence[_Due]) -> Conflict:
    """If a row conflicted with one from a later batch, swap them so that the error reports the later row as new."""
    new, is_later = conflict.new, False
    for position, (entry, row, _) in enumerate(each(due)):
        if is_later and entry == conflict.entry:
            return Conflict(NewRow(position, entry, conflict.values, row), new.entry, new.values)
        is_later = is_later or entry == new.entry
    return conflict


class _Key(GuardedIndex):
    """A deferrable key. Each key value has its own guard, so any two rows under one guard conflict."""

    def exclude(self, one: Values, other: Values, run: Run) -> bool:
        return True

    async def first_conflict(self, group: Sequence[NewRow], doubtful: Container[bytes], run: Run) -> Conflict | None:
        first, new_entries = group[0], {new.entry for new in group}
        spans = self._entries.space.spans_of_key(first.values, self._entries.shard(first.row) or None)
        async with aclosing(run.transaction.scan_spans(spans)) as chunks:
            async for chunk in chunks:
                for entry, _ in chunk:
                    if entry not in new_entries:
                        return Conflict(first, entry, first.values)
        return Conflict(group[1], first.entry, first.values) if len(group) > 1 else None

    def violation(self, conflict: Conflict, run: Run) -> QueryError:
        return unique_violation(self._change, self._writer, self._entries.index, conflict.new.row, run)
