"""Materialized views: tables that keep the rows of a query, filled when they are made and by REFRESH.

The session runs the query, as it does for CREATE TABLE AS; here are the table, its locks and what a refresh changes.
Source: PostgreSQL 15, src/backend/commands/matview.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import table_for
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Index, Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import scan_rows
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, missing, range_var, schema_of
from shardforge.sql.ddl.tables.create_table import create_table_for_query
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.table_builder import visible_columns
from shardforge.sql.ddl.tables.truncate import empty
from shardforge.sql.ddl.views.query import resolve_query, stored_text
from shardforge.sql.ddl.views.query_uses import columns_used, routines_used, types_used
from shardforge.sql.ddl.views.statements import uses_temporary
from shardforge.sql.execute.context import Run, portions
from shardforge.sql.execute.dml.target import Changed, Target
from shardforge.sql.plan.changes import ChangePlanner

COMPUTED: Final = "computed"
"""Marks a RangeVar that means the rows of a materialized view's query, or a table as the target that the
statement which has made or emptied it fills. That takes no INSERT privilege."""


def computed(catalog: CatalogSnapshot, table: Table) -> Node:
    """A RangeVar for the table, marked as `COMPUTED`."""
    return {**range_var(catalog, table), COMPUTED: True}


async def create_materialized_view(ddl: Ddl, node: Node) -> Table | None:
    """The view without rows; None when there is a relation of that name already and may be."""
    into = node["into"]
    query, used, bound = resolve_query(ddl, node["query"])
    if uses_temporary(ddl, used):
        raise QueryError("materialized views must not use temporary tables or views", "0A000")
    await ddl.keep([*[("relation", oid) for oid in used], *[("routine", oid) for oid in routines_used(bound)]])
    table = await create_table_for_query(ddl, into, bound.outputs, if_not_exists=bool(node.get("if_not_exists")))
    if table is None:
        return None
    columns = tuple(visible_columns(table))
    text = stored_text(query, [column.name for column in columns])
    view = View(
        id=table.id,
        name=table.name,
        schema_id=table.schema_id,
        query=text,
        columns=columns,
        depends_on=tuple(sorted(used)),  # type: ignore[arg-type]
        search_path=ddl.search_path,
        depends_on_columns=tuple(sorted(columns_used(ddl.catalog, bound, used))),
        depends_on_types=types_used(bound, text),
        depends_on_routines=routines_used(bound),
    )
    table = replace(table, query=view, populated=False, version=table.version + 1)
    await ddl.put(table)
    return table


async def begin_refresh(ddl: Ddl, node: Node) -> Table:
    """The view, locked; with CONCURRENTLY beside its readers, else without rows. Raises: 42P01, 0A000, 55000, 42601."""
    concurrently, without_data = bool(node.get("concurrent")), bool(node.get("skipData"))
    found = find(ddl, node["relation"])
    if found is None:
        raise missing(ddl, node["relation"])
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
        with ddl.permitted():  # MAINTAIN is enough
            table = await empty(ddl, await ddl.lock_exclusively(found))
            return await mark_populated(ddl, table, populated=False)
    table = await ddl.lock(found, TableLockMode.EXCLUSIVE)
    if not any(map(_identifies_rows, table.indexes[1:])):
        shown = f"{schema_of(ddl, table).name}.{table.name}"
        raise QueryError(
            f'cannot refresh materialized view "{shown}" concurrently',
            "55000",
            hint="Create a unique index with no WHERE clause on one or more columns of the materialized view.",
        )
    return table


def _identifies_rows(index: Index) -> bool:
    whole = index.predicate is None and index.state == "public"
    return index.unique and whole and all(part.column_id for part in index.columns)


async def mark_populated(ddl: Ddl, table: Table, *, populated: bool) -> Table:
    """Whether the view can be read."""
    changed = replace(table, populated=populated, version=table.version + 1)
    await ddl.put(changed)
    return changed


async def replace_rows(ddl: Ddl, table: Table, rows: Sequence[tuple[object, ...]]) -> None:
    """Delete and insert what makes the difference between the stored rows and these. Raises: 21000, 23505."""
    target = Target(ChangePlanner(ddl.catalog).of_table(table))
    writer, numbers = target.writer, ddl.store.row_numbers
    identities = Pile(writer.encode((*row, 0)) for row in each(rows))
    wanted = table_for(len(rows))
    gone: list[Changed] = Pile()
    for identity in each(identities):
        wanted[identity] = wanted.get(identity, 0) + 1
        if wanted[identity] > 1 and None not in writer.decode(identity):
            message = f'new data for materialized view "{table.name}" contains duplicate rows without any null columns'
            raise QueryError(message, "21000")
    async for chunk in scan_rows(ddl, table):
        for key, row in chunk:
            identity = writer.encode((*row[:-1], 0))
            if wanted.get(identity):
                wanted[identity] -= 1
            else:
                gone.append(Changed(key, row, None))
    run = Run(ddl.ctx.execution, ())
    for portion in portions(gone):
        await target.taken([change.key for change in portion], run)
        await target.delete(portion, run)
        await run.changed()
    missing_rows: list[tuple[object, ...]] = Pile()
    for identity in each(identities):
        if wanted[identity]:
            wanted[identity] -= 1
            missing_rows.append(writer.decode(identity))
    for part in portions(missing_rows):
        made = [(*row[:-1], await numbers.rowid(table.storage_id)) for row in part]
        await target.insert(made, run, numbered=True)
        await run.changed()
    await run.finish()
