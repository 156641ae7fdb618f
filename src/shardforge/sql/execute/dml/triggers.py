"""Decides which triggers of a modified table fire, when, and with which rows. The session runs their functions.

Triggers fire before the statement, before each row (which they can modify or skip), after each row, and after the
statement. On a view, they can also fire instead of a row change. Triggers with the same timing fire in name order. An
AFTER trigger is queued in `run.after`, and its WHEN condition is evaluated before it is queued.

Data-modifying CTEs and foreign key actions count as part of their statement. They share its statement-level triggers
and transition tables, until a trigger has read those tables.

Source: PostgreSQL 15, src/backend/commands/trigger.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import ROWS, yield_point
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.execute.attempts import Attempts
from shardforge.sql.execute.constraints.work_queue import Task
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.types.values import Record

INSERT, UPDATE, DELETE, TRUNCATE = "INSERT", "UPDATE", "DELETE", "TRUNCATE"
_LETTERS: Final = {INSERT: "i", UPDATE: "u", DELETE: "d", TRUNCATE: "t"}
BEGUN: Final = "triggers"
"""The `run.memo` key for the set of (table, operation) pairs whose BEFORE STATEMENT triggers have fired."""
FOREIGN_KEY_NAME: Final = "RI_ConstraintTrigger"
"""As in PostgreSQL, foreign key work is ordered among a row's AFTER triggers as if it had this name."""

Columns = frozenset[int] | None
"""The columns that an UPDATE sets; None for other operations."""


@dataclass(slots=True, eq=False)
class Transition:
    """The transition tables of one operation of a statement on one table."""

    old: list[Record] = field(default_factory=Pile)
    new: list[Record] = field(default_factory=Pile)
    endings: int = 0
    """How often the AFTER STATEMENT triggers have been queued.

    Each time supersedes the earlier ones, so they fire once.
    """
    accounts: dict[str, Account] = field(default_factory=dict)
    """Accounts for the memory of `old` and `new`. A trigger receives each as one value, so they cannot spill."""


@dataclass(slots=True, eq=False)
class Event:
    """The event that fires a trigger."""

    operation: str
    table: Table
    schema: str
    old: Record | None = None
    new: Record | None = None
    transition: Transition | None = None
    writer: RowWriter | None = None
    """The table's writer, which derives system columns from `old_row` and `new_row`. None for a view."""
    old_row: Row | None = None
    new_row: Row | None = None
    old_xmin: int | None = None
    """For an AFTER trigger that reads it, the xmin of the old row, which was saved before the row changed."""


def triggers_of(
    table: Table, schema: str, position: Mapping[int, int], writer: RowWriter | None = None
) -> Triggers | None:
    """Return the table's enabled triggers, or None if it has none."""
    enabled = sorted((t for t in table.triggers if t.enabled in ("O", "A")), key=lambda t: t.name)
    return Triggers(table, schema, enabled, position, writer) if enabled else None


def has_before(table: Table, operation: str) -> bool:
    """Whether a BEFORE ROW trigger of the table can modify or skip a row in this operation."""
    letter = _LETTERS[operation]
    return any(t.row and t.timing == "b" and letter in t.events and t.enabled in ("O", "A") for t in table.triggers)


