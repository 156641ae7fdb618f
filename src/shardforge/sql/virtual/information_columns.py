"""information_schema: columns and column_column_usage.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from shardforge.sql.bind.dml.view_columns import writable_events
from shardforge.sql.catalog.descriptors import Column, Sequence, Table, View
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.stored.definitions import Definitions, columns_in
from shardforge.sql.stored.shown import Reader
from shardforge.sql.virtual.base import Record, kept_rows_of, rows_of
from shardforge.sql.virtual.information_tables import INFORMATION, yes_no
from shardforge.sql.virtual.information_types import collation_facts, facts_below, type_facts
from shardforge.sql.virtual.kept_rows import Printed
from shardforge.sql.virtual.listings import schema_name


@kept_rows_of("columns", INFORMATION)
def columns(ctx: VirtualContext) -> Iterator[Record]:
    """The columns of the catalog's own tables and views."""
    database = ctx.snapshot.database.name
    for (schema, name), virtual in ctx.snapshot.virtual.items():
        for column in virtual.columns:
            yield _column(ctx, database, schema, name, virtual, column, None)


@kept_rows_of("columns", INFORMATION, by_relation=True)
def user_columns(ctx: VirtualContext) -> Iterator[Record]:
    """The columns of the tables and views that users have made."""
    database = ctx.snapshot.database.name
    for relation in ctx.snapshot.relations():
        if not isinstance(relation, (Table, View)) or (isinstance(relation, Table) and relation.query is not None):
            continue
        schema = schema_name(ctx, relation.schema_id)
        for column in relation.columns:
            if not column.dropped and not column.hidden:
                sequence = ctx.snapshot.identity_sequence(relation.id, column.id) if column.identity else None
                record = _column(ctx, database, schema, relation.name, relation, column, sequence)
                if {"u", "d"} <= writable_events(ctx.snapshot, relation, [column.name]):
                    record["is_updatable"] = "YES"
                yield record


def _column(
    ctx: VirtualContext,
    database: str,
    schema: str,
    name: str,
    relation: Table | View | VirtualTable,
    column: Column,
    sequence: Sequence | None,
) -> Record:
    is_table = isinstance(relation, Table)
    record: Record = {
        "table_catalog": database,
        "table_schema": schema,
        "table_name": name,
        "column_name": column.name,
        "ordinal_position": column.id,
        "is_nullable": yes_no(not column.not_null),
        **_type_of(ctx, column),
        "dtd_identifier": str(column.id),
        "is_self_referencing": "NO",
        "is_identity": yes_no(column.identity),
        "identity_cycle": "NO",
        "is_generated": "ALWAYS" if column.generated is not None else "NEVER",
        "is_updatable": yes_no(is_table),
    }
    if isinstance(relation, Table):
        record.update(_expressions(relation, column))
    if sequence is not None:
        record.update(_identity(column, sequence))
    return record


def _type_of(ctx: VirtualContext, column: Column) -> Record:
    """The column's type and collation. A column of a domain shows the type below it, and the domain besides."""
    domain = ctx.snapshot.domain_by_id(column.domain) if column.domain else None
    collation = collation_facts(ctx, column.collation or ("" if domain is None else domain.collation))
    if domain is None or column.domain != domain.id:
        return type_facts(ctx, column.domain or column.type_oid, column.typmod) | collation
    return {
        **facts_below(ctx, domain),
        **collation,
        "is_nullable": yes_no(not (column.not_null or domain.not_null)),
        "domain_catalog": ctx.snapshot.database.name,
        "domain_schema": schema_name(ctx, domain.schema_id),
        "domain_name": domain.name,
    }


def _expressions(table: Table, column: Column) -> dict[str, Any]:
    if column.generated is not None:
        return {"generation_expression": Printed(_expression, table, column.generated)}
    if column.default is not None:
        return {"column_default": Printed(_expression, table, column.default)}
    return {}


def _expression(reader: Reader, table: Table, text: str) -> str:
    return Definitions(reader).expression(table, text)


def _identity(column: Column, sequence: Sequence) -> dict[str, Any]:
    return {
        "identity_generation": "ALWAYS" if column.identity == "a" else "BY DEFAULT",
        "identity_start": str(sequence.start),
        "identity_increment": str(sequence.increment),
        "identity_maximum": str(sequence.maximum),
        "identity_minimum": str(sequence.minimum),
        "identity_cycle": yes_no(sequence.cycle),
    }


@rows_of("column_column_usage", INFORMATION)
def column_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that each generated column is computed from."""
    for table in ctx.snapshot.tables():
        names = {column.id: column.name for column in table.columns}
        for column in table.columns:
            if column.generated is not None and not column.dropped:
                for used in sorted(columns_in(table, column.generated)):
                    yield {
                        "table_catalog": ctx.snapshot.database.name,
                        "table_schema": schema_name(ctx, table.schema_id),
                        "table_name": table.name,
                        "column_name": names[used],
                        "dependent_column": column.name,
                    }
