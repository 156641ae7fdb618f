"""Checks the foreign keys of a modified table at the end of the statement or transaction.

The check of a referencing row takes a KEY SHARE lock on the referenced row. That lock blocks deletion of the row and
changes to its key, so the result holds until commit. `key_actions` handles the referenced side.

If the referenced table has an extended row key, the check first tries to lock the row under a guessed key
(`row_finder`). It never waits for a guess. A row that is missing there, or is held by a transaction that may move it,
is locked through the global index.

A row of a replicated table needs no lock if this process has cached it. The table's key lock then protects it instead.

Source: PostgreSQL 15, src/backend/utils/adt/ri_triggers.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.ids import INFINITY
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, parts
from shardforge.shard.calls.locks import Wish
from shardforge.sql.catalog.sharing.replicated import CHECKING, key_lock
from shardforge.sql.execute.constraints.details import current_viewer, key_detail
from shardforge.sql.execute.constraints.key_types import KeyTypes, Values
from shardforge.sql.execute.constraints.referenced_keys import ReferencedKeys
from shardforge.sql.execute.constraints.work_queue import Task
from shardforge.sql.execute.context import ExecContext, Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.execute.row_finder import NOTED_MAX, Tenants
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.joins.tenants import shares_tenants
from shardforge.sql.plan.table_changes import Referenced, TableChange
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.bulk.loaded import UNREAD
from shardforge.txn.coordinator import LockStrength, WaitPolicy
from shardforge.txn.statement_locks import REFERENCED_ENTRY, REFERENCED_MAX, REFERENCED_ROW, is_kept, share_leading
from shardforge.txn.writes import LOCKS_MIN

if TYPE_CHECKING:
    from shardforge.sql.execute.constraints.key_actions import Incoming
    from shardforge.sql.execute.dml.target import Changed

Referring = tuple[Any, ...]
"""A row's foreign key values, followed by its row key."""
Wanted = Mapping[Values, list[bytes]]
"""The row keys of the referencing rows, by foreign key values."""
PRESENT_MAX: Final = limits.declare(__name__, "PRESENT_MAX", 50_000, small=2)
"""A check caches up to this many values that it has found, because many rows reference the same ones."""


class _Parent(NamedTuple):
    """The foreign key values of a row, and their key in the referenced index of the table or partition `keys`."""

    values: Values
    keys: ReferencedKeys
    key: bytes


def redefined(change: TableChange, run: Run) -> TableChange | None:
    """Replan a table for queued work after the transaction's own DDL. Returns None if it was dropped."""
    assert run.redefined is not None, "the transaction has changed the catalog"
    planner: ChangePlanner = run.memo.setdefault((ChangePlanner, run.ddl_count), ChangePlanner(run.redefined))
    table = run.redefined.table_by_id(change.table.id)
    return None if table is None else planner.of_table(table)


