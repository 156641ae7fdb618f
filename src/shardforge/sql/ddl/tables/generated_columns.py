"""Implements SET EXPRESSION and DROP EXPRESSION for generated columns.

Source: PostgreSQL 18, src/backend/commands/tablecmds.c (ATExecSetExpression, ATExecDropExpression).
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.tables import bind_generated
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import Evaluate, evaluator, verify_virtual
from shardforge.sql.ddl.backfill.rewrite import rewrite_columns
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.replication.dependents import publications_using_column
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.text_orders import new_semantics


def generator(ddl: Ddl, old: Table, column: Column) -> Evaluate:
    """The function that computes a generated column from a row of `old`."""
    value = bind_generated(column, old, expressions.environment(ddl))
    return evaluator(ddl, old, expressions.of_domain(ddl, value, column.domain))


async def set_expression(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute SET EXPRESSION, which recomputes stored values and revalidates the column's constraints."""
    column = build.existing_column(table, command["name"])
    if column.generated is None:
        raise QueryError(f'column "{column.name}" of relation "{table.name}" is not a generated column', "55000")
    if column.virtual and publications_using_column(ddl, table, column):
        raise _virtual_column_error(table, column, "SET", " in tables that are part of a publication")
    column = replace(column, generated=expressions.generated(ddl, table, column, command["def"]))
    new = build.replace_column(table, replace(column, semantics=new_semantics(ddl, table, column)))
    if column.virtual:
        await verify_virtual(ddl, new, column)
        return await ddl.revise(new)
    return await rewrite_columns(ddl, table, new, {column.id: generator(ddl, table, column)})


async def drop_expression(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute DROP EXPRESSION [IF EXISTS], which keeps the stored values."""
    column = build.existing_column(table, command["name"])
    if column.virtual:
        raise _virtual_column_error(table, column, "DROP")
    if column.generated is None:
        text = f'column "{column.name}" of relation "{table.name}" is not a stored generated column'
        ddl.skip_missing(text, "55000", missing_ok=bool(command.get("missing_ok")))
        return table
    return await ddl.revise(build.replace_column(table, replace(column, generated=None, semantics=None)))


def _virtual_column_error(table: Table, column: Column, verb: str, where: str = "") -> QueryError:
    return QueryError(
        f"ALTER TABLE / {verb} EXPRESSION is not supported for virtual generated columns{where}",
        "0A000",
        detail=f'Column "{column.name}" of relation "{table.name}" is a virtual generated column.',
    )
