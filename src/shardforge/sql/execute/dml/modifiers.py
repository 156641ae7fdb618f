"""Runs the steps of a row modification in PostgreSQL's order, for both statements and foreign key actions.

    BEFORE triggers -> generated columns -> policies -> constraints -> the write and its unique keys
    -> AFTER triggers are queued -> transition tables -> check options of views

A batch of rows takes each step together, unless BEFORE triggers or functions can observe the effects of earlier rows.
Rows use the layout of the statement's target table. That table's statement-level triggers fire, as do the row-level
triggers of its partitions.

Source: PostgreSQL 15, src/backend/executor/nodeModifyTable.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.constraints.row_security import RowTests
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.dml.partitions import PartitionedTarget
from shardforge.sql.execute.dml.target import Changed, Target
from shardforge.sql.execute.dml.triggers import DELETE, INSERT, UPDATE, Columns
from shardforge.txn.coordinator import LockStrength


class Tests(NamedTuple):
    """The tests that a statement applies to new rows, in addition to the table's constraints."""

    policies: RowTests | None = None
    options: RowTests | None = None
    """WITH CHECK OPTION of the views that the statement writes through."""


NO_TESTS = Tests()


def check_untouched(key: bytes, run: Run, verb: str) -> None:
    """Raise 27000 if a function or trigger of the statement has already modified this row."""
    hidden = run.transaction.writes.hidden
    if hidden and key in hidden:
        raise QueryError(
            f"tuple to be {verb} was already modified by an operation triggered by the current command",
            "27000",
            hint="Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.",
        )


def rows_before(error: DatabaseError, run: Run) -> int:
    """Return the number of rows before the one that a constraint or policy rejected, or 0 for any other error."""
    return (run.failed or 0) if error.sqlstate.startswith(("23", "42501")) else 0


class Modifier:
    """The base class for one operation (INSERT, UPDATE or DELETE) that a statement performs on a table."""

    def __init__(self, target: Target, operation: str, tests: Tests = NO_TESTS) -> None:
        self.target = target
        self.operation = operation
        self.in_turn = target.has_before(operation)
        """Whether BEFORE ROW triggers fire, so that rows must be modified one at a time."""
        self.has_statement_triggers = target.triggers is not None and target.triggers.of_statements
        self._policies, self._options = tests
        self._columns: Columns = None
        self._rules = target.rules

    async def begin(self, run: Run) -> None:
        """Fire the BEFORE STATEMENT triggers."""
        if self.target.triggers is not None:
            await self.target.triggers.begin(self.operation, run, self._columns)

    async def end(self, run: Run) -> None:
        """Queue the AFTER STATEMENT triggers."""
        if self.target.triggers is not None:
            await self.target.triggers.end(self.operation, run, self._columns)

    async def completed(self, rows: Sequence[Row], run: Run) -> list[Row]:
        """Compute generated columns and check the rows. On 42501, 23502 or 23514, `run.failed` is the row's offset."""
        rules = self._rules
        result: list[Row] = []
        step = rules.completed if self._policies is None else rules.computed
        try:
            for row in rows:
                result.append(step(row, run))  # noqa: PERF401 - the length of the list identifies the failing row
        except DatabaseError:
            run.failed = len(result)
            raise
        if self._policies is not None:
            await self._policies.check(result, run)
            for offset, row in enumerate(result):
                run.failed = offset
                rules.check(row, run)
            run.failed = None
        return result

    async def before_insert(self, row: Row, run: Run) -> Row | None:
        """Fire BEFORE INSERT triggers and return the resulting row, or None if they skip it. Can raise 23514."""
        target = self.target
        if not isinstance(target, PartitionedTarget):
            return await target.before(INSERT, None, row, run)
        partition = target.of_new_row(row, run)
        rules = partition.target.rules
        fired = await partition.target.before(INSERT, None, partition.down(row), run)
        if fired is not None and not rules.fits(fired, run):
            # The partition was chosen before the trigger ran, so the row fails its bounds. A policy error takes
            # precedence.
            fired = rules.computed(fired, run)
            if self._policies is not None:
                await self._policies.check([partition.up(fired)], run)
            rules.check(fired, run)
        return None if fired is None else partition.up(fired)