class ForeignKeys:
    """All foreign keys from and to a modified table."""

    def __init__(self, change: TableChange, writer: RowWriter) -> None:
        self._change = change
        self._references = [_Reference(change, referenced, writer) for referenced in change.references]
        self._checks = [(reference, reference.task()) for reference in self._references]
        self._incoming: list[Incoming] | None = None
        self.any = bool(change.references or change.referencing)

    @property
    def incoming(self) -> list[Incoming]:
        """The foreign keys that reference this table. They are compiled lazily, because references can be cyclic."""
        if self._incoming is None:
            from shardforge.sql.execute.constraints.key_actions import Incoming  # circular import

            self._incoming = [Incoming(self._change, referencing) for referencing in self._change.referencing]
        return self._incoming

    def affected(self, columns: frozenset[int] | None) -> list[Incoming]:
        """Return the incoming keys affected by an update of these columns, or by a deletion if `columns` is None."""
        if columns is None:
            return self.incoming
        if all(columns.isdisjoint(one.key.target_columns) for one in self._change.referencing):
            return []
        return [incoming for incoming in self.incoming if not columns.isdisjoint(incoming.columns)]

    def expect(self, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Queue checks that inserted or updated rows reference existing rows. See `WorkQueue.add` for `alone`."""
        for reference, task in self._checks:
            reference.expect(task, changes, run, alone=alone)

    def referenced(self, rows: Sequence[Row], context: ExecContext) -> Iterator[tuple[bytes, Wish]]:
        """Yield (key, lock request) for each row that the checks of these new rows will lock at the end of the
        statement.
        """
        for reference in self._references:
            if not context.deferral.deferred(reference.key):
                yield from reference.keys_of_rows(rows, context)

    def moved(self, change: Changed, between: Collection[int], run: Run) -> None:
        """Handle a row that moved to another partition. For foreign keys to ancestor tables, this is an update.

        `between` lists the partitioned tables below the statement's target. Raises 0A000 if a foreign key references
        one of them.
        """
        for incoming in self.incoming:
            if incoming.declared_on in between and change.new is not None:
                raise QueryError(
                    "cannot move tuple across partitions when a non-root ancestor of the source partition is directly"
                    " referenced in a foreign key",
                    "0A000",
                )
            if incoming.declared_on != self._change.table.id:
                incoming.lose([change], run)


class _Reference:
    """One foreign key of the modified table."""

    def __init__(self, change: TableChange, referenced: Referenced, writer: RowWriter) -> None:
        self.key = referenced.key
        self._change = change
        self._writer = writer
        self._pick = picker([writer.position[attnum] for attnum in self.key.columns])
        self._target = referenced.target
        self._keys = ReferencedKeys(referenced)
        self._to_target = KeyTypes(change.table, self.key, referenced.target).to_target
        is_colocated = self._keys.finder is not None and shares_tenants(change.table, referenced.target)
        self._tenants = Tenants(change.table) if is_colocated else None
        """Set if a row's own tenant is a useful guess for the tenant of the row that it references."""

    def task(self) -> Task:
        """Return a new task for this key's checks. The caller stores it, to avoid a reference cycle here."""
        return Task(self._change.table.id, self.key, self._check, self._first_keys)

    def keys_of_rows(self, rows: Sequence[Row], context: ExecContext) -> Iterator[tuple[bytes, Wish]]:
        """Yield the keys that the rows reference."""
        tenants, shard_key = self._tenants, self._writer.primary.shard_key
        offsets = [self._writer.position[attnum] for attnum in shard_key]
        for values, row in each({tuple(self._pick(row)): row for row in each(rows)}.items()):
            tenant = b"" if tenants is None else tenants.of_values([row[offset] for offset in offsets])
            yield from self._lock_request(values, tenant, context)

    def _first_keys(self, due: Sequence[Referring], context: ExecContext) -> Iterator[tuple[bytes, Wish]]:
        for values, row_key in each({item[:-1]: item[-1] for item in each(due[:REFERENCED_MAX])}.items()):
            yield from self._lock_request(values, self._tenant_of(row_key), context)

    def _lock_request(self, values: Values, tenant: bytes, context: ExecContext) -> Iterator[tuple[bytes, Wish]]:
        if (parent := self._parent(values, context)) is not None and not self._is_cached(parent, context):
            if (guess := self._guess(parent, tenant, context)) is not None:
                yield guess, REFERENCED_ROW
            else:
                yield parent.key, REFERENCED_ROW if parent.keys.primary else REFERENCED_ENTRY

    def _parent(self, values: Values, context: ExecContext) -> _Parent | None:
        """Locate the referenced row. Returns None if no row can have these values."""
        if None in values:
            return None
        converted = self._to_target(values)
        keys = self._keys.leaf(converted, context.session)
        return None if keys is None else _Parent(values, keys, keys.key(converted))

    def _is_cached(self, parent: _Parent, context: ExecContext) -> bool:
        """Whether the cache shows that the referenced row exists, and no other transaction is removing keys."""
        transaction, session = context.transaction, context.session
        if not self._target.replicated or transaction is None or transaction.has_changed(parent.key):
            return False
        if session.instance.catalog.locks.would_wait(session.lock_owner, key_lock(self._target), CHECKING):
            return False
        entry = context.coordinator.replicated.try_entry(parent.key, INFINITY)
        return entry is not None and entry[1] is not None

    def _try_keep_cached(self, parent: _Parent, context: ExecContext) -> bool:
        """Keep a cached row from being removed until the transaction ends, without a message (rule C5).

        Nothing may yield between reading the cache and taking the lock, or a whole removal could pass in between.
        """
        if not self._is_cached(parent, context):
            return False
        session = context.session
        return session.instance.catalog.locks.try_acquire(session.lock_owner, key_lock(self._target), CHECKING)

    def _tenant_of(self, row_key: bytes) -> bytes:
        return b"" if self._tenants is None else self._tenants.of_key(row_key)

    def _guess(self, parent: _Parent, tenant: bytes, context: ExecContext) -> bytes | None:
        """Return the probable key of a referenced row with an extended key, unless that key has just had no row."""
        finder, transaction = parent.keys.finder, context.transaction
        if finder is None:
            return None
        guess = finder.guess(parent.keys.indexed(self._to_target(parent.values)), context.hints, tenant)
        return None if transaction is not None and guess == transaction.row_locks.last_missing else guess

    def expect(self, task: Task, changes: Sequence[Changed], run: Run, *, alone: bool) -> None:
        """Queue a check for the rows that are new or whose foreign key values have changed."""
        deferred = run.exec.deferral.deferred(self.key)
        due = run.spools.of(self._rows_to_check(changes, run, deferred=deferred))
        run.queue(task, due, alone=alone or deferred)

    def _rows_to_check(self, changes: Sequence[Changed], run: Run, *, deferred: bool) -> Iterator[Referring]:
        for key, old, new in each(changes):
            assert new is not None, "the row is there"
            values = tuple(self._pick(new))
            if None in values and not (self.key.match_full and any(value is not None for value in values)):
                continue
            if old is None:
                yield (*values, key)
            elif tuple(self._pick(old)) != values:
                yield (*values, self._writer.row_key(new))
            elif (deferred or self._may_be_pending(run)) and (new_key := self._writer.row_key(new)) != key:
                yield (*values, new_key)  # a pending check would look for the row under its old key

    def _may_be_pending(self, run: Run) -> bool:
        """Whether a check can be pending from an unfinished statement that modified the same row earlier."""
        return self.key.validated and (run.in_after_work or run.transaction.writes.is_nested)

    async def _check(self, due: Sequence[Referring], run: Run) -> None:
        if run.redefined is None:
            await self._check_now(due, run)
            return
        change = redefined(self._change, run)
        for referenced in () if change is None else change.references:
            if change is not None and referenced.key.oid == self.key.oid:
                current = _Reference(change, referenced, RowWriter(change.table, change.index_expressions))
                await current._check_now(due, run)

    async def _check_now(self, due: Sequence[Referring], run: Run) -> None:
        """Lock the referenced rows. Raises 23503 if one is missing."""
        if len(due) == 1 and self._try_lock(due[0][:-1], run):
            return
        present: set[Values] = set()
        for batch in portions(due, REFERENCED_MAX):
            row_keys_by_value: dict[Values, list[bytes]] = {}
            for item in each(batch):
                if (values := item[:-1]) not in present:
                    row_keys_by_value.setdefault(values, []).append(item[-1])
            if len(present) > PRESENT_MAX:
                present.clear()
            present.update(await self._lock(row_keys_by_value, run))

    async def _lock(self, wanted: Wanted, run: Run) -> Collection[Values]:
        """Like `_check_now`, for one batch. Returns the values whose rows were locked."""
        if not wanted or (len(wanted) == 1 and self._try_lock(next(iter(wanted)), run)):
            return wanted
        parents: list[_Parent] = Pile()
        for values in each(wanted):
            parent = self._parent(values, run.exec)
            if parent is None:
                await self._refuse(values, wanted[values], run)
            elif not is_kept(run.transaction, parent.key) and not self._try_keep_cached(parent, run.exec):
                parents.append(parent)
        count = await self._lock_guessed(parents, wanted, run)
        present = [parent.values for parent in parents[:count]]
        # Partitions can differ in whether their keys are row keys.
        for is_primary, some in groupby(parents[count:], lambda parent: parent.keys.primary):
            present += await self._lock_keys(list(some), wanted, run, are_entries=not is_primary)
        return present

    async def _lock_guessed(self, parents: Sequence[_Parent], wanted: Wanted, run: Run) -> int:
        """Lock as many of the first rows as are free under their guessed keys, and return that number."""
        guesses: list[bytes] = []
        for parent in each(parents):
            guess = self._guess(parent, self._tenant_of(wanted[parent.values][-1]), run.exec)
            if guess is None:
                break
            guesses.append(guess)
        return await share_leading(run.transaction, guesses) if guesses else 0

    async def _lock_keys(self, parents: list[_Parent], wanted: Wanted, run: Run, *, are_entries: bool) -> list[Values]:
        """Lock the rows through the referenced index, and return the values of those that exist."""
        present: list[Values] = []
        # The first pass stops at a missing row, which almost always fails the statement, to avoid waiting for later
        # locks.
        for policy in (WaitPolicy.REQUIRED, WaitPolicy.FOUND):
            keys = Pile(parent.key for parent in each(parents))
            locks = await run.transaction.lock(keys, LockStrength.KEY_SHARE, policy, are_entries=are_entries)
            for parent, lock in zip(each(parents), locks, strict=False):
                if lock.value is None:
                    await self._refuse(parent.values, wanted[parent.values], run)
                    continue
                present.append(parent.values)
                if parent.keys.finder is not None and len(wanted) <= NOTED_MAX:
                    parent.keys.finder.note((lock.value,), run.exec.hints)
            if not (parents := parents[len(locks) :]):
                break
        return present

    def _try_lock(self, values: Values, run: Run) -> bool:
        """Try to lock the referenced row by its primary key, without waiting.

        Returns False if the general path is needed.
        """
        if len(run.transaction.locks) >= LOCKS_MIN:
            return False  # `try_lock` cannot escalate many row locks to a span lock
        parent = self._parent(values, run.exec) if self._keys.primary else None
        if self._target.replicated and parent is not None and self._try_keep_cached(parent, run.exec):
            return True
        key = parent.key if parent is not None and parent.keys.primary else None
        lock = None if key is None else run.transaction.try_lock(key, LockStrength.KEY_SHARE, WaitPolicy.FOUND)
        return lock is not None and lock.value is not None

    def _refers(self, data: bytes, values: Values) -> bool:
        """Whether a row still has these values. A bulk-loaded row that is not readable yet (UNREAD) is unchanged."""
        return data == UNREAD or tuple(self._pick(self._writer.decode(data))) == values

    async def _refuse(self, values: Values, row_keys: Sequence[bytes], run: Run) -> None:
        """Raise 23503 for values with no referenced row, unless the referencing rows were since deleted or changed."""
        if self.key.validated or run.exec.deferral.deferred(self.key):
            for batch in parts(row_keys):
                stored = [data for data in await run.transaction.get_many(batch) if data is not None]
                if any(self._refers(data, values) for data in stored):
                    break
            else:
                return
        table = self._change.table
        detail = "MATCH FULL does not allow mixing of null and nonnull key values."
        if None not in values:
            key_text = current_viewer(run.eval).key(table, self.key.columns, values)
            detail = key_detail(key_text, f'is not present in table "{self._target.name}"')
        raise QueryError(
            f'insert or update on table "{table.name}" violates foreign key constraint "{self.key.name}"',
            "23503",
            detail=detail,
            schema=self._change.schema,
            table=table.name,
            constraint=self.key.name,
        )
