"""INSERT, with ON CONFLICT and RETURNING; also the way in for COPY."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.execute.conflict import Conflict
from shardforge.sql.execute.context import BATCH_ROWS, Account, Row, Run, portions
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.firstlock import FirstLock
from shardforge.sql.execute.onerow import InsertOne, OneRow
from shardforge.sql.execute.operators import Batches, Change, ValuesScan, chunks
from shardforge.sql.execute.partition_conflicts import conflict_of
from shardforge.sql.execute.partitions import tables_of, target_of
from shardforge.sql.execute.point import Parameters
from shardforge.sql.execute.returning import Returning, result_layout
from shardforge.sql.execute.row_files import KeptRows
from shardforge.sql.execute.row_tests import tests_of
from shardforge.sql.execute.rows import acts, evaluated_once, may_wait
from shardforge.sql.execute.rowwriter import picker
from shardforge.sql.execute.target import Target
from shardforge.sql.execute.triggers import INSERT, UPDATE
from shardforge.sql.plan import nodes
from shardforge.txn.coordinator import LockStrength

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class RowMaker:
    """Source rows (values of the target columns) -> stored rows: defaults, row numbers, constraints."""

    def __init__(self, statement: tree.Insert, target: Target) -> None:
        self._target = target
        table, writer = target.table, target.writer
        places = {attnum: offset for offset, attnum in enumerate(statement.targets)}
        width = len(statement.targets)
        self._defaults: list[Function] = []
        self._default_may_wait = False
        for attnum, expression in statement.defaults:
            if attnum in places or attnum not in writer.position:
                continue
            places[attnum] = width + len(self._defaults)
            self._defaults.append(compile_expression(expression, {}))
            self._default_may_wait |= may_wait(expression)
        null = width + len(self._defaults)
        self.numbered = ROWID_COLUMN in writer.position and ROWID_COLUMN not in places and not table.partitioning
        if self.numbered:
            places[ROWID_COLUMN] = null + 1
        order = [places.get(attnum, null) for attnum in writer.attnums]
        self._order = order
        self._width = width
        self._identical = order == list(range(width)) and not self._defaults
        self._pick = picker(order)
        self._condition = None
        if statement.condition is not None:
            self._condition = compile_expression(statement.condition, writer.layout)
        self._storage_id = table.storage_id or table.id
        self.fires = target.triggers is not None and target.triggers.has_before(INSERT)
        """Whether triggers may change or skip rows."""

    async def rows(self, sources: Sequence[Row], run: Run) -> list[Row]:
        """Completed stored rows. Raises: 23502, 23514; `run.failed` is then the offset of the row among the sources."""
        rows = sources if self._identical else await self._arranged(sources, run)
        kept: Sequence[int] = range(len(rows))
        if self._condition is not None:
            kept = run.memo[self] = await self._passing(rows, run)
            rows = [rows[i] for i in kept]
        if self.fires:
            rows, kept = await self._fired(rows, kept, run)
        completed = self._target.rules.completed
        made: list[Row] = []
        try:
            for row in rows:
                made.append(completed(row, run))  # noqa: PERF401 - how many there are says which one failed
        except DatabaseError:
            run.failed = kept[len(made)]
            raise
        return made

    async def _fired(self, rows: Sequence[Row], kept: Sequence[int], run: Run) -> tuple[list[Row], list[int]]:
        """The rows as triggers leave them, and their offsets."""
        assert self._target.triggers is not None, "asked only where some fire"
        found: list[tuple[Row, int]] = []
        for row, offset in zip(rows, kept, strict=True):
            run.failed = offset
            changed = await self._target.triggers.before(INSERT, None, row, run)
            if changed is not None:
                found.append((changed, offset))
        run.failed = None
        offsets = run.memo[self] = [offset for _, offset in found]
        return [row for row, _ in found], offsets

    async def _passing(self, rows: Sequence[Row], run: Run) -> list[int]:
        """The offsets of the rows for which COPY's condition holds."""
        assert self._condition is not None, "asked only where there is one"
        passing = []
        for offset, row in enumerate(rows):
            run.failed = offset
            if await evaluated_once(self._condition, row, run) is True:
                passing.append(offset)
        run.failed = None
        return passing

    def source(self, stored: int, run: Run) -> int:
        """The offset among the sources of a row that is stored."""
        return stored if self._condition is None and not self.fires else run.memo[self][stored]

    def sources(self, given: Sequence[Row], run: Run) -> Sequence[Row]:
        """The sources of the rows that are stored."""
        return given if not self.fires else [given[offset] for offset in run.memo[self]]

    async def _arranged(self, sources: Sequence[Row], run: Run) -> list[Row]:
        """The values of each row in the stored order, with defaults and row numbers."""
        pick = self._pick
        if not self._defaults and not self.numbered:
            return [tuple(pick((*row, None))) for row in sources]
        made: list[Row] = []
        for row in sources:
            extra: list[Any] = []
            for default in self._defaults:
                if self._default_may_wait:
                    extra.append(await evaluated_once(default, (), run))
                else:
                    extra.append(default((), run))
            number = await self._row_number(run) if self.numbered else None
            made.append(tuple(pick((*row, *extra, None, number))))
        return made

    def one_row(self, source: Function) -> OneRow | None:
        """The way of one row of VALUES, when nothing but the row itself is to be stored and nothing may wait."""
        target = self._target
        if self._default_may_wait or target.writer.indexes or target.keys.any or target.triggers is not None:
            return None
        numbered = self._storage_id if self.numbered else None
        return InsertOne(source, self._defaults, self._pick, numbered, target)

    def first_lock(self, source: Function) -> FirstLock | None:
        """The key of one row of VALUES, unless a default or a trigger has a part in it."""
        writer = self._target.writer
        key = [writer.position[attnum] for attnum in (*writer.key_columns, *writer.primary.shard_key)]
        if self.numbered or self.fires or any(self._order[place] >= self._width for place in key):
            return None
        pick, row_key, missing = self._pick, writer.row_key, (None,) * (len(self._defaults) + 2)

        def key_of(ctx: Parameters) -> bytes | None:
            row = pick((*source((), ctx), *missing))
            return None if any(row[place] is None for place in key) else row_key(row)

        return FirstLock(LockStrength.UPDATE, key_of)

    async def _row_number(self, run: Run) -> int:
        numbers = run.exec.row_numbers
        assert numbers is not None, "a session with tables has row numbers"
        while (number := numbers.take_rowid(self._storage_id)) is None:
            await numbers.reserve_rowids(self._storage_id)
        return number


