"""Triggers of a table that changes: which of them fire, when, and with which rows. The session runs their functions.

    before the statement, before each row (which may change or skip it), after each row and after the statement;
    instead of changing a row of a view

What fires afterwards waits in `run.after`, behind the foreign keys. Triggers of one moment fire in the order of their
names. Source: PostgreSQL 15, src/backend/commands/trigger.c.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from shardforge.chunks import Pile
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.deferral import DeferredCheck
from shardforge.sql.types.values import Record
from shardforge.turns import each

if TYPE_CHECKING:
    from shardforge.sql.execute.target import Changed

INSERT, UPDATE, DELETE, TRUNCATE = "INSERT", "UPDATE", "DELETE", "TRUNCATE"
_LETTERS: Final = {INSERT: "i", UPDATE: "u", DELETE: "d", TRUNCATE: "t"}
BEGUN: Final = "triggers"
"""In `run.memo`: the statements, as (table, operation), whose triggers have fired before it."""
END: Final = "after the statement"


@dataclass(slots=True, eq=False)
class Event:
    """Why a trigger fires. `rows` are all that the statement has changed, for transition tables."""

    operation: str
    table: Table
    schema: str
    old: Record | None = None
    new: Record | None = None
    rows: Sequence[tuple[Record | None, Record | None]] = ()


@dataclass(slots=True, eq=False)
class _Changes:
    """What a statement has changed so far, for the triggers that fire after it."""

    rows: list[tuple[Record | None, Record | None]] = field(default_factory=Pile)
    told: int = 0
    """Rows whose triggers have fired."""


def triggers_of(table: Table, schema: str, position: Mapping[int, int]) -> Triggers | None:
    """The triggers of a table that are enabled; None for none."""
    enabled = sorted((t for t in table.triggers if t.enabled in ("O", "A")), key=lambda t: t.name)
    return Triggers(table, schema, enabled, position) if enabled else None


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
        self._transitions = any(t.old_table or t.new_table for t in enabled)

    def _firing(self, timing: str, operation: str, *, row: bool, columns: frozenset[int] | None) -> list[Trigger]:
        letter = _LETTERS[operation]
        return [
            t
            for t in self._enabled
            if t.timing == timing
            and t.row is row
            and letter in t.events
            and (not t.columns or columns is None or operation != UPDATE or not columns.isdisjoint(t.columns))
        ]

    def has_before(self, operation: str) -> bool:
        """Whether a row may be changed or skipped before the operation."""
        return bool(self._firing("b", operation, row=True, columns=None))

    def _record(self, row: Row | None) -> Record | None:
        return None if row is None else Record([row[place] for place in self._places], self._types, self._names)

    # ---- statements ------------------------------------------------------------------------------

    async def begin(self, run: Run, *operations: tuple[str, frozenset[int] | None]) -> None:
        """A statement of these operations begins, each with the columns that it sets. However often the statement
        starts again, what fires before it does so once."""
        begun: set[tuple[int, str]] = run.memo.setdefault(BEGUN, set())
        for operation, columns in operations:
            if (self._table.id, operation) not in begun:
                begun.add((self._table.id, operation))
                for trigger in self._firing("b", operation, row=False, columns=columns):
                    await self._fire(trigger, Event(operation, self._table, self._schema), run)
        for operation, columns in reversed(operations):
            last = self._firing("a", operation, row=False, columns=columns)
            ending = (END, self._table.id, operation)
            if last and ending not in run.memo:
                run.memo[ending] = True
                run.after.append(self._ending(operation, last))

    def _ending(self, operation: str, last: Sequence[Trigger]) -> DeferredCheck:
        async def end(run: Run) -> None:
            run.after.append(tell)  # behind what the rows bring about

        async def tell(run: Run) -> None:
            changes: _Changes = run.memo.get((self._table.id, operation)) or _Changes()
            for trigger in last:
                await self._fire(trigger, Event(operation, self._table, self._schema, rows=changes.rows), run)

        return end

    # ---- rows ------------------------------------------------------------------------------------

    async def before(
        self, operation: str, old: Row | None, new: Row | None, run: Run, columns: frozenset[int] | None = None
    ) -> Row | None:
        """The row that is to be stored (or deleted) instead; None: neither."""
        return await self._passed("b", operation, old, new, run, columns)

    async def instead(self, operation: str, old: Row | None, new: Row | None, run: Run) -> Row | None:
        """What INSTEAD OF triggers make of a change of a view's row; None: they have done nothing."""
        return await self._passed("i", operation, old, new, run, None)

    async def _passed(
        self, timing: str, operation: str, old: Row | None, new: Row | None, run: Run, columns: frozenset[int] | None
    ) -> Row | None:
        """The row that has passed from one trigger to the next; None when one of them has kept it."""
        before = self._record(old)
        for trigger in self._firing(timing, operation, row=True, columns=columns):
            event = Event(operation, self._table, self._schema, before, self._record(new))
            result = await self._fire(trigger, event, run)
            if result is None:
                return None
            if new is not None:
                values = list(new)
                for place, value in zip(self._places, result, strict=True):
                    values[place] = value
                new = tuple(values)
        return old if new is None else new

    def after(
        self, operation: str, changes: Sequence[Changed], run: Run, columns: frozenset[int] | None = None
    ) -> None:
        """Rows have been changed: their triggers fire when the statement has made all its changes."""
        firing = self._firing("a", operation, row=True, columns=columns)
        if not firing and not self._transitions:
            return
        key = (self._table.id, operation)
        kept: _Changes | None = run.memo.get(key)
        if kept is None:
            kept = run.memo[key] = _Changes()
        if firing and kept.told == len(kept.rows):

            async def tell(later: Run) -> None:
                await self._tell(operation, firing, kept, later)

            run.after.append(tell)
        kept.rows += ((self._record(change.old), self._record(change.new)) for change in each(changes))

    async def _tell(self, operation: str, firing: Sequence[Trigger], kept: _Changes, run: Run) -> None:
        deferral = run.exec.deferral
        untold, kept.told = range(kept.told, len(kept.rows)), len(kept.rows)
        for number in each(untold):
            old, new = kept.rows[number]
            for trigger in firing:
                event = Event(operation, self._table, self._schema, old, new, kept.rows)
                if deferral.deferred(trigger):
                    deferral.defer(trigger, self._later(trigger, event))
                else:
                    await self._fire(trigger, event, run)

    def _later(self, trigger: Trigger, event: Event) -> DeferredCheck:
        async def fire(run: Run) -> None:
            await self._fire(trigger, event, run)

        return fire

    async def _fire(self, trigger: Trigger, event: Event, run: Run) -> Record | None:
        result: Record | None = await run.exec.session.routines.fire(trigger, event)
        return result
