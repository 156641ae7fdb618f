"""Handles the referenced side of a foreign key: the rows that reference a deleted or changed key.

CASCADE, SET NULL and SET DEFAULT run as an UPDATE or DELETE of the referencing table, with all its triggers, even if no
row references the key. They run as that table's owner. Their AFTER triggers fire at the end of the statement that
caused them.

Source: PostgreSQL 15, src/backend/utils/adt/ri_triggers.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.sharing.replicated import REMOVING, key_lock
from shardforge.sql.execute.constraints.details import current_viewer, key_detail
from shardforge.sql.execute.constraints.foreign_keys import redefined
from shardforge.sql.execute.constraints.key_types import KeyTypes, Values
from shardforge.sql.execute.constraints.referenced_keys import ReferencedKeys
from shardforge.sql.execute.constraints.referring_rows import Found, ReferringRows
from shardforge.sql.execute.constraints.work_queue import Task
from shardforge.sql.execute.context import NO_LIMIT, Run, portions
from shardforge.sql.execute.dml.modifiers import Deleter, Updater
from shardforge.sql.execute.dml.partitions import Partition, PartitionedTarget, target_of
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.execute.dml.target import Changed
from shardforge.sql.execute.dml.triggers import DELETE, UPDATE
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan.table_changes import Referencing, TableChange
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.coordinator import LockStrength, WaitPolicy

SCANS_MAX: Final = 32
"""An unindexed referencing table is scanned once per key, for up to this many keys.

