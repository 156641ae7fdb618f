"""Rebuilds the indexes whose expressions changed meaning because of a DDL statement.

An expression depends on the defaults of the function parameters that it omits, and on the columns of the row values
that it builds. For example, an index on `f(x)` holds wrong values once the default of `f`'s second parameter changes.
PostgreSQL keeps the old entries, which corrupts its index. Here, `dispatch` calls `refresh_indexes` at the end of every
DDL statement to find such indexes and rebuild them.
"""

from __future__ import annotations

import dataclasses

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import bind_table_expression, tree, walk
from shardforge.sql.bind.equality import same
from shardforge.sql.catalog.descriptors import Routine, RowType, Table, fields_of
from shardforge.sql.catalog.expressions.contexts import expressions_of
from shardforge.sql.catalog.expressions.form import has_whole_row
from shardforge.sql.catalog.expressions.uses import routines_named, types_named
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.concurrently import IndexId
from shardforge.sql.ddl.indexes.reindex import rebuild
from shardforge.sql.objects.graph import referrers, tables_referring


async def refresh_indexes(ddl: Ddl) -> None:
    """Rebuild affected indexes at statement end. Raises: 0A000 if a partition key is affected; index build errors."""
    tables: set[int] = set()
    routines: set[int] = set()
    row_types: set[int] = set()
    for change in each(list(ddl.changes)):
        old, new = ddl.current(change, ddl.before), ddl.current(change)
        if isinstance(old, Table) and isinstance(new, Table) and _fields(old) != _fields(new):
            tables.add(new.id)
        if isinstance(old, Routine) and isinstance(new, Routine) and _defaults(old) != _defaults(new):
            routines.add(new.id)
        elif isinstance(old, RowType) and isinstance(new, RowType) and _fields(old) != _fields(new):
            row_types.add(new.type_oid)
    if routines:
        tables |= await _callers(ddl, routines)
    if row_types:
        tables.update(user.id for user in tables_referring(ddl.catalog, row_types))
    for oid in each(sorted(tables)):
        if (table := ddl.catalog.table_by_id(oid)) is not None:
            _check_partition_key(ddl, table, routines, row_types)
            for index in table.indexes:
                await _refresh(ddl, table, index, routines, row_types)


def _defaults(routine: Routine) -> list[str | None]:
    return [parameter.default for parameter in routine.parameters]


def _fields(row: RowType) -> list[tuple[str, int]]:
    return [(column.name, column.type_oid) for column in fields_of(row)]


async def _callers(ddl: Ddl, routines: set[int]) -> set[int]:
    """Find the tables whose expressions call the routines, directly or via parameter defaults.

    The routines and the tables are locked, so that no index that calls the routines can be created concurrently.
    """
    reached: set[int] = set()
    pending = sorted(routines)
    while pending:
        oid = pending.pop()
        if oid not in reached and (known := ddl.catalog.routines.get(oid)) is not None:
            reached.add(oid)
            await ddl.hold(known.routine, TableLockMode.ACCESS_EXCLUSIVE)  # DDL that adds a call must lock it
            callers = (one for one in referrers(ddl.catalog, (oid,)) if isinstance(one, Routine))
            pending += [one.id for one in callers if any(oid in routines_named(text) for text in expressions_of(one))]
    tables = tables_referring(ddl.catalog, reached)
    for table in tables:
        await ddl.acquire(ddl.change(table), TableLockMode.SHARE_UPDATE_EXCLUSIVE, table.name)
    return {table.id for table in tables}


def _builds_row(ddl: Ddl, table: Table, text: str, row_types: set[int]) -> bool:
    """Whether an expression builds a row of one of these types, other than just to select a field from it."""
    if row_types.isdisjoint(types_named(text)):
        return False
    parts = list(walk.nodes(expressions.bind(ddl, table, text)))
    selected_from = {id(part.arg) for part in parts if isinstance(part, tree.FieldSelect)}
    made = (part for part in parts if isinstance(part, tree.RowExpr | tree.Const) and id(part) not in selected_from)
    return any(part.type & ~1 in row_types for part in made)


def _uses_changed_default(ddl: Ddl, table: Table, text: str, routines: set[int]) -> bool:
    """Whether a call to one of these routines omits an argument whose default has changed."""
    if not routines or not routines_named(text):
        return False
    before = dataclasses.replace(expressions.environment(ddl), catalog=ddl.before)
    return not same(bind_table_expression(text, table, before), expressions.bind(ddl, table, text))


def _check_partition_key(ddl: Ddl, table: Table, routines: set[int], row_types: set[int]) -> None:
    """Reject a change to the meaning of a partition key, because rows cannot be moved between partitions."""
    for part in () if table.partitioning is None else table.partitioning.columns:
        text = part.expression or ""
        if _uses_changed_default(ddl, table, text, routines) or _builds_row(ddl, table, text, row_types):
            raise QueryError(
                f'cannot change the meaning of the partition key of table "{table.name}"',
                "0A000",
                hint="Copy the rows into a table with another partition key.",
            )


async def _refresh(ddl: Ddl, table: Table, index: Index, routines: set[int], row_types: set[int]) -> None:
    is_stale = any(
        _uses_changed_default(ddl, table, text, routines)
        or _builds_row(ddl, table, text, row_types)
        or (table.type_oid in row_types and has_whole_row(text))
        for text in index.texts
    )
    if not is_stale:
        return
    if index.state != "public":
        raise QueryError(
            f'cannot change the meaning of index "{index.name}" while it is not valid',
            "0A000",
            hint="Wait until the index is built, or drop it.",
        )
    for text in index.texts:
        expressions.index_key(ddl, table, text)  # raises the same errors as CREATE INDEX
    if table.partitioning is None:
        await rebuild(ddl, IndexId(table.id, index.id))
