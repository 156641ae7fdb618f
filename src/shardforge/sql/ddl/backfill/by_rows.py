"""Builds indexes and validates new constraints by scanning a table. For table rewrites, see `rewrite`.

The entry points are `build_index` and the `verify_*` functions. They offer a large table to worker processes
(`by_workers`, `checks`), and otherwise decode and process each row in this process.

Normally the table is locked against writers, and a scan sees the latest committed rows plus the transaction's own
writes. Alternatively, the caller passes another transaction (`reading`), whose snapshot is scanned. Rows are returned
in the table's newest layout, that is, with its current list of stored columns.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c, catalog/index.c.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bind import tree
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.bulk.adder import DuplicateKeyError
from shardforge.sql.bulk.formulas import Holds
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Check, Column, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.privileges import access_of
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_workers import are_distinct, copy_by_files
from shardforge.sql.ddl.backfill.checks import Rule, Test, verify_by_files
from shardforge.sql.ddl.backfill.proofs import has_no_nulls, refers_to_nothing
from shardforge.sql.ddl.backfill.worker_evaluation import ROWS_A_TURN
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.names import schema_of
from shardforge.sql.execute.constraints.details import Viewer, current_viewer, key_detail
from shardforge.sql.execute.constraints.key_types import KeyTypes
from shardforge.sql.execute.constraints.referenced_keys import ReferencedKeys
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter, row_codec, stored_positions
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.changes import referenced
from shardforge.sql.stored.expressions import columns_read
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.coordinator import Transaction

Row = tuple[Any, ...]
Evaluate = Callable[[Row], Any]


def row_writer(ddl: Ddl, table: Table) -> RowWriter:
    """Build the encoder for the table's rows, keys and index entries, with the index expressions bound."""
    bound: dict[int, list[tree.Expression | None]] = {
        index.id: _bound_columns(ddl, table, index) for index in table.indexes
    }
    predicates: dict[int, tree.Expression] = {
        index.id: found for index in table.indexes if (found := _bound_predicate(ddl, table, index)) is not None
    }
    return RowWriter(table, bound, predicates)


def index_writer(ddl: Ddl, table: Table, index: Index) -> IndexWriter:
    """Build the encoder for the entries of one index."""
    position = stored_positions(table)
    layout = {tree.ColumnId(attnum): offset for attnum, offset in position.items()}
    return IndexWriter(
        table, index, position, layout, _bound_columns(ddl, table, index), _bound_predicate(ddl, table, index)
    )


def _bound_columns(ddl: Ddl, table: Table, index: Index) -> list[tree.Expression | None]:
    return [
        None if part.expression is None else expressions.bind(ddl, table, part.expression) for part in index.columns
    ]


def _bound_predicate(ddl: Ddl, table: Table, index: Index) -> tree.Expression | None:
    return None if index.predicate is None else expressions.bind(ddl, table, index.predicate)


async def _scan(
    ddl: Ddl, table: Table, reading: Transaction | None = None
) -> AsyncGenerator[list[tuple[bytes, bytes]]]:
    """Scan the whole table in chunks of (row key, encoded row)."""
    transaction = reading or _newest(ddl)
    async with aclosing(transaction.scan_index(IndexSpace(table, table.indexes[0]))) as chunks:
        async for chunk in chunks:
            yield chunk


def _newest(ddl: Ddl) -> Transaction:
    """Return the statement's own transaction, refreshed to read the latest commits."""
    transaction = ddl.transaction
    transaction.begin_statement()  # DDL runs with READ COMMITTED semantics: see `Transaction.as_of_now`
    return transaction


async def scan_rows(
    ddl: Ddl, table: Table, reading: Transaction | None = None
) -> AsyncGenerator[list[tuple[bytes, Row]]]:
    """Scan the whole table in chunks of (row key, row in the newest layout), using `reading` if given."""
    decode = None
    async with aclosing(_scan(ddl, table, reading)) as chunks:
        async for chunk in chunks:
            for start in range(0, len(chunk), ROWS_A_TURN):
                decode = decode or row_codec(table).decode  # lazily: most tables that migrations change are empty
                part = chunk[start : start + ROWS_A_TURN]
                yield [(key, decode(value)) for key, value in part]
                await yield_now()  # an in-memory scan never waits, so yield to other tasks