class Triggers:
    """The enabled triggers of a table. `position` maps each attnum to its offset in a stored row."""

    def __init__(
        self,
        table: Table,
        schema: str,
        enabled: Sequence[Trigger],
        position: Mapping[int, int],
        writer: RowWriter | None,
    ) -> None:
        self._table = table
        self._writer = writer
        self._schema = schema
        self._enabled = enabled
        columns = [column for column in table.columns if not column.dropped and not column.hidden]
        self._places = [position[column.id] for column in columns] if position else []
        self._types = tuple(column.type_oid for column in columns)
        self._names = tuple(column.name for column in columns)
        self._generated = [offset for offset, column in enumerate(columns) if column.generated is not None]
        self._old_tables = "".join(t.events for t in enabled if t.old_table)
        self._new_tables = "".join(t.events for t in enabled if t.new_table)
        self.captures = bool(self._old_tables or self._new_tables)
        """Whether any trigger reads transition tables."""
        self.of_statements = not all(t.row for t in enabled)
        """Whether there is any statement-level trigger."""
        self._tasks: dict[Any, Any] = {}

    def firing(self, timing: str, operation: str, columns: Columns = None, *, row: bool = True) -> list[Trigger]:
        """Return the triggers for this timing and operation, in firing order."""
        letter = _LETTERS[operation]
        return [
            t
            for t in self._enabled
            if t.timing == timing
            and t.row is row
            and letter in t.events
            and (not t.columns or columns is None or operation != UPDATE or not columns.isdisjoint(t.columns))
        ]

    def _record(self, row: Row) -> Record:
        return Record([row[offset] for offset in self._places], self._types, self._names)

    def _event(self, operation: str, old: Row | None = None, new: Row | None = None, xmin: int | None = None) -> Event:
        before, after = None if old is None else self._record(old), None if new is None else self._record(new)
        return Event(operation, self._table, self._schema, before, after, None, self._writer, old, new, xmin)

    # ---- statements ------------------------------------------------------------------------------

    async def begin(self, operation: str, run: Run, columns: Columns = None) -> None:
        """Fire the BEFORE STATEMENT triggers. They fire only once, even if the statement is retried."""
        begun: set[tuple[int, str]] = run.memo.setdefault(BEGUN, set())
        if (self._table.id, operation) in begun:
            return
        begun.add((self._table.id, operation))
        routines, event = run.exec.session.routines, self._event(operation)
        for trigger in self.firing("b", operation, columns, row=False):
            if await routines.applies(trigger, event):
                await routines.fire(trigger, event)
            if (attempts := run.memo.get(Attempts)) is not None:
                attempts.after_statement_triggers()

    async def end(self, operation: str, run: Run, columns: Columns = None) -> None:
        """Queue the AFTER STATEMENT triggers after the row-level ones, superseding any that are still queued."""
        event = self._event(operation)
        transition = event.transition = self._transition(operation, run)
        transition.endings += 1
        for trigger in self.firing("a", operation, columns, row=False):
            if await run.exec.session.routines.applies(trigger, event):
                run.queue(self._task(trigger, operation, transition, run), [transition.endings])

    def _task(self, trigger: Trigger, operation: str, transition: Transition | None, run: Run) -> Task:
        """Return the `Task` under which all events of an AFTER trigger are queued.

        It is cached with the plan, unless it refers to a `Transition`, which belongs to one execution.
        """
        task_cache = self._tasks if transition is None else run.memo
        key = (self, trigger.name, operation, transition)
        task: Task | None = task_cache.get(key)
        if task is None:
            task = Task(self._table.id, trigger, partial(self._fire_queued, trigger, operation, transition))
            task_cache[key] = task
        return task

    async def _fire_queued(
        self, trigger: Trigger, operation: str, transition: Transition | None, items: Sequence[Any], run: Run
    ) -> None:
        """Fire a queued AFTER trigger.

        For a row-level trigger, `items` is the old and the new row, and then the old row's xmin if that was saved. For
        a statement-level trigger, it holds the value of `endings` when the trigger was queued, which detects a
        superseded instance.
        """
        if trigger.row:
            event = self._event(operation, items[0], items[1], items[2] if len(items) > 2 else None)
        elif transition is not None and transition.endings == items[0]:
            event = self._event(operation)
        else:
            return
        event.transition = transition
        await self._fire_after(trigger, event, run)

    def _transition(self, operation: str, run: Run) -> Transition:
        found: Transition | None = run.memo.get((self._table.id, operation))
        if found is None:
            found = run.memo[self._table.id, operation] = Transition()
        return found

    def capture(self, operation: str, run: Run, *, old: Iterable[Row] = (), new: Iterable[Row] = ()) -> None:
        """Add modified rows to the transition tables that a trigger reads. Can raise 53200."""
        if _LETTERS[operation] in self._old_tables:
            self._add_transition_rows(self._transition(operation, run), "old", old, run)
        if _LETTERS[operation] in self._new_tables:
            self._add_transition_rows(self._transition(operation, run), "new", new, run)

    def _add_transition_rows(self, transition: Transition, side: str, rows: Iterable[Row], run: Run) -> None:
        if side not in transition.accounts:
            transition.accounts[side] = run.spools.account()
        table = transition.old if side == "old" else transition.new
        remaining = iter(rows)
        while records := [self._record(row) for row in islice(remaining, ROWS)]:
            transition.accounts[side].hold(records)
            table.extend(records)
            yield_point()

    # ---- rows ------------------------------------------------------------------------------------

    async def before(
        self, operation: str, old: Row | None, new: Row | None, run: Run, columns: Columns, fits: Callable[..., bool]
    ) -> Row | None:
        """Fire the BEFORE ROW triggers. Return the row to store or delete, or None if they skip it.

        `fits(row, run)` returns whether a row belongs in this partition. Can raise 0A000.
        """
        for trigger in self.firing("b", operation, columns):
            row = await self._passed(trigger, operation, old, new, run)
            if row is None:
                return None
            if operation == INSERT and trigger.parent and row != new and not fits(row, run):
                raise QueryError(
                    "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported",
                    "0A000",
                    detail=f'Before executing trigger "{trigger.name}", the row was to be in partition'
                    f' "{self._schema}.{self._table.name}".',
                )
            if new is not None:
                new = row
        return old if new is None else new

    async def instead(self, operation: str, old: Row | None, new: Row | None, run: Run) -> Row | None:
        """Fire the INSTEAD OF triggers for a view's row. Return their row, or None if they did nothing."""
        for trigger in self.firing("i", operation):
            row = await self._passed(trigger, operation, old, new, run)
            if row is None:
                return None
            if new is not None:
                new = row
        return old if new is None else new

    async def _passed(self, trigger: Trigger, operation: str, old: Row | None, new: Row | None, run: Run) -> Row | None:
        """Fire one trigger. Return the row to pass to the next trigger, or None if it skips the row."""
        routines, event = run.exec.session.routines, self._event(operation, old, new)
        if trigger.condition is not None and not await routines.applies(trigger, event):
            return old if new is None else new
        if self._generated and operation == UPDATE and event.new is not None:
            fields = [None if offset in self._generated else value for offset, value in enumerate(event.new)]
            event.new = Record(fields, self._types, self._names)  # generated after the triggers
        result = await routines.fire(trigger, event)
        if result is None or new is None:
            return None if result is None else old
        values = list(new)
        for offset, value in zip(self._places, result, strict=True):
            values[offset] = value
        return tuple(values)

    async def after(
        self, triggers: Sequence[Trigger], operation: str, old: Row | None, new: Row | None, xmin: int | None, run: Run
    ) -> None:
        """For a modified row, queue those of the triggers whose WHEN condition is true now. See `Event.old_xmin`."""
        routines = run.exec.session.routines
        for trigger in triggers:
            if trigger.condition is None or await routines.applies(trigger, self._event(operation, old, new, xmin)):
                transition = self._transition(operation, run) if trigger.old_table or trigger.new_table else None
                items: list[Any] = [old, new] if xmin is None else [old, new, xmin]
                run.queue(self._task(trigger, operation, transition, run), items)

    async def _fire_after(self, trigger: Trigger, event: Event, run: Run) -> None:
        if run.redefined is not None:
            current = run.redefined.parts.triggers.get(trigger.oid)
            if current is None:
                return
            trigger = current[1]
        key = (self._table.id, event.operation)
        if (trigger.old_table or trigger.new_table) and run.memo.get(key) is event.transition:
            # The transition tables are being read, so later foreign key actions count as a separate statement.
            del run.memo[key]
            run.memo.get(BEGUN, set()).discard(key)
        await run.exec.session.routines.fire(trigger, event)
