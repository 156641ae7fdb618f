"""Triggers of a table that changes: which of them fire, when, and with which rows. The session runs their functions.

    before the statement, before each row (which may change or skip it), after each row and after the statement;
    instead of changing a row of a view

An AFTER trigger waits in `run.after`; its WHEN is evaluated before it is put there. Triggers of one moment fire in the
order of their names. The changes in a statement's WITH and the actions of foreign keys belong to that statement: they
share its statement triggers and transition tables, until a trigger has read those tables.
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
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.types.values import Record

INSERT, UPDATE, DELETE, TRUNCATE = "INSERT", "UPDATE", "DELETE", "TRUNCATE"
_LETTERS: Final = {INSERT: "i", UPDATE: "u", DELETE: "d", TRUNCATE: "t"}
BEGUN: Final = "triggers"
"""In `run.memo`: the statements, as (table, operation), whose triggers have fired before it."""
FOREIGN_KEY_NAME: Final = "RI_ConstraintTrigger"
"""Foreign keys take their turn among a row's AFTER triggers under this name, as in PostgreSQL."""

Columns = frozenset[int] | None
"""The columns that an UPDATE sets; None for other operations."""


@dataclass(slots=True, eq=False)
class Transition:
    """The rows that one operation of a statement has changed in a table."""

    old: list[Record] = field(default_factory=Pile)
    new: list[Record] = field(default_factory=Pile)
    endings: int = 0
    """How often the AFTER STATEMENT triggers were queued. Only the last time counts."""
    accounts: dict[str, Account] = field(default_factory=dict)
    """The memory of `old` and of `new`. A trigger gets each as one value, so they cannot go to a file."""


@dataclass(slots=True, eq=False)
class Event:
    """Why a trigger fires."""

    operation: str
    table: Table
    schema: str
    old: Record | None = None
    new: Record | None = None
    transition: Transition | None = None


def triggers_of(table: Table, schema: str, position: Mapping[int, int]) -> Triggers | None:
    """The triggers of a table that are enabled; None for none."""
    enabled = sorted((t for t in table.triggers if t.enabled in ("O", "A")), key=lambda t: t.name)
    return Triggers(table, schema, enabled, position) if enabled else None


def has_before(table: Table, operation: str) -> bool:
    """Whether a trigger of the table may change or skip a row before the operation."""
    letter = _LETTERS[operation]
    return any(t.row and t.timing == "b" and letter in t.events and t.enabled in ("O", "A") for t in table.triggers)


