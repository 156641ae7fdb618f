"""Implements INSERT, including ON CONFLICT and RETURNING. COPY also inserts its rows through this operator.

For each portion of source rows, `RowMaker` adds defaults and row numbers, `Inserter` fires triggers and checks
constraints, and the rows are then stored, or passed to `Conflict` if the statement has ON CONFLICT.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.catalog.sharing.row_numbers import NEAR_ROWS_MAX
from shardforge.sql.execute.context import BATCH_ROWS, PORTION_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, chunks
from shardforge.sql.execute.dml.conflict import Conflict
from shardforge.sql.execute.dml.insert_locks import InsertLocks, KeyPredictor
from shardforge.sql.execute.dml.modifiers import NO_TESTS, Inserter, rows_before
from shardforge.sql.execute.dml.partitions import PartitionedTarget, tables_of, target_of
from shardforge.sql.execute.dml.returning import Returning, result_layout
from shardforge.sql.execute.dml.table_change import TableOperator, new_row_tests
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.fastpath.features import Feature, present
from shardforge.sql.execute.fastpath.onerow import InsertOne, OneRow, rules_of
from shardforge.sql.execute.fastpath.row_functions import insert_function
from shardforge.sql.execute.fastpath.shortcuts import INSERT_ONE, LOCKS_AHEAD
from shardforge.sql.execute.operators.basic import ValuesScan, spooled
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.statement_locks import keep_referenced

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler

_ROW_LIST_NODES: Final = (nodes.Project, nodes.ValuesScan, nodes.FunctionScan)
"""The plan nodes of a long VALUES list or of unnest().

Only their last batch can be short, so a short first batch contains all rows of the statement.
"""


USE_DEFAULT: Final = object()
"""The value that COPY supplies for a field that contains its DEFAULT marker."""


class DefaultMarkers:
    """Replaces `USE_DEFAULT` markers with the columns' default values."""

    def __init__(self, statement: tree.Insert) -> None:
        self.defaults = {
            statement.targets.index(attnum): compile_expression(value, {})
            for attnum, value in statement.defaults
            if attnum in statement.targets
        }

    def filled(self, source: Row, run: Run) -> Row:
        """Return a source row with its markers replaced."""
        return tuple([self.defaults[at]((), run) if one is USE_DEFAULT else one for at, one in enumerate(source)])


class RowMaker:
    """Converts source rows (values of the target columns) to the stored layout, adding defaults and row numbers."""

    def __init__(self, statement: tree.Insert, target: Target) -> None:
        self._target = target
        table, writer = target.table, target.writer
        offsets = {attnum: offset for offset, attnum in enumerate(statement.targets)}
        width = len(statement.source_columns)
        self._markers = DefaultMarkers(statement)
        self._defaults: list[Function] = []
        self._default_values: list[tree.Expression] = []
        self._default_columns: list[int] = []
        self.default_may_wait = False
        for attnum, expression in statement.defaults:
            if attnum in offsets or attnum not in writer.position:
                continue
            offsets[attnum] = width + len(self._defaults)
            self._defaults.append(compile_expression(expression, {}))
            self._default_values.append(expression)
            self._default_columns.append(attnum)
            self.default_may_wait |= may_wait(expression)
        null = width + len(self._defaults)
        self.numbered = ROWID_COLUMN in writer.position and ROWID_COLUMN not in offsets and not table.partitioning
        if self.numbered:
            offsets[ROWID_COLUMN] = null + 1
        order = [offsets.get(attnum, null) for attnum in writer.attnums]
        self._order = order
        self._identical = order == list(range(width)) and not self._defaults
        self._pick = picker(order)
        self._condition = None
        if statement.condition is not None:
            self._condition = compile_expression(statement.condition, writer.layout)
        self._storage_id = table.storage_id or table.id
        self._hashed = table.sharding.kind == "hash"

    def defaults(self) -> list[tuple[int, tree.Expression, Function]]:
        """Return the attnum, expression and compiled function of each default, in evaluation order."""
        return list(zip(self._default_columns, self._default_values, self._defaults, strict=True))

    def passing(self, rows: Sequence[Row], run: Run) -> Sequence[int]:
        """Return the offsets of the rows that satisfy COPY's WHERE condition."""
        if self._condition is None:
            return range(len(rows))
        passing = []
        for offset, row in enumerate(rows):
            run.failed = offset
            if self._condition(row, run) is True:
                passing.append(offset)
        run.failed = None
        return passing

    async def rows(self, sources: Sequence[Row], run: Run) -> Sequence[Row]:
        """Return each row in the stored layout, with defaults and row numbers."""
        if self._markers.defaults:
            sources = [self._markers.filled(source, run) for source in sources]
        if self._identical:
            return sources
        pick = self._pick
        if not self._defaults and not self.numbered:
            return [tuple(pick((*row, None))) for row in sources]
        result: list[Row] = []
        numbers = run.exec.row_numbers if self.numbered else None
        near = run.exec.transaction if self._hashed and len(sources) <= NEAR_ROWS_MAX else None
        spares = run.exec.session.sequences.spares if self.default_may_wait and len(sources) > 1 else None
        try:
            for row in sources:
                if spares is not None:  # lets one request fetch the sequence values for all rows
                    spares.rows = len(sources) - len(result)
                extra = [default((), run) for default in self._defaults]
                number = None if numbers is None else await numbers.rowid(self._storage_id, near)
                result.append(tuple(pick((*row, *extra, None, number))))
        finally:
            if spares is not None:
                spares.rows = 0
        return result

    def given(self, source: Row) -> Row:
        """Return a row in the stored layout, with NULL for every column that the source does not supply."""
        return tuple(self._pick(source + (None,) * (len(self._defaults) + 2)))

    def one_row(self, values: Sequence[tree.Expression], returning: Returning | None) -> OneRow | None:
        """Return the fast path for a single VALUES row, or None if a default or RETURNING can wait."""
        if self.default_may_wait or (returning is not None and returning.single is None):
            return None
        numbered = self._storage_id if self.numbered else None
        insert = insert_function(values, self._default_values, self._order)
        return InsertOne(insert, numbered, self._target, None if returning is None else returning.single)