async def has_rows(ddl: Ddl, table: Table, *, more_than: int = 0) -> bool:
    """Whether the table has more than `more_than` rows."""
    found = 0
    async with aclosing(_scan(ddl, table)) as chunks:
        async for chunk in chunks:
            found += len(chunk)
            if found > more_than:
                return True
    return False


# ---- expressions over rows -----------------------------------------------------------------------


def evaluator(ddl: Ddl, table: Table, expression: tree.Expression) -> Evaluate:
    """Compile an expression over the table's columns into a function of a row in the newest layout."""
    layout = {tree.ColumnId(i): at for i, at in stored_positions(table).items()}
    compiled = compile_expression(expression, layout)
    context = ddl.ctx.execution
    return lambda row: compiled(row, context)


# ---- indexes -------------------------------------------------------------------------------------


def duplicate(ddl: Ddl, table: Table, index: Index, values: Sequence[Any]) -> QueryError:
    """Build the error for two rows with the same unique key."""
    key = index_error_viewer(ddl, table).index_key(table, index, values)
    return QueryError(
        f'could not create unique index "{index.name}"',
        "23505",
        detail=f"Key {key} is duplicated." if key else "Duplicate keys exist.",
        schema=schema_of(ddl, table).name,
        table=table.name,
        constraint=index.name,
    )


def index_error_viewer(ddl: Ddl, table: Table) -> Viewer:
    """The `Viewer` that decides which values an index build's errors show. Builds run as the table's owner."""
    return Viewer(access_of(ddl.catalog, ddl.catalog.role_by_id(table.owner)), ddl.ctx.execution.eval)


def entries_of(table: Table, index: Index) -> codec.Dropped:
    """Build a cleanup marker (a catalog row) that schedules one index's entries for deletion.

    The marker excludes the guard keys, which writers lock to serialize their checks of a deferrable or exclusion
    constraint (see `deferrable_keys`).
    """
    unguarded = replace(index, deferrable=False, exclusion=())
    indexes = tuple(unguarded if one.id == index.id else one for one in table.indexes)
    return codec.Dropped(replace(table, indexes=indexes), (index.number,))


async def build_index(ddl: Ddl, table: Table, index: Index) -> Table:
    """Write the entries of the table's new index, then the descriptor. Raises: 23505."""
    table = replace(table, version=table.version + 1)
    writer = BulkWriter(ddl, entries_of(table, index), inside=ddl.writes_inside(table))
    progress_by_session = ddl.store.progress
    rows = max(0, int(ddl.catalog.statistics.rows_of(table)))
    progress = IndexProgress(ddl.catalog.database.name, table.id, index.id, rows)
    progress_by_session[ddl.ctx.session_id] = progress
    try:
        if index.needs_backfill:
            with ddl.ctx.as_owner(table):
                await _write_entries(ddl, table, index, writer, progress)
    finally:
        progress_by_session.pop(ddl.ctx.session_id, None)
    await writer.finish()
    if ddl.transaction.kept_snapshot is not None and index.unique:
        ddl.transaction.built_indexes += (_key_matcher(IndexSpace(table, index)),)
    if ddl.transaction.kept_snapshot and ddl.is_committed(table):  # an older snapshot may see unindexed rows
        ddl.store.note_unseen([index.id])
    await ddl.put(table)
    if index.deferrable and not index.exclusion:
        await verify_distinct(ddl, table, index)
    return table