class Triggers:
    """The enabled triggers of a table. `position`: where columns are in stored rows."""

    def __init__(self, table: Table, schema: str, enabled: Sequence[Trigger], position: Mapping[int, int]) -> None:
        self._table = table
        self._schema = schema
        self._enabled = enabled
        columns = [column for column in table.columns if not column.dropped and not column.hidden]
        self._places = [position[column.id] for column in columns] if position else []
        self._types = tuple(column.type_oid for column in columns)
        self._names = tuple(column.name for column in columns)
        self._generated = [place for place, column in enumerate(columns) if column.generated is not None]
        self._old_tables = "".join(t.events for t in enabled if t.old_table)
        self._new_tables = "".join(t.events for t in enabled if t.new_table)
        self.captures = bool(self._old_tables or self._new_tables)
        """Whether a trigger reads transition tables."""
        self.of_statements = not all(t.row for t in enabled)
        """Whether a trigger fires for statements."""
        self._tasks: dict[Any, Any] = {}

    def firing(self, timing: str, operation: str, columns: Columns = None, *, row: bool = True) -> list[Trigger]:
        """The triggers of one moment, in their order."""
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
        return Record([row[place] for place in self._places], self._types, self._names)

    def _event(self, operation: str, old: Row | None = None, new: Row | None = None) -> Event:
        before, after = None if old is None else self._record(old), None if new is None else self._record(new)
        return Event(operation, self._table, self._schema, before, after)

    # ---- statements ------------------------------------------------------------------------------

    async def begin(self, operation: str, run: Run, columns: Columns = None) -> None:
        """Fire the BEFORE STATEMENT triggers: once, however often the statement starts again."""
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
        """Queue the AFTER STATEMENT triggers behind those of the rows, in place of any that still wait."""
        event = self._event(operation)
        transition = event.transition = self._transition(operation, run)
        transition.endings += 1
        for trigger in self.firing("a", operation, columns, row=False):
            if await run.exec.session.routines.applies(trigger, event):
                run.queue(self._task(trigger, operation, transition, run), [transition.endings])

    def _task(self, trigger: Trigger, operation: str, transition: Transition | None, run: Run) -> Task:
        """The one task for all events of an AFTER trigger. With transition tables it belongs to one execution."""
        known = self._tasks if transition is None else run.memo
        key = (self, trigger.name, operation, transition)
        task: Task | None = known.get(key)
        if task is None:
            task = Task(self._table.id, trigger, partial(self._fire_queued, trigger, operation, transition))
            known[key] = task
        return task

    async def _fire_queued(
        self, trigger: Trigger, operation: str, transition: Transition | None, items: Sequence[Any], run: Run
    ) -> None:
        """`items`: the old row and the new one; for a statement, the number of its ending."""
        if trigger.row:
            event = self._event(operation, items[0], items[1])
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
        """Add changed rows to the transition tables that some trigger reads. Raises: 53200."""
        if _LETTERS[operation] in self._old_tables:
            self._hold(self._transition(operation, run), "old", old, run)
        if _LETTERS[operation] in self._new_tables:
            self._hold(self._transition(operation, run), "new", new, run)

    def _hold(self, transition: Transition, side: str, rows: Iterable[Row], run: Run) -> None:
        if side not in transition.accounts:
            transition.accounts[side] = run.spools.account()
        table = transition.old if side == "old" else transition.new
        left = iter(rows)
        while records := [self._record(row) for row in islice(left, ROWS)]:
            transition.accounts[side].hold(records)
            table.extend(records)
            yield_point()

    # ---- rows ------------------------------------------------------------------------------------

    async def before(
        self, operation: str, old: Row | None, new: Row | None, run: Run, columns: Columns, fits: Callable[..., bool]
    ) -> Row | None:
        """The row that is to be stored (or deleted) instead; None: neither.

        `fits(row, run)` tells whether a row belongs in this partition. Raises: 0A000.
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
        """The row that INSTEAD OF triggers return for a change of a view's row; None: they have done nothing."""
        for trigger in self.firing("i", operation):
            row = await self._passed(trigger, operation, old, new, run)
            if row is None:
                return None
            if new is not None:
                new = row
        return old if new is None else new

    async def _passed(self, trigger: Trigger, operation: str, old: Row | None, new: Row | None, run: Run) -> Row | None:
        """The row that one trigger passes on to the next; None when it skips the row."""
        routines, event = run.exec.session.routines, self._event(operation, old, new)
        if trigger.condition is not None and not await routines.applies(trigger, event):
            return old if new is None else new
        if self._generated and operation == UPDATE and event.new is not None:
            fields = [None if place in self._generated else value for place, value in enumerate(event.new)]
            event.new = Record(fields, self._types, self._names)  # they are computed after the triggers
        result = await routines.fire(trigger, event)
        if result is None or new is None:
            return None if result is None else old
        values = list(new)
        for place, value in zip(self._places, result, strict=True):
            values[place] = value
        return tuple(values)

    async def after(
        self, triggers: Sequence[Trigger], operation: str, old: Row | None, new: Row | None, run: Run
    ) -> None:
        """A row has been changed: queue those of these triggers whose WHEN holds now."""
        routines = run.exec.session.routines
        for trigger in triggers:
            if trigger.condition is None or await routines.applies(trigger, self._event(operation, old, new)):
                transition = self._transition(operation, run) if trigger.old_table or trigger.new_table else None
                run.queue(self._task(trigger, operation, transition, run), [old, new])

    async def _fire_after(self, trigger: Trigger, event: Event, run: Run) -> None:
        if run.redefined is not None:
            current = run.redefined.parts.triggers.get(trigger.oid)
            if current is None:
                return
            trigger = current[1]
        key = (self._table.id, event.operation)
        if (trigger.old_table or trigger.new_table) and run.memo.get(key) is event.transition:
            # The tables are read now, so what foreign keys change from here on is a statement of its own.
            del run.memo[key]
            run.memo.get(BEGUN, set()).discard(key)
        await run.exec.session.routines.fire(trigger, event)
