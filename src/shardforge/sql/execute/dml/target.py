"""Locks and writes the rows of a table, for INSERT, UPDATE, DELETE, COPY and foreign key actions.

All locks of a batch are taken together, before its writes. They cover the rows to modify, new row keys, and every
unique index key that is added or removed, so that two transactions never hold the same key. Entries of other indexes
need no lock, because the row lock protects them. Neither does a new row whose key is a generated row number.

A row key that extends the PRIMARY KEY is locked for a new row only after that key's entry. So all writers of one
primary key wait at the same lock, whichever shard key they give the row.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.effects import FORCES_ROW_BY_ROW
from shardforge.sql.bind.walk import references
from shardforge.sql.catalog.descriptors import Trigger
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.execute.constraints.basic import RowRules, unique_violation
from shardforge.sql.execute.constraints.deferrable_keys import DeferrableKeys
from shardforge.sql.execute.constraints.foreign_keys import ForeignKeys
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run, portions
from shardforge.sql.execute.dml.journal import Journal
from shardforge.sql.execute.dml.key_locks import KeyChange, lock_for_removal, lock_keys
from shardforge.sql.execute.dml.rowwriter import Entry, IndexWriter, RowWriter, RowWrites
from shardforge.sql.execute.dml.triggers import DELETE, FOREIGN_KEY_NAME, INSERT, UPDATE, has_before, triggers_of
from shardforge.sql.execute.fastpath.features import (
    FOREIGN_KEYS,
    INDEXES,
    Feature,
    features_of_change,
    features_of_indexes,
    present,
)
from shardforge.sql.execute.row_finder import NOTED_MAX, finder_of
from shardforge.sql.plan.table_changes import TableChange
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.constraints.key_actions import Incoming

ORDERED_ROWS_MAX: Final = 32
"""Up to this many rows, foreign and deferrable keys are checked row by row, to report the first failing row."""


class Changed(NamedTuple):
    """A row before and after a change. `old` is None for an insertion, and `new` is None for a deletion."""

    key: bytes
    old: Row | None
    new: Row | None


class Affected(NamedTuple):
    """The columns that an update affects."""

    named: frozenset[int]
    """For UPDATE OF: the assigned columns, and the generated columns that depend on them."""
    changed: frozenset[int]
    """The columns whose values can differ afterwards. This is all columns if a trigger can modify the row."""


class _Leaving(NamedTuple):
    """The keys that an updated row loses."""

    entries: Sequence[Entry] = ()
    """Its old entries, preceded by its old row key if that changes."""
    is_referable: bool = False
    """Whether a foreign key could reference one of them."""


class _Arriving(NamedTuple):
    """The new row key of an updated row, and its new entries."""

    key: bytes
    entries: list[Entry]


class _Firing(NamedTuple):
    """The AFTER ROW triggers of some changes."""

    triggers: Sequence[Trigger] = ()
    old_xmins: Iterator[int] = iter(())
    """The xmin of each old row, in order. It is empty unless a trigger reads it."""


_NO_OLD_KEYS: Final = _Leaving()
_NO_TRIGGERS: Final = _Firing()


def _before_first_duplicate(keys: list[bytes]) -> list[bytes]:
    """Return the keys that precede the first duplicate."""
    distinct = list(dict.fromkeys(keys))
    if len(distinct) == len(keys):
        return keys
    return keys[: next((at for at, key in enumerate(distinct) if key != keys[at]), len(distinct))]


class Target:
    """A table whose rows are modified."""

    def __init__(self, change: TableChange) -> None:
        self.change = change
        self.table = change.table
        self.writer = RowWriter(change.table, change.index_expressions, change.index_predicates, change.row)
        self.finder = finder_of(change.table)
        self.rules = RowRules(change, self.writer)
        self.keys = ForeignKeys(change, self.writer)
        self.deferrable = DeferrableKeys(change, self.writer)
        self.triggers = (
            triggers_of(self.table, change.schema, self.writer.position, self.writer) if self.table.triggers else None
        )
        self.fires = self.triggers is not None
        """Whether triggers fire when the table or one of its partitions is modified."""
        self.journal = None if change.published_in is None else Journal(change.published_in, self.writer)
        self._affected: dict[frozenset[int], Affected] = {}

    @cached_property
    def is_watched(self) -> bool:
        """Whether a check, a domain or a trigger condition can observe the statement's earlier writes.

        Rows must then be written one at a time.
        """
        return bool(self.change.effects() & FORCES_ROW_BY_ROW)

    @cached_property
    def features(self) -> Feature:
        """The features of the table and its partitions, which determine the fast paths that a statement can use."""
        return features_of_change(self.change)

    # ---- inserting -------------------------------------------------------------------------------

    async def insert(self, rows: Sequence[Row], run: Run, *, numbered: bool = False) -> list[bytes]:
        """Store new, completed rows and return their keys. `numbered` means that the keys are generated row numbers.

        Raises 23505 for a duplicate key, and sets `run.failed` to the offset of the row.
        """
        run.exec.usage.of(self.table.id).inserted += len(rows)
        keys = list(map(self.writer.row_key, rows))
        new = self.writer.new_writes(rows, keys, run, numbered=numbered)
        await self.claim(new, rows, run)
        if self.journal is not None:
            self.journal.insert(keys, map(self.writer.encode, rows), run)
        run.put_all(self.table, new.writes, new.unique)
        if self.finder is not None and max(run.seen, len(keys)) <= NOTED_MAX:
            self.finder.note(keys, run.exec.hints)
        if self.has_after_work:
            await self.queue_inserted(keys, rows, run)
        return keys

    async def claim(self, new: RowWrites, rows: Iterable[Row], run: Run) -> None:
        """Lock the unique keys of new rows. `rows` is read only to report a duplicate.

        Raises 23505 for a duplicate key, and sets `run.failed` to the offset of the first such row.
        """
        if not new.unique:
            return
        new.sort_by_rows(row_keys_last=self.writer.is_extended)
        distinct = _before_first_duplicate(new.unique)
        occupied = await run.transaction.lock_new(distinct)
        at = len(distinct) if occupied is None else distinct.index(occupied)
        if at < len(new.unique):
            run.failed = new.places[at]
            raise self._duplicate_key_error(next(islice(rows, run.failed, None)), new.unique[at], run)

    def _duplicate_key_error(self, row: Row, key: bytes, run: Run) -> QueryError:
        return unique_violation(self.change, self.writer, self.index_of(row, key, run), row, run)

    def index_of(self, row: Row, key: bytes, run: Run) -> Index:
        """Return the index in which a row has an entry with this key."""
        for index in self.writer.indexes:
            if any(entry.key == key for entry in index.entries(row, run)):
                return index.index
        return identifying_index(self.table.indexes)

    # ---- changing --------------------------------------------------------------------------------

    def affected(self, assigned: frozenset[int]) -> Affected:
        """Return the columns affected by an update that sets the `assigned` columns."""
        found = self._affected.get(assigned)
        if found is None:
            change, fires = self.change, has_before(self.table, UPDATE)
            inputs = {change.row[attnum] for attnum in assigned if attnum in change.row}
            named = assigned | {a for a, value in change.generated if fires or not inputs.isdisjoint(references(value))}
            changed = frozenset(self.writer.attnums) if fires else assigned | dict(change.generated).keys()
            found = self._affected[assigned] = Affected(named, frozenset(changed))
        return found

    def strength_for(self, assigned: frozenset[int]) -> LockStrength:
        """Return the lock strength for updating these columns, before it is known whether their values change.

        A shard key that extends the PRIMARY KEY does not count. Applications assign it with all other columns, and
        would otherwise wait for every foreign key check.
        """
        named = self.affected(assigned).named
        own = [part.column_id for part in identifying_index(self.table.indexes).columns]
        keys = [own, *[one.columns for one in self.writer.indexes if one.is_referable]]
        return LockStrength.NO_KEY_UPDATE if all(map(named.isdisjoint, keys)) else LockStrength.FOR_UPDATE

    def may_move(self, assigned: frozenset[int]) -> bool:
        """Whether assigning these columns can move a row to another row key although its PRIMARY KEY stays the same."""
        return self.writer.is_extended and not self.affected(assigned).named.isdisjoint(self.writer.primary.shard_key)

    def leaves_partition(self, change: Changed, ctx: Any) -> bool:
        """Whether an updated row no longer belongs in its current partition."""
        return bool(self.change.within) and not self.rules.fits(change.new or (), ctx)

    def indexes_of_update(self, assigned: frozenset[int]) -> list[IndexWriter]:
        """Return the indexes whose entries an update of these columns can change, if the row key stays the same."""
        return self._affected_indexes(self.affected(assigned).changed, moves=False)

    def features_of_update(self, assigned: frozenset[int]) -> Feature:
        """Return `features` without the indexes and foreign keys that an update of these columns cannot affect."""
        changed, change = self.affected(assigned).changed, self.change
        keys = present(
            (FOREIGN_KEYS, any(changed.intersection(one.key.columns) for one in change.references)),
            (Feature.REFERENCED, any(changed.intersection(one.key.target_columns) for one in change.referencing)),
            (Feature.NEW_ROW_KEY, self._changes_row_key(changed)),
        )
        indexes = features_of_indexes(one.index for one in self.indexes_of_update(assigned))
        return self.features & ~(FOREIGN_KEYS | Feature.REFERENCED | INDEXES) | keys | indexes

    def keeps_keys(self, old: Row, new: Row, assigned: frozenset[int], ctx: Any) -> bool:
        """Whether an update of these columns leaves a row's key and unique entries unchanged."""
        attnums = self.affected(assigned).changed
        if self._changes_row_key(attnums) and self.writer.row_key(old) != self.writer.row_key(new):
            return False
        for index in self._affected_indexes(attnums, moves=False):
            if index.index.unique and any(index.changed_entries(old, new, ctx)):
                return False
        return True

    def _changes_row_key(self, attnums: frozenset[int]) -> bool:
        """Whether changing these columns can change the row key."""
        primary = self.writer.primary
        return not attnums.isdisjoint(self.writer.key_columns) or not attnums.isdisjoint(primary.shard_key)

    def _affected_indexes(self, attnums: frozenset[int], *, moves: bool) -> list[IndexWriter]:
        """Return the indexes whose entries can change with these columns."""
        return [index for index in self.writer.indexes if moves or not attnums.isdisjoint(index.columns)]

    async def update(self, changes: Sequence[Changed], assigned: frozenset[int], run: Run) -> None:
        """Replace locked rows with completed new versions, in which the `assigned` columns were set.

        Rows whose keys change get a stronger lock, because other rows can reference those keys. Can raise 23505 or
        Restart.
        """
        self._check_identity("update")
        affected = self.affected(assigned)
        attnums = self._replaced(changes[0]) if self.fires and len(changes) == 1 else affected.changed
        moves = self._changes_row_key(attnums)
        touched = self._affected_indexes(attnums, moves=moves)
        firing = self._firing(UPDATE, changes, run, affected)
        if not moves and not touched:
            if self.journal is not None:
                await self.journal.update(changes, touched, run)
            if len(changes) <= BATCH_ROWS:
                self._overwrite(changes, run)
            else:
                for portion in portions(changes):
                    self._overwrite(portion, run)
                    await run.changed()
        else:
            await self._update_with_keys(changes, touched, run)
        run.exec.usage.of(self.table.id).updated += len(changes)
        if self.has_after_work:
            await self._queue_after(UPDATE, changes, run, firing, affected)

    def _check_identity(self, action: str) -> None:
        """Raise the error for a published table that lacks the replica identity that this action needs.

        This catches tables reached by a foreign key action. The planner checks the statement's own target.
        """
        if action in self.change.refusals:
            raise self.change.refusals[action].error()

    def _replaced(self, change: Changed) -> frozenset[int]:
        """Return the columns whose values may have changed. Triggers can change any column, but rarely change many."""
        columns = zip(self.writer.attnums, change.old or (), change.new or (), strict=True)
        return frozenset([attnum for attnum, old, new in columns if old is not new])

    def _overwrite(self, changes: Sequence[Changed], run: Run) -> None:
        """Write rows whose row key and index entries are unchanged."""
        encode = self.writer.encode
        run.put_rows(self.table, ((change.key, encode(change.new or ())) for change in changes))

    async def _update_with_keys(self, changes: Sequence[Changed], touched: Sequence[IndexWriter], run: Run) -> None:
        """Write rows whose key or index entries can change. All old keys are deleted before any new key is written."""
        if len(changes) <= BATCH_ROWS:  # one round trip locks the old keys and the new ones
            leaving, arriving = await self._key_differences(changes, touched, run)
            await self._lock(changes, leaving, arriving, run)
            if self.journal is not None:  # after locking, because a statement that has written cannot be retried
                await self.journal.update(changes, touched, run)
            await self._delete_old_keys(leaving, run)
            await self._write_new_keys(changes, arriving, run)
            return
        if self.journal is not None:
            await self.journal.update(changes, touched, run)
        pending_arrivals: Sequence[_Arriving] = []
        for batch in portions(changes, BATCH_ROWS):
            leaving, arriving = await self._key_differences(batch, touched, run)
            await self._lock(batch, leaving, [_Arriving(change.key, []) for change in batch], run)
            await self._delete_old_keys(leaving, run)
            pending_arrivals = run.spools.extended(pending_arrivals, arriving)
        for arrivals, batch in zip(portions(pending_arrivals, BATCH_ROWS), portions(changes, BATCH_ROWS), strict=True):
            await self._lock(batch, [_NO_OLD_KEYS] * len(batch), arrivals, run)
            await self._write_new_keys(batch, arrivals, run)

    async def _key_differences(
        self, changes: Sequence[Changed], touched: Sequence[IndexWriter], run: Run
    ) -> tuple[list[_Leaving], list[_Arriving]]:
        leaving: list[_Leaving] = []
        arriving: list[_Arriving] = []
        for key, old, new in each(changes):
            assert old is not None, "an update has both rows"
            assert new is not None, "an update has both rows"
            new_key = self.writer.row_key(new)
            is_referable = new_key != key
            removed = [Entry(key, unique=True)] if new_key != key else []
            added: list[Entry] = []
            for index in touched:
                if new_key == key:
                    before, after = index.changed_entries(old, new, run)
                else:
                    before, after = index.old_entries(old, run), index.entries(new, run)
                if before:
                    is_referable = is_referable or (index.is_referable and index.leaving(before[0]).unique)
                    own = await self._own_entries(before, key, run) if index.shares_keys else before
                    removed += map(index.leaving, own)
                added += after
            leaving.append(_Leaving(removed, is_referable) if removed else _NO_OLD_KEYS)
            arriving.append(_Arriving(new_key, added))
        return leaving, arriving

    async def _own_entries(self, entries: Sequence[Entry], row_key: bytes, run: Run) -> Sequence[Entry]:
        """Return a row's entries in a unique index that is being built, excluding those that belong to another row."""
        unique = [entry.key for entry in entries if entry.unique]
        held = await run.transaction.lock(unique, LockStrength.UPDATE, WaitPolicy.LEAVING)
        others = {lock.key for lock in held if lock.value not in (None, row_key)}
        return [entry for entry in entries if entry.key not in others]

    async def _lock(
        self, changes: Sequence[Changed], leaving: Sequence[_Leaving], arriving: Sequence[_Arriving], run: Run
    ) -> None:
        """Lock the unique keys that the updates remove and add. One row can take a key that another row gives up.

        Can raise 23505 or Restart.
        """
        freed = {entry.key for old_keys in each(leaving) for entry in old_keys.entries if entry.unique}
        key_changes: list[KeyChange] = []
        owners: dict[bytes, Row] = {}
        repeated: tuple[Row, bytes] | None = None
        for change, old_keys, (row_key, added) in zip(each(changes), leaving, arriving, strict=True):
            old = [change.key] if old_keys.is_referable else []
            if freed:
                old += [entry.key for entry in old_keys.entries if entry.unique and entry.key != change.key]
            new: list[bytes] = []
            own = [] if row_key == change.key else [Entry(row_key, unique=True)]
            for key, is_unique in added + own if self.writer.is_extended else own + added:
                if not is_unique:
                    continue
                if key in owners:
                    repeated = change.new or (), key
                    break
                owners[key] = change.new or ()
                if key not in freed:
                    new.append(key)
            if old or new:
                key_changes.append(KeyChange(change.key, old, new))
            if repeated is not None:
                break
        if key_changes and (occupied := await lock_keys(key_changes, run)) is not None:
            raise self._duplicate_key_error(owners[occupied], occupied, run)
        if repeated is not None:
            raise self._duplicate_key_error(*repeated, run)

    async def _delete_old_keys(self, leaving: Sequence[_Leaving], run: Run) -> None:
        removed: list[Entry] = Pile(entry for old_keys in each(leaving) for entry in old_keys.entries)
        for batch in portions(removed):
            run.put_all(
                self.table, [(entry.key, None) for entry in batch], [entry.key for entry in batch if entry.unique]
            )
            await run.changed()

    async def _write_new_keys(self, changes: Sequence[Changed], arriving: Sequence[_Arriving], run: Run) -> None:
        """Write the new rows, and their new entries."""
        if self.finder is not None and max(run.seen, len(arriving)) <= NOTED_MAX:
            self.finder.note([key for key, _ in arriving], run.exec.hints)
        added: list[tuple[Entry, bytes]] = Pile((entry, key) for key, entries in each(arriving) for entry in entries)
        for some in portions(added):
            run.put_all(
                self.table, [(entry.key, key) for entry, key in some], [entry.key for entry, _ in some if entry.unique]
            )
            await run.changed()
        encode = self.writer.encode
        for portion, arrivals in zip(portions(changes), portions(arriving), strict=True):
            rows = zip(portion, arrivals, strict=True)
            run.put_rows(self.table, ((key, encode(change.new or ())) for change, (key, _) in rows))
            await run.changed()

    # ---- deleting --------------------------------------------------------------------------------

    @property
    def indexed_columns(self) -> frozenset[int]:
        """The columns from which the keys of a row's index entries are built."""
        writer = self.writer
        own = [*writer.key_columns, *writer.primary.shard_key] if writer.indexes else []
        return frozenset(own).union(*[(*index.columns, *index.space.shard_key) for index in writer.indexes])

    async def delete(self, changes: Sequence[Changed], run: Run) -> None:
        """Remove locked rows."""
        firing = self._firing(DELETE, changes, run)
        await self._remove(changes, run)
        if self.has_after_work:
            await self._queue_after(DELETE, changes, run, firing)

    async def move_out(self, change: Changed, run: Run) -> None:
        """Delete a row that moves to another partition. Only foreign keys to this partition itself see a deletion."""
        await lock_for_removal([change.key], run)
        firing = self._firing(DELETE, [change], run)
        await self._remove([change], run)
        own = [incoming for incoming in self.keys.incoming if incoming.declared_on == self.table.id]
        await self._queue(DELETE, [change], run, own, firing, alone=False)

    async def _remove(self, changes: Sequence[Changed], run: Run) -> None:
        self._check_identity("delete")
        run.exec.usage.of(self.table.id).deleted += len(changes)
        for portion in portions(changes):
            removals, rows = RowWrites([]), [change.old or () for change in portion]
            removals.writes += [(change.key, None) for change in portion]
            for index in self.writer.indexes:
                if not index.shares_keys:
                    index.add_removals(rows, run, removals)
                    continue
                for change, row in zip(portion, rows, strict=True):
                    for entry in await self._own_entries(index.old_entries(row, run), change.key, run):
                        removals.add(entry, None)
            if removals.unique:
                await run.transaction.lock(removals.unique, LockStrength.UPDATE, WaitPolicy.LEAVING)
            if self.journal is not None:
                self.journal.delete(portion, run)
            run.put_all(self.table, removals.writes, [change.key for change in portion] + removals.unique)
            await run.changed()

    # ---- triggers and foreign keys -----------------------------------------------------------------

    def has_before(self, operation: str) -> bool:
        """Whether a BEFORE ROW trigger can modify or skip a row in this operation."""
        return has_before(self.table, operation)

    async def before(
        self, operation: str, old: Row | None, new: Row | None, run: Run, assigned: frozenset[int] = frozenset()
    ) -> Row | None:
        """Fire the BEFORE ROW triggers. Return the row to store or delete, or None if they skip it."""
        if self.triggers is None:
            return old if new is None else new
        columns = self.affected(assigned).named if operation == UPDATE else None
        return await self.triggers.before(operation, old, new, run, columns, self.rules.fits)

    @property
    def has_after_work(self) -> bool:
        """Whether a modification can queue work for the end of the statement."""
        return self.keys.any or self.deferrable.any or self.triggers is not None

    async def queue_inserted(self, keys: Sequence[bytes], rows: Sequence[Row], run: Run) -> None:
        """Queue the checks and AFTER triggers for new rows."""
        changes = [Changed(key, None, row) for key, row in zip(keys, rows, strict=True)]
        await self._queue_after(INSERT, changes, run, self._firing(INSERT, changes, run))

    async def _queue_after(
        self, operation: str, changes: Sequence[Changed], run: Run, firing: _Firing, affected: Affected | None = None
    ) -> None:
        """Queue the checks, foreign key actions and AFTER triggers for written rows.

        They are queued row by row if triggers can observe the order, and otherwise as one batch.
        """
        triggers = firing.triggers
        if not (triggers or self.keys.any or self.deferrable.any):
            return
        incoming = [] if operation == INSERT else self.keys.affected(None if affected is None else affected.changed)
        order_matters = self.deferrable.any and self.keys.any and len(changes) <= ORDERED_ROWS_MAX
        if len(changes) == 1 or not (triggers or order_matters or any(one.child.fires for one in incoming)):
            await self._queue(operation, changes, run, incoming, firing, alone=bool(triggers))
            return
        per_row_keys = [one for one in incoming if one.runs_row_by_row(changes, run, between_triggers=bool(triggers))]
        for one in incoming:
            if one not in per_row_keys:
                one.lose(changes, run)
        for change in each(changes):
            await self._queue(operation, [change], run, per_row_keys, firing, alone=bool(triggers) or order_matters)

    def _firing(
        self, operation: str, changes: Sequence[Changed], run: Run, affected: Affected | None = None
    ) -> _Firing:
        """Find the AFTER ROW triggers for locked rows. Call it before they change, which loses their xmin."""
        if self.triggers is None:
            return _NO_TRIGGERS
        columns = None if affected is None else affected.named
        key = (self.triggers, operation, columns)
        known: tuple[_Firing, bool] | None = run.memo.get(key)  # a statement may call this for each row
        if known is None:
            triggers = self.triggers.firing("a", operation, columns)
            needs_xmins = operation != INSERT and any(map(run.exec.session.routines.reads_old_xmin, triggers))
            known = run.memo[key] = _Firing(triggers), needs_xmins
        firing, needs_xmins = known
        if not needs_xmins:
            return firing
        xmins: Sequence[int] = []
        for portion in portions(changes):
            found = run.eval.session.numbers.xmins_to_replace(self.table, [change.key for change in portion])
            xmins = run.spools.extended(xmins, found)
        return _Firing(firing.triggers, iter(xmins))

    async def _queue(
        self,
        operation: str,
        changes: Sequence[Changed],
        run: Run,
        incoming: Sequence[Incoming],
        firing: _Firing,
        *,
        alone: bool,
    ) -> None:
        """Queue the work for some rows, or for a single row if triggers fire. See `WorkQueue.add` for `alone`."""
        triggers, xmin = firing.triggers, next(firing.old_xmins, None)
        if triggers and triggers[0].name < FOREIGN_KEY_NAME:
            early = [t for t in triggers if t.name < FOREIGN_KEY_NAME]
            await self._queue_triggers(early, operation, changes, xmin, run)
        for one in incoming:
            one.lose(changes, run)
        if operation != DELETE:
            self.keys.expect(changes, run, alone=alone)
        if self.deferrable.any:
            self.deferrable.changed(changes, run, alone=alone)
        if triggers:
            late = [t for t in triggers if t.name >= FOREIGN_KEY_NAME]
            await self._queue_triggers(late, operation, changes, xmin, run)

    async def _queue_triggers(
        self, triggers: Sequence[Trigger], operation: str, changes: Sequence[Changed], xmin: int | None, run: Run
    ) -> None:
        if triggers and self.triggers is not None:
            for _, old, new in changes:
                await self.triggers.after(triggers, operation, old, new, xmin, run)