async def _write_entries(ddl: Ddl, table: Table, index: Index, writer: BulkWriter, progress: IndexProgress) -> None:
    entries = index_writer(ddl, table, index)
    context = ddl.ctx.execution
    try:
        if not await copy_by_files(ddl, table, table, (index.number,), writer, progress=progress):
            async for chunk in scan_rows(ddl, table):
                progress.rows += len(chunk)
                for row_key, row in chunk:
                    for found in entries.entries(row, context):
                        if writer.add(found.key, row_key, unique=index.unique):
                            await writer.flush()
            await writer.verify()
    except DuplicateKeyError as error:
        transaction = _newest(ddl)
        row_key = error.row_key or (error.key and await transaction.get(error.key)) or b""
        if stored := row_key and await transaction.get(row_key):  # a worker identified the row, so skip the search
            raise duplicate(ddl, table, index, entries.values(row_codec(table).decode(stored), context)) from None
        await _raise_on_duplicate(ddl, table, entries)
        raise AssertionError("the duplicate's rows are in the table, which is locked") from None


def _key_matcher(space: IndexSpace) -> Callable[[bytes], bool]:
    """Return a predicate for whether a key belongs to the index."""
    spans, owns = space.whole(), space.owner()
    return lambda key: any(start <= key < end for start, end in spans) and (owns is None or owns(key))


async def verify_distinct(ddl: Ddl, table: Table, index: Index) -> None:
    """Raise 23505 if two rows have the same key in an index whose entries do not enforce uniqueness."""
    if not await are_distinct(ddl, table, index):
        await _raise_on_duplicate(ddl, table, index_writer(ddl, table, replace(index, unique=True)))


async def _raise_on_duplicate(ddl: Ddl, table: Table, entries: IndexWriter) -> None:
    """Raise 23505 for the first of two rows with the same entry. As in PostgreSQL, expression errors come first."""
    context, duplicate_key = ddl.ctx.execution, b""
    seen: set[bytes] = set()
    async for chunk in scan_rows(ddl, table):
        for _, row in chunk:
            if (found := entries.entry(row, context)) is not None and found.unique and not duplicate_key:
                duplicate_key = found.key if found.key in seen else b""
                seen.add(found.key)
    if duplicate_key:
        async for chunk in scan_rows(ddl, table):
            for _, row in chunk:
                if (found := entries.entry(row, context)) is not None and found.key == duplicate_key:
                    raise duplicate(ddl, table, entries.index, entries.values(row, context))


# ---- verifying -----------------------------------------------------------------------------------


async def verify_rows(ddl: Ddl, table: Table, rule: Rule, test: Test) -> None:
    """Run `test` on every row that may violate a constraint, which `rule` describes for worker processes.

    For a small table, every row is tested. For a large table, workers scan the rows, and only those that they cannot
    prove valid are tested.
    """
    tested, has_tried_workers = 0, False
    # Test this many rows before considering workers, because estimating the table's size costs about as much.
    first_rows = ddl.ctx.bulk.threshold("check") // 200
    async with aclosing(scan_rows(ddl, table)) as chunks:
        async for chunk in chunks:
            if not has_tried_workers and tested >= first_rows:
                has_tried_workers = True
                if await verify_by_files(ddl, table, table, ddl.transaction, rule, test):
                    return
            await test([row for _, row in chunk])
            tested += len(chunk)
    if not has_tried_workers:
        ddl.ctx.bulk.choose("check")


async def verify_condition(ddl: Ddl, table: Table, condition: tree.Expression, error: Callable[[], QueryError]) -> None:
    """Raise `error()` if the condition is false for any row."""
    holds = evaluator(ddl, table, condition)

    async def test(rows: Sequence[Row]) -> None:
        if any(holds(row) is False for row in rows):
            raise error()

    await verify_rows(ddl, table, Holds([condition]), test)


def null_values_error(ddl: Ddl, table: Table, column: str) -> QueryError:
    """Build the error for a NOT NULL constraint that existing rows violate."""
    return QueryError(
        f'column "{column}" of relation "{table.name}" contains null values',
        "23502",
        schema=schema_of(ddl, table).name,
        table=table.name,
        column=column,
    )


def check_tester(ddl: Ddl, table: Table, check: Check) -> Callable[[Row], None]:
    """A function that raises 23514 for a row that does not satisfy the check."""
    holds = evaluator(ddl, table, expressions.bind(ddl, table, check.expression))

    def test(row: Row) -> None:
        if holds(row) is False:
            raise _check_violation(ddl, table, check)

    return test