class Inserter(Modifier):
    """Inserts rows."""

    def __init__(self, target: Target, tests: Tests = NO_TESTS) -> None:
        super().__init__(target, INSERT, tests)

    async def proposed(self, rows: Sequence[Row], run: Run) -> list[Row]:
        """Return the completed rows, or [] if a trigger skips the row. If `in_turn` is set, pass a single row."""
        if self.in_turn and rows:
            [row] = rows
            fired = await self.before_insert(row, run)
            rows = [] if fired is None else [fired]
        return await self.completed(rows, run)

    async def store(self, rows: Sequence[Row], run: Run, *, numbered: bool = False) -> list[bytes]:
        """Store proposed rows and return their keys. On 23505 or 44000, `run.failed` is the row's offset."""
        try:
            keys = await self.target.insert(rows, run, numbered=numbered)
        except DatabaseError:
            if self._options is not None and run.failed:
                await self._options.check(rows[: run.failed], run)  # an earlier row's error takes precedence
            raise
        if self.target.triggers is not None:
            self.target.triggers.capture(INSERT, run, new=rows)
        if self._options is not None:
            await self._options.check(rows, run)
        return keys


class Updater(Modifier):
    """Updates locked rows. The new row of each change contains the assigned values, but no generated ones yet."""

    def __init__(self, target: Target, assigned: frozenset[int], tests: Tests = NO_TESTS) -> None:
        super().__init__(target, UPDATE, tests)
        self.assigned: frozenset[int] = frozenset()
        self.assign(assigned)
        self.may_move = True
        """Whether a row is allowed to move to another partition. False for ON CONFLICT."""
        self.captures_moves = True
        """Whether a moved row appears in the transition tables of UPDATE. MERGE records a delete and an insert."""

    def assign(self, columns: frozenset[int]) -> None:
        """Add these columns to those that the statement assigns."""
        self.assigned |= columns
        self._columns = named = self.target.affected(self.assigned).named
        self._rules = self.target.rules.of_update(named)

    @property
    def strength(self) -> LockStrength:
        """The strength with which rows are first locked.

        Usually the weaker lock is taken, and upgraded if a key changes (`key_locks`). With BEFORE triggers the final
        strength is taken at once, because after they have fired, the lock cannot be released while waiting for an
        upgrade.
        """
        return self.target.strength_for(self.assigned) if self.in_turn else LockStrength.NO_KEY_UPDATE

    async def many(self, changes: Sequence[Changed], run: Run) -> Sequence[Changed]:
        """Apply the changes, and return each with the row that was stored, or None if a trigger skipped it."""
        target = self.target
        applied: Sequence[Changed] = []
        row_by_row = self.in_turn or target.is_watched
        if row_by_row or (isinstance(target, PartitionedTarget) and target.moves_in_turn(changes, run)):
            for portion in portions(changes):
                applied = run.spools.extended(applied, [Changed(c.key, c.old, await self.one(c, run)) for c in portion])
                await run.changed()
            return applied
        for portion in portions(changes):
            if applied:
                await run.changed()
            try:
                rows = await self._replacements(portion, run)
            except DatabaseError as error:
                if not applied and (earlier := rows_before(error, run)):
                    await self.many(portion[:earlier], run)  # one of these rows may fail a later step
                raise
            made = [c if c.new is row else Changed(c.key, c.old, row) for c, row in zip(portion, rows, strict=True)]
            applied = run.spools.extended(applied, made)
        await self._write(applied, run)
        return applied

    async def one(self, change: Changed, run: Run) -> Row | None:
        """Apply one change and return the stored row, if any.

        Raises 27000 if a trigger or function modified the row.
        """
        target = self.target
        if self.in_turn:
            check_untouched(change.key, run, "updated")
            fired = await target.before(UPDATE, change.old, change.new, run, self.assigned)
            if fired is None:
                return None
            change = Changed(change.key, change.old, fired)
        if target.leaves_partition(change, run):
            check_untouched(change.key, run, "updated")
            if not self.may_move:
                raise QueryError(
                    "invalid ON UPDATE specification",
                    "0A000",
                    detail="The result tuple would appear in a different partition than the original tuple.",
                )
            if isinstance(target, PartitionedTarget):
                return await self._move(target, change, run)
        [row] = await self._replacements([change], run)
        check_untouched(change.key, run, "updated")
        await self._write([Changed(change.key, change.old, row)], run)
        return row

    async def _replacements(self, changes: Sequence[Changed], run: Run) -> list[Row]:
        rows = [change.new or () for change in changes]
        if self.target.change.within:
            for offset, row in enumerate(rows):  # an UPDATE checks the target partition's bounds first
                run.failed = offset
                self.target.rules.check_bounds(row, run)
            run.failed = None
        return await self.completed(rows, run)

    async def _write(self, changes: Sequence[Changed], run: Run) -> None:
        await self.target.update(changes, self.assigned, run)
        if self.target.triggers is not None and self.target.triggers.captures:
            old, new = (c.old or () for c in each(changes)), (c.new or () for c in each(changes))
            self.target.triggers.capture(UPDATE, run, old=old, new=new)
        if self._options is not None:
            await self._options.check(run.spools.of(change.new or () for change in changes), run)

    async def _move(self, target: PartitionedTarget, change: Changed, run: Run) -> Row | None:
        """Delete a row from its partition and insert it into another, with the row triggers of both."""
        old, triggers = change.old or (), target.triggers
        source = target.of_old_row(change, run)
        before = source.down(old)
        new = source.up(source.target.rules.computed(source.down(change.new or ()), run))
        if await source.target.before(DELETE, before, None, run) is None:
            return None
        check_untouched(change.key, run, "deleted")
        await source.target.move_out(Changed(change.key, before, None), run)
        if triggers is not None:
            triggers.capture(UPDATE if self.captures_moves else DELETE, run, old=[old])
        row = await self.before_insert(new, run)
        if row is not None:
            [row] = await self.completed([row], run)
            await target.insert([row], run)
            if triggers is not None:
                triggers.capture(UPDATE if self.captures_moves else INSERT, run, new=[row])
        moved = Changed(change.key, before, None if row is None else source.down(row))
        source.target.keys.moved(moved, source.between, run)
        if row is not None and self._options is not None:
            await self._options.check([row], run)
        return row


class Deleter(Modifier):
    """Removes locked rows."""

    def __init__(self, target: Target) -> None:
        super().__init__(target, DELETE)

    async def many(self, changes: Sequence[Changed], run: Run) -> Sequence[Changed]:
        """Delete the rows, and return the changes that no trigger skipped. Can raise 27000."""
        if not self.in_turn and not self.target.is_watched:
            await self._write(changes, run)
            return changes
        deleted: Sequence[Changed] = []
        for portion in portions(changes):
            for change in portion:
                if await self.one(change, run):
                    deleted = run.spools.extended(deleted, [change])
            await run.changed()
        return deleted

    async def one(self, change: Changed, run: Run) -> bool:
        """Delete one row, unless a trigger skips it. Can raise 27000."""
        if self.in_turn:
            check_untouched(change.key, run, "updated")  # PostgreSQL's wording before the trigger has fired
            if await self.target.before(DELETE, change.old, None, run) is None:
                return False
        check_untouched(change.key, run, "deleted")
        await self._write([change], run)
        return True

    async def _write(self, changes: Sequence[Changed], run: Run) -> None:
        await self.target.delete(changes, run)
        if self.target.triggers is not None:
            self.target.triggers.capture(DELETE, run, old=(change.old or () for change in each(changes)))
