"""information_schema: columns, attributes and column_column_usage.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from shardforge.sql.bind.dml.view_columns import writable_events
from shardforge.sql.catalog.descriptors import (
    Column,
    CompositeType,
    Sequence,
    Table,
    UserType,
    View,
    fields_of,
)
from shardforge.sql.catalog.privileges import COLUMN_RIGHTS
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.stored.expressions import columns_in
from shardforge.sql.stored.printer import expression_text
from shardforge.sql.stored.shown import Reader
from shardforge.sql.virtual.audience import (
    AUDIENCE,
    holders,
    owners,
    users,
)
from shardforge.sql.virtual.base import INFORMATION, Record, rows_of
from shardforge.sql.virtual.information_objects import (
    Listed,
    columns_of,
    name_of,
    of_relations,
    of_types,
    yes_no,
)
from shardforge.sql.virtual.information_types import collation_facts, collation_of, facts_below, type_facts, type_names
from shardforge.sql.virtual.row_cache import Printed


@of_relations("columns")
def columns(ctx: VirtualContext, relation: Listed) -> Iterator[Record]:
    """The columns of a table or view."""
    table = name_of(ctx, "table", relation)
    for column in columns_of(relation):
        record: Record = {
            **table,
            "column_name": column.name,
            **_common_columns(ctx, column),
            "is_self_referencing": "NO",
            "is_identity": yes_no(column.identity),
            "identity_cycle": "NO",
            "is_generated": "ALWAYS" if column.generated is not None else "NEVER",
            "is_updatable": yes_no(isinstance(relation, Table)),
            AUDIENCE: users(ctx, relation, COLUMN_RIGHTS, column.id),
        }
        if isinstance(relation, Table):
            record.update(_expressions(relation, column))
        elif isinstance(relation, View):
            record["is_updatable"] = yes_no({"u", "d"} <= writable_events(ctx.snapshot, relation, [column.name]))
            record["column_default"] = column.default and Printed(expression_text, column.default)
        if column.identity and (sequence := ctx.snapshot.identity_sequence(relation.id, column.id)) is not None:
            record.update(_identity(column, sequence))
        yield record


@of_types("attributes")
def attributes(ctx: VirtualContext, found: UserType) -> Iterator[Record]:
    """The attributes of a composite type. A domain attribute shows the domain's name and its base type's sizes."""
    for column in fields_of(found) if isinstance(found, CompositeType) else ():
        yield {
            **_common_columns(ctx, column),
            **type_names(ctx, column.domain or column.type_oid, "attribute_udt"),
            **name_of(ctx, "udt", found),
            "attribute_name": column.name,
            "is_derived_reference_attribute": "NO",
            AUDIENCE: holders(found, "U"),
        }


def _common_columns(ctx: VirtualContext, column: Column) -> Record:
    return {
        "ordinal_position": column.id,
        "dtd_identifier": str(column.id),
        "is_nullable": yes_no(not column.not_null),
        **_type_of(ctx, column),
    }


def _type_of(ctx: VirtualContext, column: Column) -> Record:
    """The column's type and collation. A domain column shows both the base type and the domain."""
    domain = ctx.snapshot.domain_by_id(column.domain) if column.domain else None
    collation = collation_facts(ctx, collation_of(ctx, column))
    if domain is None or column.domain != domain.id:
        return type_facts(ctx, column.domain or column.type_oid, column.typmod) | collation
    return {
        **facts_below(ctx, domain),
        **collation,
        "is_nullable": yes_no(not (column.not_null or domain.not_null)),
        **name_of(ctx, "domain", domain),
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
                        **name_of(ctx, "table", table),
                        "column_name": names[used],
                        "dependent_column": column.name,
                        AUDIENCE: owners(table),
                    }