def _check_violation(ddl: Ddl, table: Table, check: Check) -> QueryError:
    return QueryError(
        f'check constraint "{check.name}" of relation "{table.name}" is violated by some row',
        "23514",
        schema=schema_of(ddl, table).name,
        table=table.name,
        constraint=check.name,
    )


async def verify_check(ddl: Ddl, table: Table, check: Check) -> None:
    """Raise 23514 if any row violates the check."""
    condition = expressions.bind(ddl, table, check.expression)
    await verify_condition(ddl, table, condition, lambda: _check_violation(ddl, table, check))


def checks_over(table: Table, attnums: Collection[int]) -> list[Check]:
    """The validated CHECK constraints that read any of these columns."""
    valid = [check for check in table.checks if check.validated] if attnums else []
    return [check for check in valid if not columns_read(table, check.expression).isdisjoint(attnums)]


def columns_of_index(table: Table, index: Index) -> set[int]:
    """The columns that determine a row's entries in an index."""
    texts = filter(None, (*(part.expression for part in index.columns), index.predicate))
    computed = [columns_read(table, text) for text in texts]
    return {part.column_id for part in index.columns}.union(*computed)


async def verify_not_null(ddl: Ddl, table: Table, column: Column) -> None:
    """Raise 23502 if any row has NULL in the column. No row is read if a valid CHECK rules that out."""
    if not column.virtual and has_no_nulls(ddl, table, column):
        return
    condition = tree.NullTest(expressions.bind(ddl, table, quote_identifier(column.name)), negated=True)
    await verify_condition(ddl, table, condition, lambda: null_values_error(ddl, table, column.name))


async def verify_virtual(ddl: Ddl, table: Table, column: Column) -> None:
    """Validate the NOT NULL and CHECK constraints of a virtual column, whose values change without a rewrite."""
    if column.not_null and (not column.not_null_constraint or column.not_null_constraint.validated):
        await verify_not_null(ddl, table, column)
    for check in checks_over(table, {column.id}):
        await verify_check(ddl, table, check)


async def keep_referenced(ddl: Ddl, target: Table) -> None:
    """Lock the target of new foreign keys, and its partitions, so that no referenced row can be removed."""
    locked = await ddl.lock(target, TableLockMode.SHARE_ROW_EXCLUSIVE)
    for partition in partitions_of(ddl.catalog, locked):
        await keep_referenced(ddl, partition)


async def verify_foreign_key(ddl: Ddl, table: Table, key: ForeignKey, target: Table) -> None:
    """Raise 23503 if any row's key is missing from the referenced table."""
    rule = referenced(ddl.catalog, key, target)
    if refers_to_nothing(ddl, table, key):
        return
    keys = ReferencedKeys(rule)
    position = stored_positions(table)
    pick = picker([position[column_id] for column_id in key.columns])
    to_target = KeyTypes(table, key, target).to_target

    async def test(rows: Sequence[Row]) -> None:
        key_values = [pick(row) for row in rows]
        if key.match_full and any(None in values and any(v is not None for v in values) for values in key_values):
            raise _dangling(ddl, table, key, target, None)
        complete = [values for values in key_values if None not in values]
        target_keys = [keys.of(to_target(values), ddl) for values in complete]
        found = await ddl.transaction.get_many([target_key or b"" for target_key in target_keys])
        for values, target_key, present in zip(complete, target_keys, found, strict=True):
            if present is None or target_key is None:
                raise _dangling(ddl, table, key, target, values)

    await verify_rows(ddl, table, rule, test)


def _dangling(ddl: Ddl, table: Table, key: ForeignKey, target: Table, values: Sequence[Any] | None) -> QueryError:
    if values is None:
        detail = "MATCH FULL does not allow mixing of null and nonnull key values."
    else:
        key_text = current_viewer(ddl.ctx.execution.eval).key(table, key.columns, values)
        detail = key_detail(key_text, f'is not present in table "{target.name}"')
    return QueryError(
        f'insert or update on table "{table.name}" violates foreign key constraint "{key.name}"',
        "23503",
        detail=detail,
        schema=schema_of(ddl, table).name,
        table=table.name,
        constraint=key.name,
    )
