"""ON CONFLICT: a proposed row that meets an existing one under an arbiter index is skipped or changes it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from shardforge.errors import QueryError
from shardforge.sql.bind import tree
from shardforge.sql.bind.insert import NO_ARBITER
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.exclusions import Exclusion
from shardforge.sql.execute.expressions import Function, compile_expression, compile_optional
from shardforge.sql.execute.operators import GivenRows
from shardforge.sql.execute.row_tests import tests_of
from shardforge.sql.execute.rowwriter import Entry, IndexWriter, picker
from shardforge.sql.execute.target import Changed, Target
from shardforge.sql.plan import nodes
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class Conflict:
    """The ON CONFLICT clause of an INSERT."""

    def __init__(self, statement: tree.Insert, target: Target, node: nodes.Insert, compiler: Compiler) -> None:
        clause = statement.conflict
        assert clause is not None, "there is a clause"
        self._target = target
        writer = target.writer
        indexes = clause.arbiters or tuple(index for index in target.table.indexes if index.unique)
        self._primary = any(index.primary for index in indexes)
        ids = {index.id for index in indexes}
        self._indexes = [index for index in writer.indexes if index.index.id in ids]
        self._exclusions = [
            Exclusion(target.change, writer, index)
            for index in writer.indexes
            if index.index.exclusion and clause.assignments is None and (not clause.arbiters or index.index.id in ids)
        ]
        self._assumed = {
            index: [(compile_expression(param, {}), constant.value) for param, constant in assumptions]
            for index, assumptions in clause.assumed.items()
        }
        width = len(writer.attnums)
        layout = {
            column: writer.position[attnum] for attnum, column in clause.existing.items() if attnum in writer.position
        }
        if 0 in clause.existing:
            layout[clause.existing[0]] = 2 * width
        layout |= {
            column: width + writer.position[attnum]
            for attnum, column in clause.excluded.items()
            if attnum in writer.position
        }
        assigned = [attnum for attnum, _ in clause.assignments or ()]
        self._updates = clause.assignments is not None
        self._places = [writer.position[attnum] for attnum in assigned]
        self._resolution: _Resolution | None = None
        self._where: Function | None = None
        self._values: list[Function] = []
        self._met = tests_of(node.met, layout, compiler, target.rules.shown)
        self._updated = tests_of(node.updated, writer.layout, compiler, target.rules.shown)
        if node.resolution is not None:
            self._resolution = _Resolution(node.resolution, layout, compiler)
        else:
            self._where = compile_optional(clause.where, layout)
            self._values = [compile_expression(value, layout) for _, value in clause.assignments or ()]
        self.assigned = (
            frozenset({*assigned} | {attnum for attnum, _ in statement.generated}) if self._updates else None
        )
        """What DO UPDATE sets; None for DO NOTHING."""
        self._changed = target.changed_columns(self.assigned or frozenset())

    async def insert(self, rows: Sequence[Row], sources: Sequence[Row], run: Run) -> list[tuple[Row, Row]]:
        """(stored row, source row and xmax) of every row that was inserted or updated."""
        target = self._target
        keys = [target.writer.row_key(row) for row in rows]
        arbiters = self._indexes if not self._assumed else self._meant(run)
        entries = [_unique_entries(arbiters, row, run) for row in rows]
        wanted = [
            ([key] if self._primary else []) + [entry.key for entry in found]
            for key, found in zip(keys, entries, strict=True)
        ]
        taken = await self._taken([key for each in wanted for key in each], run)
        done: list[tuple[Row, Row]] = []
        touched: set[bytes] = run.memo.setdefault(self, set()) if self._updates else set()
        inserted: set[bytes] = set()
        for row, source, key, own in zip(rows, sources, keys, wanted, strict=True):
            if done and (self._updates or not inserted.isdisjoint(own)):
                taken = await self._taken(own, run)
            existing = self._existing(key, own, taken)
            if existing is None:
                if await self._excluded(row, run):
                    continue
                await target.insert([row], run)
                touched.add(key)
                inserted.update(own)
                done.append((row, (*source, 0)))
            elif self._updates:
                if existing in touched or existing in (run.written or ()):
                    raise _affected_twice()
                updated = await self._update(existing, row, run)
                if updated is not None:
                    touched.add(target.writer.row_key(updated))
                    done.append((updated, (*source, 1)))
        return done

    async def _excluded(self, row: Row, run: Run) -> bool:
        if not self._exclusions:
            return False
        writes = run.transaction.writes
        writes.enter()  # the statement's own rows exclude too, though it does not see them
        try:
            for exclusion in self._exclusions:
                if await exclusion.excludes(row, run):
                    return True
            return False
        finally:
            writes.leave()

    def _meant(self, run: Run) -> list[IndexWriter]:
        """The arbiters among the partial indexes that are named by parameters. Raises: 42P10."""
        found = []
        for index in self._indexes:
            assumed = self._assumed.get(index.index.id, ())
            if all(param((), run) == value for param, value in assumed):
                found.append(index)
        if not found and not self._primary:
            raise QueryError(NO_ARBITER, "42P10")
        return found

    async def _taken(self, keys: Sequence[bytes], run: Run) -> dict[bytes, bytes]:
        """Lock what is free of the keys, and for DO UPDATE what is not; what is stored under the latter."""
        strength = LockStrength.NO_KEY_UPDATE if self._updates else LockStrength.KEY_SHARE
        held = await run.transaction.lock(keys, strength, WaitPolicy.PROPOSE)
        return {lock.key: lock.value for lock in held if lock.value is not None}

    def _existing(self, key: bytes, wanted: Sequence[bytes], taken: Mapping[bytes, bytes]) -> bytes | None:
        """The key of the row that the proposed one conflicts with; `wanted`: its keys that have to be free."""
        for one in wanted:
            if one in taken:
                return key if self._primary and one == key else taken[one]
        return None

    async def _update(self, key: bytes, proposed: Row, run: Run) -> Row | None:
        target = self._target
        [held] = await run.transaction.lock([key], LockStrength.NO_KEY_UPDATE, WaitPolicy.BLOCK)
        if held.value is None:
            raise QueryError("could not serialize access due to concurrent delete", "40001")
        assert self.assigned is not None, "it is DO UPDATE"
        old = target.writer.decode(held.value)
        combined = (*old, *proposed, key)
        assigned = await self._assigned_values(combined, run)
        if assigned is None:
            return None
        if self._met is not None:
            await self._met.check([combined], run)
        values = list(old)
        for place, value in zip(self._places, assigned, strict=True):
            values[place] = value
        new = await target.before_update(old, tuple(values), run, self.assigned)
        if new is not None:
            if self._updated is not None:
                await self._updated.check([new], run)
            await target.update([Changed(key, old, new)], self._changed, run, self.assigned)
        return new

    async def _assigned_values(self, combined: Row, run: Run) -> Sequence[Any] | None:
        """What DO UPDATE sets, from the existing and the proposed row; None where its WHERE does not hold."""
        if self._resolution is not None:
            return await self._resolution.values(combined, run)
        if self._where is not None and not self._where(combined, run):
            return None
        return [value(combined, run) for value in self._values]


def _unique_entries(indexes: Sequence[IndexWriter], row: Row, run: Run) -> list[Entry]:
    found = [index.entry(row, run) for index in indexes]
    return [entry for entry in found if entry is not None and entry.unique]


class _Resolution:
    """DO UPDATE by a plan, where it has subqueries."""

    def __init__(self, resolution: nodes.Resolution, layout: Mapping[ColumnId, int], compiler: Compiler) -> None:
        self._given = GivenRows(resolution.given)
        self._pick = picker([layout[column] for column in resolution.given])
        self._plan = compiler.compile_over(resolution.plan, self._given)

    async def values(self, combined: Row, run: Run) -> Row | None:
        run.memo[self._given] = [tuple(self._pick(combined))]
        rows = await self._plan.all_rows(run)
        return rows[0] if rows else None


def _affected_twice() -> QueryError:
    return QueryError(
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
        "21000",
        hint="Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
    )