class Insert(TableOperator):
    """The INSERT operator. Its batches are the RETURNING rows, and it stores the row count in `run.memo[self]`."""

    def __init__(self, node: nodes.Insert, compiler: Compiler) -> None:
        statement = node.statement
        self.target = target = target_of(node.change)
        tests = new_row_tests(node, target, compiler)
        self._inserter = Inserter(target, tests)
        self._maker = RowMaker(statement, target)
        self.defaults = self._maker.defaults
        self._conflict: Conflict | None = None
        if statement.conflict is not None:
            self._conflict = Conflict(node, self._inserter, tests.options, compiler, numbered=self._maker.numbered)
        updater = None if self._conflict is None else self._conflict.updater
        super().__init__(node.columns, [self._inserter] if updater is None else [self._inserter, updater])
        self._source = compiler.compile(node.source)
        replaced = () if self._conflict is None else self._conflict.replaced
        layout = result_layout(statement.row, target.writer.position, (*self._source.columns, *replaced))
        self._returning = Returning(node, layout, compiler, target) if statement.returning is not None else None
        self.singly = compiler.singly
        tables = {part.table.id: part for part in tables_of(node.change)}
        referenced = [one.target for part in tables.values() for one in part.references]
        self._partitioned = target if isinstance(target, PartitionedTarget) else None
        self._updates = updater is not None
        self.ends_as_whole = target.fires or any(
            one.id in tables or node.change.within or (one.bound and self._partitioned) for one in referenced
        )
        """Whether a COPY must postpone its queued checks and AFTER triggers until its last batch.

        It must if triggers fire, or if a row can reference one in a later batch.
        """
        locks = any(isinstance(below, nodes.LockRows) for below in nodes.all_below(node.source))
        self._materializes_source = not self.singly and (locks or any(reads_table(node.source, oid) for oid in tables))
        single = self._source.single if isinstance(self._source, ValuesScan) else None
        features, fast_paths = target.features | present((Feature.ROW_TESTS, tests != NO_TESTS)), compiler.fast_paths
        if single is not None and self._conflict is None and INSERT_ONE.allows(features, fast_paths=fast_paths):
            self.one_row = self._maker.one_row(single, self._returning)
        self._statement = statement
        self._source_is_row_list = all(isinstance(below, _ROW_LIST_NODES) for below in nodes.all_below(node.source))
        self._locks_ahead = LOCKS_AHEAD.allows(features, fast_paths=fast_paths) and (
            self._conflict is None or self._conflict.runs_through
        )

    @cached_property
    def _locks(self) -> InsertLocks | None:
        if not self._locks_ahead or self.singly:
            return None
        return InsertLocks(self._statement, self.target, numbered=self._maker.numbered)

    @cached_property
    def foresight(self) -> KeyPredictor | None:
        """An object that predicts the keys that an execution will lock, or None if they cannot be predicted.

        The statement must be unable to wait for anything but those locks, because the keys of later executions are
        already locked while it runs.
        """
        statement, writer = self._statement, self.target.writer
        single = self._source.single if isinstance(self._source, ValuesScan) else None
        if single is None or self._locks is None or self._conflict is not None:
            return None
        if self._maker.default_may_wait or may_wait(rules_of(self.target.change)):
            return None
        if self._returning is not None and self._returning.single is None:
            return None
        key = {*writer.key_columns, *writer.primary.shard_key} - ({ROWID_COLUMN} if self._maker.numbered else set())
        if not key.issubset(statement.targets):
            return None
        return KeyPredictor(self._locks, single, self._maker.given, [writer.position[attnum] for attnum in key])

    async def change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of rows inserted or updated, and the RETURNING rows."""
        if isinstance(self._source, ValuesScan) and len(self._source) <= (1 if self.singly else BATCH_ROWS):
            return await self._insert_all(await self._source.all_rows(run), run)
        result = await spooled(_Inserted(self, run, announced=False), run)
        return run.memo[self], result

    async def _insert_all(self, sources: Sequence[Row], run: Run) -> tuple[int, Sequence[Row]]:
        """Like `_insert`, when `sources` contains all rows of the statement."""
        locks = None if run.exec.coordinator.is_alone else self._locks
        if locks is None:
            return await self._insert(sources, run, in_order=True)
        try:
            if len(sources) == 1 and self._conflict is None:
                await locks.request_with_serial(self._maker.given(tuple(sources[0])), run)
            return await self._insert(sources, run, in_order=True, locks=locks)
        finally:
            run.transaction.row_locks.drop_ahead()

    def open(self, run: Run) -> Cursor:
        return _Inserted(self, run, announced=True)

    async def check(self, sources: Sequence[Row], run: Run) -> None:
        """Run the single-row checks for COPY, without inserting. On an error, `run.failed` is the row's offset."""
        rows = await self._maker.rows(sources, run)
        for offset in self._maker.passing(rows, run):
            try:
                if self._partitioned is not None:
                    await self._partitioned.reach([rows[offset]], run, updates=self._updates)
                await self._inserter.proposed([rows[offset]], run)
            except DatabaseError:
                run.failed = offset
                raise

    async def insert(self, sources: Sequence[Row], run: Run) -> int:
        """Insert rows of the target columns for COPY, and return the count. On an error, `run.failed` is the offset."""
        return (await self._insert(sources, run, in_order=False))[0]

    async def _insert(
        self, sources: Sequence[Row], run: Run, *, in_order: bool, locks: InsertLocks | None = None
    ) -> tuple[int, Sequence[Row]]:
        """Return the number of rows inserted or updated, and the RETURNING rows.

        With `in_order`, a duplicate key is reported before any error in a later row. COPY instead checks its keys last.
        """
        if (self._inserter.in_turn or self.singly) and len(sources) > 1:
            return await self._insert_row_by_row(sources, run)
        rows = await self._maker.rows(sources, run)
        passing = self._maker.passing(rows, run)
        if len(passing) < len(rows):
            rows, sources = [rows[offset] for offset in passing], [sources[offset] for offset in passing]
        if self._partitioned is not None:
            await self._partitioned.reach(rows, run, updates=self._updates)
        try:
            stored = await self._store(rows, sources, run, in_order=in_order, locks=locks)
        except DatabaseError:
            if run.failed is not None and run.failed < len(passing):
                run.failed = passing[run.failed]
            raise
        if self._returning is None or not stored:
            return len(stored), []
        return len(stored), await self._returning.rows([row + source for row, source in stored], run)

    async def _store(
        self, rows: Sequence[Row], sources: Sequence[Row], run: Run, *, in_order: bool, locks: InsertLocks | None = None
    ) -> list[tuple[Row, Row]]:
        """Store the rows, and return (stored row, source row) for each one that was inserted or updated another."""
        if len(rows) > 1 and self._partitioned is not None and self._partitioned.has_reached_watched:
            return await self._store_row_by_row(rows, sources, run)
        try:
            proposed = await self._inserter.proposed(rows, run)
        except DatabaseError as error:
            if in_order and (earlier := rows_before(error, run)):
                await self._store(rows[:earlier], sources[:earlier], run, in_order=True)
            raise
        if not proposed:
            return []
        if self._conflict is not None:
            return await self._conflict.insert(proposed, sources, run, locks)
        referenced = {} if locks is None else await locks.ask(proposed, run)
        await self._inserter.store(proposed, run, numbered=self._maker.numbered)
        if locks is not None:
            await keep_referenced(run.transaction, referenced)
        return list(zip(proposed, sources, strict=True))

    async def _store_row_by_row(self, rows: Sequence[Row], sources: Sequence[Row], run: Run) -> list[tuple[Row, Row]]:
        stored: list[tuple[Row, Row]] = []
        for offset, (row, source) in enumerate(zip(rows, sources, strict=True)):
            try:
                stored += await self._store([row], [source], run, in_order=False)
            except DatabaseError:
                run.failed = offset
                raise
        return stored

    async def _insert_row_by_row(self, sources: Sequence[Row], run: Run) -> tuple[int, Sequence[Row]]:
        """Insert one row at a time, so that triggers and functions see the earlier rows."""
        count = 0
        result: list[Row] = []
        for offset, source in enumerate(sources):
            try:
                inserted, rows = await self._insert([source], run, in_order=False)
            except DatabaseError:
                run.failed = offset
                raise
            count += inserted
            result += rows
        return count, result


