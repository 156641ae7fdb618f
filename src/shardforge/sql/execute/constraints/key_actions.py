"""A foreign key from the side of the referenced table: what happens to the rows that refer to a key that is gone.

CASCADE, SET NULL and SET DEFAULT are an UPDATE or DELETE of the referring table, with all its triggers, even when no
row refers to the key. They run as that table's owner; their AFTER triggers wait for the statement that caused them.
Source: PostgreSQL 15, src/backend/utils/adt/ri_triggers.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import key_set, table_for
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.constraints.basic import shown_key
from shardforge.sql.execute.constraints.deferral import Pending
from shardforge.sql.execute.constraints.foreign_keys import redefined
from shardforge.sql.execute.constraints.key_types import KeyTypes, Values
from shardforge.sql.execute.constraints.referenced_keys import ReferencedKeys
from shardforge.sql.execute.constraints.referring_rows import ReferringRows
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.modifiers import Deleter, Updater
from shardforge.sql.execute.dml.partitions import Partition, PartitionedTarget, target_of
from shardforge.sql.execute.dml.rowwriter import picker, stored_positions
from shardforge.sql.execute.dml.target import Changed
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.table_changes import Referencing, TableChange
from shardforge.txn.coordinator import LockStrength, WaitPolicy

SCANS_MAX: Final = 32
"""A referring table without an index is read for each of so many keys. More keys are looked for in one pass."""


class Lost(NamedTuple):
    """A key that others may refer to and that is gone, and the one in its place after an update."""

    values: Values
    replacement: Values | None


class Incoming:
    """One foreign key of another table to the changed one."""

    def __init__(self, change: TableChange, referencing: Referencing) -> None:
        self.key = key = referencing.key
        self.columns = frozenset(key.target_columns)
        self.declared_on = referencing.referenced.target.id
        """The table that the key names: the changed one, or one that it is a partition of."""
        self._change = change
        position = stored_positions(change.table)
        self._pick = picker([position[attnum] for attnum in key.target_columns])
        self._referenced = ReferencedKeys(referencing.referenced)
        self.child = child = target_of(referencing.change)
        self._types = KeyTypes(child.table, key, change.table)
        self._sources: list[tuple[ReferringRows, Partition | None]] = []
        if isinstance(child, PartitionedTarget):
            for part in child.all():
                own = replace(key, columns=tuple(part.attnums[attnum] for attnum in key.columns))
                self._sources.append((ReferringRows(part.target.writer, own, change.table), part))
        else:
            self._sources.append((ReferringRows(child.writer, key, change.table), None))
        defaults = referencing.change.defaults
        self._defaults = [compile_expression(defaults[a], {}) if a in defaults else None for a in key.columns]

    def _lost(self, change: Changed) -> Lost | None:
        """The key that a change takes away."""
        assert change.old is not None, "the row was there"
        values = tuple(self._pick(change.old))
        if None in values:
            return None
        if change.new is None:
            return Lost(values, None)
        replacement = tuple(self._pick(change.new))
        # Equal values may be written differently, as 1.0 and 1.00 are; CASCADE passes that on.
        if replacement == values and (self.key.on_update != "c" or repr(replacement) == repr(values)):
            return None
        return Lost(values, replacement)

    def acts_on_each(self, changes: Sequence[Changed]) -> bool:
        """Whether the rows can be followed one by one.

        They cannot when one has taken over another's key: its referring rows would be changed twice.
        """
        if len(changes) > SCANS_MAX and any(source.reads_all for source, _ in self._sources):
            return False
        lost = Pile(item for item in map(self._lost, each(changes)) if item and item.replacement is not None)
        gone = key_set(self._types.identity(item.values) for item in lost)
        return not any(self._types.identity(item.replacement or ()) in gone for item in each(lost))

    def lose(self, changes: Sequence[Changed], run: Run) -> None:
        """Queue what the key says about the rows that refer to these, which are all updated or all deleted."""
        lost = Pile(filter(None, map(self._lost, each(changes))))
        if not lost:
            return
        action = self.key.on_delete if lost[0].replacement is None else self.key.on_update
        work = partial(self._refuse if action in "ar" else self._act, lost, action)
        run.after.append(Pending(self._change.table.id, self.key if action == "a" else None, work))

    async def _referring(self, lost: Sequence[Lost], run: Run, strength: LockStrength) -> list[tuple[Any, bytes, Row]]:
        """As `ReferringRows.locked`, of all partitions."""
        keys = Pile(item.values for item in each(lost))
        found: list[tuple[Any, bytes, Row]] = Pile()
        for source, part in self._sources:
            rows = each(await source.locked(keys, run, strength))
            found += rows if part is None else ((identity, key, part.up(row)) for identity, key, row in rows)
        return found

    # ---- NO ACTION and RESTRICT ------------------------------------------------------------------

    async def _refuse(self, lost: Sequence[Lost], action: str, run: Run) -> None:
        """No row may refer to a key that is gone. Without RESTRICT, another row may have taken the key over."""
        if run.redefined is None:
            await self._refuse_now(lost, action, run)
            return
        change = redefined(self._change, run)
        for referencing in () if change is None else change.referencing:
            if change is not None and referencing.key.oid == self.key.oid:
                await Incoming(change, referencing)._refuse_now(lost, action, run)

    async def _refuse_now(self, lost: Sequence[Lost], action: str, run: Run) -> None:
        referring = await self._referring(lost, run, LockStrength.KEY_SHARE)
        if not referring:
            return
        referred = key_set(identity for identity, _, _ in referring)
        for values, _ in each(lost):
            if self._types.identity(values) in referred and (action == "r" or not await self._present(values, run)):
                raise self._still_referenced(values, run)

    async def _present(self, values: Values, run: Run) -> bool:
        """Whether the table that is referred to has a row with this key again."""
        key = self._referenced.of(values)
        if key is None:
            return False
        [held] = await run.transaction.lock([key], LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
        return held.value is not None

    def _still_referenced(self, values: Values, run: Run) -> QueryError:
        parent, child = self._change.table, self.child
        shown = shown_key(parent, self.key.target_columns, values, run.eval.settings)
        return QueryError(
            f'update or delete on table "{parent.name}" violates foreign key constraint "{self.key.name}"'
            f' on table "{child.table.name}"',
            "23503",
            detail=f'Key {shown} is still referenced from table "{child.table.name}".',
            schema=child.change.schema,
            table=child.table.name,
            constraint=self.key.name,
        )

    # ---- CASCADE, SET NULL and SET DEFAULT -------------------------------------------------------

    async def _act(self, lost: Sequence[Lost], action: str, run: Run) -> None:
        child, key, deleted = self.child, self.key, lost[0].replacement is None
        columns = frozenset(key.delete_columns if deleted and key.delete_columns else key.columns)
        modifier = Deleter(child) if deleted and action == "c" else Updater(child, columns)
        with run.exec.session.routines.in_key_action(child.table.owner) if child.fires else nullcontext():
            await modifier.begin(run)
            run.transaction.writes.hidden = None  # the rows are found as those triggers have left them
            referring = await self._referring(lost, run, LockStrength.UPDATE)
            if isinstance(modifier, Deleter):
                await modifier.many(Pile(Changed(row_key, row, None) for _, row_key, row in each(referring)), run)
            else:
                await modifier.many(await self._updates(referring, lost, action, columns, run), run)
            await modifier.end(run)
        if action == "d":  # the default may be the very key that is gone
            run.transaction.writes.hidden = None
            await self._refuse_now(lost, "a", run)

    async def _updates(
        self,
        referring: Sequence[tuple[Any, bytes, Row]],
        lost: Sequence[Lost],
        action: str,
        columns: frozenset[int],
        run: Run,
    ) -> list[Changed]:
        """The referring rows with the new key, NULL or their defaults in `columns`."""
        position = self.child.writer.position
        places = [(number, position[attnum]) for number, attnum in enumerate(self.key.columns) if attnum in columns]
        replacements = table_for(len(lost))
        if action == "c":
            replacements.update((self._types.identity(values), new) for values, new in each(lost))
        changes: list[Changed] = Pile()
        for identity, row_key, row in each(referring):
            values = list(row)
            new_key = self._types.assigned(replacements[identity]) if action == "c" else None
            for number, place in places:
                default = self._defaults[number] if action == "d" else None
                if new_key is not None:
                    values[place] = new_key[number]
                else:
                    values[place] = None if default is None else default((), run)
            changes.append(Changed(row_key, row, tuple(values)))
        return changes
