"""Applies a schema's default shard key to the new tables that have its columns."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_options import sharding_for
from shardforge.sql.stored.layouts import shard_key_text


def default_layout(ddl: Ddl, schema: Schema, table: Table) -> dict[str, str]:
    """The option that a new table gets from its schema, if any. A table that cannot take it gets a notice instead."""
    names = schema.default_shard_key
    if not names or any(build.column_named(table, name) is None for name in names):
        return {}
    layout = {"shard_key": shard_key_text(names)}
    if obstacle := _obstacle(ddl, table, layout):
        message = f'table "{table.name}" does not get the default shard key of schema "{schema.name}"'
        ddl.notice(message, detail=obstacle)
        return {}
    return layout


def _obstacle(ddl: Ddl, table: Table, layout: dict[str, str]) -> str:
    # A dump sets the default before it creates the tables, and declares the shard key of each table that has one.
    # It is recognized by two of its settings, because an application may have an empty search path too.
    if ddl.ctx.settings.get("search_path") == "" and not ddl.ctx.checks_bodies:
        return "The search path is empty and check_function_bodies is off, as in the restore of a dump."
    try:
        sharding_for(ddl, table, layout)
    except QueryError as error:
        return f"{error.message[:1].upper()}{error.message[1:]}."
    return ""