class _Inserted(Cursor):
    """Inserts the source's rows, and returns the RETURNING rows as they are produced."""

    def __init__(self, insert: Insert, run: Run, *, announced: bool) -> None:
        """If `announced` is set, the cursor also fires the statement-level triggers."""
        self._insert = insert
        self._run = run
        self._fires_statement_triggers = announced
        self._source = insert._source.open(run)
        self._account = Account(run)
        self._begun = False
        self._kept: Iterator[list[Row]] | None = None
        self._portions: Iterator[Sequence[Row]] = iter(())
        self._count = 0

    async def next(self, goal: int) -> list[Row] | None:
        insert, run = self._insert, self._run
        if not self._begun:
            await self._begin()
        while True:
            for portion in self._portions:
                is_entire_input = insert._source_is_row_list and not self._count and len(portion) < BATCH_ROWS
                inserted, result = await (
                    insert._insert_all(portion, run) if is_entire_input else insert._insert(portion, run, in_order=True)
                )
                self._count += inserted
                await run.changed()
                if result:
                    return list(result)
            batch = await self._source.next(ALL_ROWS) if self._kept is None else next(self._kept, None)
            if batch is None:
                break
            size = PORTION_ROWS if run.exec.coordinator.is_alone else BATCH_ROWS  # each portion costs round trips
            self._portions = chunks(batch, 1 if insert.singly else size)
        self.close()
        run.memo[insert] = self._count
        if self._fires_statement_triggers:
            await insert.end(run)
        return None

    async def _begin(self) -> None:
        insert, run, self._begun = self._insert, self._run, True
        if self._fires_statement_triggers:
            await insert.begin(run)
        if insert._materializes_source:
            # Read the whole source first, so that the statement neither reads its own rows nor inserts them again after
            # a Restart.
            spool = Spool(self._account)
            while (batch := await self._source.next(ALL_ROWS)) is not None:
                spool.add(batch)
            self._source.close()
            self._kept = _batches_of(spool)

    def close(self) -> None:
        self._source.close()
        self._account.close()


def _batches_of(spool: Spool) -> Iterator[list[Row]]:
    """Yield the batches. The generator keeps the spool alive, since its rows are freed when it is dropped."""
    yield from spool.batches()


def reads_table(node: nodes.Node, table: int) -> bool:
    """Whether a plan reads the table."""
    if isinstance(node, nodes.TableScan) and node.table.id == table:
        return True
    if isinstance(node, nodes.Apply) and reads_table(node.plan, table):
        return True
    return any(reads_table(child, table) for child in nodes.children(node))
