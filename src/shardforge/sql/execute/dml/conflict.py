"""Implements ON CONFLICT: a proposed row that conflicts in an arbiter index is skipped or updates the existing row.

A row's keys in the arbiter indexes, with the lock wanted on each, are its *proposal*. Locking them either reserves the
vacant keys, so that the row can be inserted, or finds the conflicting row. Rows are processed one at a time, except
that a large batch of independent rows is locked, inserted and updated together.

Source: PostgreSQL 15, src/backend/executor/nodeModifyTable.c (ExecInsert, ExecOnConflictUpdate).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.bind.dml.arbiters import NO_ARBITER
from shardforge.sql.bind.query.from_items import PRESENT
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.execute.constraints import guarded
from shardforge.sql.execute.constraints.exclusions import Exclusion
from shardforge.sql.execute.constraints.row_security import RowTests, RowValues, tests_of
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.insert_locks import InsertLocks, ProposalsAhead
from shardforge.sql.execute.dml.key_locks import lock_without_waiting
from shardforge.sql.execute.dml.modifiers import Inserter, Tests, Updater
from shardforge.sql.execute.dml.partitions import Partition, PartitionedTarget
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.sql.execute.dml.target import ORDERED_ROWS_MAX, Changed, Target
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.fastpath.features import Feature, present
from shardforge.sql.execute.fastpath.onerow import rules_of
from shardforge.sql.execute.fastpath.shortcuts import UPSERT_TOGETHER
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes
from shardforge.txn.claims import wait_for
from shardforge.txn.conditional_locks import proposal
from shardforge.txn.coordinator import LockStrength, WaitPolicy
from shardforge.txn.proposals import Proposal, held_before, meet, withdraw
from shardforge.txn.statement_locks import keep_referenced

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler

_INTERRUPTIONS: Final = ("40", "53", "55", "57")
"""The SQLSTATE classes that are not caused by a row: deadlocks, resources, lock timeouts and cancellation."""

type _Stored = tuple[int, Row, Row | None]
"""The offset of a proposed row, the row that was stored for it, and the row that was replaced, if any."""


class _Arbiters:
    """The indexes of one stored table in which a proposed row can conflict with another row."""

    def __init__(self, clause: tree.ConflictClause, named: Target, partition: Partition | None) -> None:
        self.partition = partition
        self._target = target = named if partition is None else partition.target
        self.strength = LockStrength.KEY_SHARE
        """The lock strength for a conflicting row. KEY SHARE means that it is only read (`txn.conditional_locks`)."""
        self.may_move = False
        """Whether the update can move a row to another row key, which needs a stronger lock than `strength`."""
        if clause.assignments is not None:
            assigned = frozenset(dict(clause.assignments))
            assigned = assigned if partition is None else partition.columns(assigned)
            self.strength, self.may_move = target.strength_for(assigned), target.may_move(assigned)
        self._row_wish, self._entry_wish = proposal(self.strength), proposal(self.strength, is_entry=True)
        own: dict[int, Index] = {
            index.id: index if partition is None else _partition_index(index, partition) for index in clause.arbiters
        }
        declared = [one for one in target.table.indexes if not one.extended]
        indexes = list(own.values()) or [one for one in declared if one.admits_once or one.exclusion]
        self._deferrable = next((index for index in indexes if index.deferrable), None)
        if self._deferrable is not None:  # PostgreSQL fails only when it reaches this index
            indexes = indexes[: indexes.index(self._deferrable)]
        self._primary = any(index.primary for index in indexes)
        ids = {index.id for index in indexes}
        self._indexes = [index for index in target.writer.indexes if index.index.id in ids]
        self._exclusions = [
            Exclusion(target.change, target.writer, index)
            for index in target.writer.indexes
            if index.index.exclusion and clause.assignments is None and index.index.id in ids
        ]
        self._assumed = {
            own[index].id: [(compile_expression(param, {}), constant.value) for param, constant in assumptions]
            for index, assumptions in clause.assumed.items()
            if index in own
        }

    def proposal(self, row: Row, run: Run) -> Proposal:
        """Return the keys that must be vacant for a proposed row. Its row key comes first, if that is an arbiter."""
        row = self._own(row)
        found = {self._target.writer.row_key(row): self._row_wish} if self._primary else {}
        for index in self._selected_arbiters(run) if self._assumed else self._indexes:
            # This raises for a stale index, in which the key could be another row's.
            for entry in index.entries(row, run):
                if entry.unique:
                    found[entry.key] = self._entry_wish
        return found

    def existing(self, keys: Proposal, taken: Mapping[bytes, bytes]) -> bytes | None:
        """Return the row key of the existing row that holds one of a proposed row's keys, if any."""
        for position, key in enumerate(keys):
            if key in taken:
                return key if self._primary and not position else taken[key]
        return None

    async def meet(self, keys: Proposal, run: Run) -> bytes | None:
        """Return the row key of the conflicting row, or None if the proposed row's keys are vacant and now locked."""
        met = await meet(run.transaction, keys, self.strength)
        return None if met is None or met.value is None else self.existing(keys, {met.key: met.value})

    async def lock_all_proposals(self, proposals: Sequence[Proposal], run: Run) -> dict[bytes, bytes] | None:
        """Lock the keys of many rows and return the values of the occupied ones, or None if each row needs `meet`."""
        if self.strength is not LockStrength.KEY_SHARE and self._primary + len(self._indexes) > 1:
            return None
        keys = list(dict.fromkeys([key for row_proposal in proposals for key in row_proposal]))
        held = await run.transaction.lock(keys, self.strength, WaitPolicy.PROPOSE, are_entries=not self._primary)
        return {lock.key: lock.value for lock in held if lock.value is not None}

    def decode(self, stored: bytes) -> Row:
        """Decode a stored row into the layout of the statement's target table."""
        row: Row = self._target.writer.decode(stored)
        return row if self.partition is None else self.partition.up(row)

    def row_key(self, row: Row) -> bytes:
        """The key of a stored row."""
        return self._target.writer.row_key(self._own(row))

    async def admit(self, row: Row, keys: Proposal, run: Run) -> tuple[bool, bytes | None]:
        """Return whether a proposed row can be inserted, and the key of any row that it conflicts with on a unique key.

        None of the row's keys is held while waiting because of an exclusion constraint.
        """
        transaction = run.transaction
        before = held_before(transaction, keys) if self._exclusions else ()
        while (existing := await self.meet(keys, run)) is None and self._exclusions:
            transaction.writes.enter()  # the statement's own rows conflict too, although they are hidden from it
            try:
                obstacle = await guarded.propose(self._exclusions, self._own(row), run)
            finally:
                transaction.writes.leave()
            if obstacle is None:
                break
            withdraw(transaction, before)
            if isinstance(obstacle, guarded.Conflict):
                return False, None
            await wait_for(transaction, obstacle.key)
        return existing is None, existing

    def refuse_deferrable(self) -> None:
        """Raise 55000 if a deferrable arbiter remains to be checked. Called when a proposed row has had no conflict."""
        if self._deferrable is not None:
            raise QueryError(
                "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters",
                "55000",
                table=self._target.table.name,
                constraint=self._deferrable.name,
            )

    def _own(self, row: Row) -> Row:
        return row if self.partition is None else self.partition.down(row)

    def _selected_arbiters(self, run: Run) -> list[IndexWriter]:
        """Return the arbiters, keeping a partial index only if the parameters select it.

        Raises 42P10 if none is left.
        """
        found = []
        for index in self._indexes:
            assumed = self._assumed.get(index.index.id, ())
            if all(param((), run) == value for param, value in assumed):
                found.append(index)
        if not found and not self._primary:
            raise QueryError(NO_ARBITER, "42P10")
        return found