class Insert(Change):
    """INSERT; its batches are the RETURNING rows, and `run.memo[self]` the number of rows."""

    def __init__(self, node: nodes.Insert, compiler: Compiler) -> None:
        super().__init__(node.columns)
        statement = node.statement
        self.target = target_of(node.change)
        self._source = compiler.compile(node.source)
        self._maker = RowMaker(statement, self.target)
        self._tests = tests_of(node.tests, self.target.writer.layout, compiler, self.target.rules.shown)
        self._conflict = (
            None
            if statement.conflict is None
            else conflict_of(self.target, lambda clause, target: Conflict(clause, target, node, compiler), statement)
        )
        layout = result_layout(statement.row, self.target.writer.position, self._source.columns)
        self._returning = Returning(node, layout, compiler, self.target) if statement.returning is not None else None
        self.fires = self._maker.fires
        self.acts = acts((node.source, statement.defaults))
        self._keep_apart = not self.acts and (
            any(reads_table(node.source, oid) for oid in tables_of(node.change))
            or any(isinstance(below, nodes.LockRows) for below in nodes.all_below(node.source))
        )
        single = self._source.single if isinstance(self._source, ValuesScan) else None
        if single is not None:
            if node.change.partitions is None:
                self.first_lock = self._maker.first_lock(single)
            if self._conflict is None and self._returning is None and self._tests is None:
                self.one_row = self._maker.one_row(single)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        await self.begin(run)
        count = 0
        if self.acts:
            run.transaction.writes.hide()
        async with aclosing(self._sources(run)) as source:
            async for batch in source:
                for portion in chunks(batch, 1) if self.acts else portions(batch):
                    done, result = await self.insert(portion, run)
                    count += done
                    if result:
                        yield result
                    await run.changed(len(portion))
        run.memo[self] = count

    async def _sources(self, run: Run) -> Batches:
        if self._keep_apart:
            # Rows that this statement adds must not turn up in what it reads, nor be added again after a Restart.
            with Account(run) as account:
                kept = KeptRows(account)
                async with aclosing(self._source.batches(run)) as source:
                    async for batch in source:
                        kept.add(batch)
                for batch in kept:
                    yield batch
        else:
            async with aclosing(self._source.batches(run)) as source:
                async for batch in source:
                    yield batch

    async def change(self, run: Run) -> tuple[int, list[Row]]:
        """(how many rows were inserted or updated, the RETURNING rows)."""
        if isinstance(self._source, ValuesScan) and len(self._source) <= (1 if self.acts else BATCH_ROWS):
            if self.target.triggers is not None:
                await self.begin(run)
            return await self.insert(await self._source.all_rows(run), run)
        rows = await self.all_rows(run)
        return run.memo[self], rows

    async def begin(self, run: Run) -> None:
        """Triggers that fire for the statement."""
        triggers = self.target.triggers
        if triggers is not None:
            if self._conflict is not None and self._conflict.assigned is not None:
                await triggers.begin(run, (INSERT, None), (UPDATE, self._conflict.assigned))
            else:
                await triggers.begin(run, (INSERT, None))

    async def check(self, sources: Sequence[Row], run: Run) -> None:
        """Raise what is wrong with a row by itself."""
        await self._maker.rows(sources, run)

    async def insert(self, sources: Sequence[Row], run: Run) -> tuple[int, list[Row]]:
        """Insert rows of the target columns: (how many were inserted or updated, the RETURNING rows)."""
        if self._maker.fires and len(sources) > 1:
            return await self._insert_apart(sources, run)
        rows = await self._maker.rows(sources, run)
        if self._tests is not None:
            await self._tests.check(rows, run)
        sources = self._maker.sources(sources, run)
        if self._conflict is None:
            try:
                await self.target.insert(rows, run, numbered=self._maker.numbered)
            except DatabaseError:
                if run.failed is not None:
                    run.failed = self._maker.source(run.failed, run)
                raise
            if self._returning is None:
                return len(rows), []
            stored: list[tuple[Row, Row]] = list(zip(rows, sources, strict=True))
        else:
            stored = await self._conflict.insert(rows, sources, run)
        if self._returning is None or not stored:
            return len(stored), []
        combined = [row + source for row, source in stored]
        return len(stored), await self._returning.rows(combined, run)

    async def _insert_apart(self, sources: Sequence[Row], run: Run) -> tuple[int, list[Row]]:
        """One row after the other, so that triggers see those before it."""
        count, result = 0, []
        for offset, source in enumerate(sources):
            try:
                done, rows = await self.insert([source], run)
            except DatabaseError:
                run.failed = offset
                raise
            count += done
            result += rows
        return count, result


def reads_table(node: nodes.Node, table: int) -> bool:
    """Whether a plan reads the table."""
    if isinstance(node, nodes.TableScan) and node.table.id == table:
        return True
    if isinstance(node, nodes.Apply) and reads_table(node.plan, table):
        return True
    return any(reads_table(child, table) for child in nodes.children(node))