More keys are searched in a single pass, unless a trigger could observe the difference.
"""


class Lost(NamedTuple):
    """A referenced key that no longer exists, and its replacement if the row was updated."""

    values: Values
    replacement: Values | None


class Incoming:
    """One foreign key that references the modified table."""

    def __init__(self, change: TableChange, referencing: Referencing) -> None:
        self.key = key = referencing.key
        self.columns = frozenset(key.target_columns)
        self.declared_on = referencing.referenced.target.id
        """The table that the foreign key references: the modified table, or a partitioned ancestor of it."""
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
        self._on_delete, self._on_update = self._task(key.on_delete), self._task(key.on_update)

    def _task(self, action: str) -> Task:
        return Task(self._change.table.id, self.key if action == "a" else None, partial(self._work, action))

    async def _work(self, action: str, lost: Sequence[Lost], run: Run) -> None:
        current = self if run.redefined is None else self._redefined(run)
        if current is not None:
            if current._change.table.replicated:
                await current._exclude_cached_checks(run)
            await (current._refuse if action in "ar" else current._apply_action)(action, lost, run)

    async def _exclude_cached_checks(self, run: Run) -> None:
        """Wait for the transactions that have checked a foreign key without a row lock, and bar others (rule C6)."""
        session, transaction, table = run.exec.session, run.transaction, self._change.table
        locks, timeout_ms = session.instance.catalog.locks, transaction.lock_timeout_ms
        await locks.acquire(session.lock_owner, key_lock(table), REMOVING, timeout_ms=timeout_ms)
        transaction.begin_statement()  # the search must see the rows of those transactions

    def _redefined(self, run: Run) -> Incoming | None:
        """Return this foreign key as it is after the transaction's own DDL, or None if it was dropped."""
        change = redefined(self._change, run)
        for referencing in () if change is None else change.referencing:
            if change is not None and referencing.key.oid == self.key.oid:
                return Incoming(change, referencing)
        return None

    def _lost(self, change: Changed) -> Lost | None:
        """Return the referenced key that a change removes, if any."""
        assert change.old is not None, "the row was there"
        values = tuple(self._pick(change.old))
        if None in values:
            return None
        if change.new is None:
            return Lost(values, None)
        replacement = tuple(self._pick(change.new))
        # Equal values can have different representations, such as 1.0 and 1.00. CASCADE propagates such a change.
        if replacement == values and (self.key.on_update != "c" or repr(replacement) == repr(values)):
            return None
        return Lost(values, replacement)

    def runs_row_by_row(self, changes: Sequence[Changed], run: Run, *, between_triggers: bool) -> bool:
        """Whether to run the action row by row. `between_triggers` means that the table has AFTER row triggers.

        Returns False if one row has taken over another row's key, because the rows that reference that key would be
        changed twice.
        """
        order_is_visible = between_triggers or self.child.has_before(DELETE) or self.child.has_before(UPDATE)
        if not order_is_visible and len(changes) > SCANS_MAX and any(source.reads_all for source, _ in self._sources):
            return False
        lost = run.spools.of(item for item in map(self._lost, each(changes)) if item and item.replacement is not None)
        removed_keys = KeySet(run.spools)
        removed_keys.update(self._types.identity(item.values) for item in lost)
        taken = ([self._types.identity(item.replacement or ()) for item in each(batch)] for batch in portions(lost))
        return all(len(removed_keys.absent(batch)) == len(batch) for batch in taken)

    def lose(self, changes: Sequence[Changed], run: Run) -> None:
        """Queue the foreign key's action for these rows, which must be all updated or all deleted."""
        if lost := run.spools.of(filter(None, map(self._lost, each(changes)))):
            run.queue(self._on_delete if lost[0].replacement is None else self._on_update, lost)

    async def _referring(self, group: Sequence[Lost], run: Run, strength: LockStrength) -> Sequence[Found]:
        """Like `ReferringRows.locked`, across all partitions."""
        keys = Pile(item.values for item in each(group))
        found: Sequence[Found] = []
        for source, part in self._sources:
            rows = await source.locked(keys, run, strength)
            if part is None:
                return rows
            found = run.spools.extended(found, ((key_index, key, part.up(row)) for key_index, key, row in rows))
        return found

    # ---- NO ACTION and RESTRICT ------------------------------------------------------------------

    async def _refuse(self, action: str, lost: Sequence[Lost], run: Run) -> None:
        """Raise 23503 if a row references a removed key.

        NO ACTION allows the reference if another row now has that key. RESTRICT does not.
        """
        for group in run.spools.groups(lost, NO_LIMIT):
            if referring := await self._referring(group, run, LockStrength.KEY_SHARE):
                referred = key_set(key_index for key_index, _, _ in referring)
                for key_index, (values, _) in enumerate(each(group)):
                    if key_index in referred and (action == "r" or not await self._key_exists(values, run)):
                        raise self._still_referenced_error(values, run)

    async def _key_exists(self, values: Values, run: Run) -> bool:
        """Whether the referenced table has a row with this key again."""
        leaf = self._referenced.leaf(values, run.exec.session)
        if leaf is None:
            return False
        key, is_entry = leaf.key(values), not leaf.primary
        [held] = await run.transaction.lock([key], LockStrength.KEY_SHARE, WaitPolicy.FOUND, are_entries=is_entry)
        return held.value is not None

    def _still_referenced_error(self, values: Values, run: Run) -> QueryError:
        parent, child = self._change.table, self.child
        shown = current_viewer(run.eval).key(parent, self.key.target_columns, values)
        return QueryError(
            f'update or delete on table "{parent.name}" violates foreign key constraint "{self.key.name}"'
            f' on table "{child.table.name}"',
            "23503",
            detail=key_detail(shown, f'is still referenced from table "{child.table.name}"'),
            schema=child.change.schema,
            table=child.table.name,
            constraint=self.key.name,
        )

    # ---- CASCADE, SET NULL and SET DEFAULT -------------------------------------------------------

    async def _apply_action(self, action: str, lost: Sequence[Lost], run: Run) -> None:
        child, key, deleted = self.child, self.key, lost[0].replacement is None
        columns = frozenset(key.delete_columns if deleted and key.delete_columns else key.columns)
        modifier = Deleter(child) if deleted and action == "c" else Updater(child, columns)
        leaves_key = isinstance(modifier, Deleter) or child.may_move(columns)
        strength = LockStrength.UPDATE if leaves_key else child.strength_for(columns)
        if isinstance(modifier, Deleter):
            await run.exec.session.audit_use("delete", (Need("r", child.table.id, "d"),))
        else:
            await run.exec.session.audit_use("update", (Need("r", child.table.id, "w", columns),))
        with run.exec.session.routines.in_key_action(child.table.owner) if child.fires else nullcontext():
            await modifier.begin(run)
            run.transaction.writes.hidden = None  # the search must see the writes of BEFORE STATEMENT triggers
            changes: Sequence[Changed] = []
            # Collect all changes before applying any, or a row's new value could match a key in a later group.
            for group in run.spools.groups(lost, NO_LIMIT):
                group_changes = self._changes(await self._referring(group, run, strength), group, action, columns, run)
                changes = run.spools.extended(changes, group_changes)
            await modifier.many(changes, run)
            await modifier.end(run)
        # A row that keeps its value is not checked, but a default or a converted key can be the key that was removed.
        if action == "d" or (action == "c" and not deleted and self._types.respells):
            run.transaction.writes.hidden = None
            await self._refuse("a", lost, run)

    def _changes(
        self, referring: Sequence[Found], group: Sequence[Lost], action: str, columns: frozenset[int], run: Run
    ) -> Iterator[Changed]:
        """Yield the changes that delete the referencing rows, or set `columns` to the new key, NULL or the defaults."""
        if action == "c" and group[0].replacement is None:
            yield from (Changed(row_key, row, None) for _, row_key, row in referring)
            return
        position = self.child.writer.position
        offsets = [(number, position[attnum]) for number, attnum in enumerate(self.key.columns) if attnum in columns]
        for key_index, row_key, row in referring:
            values = list(row)
            new_key = self._types.assigned(group[key_index].replacement or ()) if action == "c" else None
            for number, offset in offsets:
                default = self._defaults[number] if action == "d" else None
                if new_key is not None:
                    values[offset] = new_key[number]
                else:
                    values[offset] = None if default is None else default((), run)
            yield Changed(row_key, row, tuple(values))
