"""PostgreSQL's convenience views: pg_tables, pg_indexes, pg_views, pg_sequences."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.relations import VirtualContext, is_of_other_session, readable_positions
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.stored.printer import Style, rule_text, view_text
from shardforge.sql.stored.rules import ruled
from shardforge.sql.virtual.base import Record, reader_of, rows_of
from shardforge.sql.virtual.relations import visible_indexes


def owner_name(ctx: VirtualContext, oid: int) -> str:
    """The name of a role."""
    role = ctx.snapshot.role_by_id(oid)
    return f"unknown (OID={oid})" if role is None else role.name


def schema_name(ctx: VirtualContext, oid: int) -> str:
    """The name of a schema that exists."""
    schema = ctx.snapshot.schema_by_id(oid)
    assert schema is not None, "a relation's schema exists while the relation does"
    return schema.name


@rows_of("pg_tables")
def pg_tables(ctx: VirtualContext) -> Iterator[Record]:
    """All tables, including the system catalogs."""
    flags = {"hasindexes": False, "hasrules": False, "hastriggers": False, "rowsecurity": False}
    for (schema, name), virtual in ctx.snapshot.virtual.items():
        if virtual.kind == "r":
            yield {
                **flags,
                "schemaname": schema,
                "tablename": name,
                "tableowner": owner_name(ctx, 10),
            }
    for table in ctx.snapshot.tables():
        if table.query is not None:
            continue
        yield {
            **flags,
            "schemaname": schema_name(ctx, table.schema_id),
            "tablename": table.name,
            "tableowner": owner_name(ctx, table.owner),
            "hasindexes": bool(visible_indexes(table)),
            "hasrules": bool(table.rules),
            "hastriggers": bool(table.foreign_keys or table.referenced_by or table.triggers),
            "rowsecurity": table.row_security,
        }


@rows_of("pg_indexes")
def pg_indexes(ctx: VirtualContext) -> Iterator[Record]:
    """Indexes with their definitions."""
    definitions = Definitions(reader_of(ctx))
    for table in ctx.snapshot.tables():
        for index in visible_indexes(table):
            yield {
                "schemaname": schema_name(ctx, table.schema_id),
                "tablename": table.name,
                "indexname": index.name,
                "indexdef": definitions.index(table, index, qualified=True),
            }


@rows_of("pg_views")
def pg_views(ctx: VirtualContext) -> Iterator[Record]:
    """Views with their queries."""
    for view in ctx.snapshot.views():
        yield {
            "schemaname": schema_name(ctx, view.schema_id),
            "viewname": view.name,
            "viewowner": owner_name(ctx, view.owner),
            "definition": view_text(reader_of(ctx), view, Style()),
        }


@rows_of("pg_rules")
def pg_rules(ctx: VirtualContext) -> Iterator[Record]:
    """User-defined rules."""
    for relation, rule in ruled(ctx.snapshot):
        yield {
            "schemaname": schema_name(ctx, relation.schema_id),
            "tablename": relation.name,
            "rulename": rule.name,
            "definition": rule_text(reader_of(ctx), relation, rule, Style()),
        }


@rows_of("pg_matviews")
def pg_matviews(ctx: VirtualContext) -> Iterator[Record]:
    """Materialized views with their queries."""
    for table in ctx.snapshot.tables():
        if table.query is not None:
            yield {
                "schemaname": schema_name(ctx, table.schema_id),
                "matviewname": table.name,
                "matviewowner": owner_name(ctx, table.owner),
                "hasindexes": bool(visible_indexes(table)),
                "ispopulated": table.populated,
                "definition": view_text(reader_of(ctx), table, Style()),
            }


@rows_of("pg_sequences")
def pg_sequences(ctx: VirtualContext) -> Iterator[Record]:
    """Sequences. last_value is NULL before the first nextval, and for a role without SELECT or USAGE on it."""
    sequences = [s for s in ctx.snapshot.sequences() if not is_of_other_session(ctx, s)]
    positions = readable_positions(ctx, sequences, "Ur")
    for s in sequences:
        position = positions.get(s.id)
        yield {
            "schemaname": schema_name(ctx, s.schema_id),
            "sequencename": s.name,
            "sequenceowner": owner_name(ctx, s.owner),
            "data_type": s.type_oid,
            "start_value": s.start,
            "min_value": s.minimum,
            "max_value": s.maximum,
            "increment_by": s.increment,
            "cycle": s.cycle,
            "cache_size": s.cache,
            "last_value": position.last if position is not None and position.called else None,
        }