def _partition_index(index: Index, partition: Partition) -> Index:
    """Return the partition's index that belongs to an index of the target table, at any depth. Can raise 42P10."""
    for table in partition.path:
        parts = [own for own in table.indexes if own.parent == index.id]
        if not parts:
            raise QueryError(NO_ARBITER, "42P10")
        index = parts[0]
    return index


class Conflict:
    """The ON CONFLICT clause of an INSERT."""

    def __init__(
        self, node: nodes.Insert, inserter: Inserter, options: RowTests | None, compiler: Compiler, *, numbered: bool
    ) -> None:
        """`numbered` means that new rows are keyed by generated row numbers, which cannot conflict."""
        clause = node.statement.conflict
        assert clause is not None, "there is a clause"
        self._clause = clause
        self._inserter = inserter
        self._numbered = numbered
        self._target = target = inserter.target
        self._arbiters: dict[int, _Arbiters] = {}
        """The arbiters, by the oid of the table that stores the rows."""
        position, width = target.writer.position, len(target.writer.attnums)
        layout = {column: position[attnum] for attnum, column in clause.existing.items() if attnum in position}
        if 0 in clause.existing:
            layout[clause.existing[0]] = 2 * width
        layout |= {column: width + position[attnum] for attnum, column in clause.excluded.items() if attnum in position}
        self.replaced = [clause.replaced[one] for one in (*target.writer.attnums, PRESENT)] if clause.replaced else []
        """The columns, after those of the source, in which RETURNING finds the replaced row."""
        self._places = [position[attnum] for attnum, _ in clause.assignments or ()]
        self._where = None if node.where is None else RowValues(node.where, layout, compiler)
        self._values = None if node.assigned is None else RowValues(node.assigned, layout, compiler)
        self._visible = tests_of(node.visible, layout, compiler, target.rules.shown)
        self._conflict_row_tests = tests_of(node.met, layout, compiler, target.rules.shown)
        self.updater: Updater | None = None
        """The updater for DO UPDATE, or None for DO NOTHING."""
        if clause.assignments is not None:
            policies = tests_of(node.updated, target.writer.layout, compiler, target.rules.shown)
            self.updater = Updater(target, frozenset(dict(clause.assignments)), Tests(policies, options))
            self.updater.may_move = False
        evaluated = [values for values in (node.where, node.assigned) if values is not None]
        has_tests = any(one is not None for one in (node.visible, node.met, node.updated, options))
        tests = present((Feature.ROW_TESTS, has_tests))
        waits = any(values.plan is not None or may_wait(values.expressions) for values in evaluated)
        self.runs_through = not waits and not may_wait(rules_of(target.change))
        """Whether row locks are the only thing that the clause can wait for.

        If so, the locks of later rows can be requested before those rows are processed.
        """
        self._are_apart = not waits and UPSERT_TOGETHER.allows(target.features | tests, fast_paths=compiler.fast_paths)
        """Whether rows with different keys can be inserted and updated in any order without a visible difference."""

    def _arbiters_of(self, row: Row, run: Run) -> _Arbiters:
        partition = self._target.of_row(row, run) if isinstance(self._target, PartitionedTarget) else None
        oid = (self._target if partition is None else partition.target).table.id
        found = self._arbiters.get(oid)
        if found is None or found.partition is not partition:
            found = self._arbiters[oid] = _Arbiters(self._clause, self._target, partition)
        return found

    def _beside(self, source: Row, old: Row | None) -> Row:
        """Return the extra values that RETURNING sees for a stored row: its source row, `replaced`, and xmax."""
        if not self.replaced:
            return (*source, 0 if old is None else 1)
        return (*source, *[None] * len(self.replaced), 0) if old is None else (*source, *old, True, 1)

    async def insert(
        self, rows: Sequence[Row], sources: Sequence[Row], run: Run, locks: InsertLocks | None
    ) -> list[tuple[Row, Row]]:
        """Process the proposed rows. Return (stored row, `_beside` values) for each one that inserted or updated."""
        if isinstance(self._target, PartitionedTarget):  # needed to find an existing row's xmin in its partition
            run.memo[PartitionedTarget, self._target.table.id] = self._target
        row_arbiters = [self._arbiters_of(row, run) for row in rows]
        proposals = [arbiters.proposal(row, run) for arbiters, row in zip(row_arbiters, rows, strict=True)]
        transaction = run.transaction
        await transaction.escalate_if_due()
        try:
            referenced = {} if locks is None else await locks.ask_proposed(rows, proposals, run)
            stored = await self._carry_out(rows, row_arbiters, proposals, run)
            if locks is not None and len(stored) == len(rows) and all(old is None for _, _, old in stored):
                await keep_referenced(transaction, referenced)  # otherwise the foreign key checks take their own locks
        finally:
            transaction.row_locks.drop_ahead()
        await transaction.settle_locks()
        return [(row, self._beside(sources[offset], old)) for offset, row, old in stored]

    async def _carry_out(
        self, rows: Sequence[Row], found: Sequence[_Arbiters], wanted: Sequence[Proposal], run: Run
    ) -> list[_Stored]:
        """Lock and store the rows one at a time. A large batch of independent rows takes each step together."""
        updater = self.updater
        touched = KeySet(run.spools)
        if updater is not None:
            touched = run.memo.setdefault(self, touched)
        if self._are_apart and len(rows) > ORDERED_ROWS_MAX:
            stored = await self._upsert_batch(rows, wanted, touched, run)
            if stored is not None:
                return stored
        results: list[_Stored] = []
        ahead = ProposalsAhead(wanted)
        for offset, (row, arbiters, row_proposal) in enumerate(zip(each(rows), found, wanted, strict=True)):
            if not run.exec.coordinator.is_alone:
                await ahead.reach(offset, run)
            resolve = self._resolve_movable if arbiters.may_move and self.runs_through else self._resolve
            is_new, change = await resolve(arbiters, row, row_proposal, touched, run)
            if is_new:
                arbiters.refuse_deferrable()
                touched.update(await self._inserter.store([row], run, numbered=self._numbered))
                results.append((offset, row, None))
            elif updater is not None and change is not None and (updated := await updater.one(change, run)) is not None:
                touched.add(arbiters.row_key(updated))
                results.append((offset, updated, change.old))
        return results

    async def _resolve(
        self, arbiters: _Arbiters, row: Row, keys: Proposal, touched: KeySet, run: Run
    ) -> tuple[bool, Changed | None]:
        """Return whether a proposed row is new, and otherwise the update of the locked conflicting row, if any."""
        is_new, existing = await arbiters.admit(row, keys, run)
        if self.updater is None or existing is None:
            return is_new, None
        if existing in touched or existing in (run.written or ()):
            raise _affected_twice()
        return False, await self._change_of(arbiters, existing, row, run)

    async def _resolve_movable(
        self, arbiters: _Arbiters, row: Row, keys: Proposal, touched: KeySet, run: Run
    ) -> tuple[bool, Changed | None]:
        """Like `_resolve`, but also take the stronger lock if the update turns out to move the row.

        Before it waits for that lock, it releases the weaker locks on the row and its entries (rule R11). The row may
        change meanwhile, so it is then resolved again, which requires a clause without side effects.
        """
        transaction = run.transaction
        savepoint = transaction.savepoint()
        try:
            while True:
                is_new, change = await self._resolve(arbiters, row, keys, touched, run)
                if change is None or arbiters.row_key(change.new or ()) == change.key:
                    return is_new, change
                if (await lock_without_waiting(transaction, change.key, WaitPolicy.LEAVING)).granted:
                    return False, change
                await transaction.rollback_to(savepoint)
                await transaction.lock([change.key], LockStrength.UPDATE, WaitPolicy.FOUND)
        finally:
            transaction.release(savepoint)

    async def _upsert_batch(
        self, rows: Sequence[Row], wanted: Sequence[Proposal], touched: KeySet, run: Run
    ) -> list[_Stored] | None:
        """Insert all new rows, and then update the others.

        If one row depends on another, or an update fails, this writes nothing and returns None. The caller then
        processes the rows one at a time.
        """
        arbiters, updater = self._arbiters_of(rows[0], run), self.updater
        prior_locks = [held for own in each(wanted) if len(own) > 1 for held in held_before(run.transaction, own)]
        occupied = await arbiters.lock_all_proposals(wanted, run)
        if occupied is None:
            return None
        new: list[int] = []
        conflicting: dict[bytes, int] = {}
        proposed: set[bytes] = set()
        for offset, own in enumerate(wanted):
            existing = arbiters.existing(own, occupied)
            if not proposed.isdisjoint(own):
                if updater is not None:
                    return None
            elif existing is None:
                proposed.update(own)
                new.append(offset)
            elif updater is not None:
                if existing in conflicting or existing in touched or existing in (run.written or ()):
                    return None
                conflicting[existing] = offset
        changes = [] if updater is None else await self._changes(updater, arbiters, conflicting, rows, occupied, run)
        if changes is None:
            return None
        withdraw(run.transaction, [held for held in each(prior_locks) if held[0] not in proposed])
        if new:
            keys = await self._inserter.store([rows[offset] for offset in new], run, numbered=self._numbered)
            touched.update(keys)
        if updater is not None and changes:
            await self._target.update(changes, updater.assigned, run)
            touched.update([change.key for change in changes])
        stored: list[_Stored] = [(offset, rows[offset], None) for offset in new]
        stored += [(conflicting[change.key], change.new or (), change.old) for change in changes]
        return sorted(stored, key=itemgetter(0))

    async def _changes(
        self,
        updater: Updater,
        arbiters: _Arbiters,
        met: Mapping[bytes, int],
        rows: Sequence[Row],
        taken: dict[bytes, bytes],
        run: Run,
    ) -> list[Changed] | None:
        """Compute the updates of the conflicting rows. Returns None if one fails or changes a unique key."""
        assert self._values is not None, "it is DO UPDATE"
        unread_keys = [key for key in met if key not in taken]  # found through a secondary index entry
        held = await run.transaction.lock(unread_keys, LockStrength.NO_KEY_UPDATE, WaitPolicy.BLOCK)
        stored = taken | {lock.key: lock.value for lock in held if lock.value is not None}
        hidden = run.transaction.writes.hidden or ()
        if any(key not in stored or key in hidden for key in met):
            return None
        combined = [(*arbiters.decode(stored[key]), *rows[offset], key) for key, offset in met.items()]
        width, target = len(rows[0]), self._target
        try:
            if self._where is not None:
                verdicts = await self._where.of(combined, run)
                combined = [row for row, (passes,) in zip(combined, verdicts, strict=True) if passes is True]
            assigned = await self._values.of(combined, run)
            new = [self._assign(row[:width], values) for row, values in zip(combined, assigned, strict=True)]
            completed = zip(combined, await updater.completed(new, run), strict=True)
            changes = [Changed(row[-1], row[:width], made) for row, made in completed]
            stay = all(target.keeps_keys(old or (), made or (), updater.assigned, run) for _, old, made in changes)
        except QueryError as error:
            if error.sqlstate.startswith(_INTERRUPTIONS):
                raise
            run.failed = None
            return None
        return changes if stay else None

    def _assign(self, old: Row, assigned: Row) -> Row:
        values = list(old)
        for position, value in zip(self._places, assigned, strict=True):
            values[position] = value
        return tuple(values)

    async def _change_of(self, arbiters: _Arbiters, key: bytes, proposed: Row, run: Run) -> Changed | None:
        """Compute the update of a conflicting row. Returns None if the row fails the WHERE clause."""
        assert self._values is not None, "it is DO UPDATE"
        [held] = await run.transaction.lock([key], LockStrength.NO_KEY_UPDATE, WaitPolicy.BLOCK)
        if held.value is None:
            raise QueryError("could not serialize access due to concurrent delete", "40001")
        hidden = run.transaction.writes.hidden
        if hidden and key in hidden:  # a trigger or function of this statement has written the row
            raise _affected_twice()
        old = arbiters.decode(held.value)
        combined = [(*old, *proposed, key)]
        if self._visible is not None:
            await self._visible.check(combined, run)
        if self._where is not None:
            [(passes,)] = await self._where.of(combined, run)
            if passes is not True:
                return None
        if self._conflict_row_tests is not None:
            await self._conflict_row_tests.check(combined, run)
        [assigned] = await self._values.of(combined, run)
        return Changed(key, old, self._assign(old, assigned))


def _affected_twice() -> QueryError:
    return QueryError(
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
        "21000",
        hint="Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
    )
