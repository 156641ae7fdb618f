"""Implements materialized views: tables that store the result of a query, filled on creation and by REFRESH.

The session runs the query, as it does for CREATE TABLE AS. This module creates and locks the table and applies the
changes of a refresh.

Source: PostgreSQL 15, src/backend/commands/matview.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import chain
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import scan_rows
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find_existing, range_var, schema_of
from shardforge.sql.ddl.tables.create_table import create_table_for_query
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.table_builder import visible_columns
from shardforge.sql.ddl.tables.truncate import empty
from shardforge.sql.ddl.views.query import stored_query
from shardforge.sql.ddl.views.statements import uses_temporary
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.dml.key_locks import lock_for_removal
from shardforge.sql.execute.dml.target import Changed, Target
from shardforge.sql.execute.spilling.spools import KeySet, Spools
from shardforge.sql.plan.changes import ChangePlanner

COMPUTED: Final = "computed"
"""The name of an extra field that marks a RangeVar in the INSERT that fills a materialized view.

On the source, the mark means: run the view's query instead of reading its stored rows. On the target, it means that the
same statement created or emptied the table, so filling it needs no INSERT privilege.
"""


def computed(catalog: CatalogSnapshot, table: Table) -> Node:
    """A RangeVar for the table, marked as `COMPUTED`."""
    return {**range_var(catalog, table), COMPUTED: True}


async def create_materialized_view(ddl: Ddl, node: Node) -> Table | None:
    """Create the view without rows. Returns None if IF NOT EXISTS skips it."""
    into = node["into"]
    query, bound = stored_query(ddl, node["query"])
    if uses_temporary(ddl, query):
        raise QueryError("materialized views must not use temporary tables or views", "0A000")
    await ddl.keep((*query.depends_on, *query.depends_on_routines))
    skip = bool(node.get("if_not_exists"))
    table = await create_table_for_query(ddl, into, bound.outputs, if_not_exists=skip, is_view=True)
    if table is None:
        return None
    columns = tuple(visible_columns(table))
    view = replace(query, id=table.id, name=table.name, schema_id=table.schema_id, columns=columns)
    return await ddl.revise(table, query=view, populated=False)


async def begin_refresh(ddl: Ddl, node: Node) -> Table:
    """Lock a view for REFRESH and empty it. With CONCURRENTLY, it keeps its rows and remains readable.

    Raises: 42P01, 0A000, 55000, 42601.
    """
    concurrently, without_data = bool(node.get("concurrent")), bool(node.get("skipData"))
    found = find_existing(ddl, node["relation"])
    if not isinstance(found, Table) or found.query is None:
        raise QueryError(f'"{found.name}" is not a materialized view', "0A000")
    if ddl.ctx.access is not None:
        ddl.ctx.access.require_maintain(found)
    if concurrently and not found.populated:
        raise QueryError("CONCURRENTLY cannot be used when the materialized view is not populated", "0A000")
    if concurrently and without_data:
        raise QueryError("CONCURRENTLY and WITH NO DATA options cannot be used together", "42601")
    if not concurrently:
        await refuse_in_use(ddl, found, "REFRESH MATERIALIZED VIEW")
        with ddl.permitted():  # the MAINTAIN privilege is sufficient
            table = await empty(ddl, await ddl.lock_exclusively(found))
            return await mark_populated(ddl, table, populated=False)
    table = await ddl.lock(found, TableLockMode.EXCLUSIVE)
    if not any(map(_identifies_rows, table.indexes[1:])):
        qualified_name = f"{schema_of(ddl, table).name}.{table.name}"
        raise QueryError(
            f'cannot refresh materialized view "{qualified_name}" concurrently',
            "55000",
            hint="Create a unique index with no WHERE clause on one or more columns of the materialized view.",
        )
    return table


def _identifies_rows(index: Index) -> bool:
    covers_all_rows = index.predicate is None and index.state == "public"
    return index.unique and covers_all_rows and all(part.column_id for part in index.columns)


async def mark_populated(ddl: Ddl, table: Table, *, populated: bool) -> Table:
    """Record whether the view is populated, and therefore readable."""
    return await ddl.revise(table, populated=populated)


async def replace_rows(ddl: Ddl, table: Table, rows: Sequence[Row]) -> None:
    """Delete and insert only the rows that differ between the stored contents and `rows`. Raises: 21000, 23505."""
    target, run = Target(ChangePlanner(ddl.catalog).of_table(table)), Run(ddl.ctx.execution, ())
    with closing(run.spools):
        difference = _Difference(target, run.spools)
        for batch in portions(rows):
            difference.add_new(batch)
        async for chunk in scan_rows(ddl, table):
            difference.add_stored(chunk)
        for portion in portions(difference.gone):
            await lock_for_removal([change.key for change in portion], run)
            await target.delete(portion, run)
            await run.changed()
        for part in difference.missing():
            new_rows = [(*row, await ddl.store.row_numbers.rowid(table.storage_id)) for row in part]
            await target.insert(new_rows, run, numbered=True)
            await run.changed()
        await run.finish()


class _Difference:
    """Computes which stored rows a concurrent refresh must delete, and which new rows it must insert.

    Rows are compared by their encodings, without the hidden row number. The sets spill to disk, so the number of rows
    is not limited. Duplicate rows are allowed only if they contain a NULL. One copy of such a row is left in place, and
    the others are deleted and inserted again.
    """

    def __init__(self, target: Target, spools: Spools) -> None:
        self._name, self._writer, self._spools = target.table.name, target.writer, spools
        self._wanted, self._kept = KeySet(spools), KeySet(spools)
        self._distinct: Sequence[bytes] = []
        self._repeated: Sequence[bytes] = []
        self.gone: Sequence[Changed] = []

    def add_new(self, rows: Sequence[Row]) -> None:
        """Add new rows. All of them must be added before any stored rows. Raises: 21000."""
        encoded = [self._writer.encode((*row, 0)) for row in each(rows)]
        distinct = self._wanted.fresh(encoded)
        repeated = list((Counter(encoded) - Counter(distinct)).elements())
        if any(None not in self._writer.decode(one) for one in repeated):
            message = f'new data for materialized view "{self._name}" contains duplicate rows without any null columns'
            raise QueryError(message, "21000")
        self._distinct = self._spools.extended(self._distinct, distinct)
        self._repeated = self._spools.extended(self._repeated, repeated)
        yield_point()

    def add_stored(self, rows: Sequence[tuple[bytes, Row]]) -> None:
        """Add stored rows as (key, row), and collect those to delete in `gone`."""
        keys = {self._writer.encode((*row[:-1], 0)): key for key, row in rows}
        for unwanted in self._wanted.absent(list(keys)):
            del keys[unwanted]
        staying = {keys[one] for one in self._kept.fresh(keys)}
        gone = [Changed(key, row, None) for key, row in rows if key not in staying]
        self.gone = self._spools.extended(self.gone, gone)

    def missing(self) -> Iterator[list[Row]]:
        """Yield the rows to insert, in batches."""
        for batch in chain(map(self._kept.absent, portions(self._distinct)), portions(self._repeated)):
            yield_point()
            if batch:
                yield [self._writer.decode(one)[:-1] for one in batch]
