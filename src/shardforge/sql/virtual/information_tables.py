"""information_schema: catalog name, schemata, tables, views, sequences, roles.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.bind.dml.view_columns import writable_events
from shardforge.sql.catalog.descriptors import Role, Table, View
from shardforge.sql.catalog.privileges import access_of
from shardforge.sql.catalog.relations import VirtualContext, is_of_other_session
from shardforge.sql.catalog.roles import DATABASE_OWNER
from shardforge.sql.stored.printer import Style, view_text
from shardforge.sql.types.registry import format_type
from shardforge.sql.virtual.base import Record, kept_rows_of, reader_of, rows_of, wanted_schemas
from shardforge.sql.virtual.listings import owner_name, schema_name
from shardforge.sql.virtual.roles import listed_roles

INFORMATION: Final = "information_schema"
_PRECISION: Final = {21: (16, 2, 0), 23: (32, 2, 0), 20: (64, 2, 0)}


def yes_no(value: object) -> str:
    """The standard's boolean."""
    return "YES" if value else "NO"


@rows_of("information_schema_catalog_name", INFORMATION)
def catalog_name(ctx: VirtualContext) -> Iterator[Record]:
    """The database."""
    yield {"catalog_name": ctx.snapshot.database.name}


@rows_of("schemata", INFORMATION)
def schemata(ctx: VirtualContext) -> Iterator[Record]:
    """Schemas."""
    for schema in wanted_schemas(ctx):
        yield {
            "catalog_name": ctx.snapshot.database.name,
            "schema_name": schema.name,
            "schema_owner": owner_name(ctx, schema.owner),
        }


@kept_rows_of("tables", INFORMATION)
def tables(ctx: VirtualContext) -> Iterator[Record]:
    """The catalog's own tables and views."""
    database = ctx.snapshot.database.name
    for (schema, name), virtual in ctx.snapshot.virtual.items():
        yield {
            "table_catalog": database,
            "table_schema": schema,
            "table_name": name,
            "table_type": "BASE TABLE" if virtual.kind == "r" else "VIEW",
            "is_insertable_into": "NO",
            "is_typed": "NO",
        }


@kept_rows_of("tables", INFORMATION, by_relation=True)
def user_tables(ctx: VirtualContext) -> Iterator[Record]:
    """The tables and views that users have made."""
    database = ctx.snapshot.database.name
    for relation in ctx.snapshot.relations():
        if isinstance(relation, View) or (isinstance(relation, Table) and relation.query is None):
            temporary = bool(relation.temporary_session)
            is_table = isinstance(relation, Table)
            kind = ("LOCAL TEMPORARY" if temporary else "BASE TABLE") if is_table else "VIEW"
            yield {
                "table_catalog": database,
                "table_schema": schema_name(ctx, relation.schema_id),
                "table_name": relation.name,
                "table_type": kind,
                "is_insertable_into": yes_no("i" in writable_events(ctx.snapshot, relation)),
                **_type_of_table(ctx, relation),
                "commit_action": "PRESERVE" if temporary and is_table else None,
            }


def _type_of_table(ctx: VirtualContext, relation: Table | View) -> Record:
    found = ctx.snapshot.type_by_id(relation.of_type) if isinstance(relation, Table) and relation.of_type else None
    if found is None:
        return {"is_typed": "NO"}
    return {
        "is_typed": "YES",
        "user_defined_type_catalog": ctx.snapshot.database.name,
        "user_defined_type_schema": schema_name(ctx, found.schema_id),
        "user_defined_type_name": found.name,
    }


@rows_of("views", INFORMATION)
def views(ctx: VirtualContext) -> Iterator[Record]:
    """Views, and whether they can be written through."""
    for view in ctx.snapshot.views():
        events = writable_events(ctx.snapshot, view)
        yield {
            "table_catalog": ctx.snapshot.database.name,
            "table_schema": schema_name(ctx, view.schema_id),
            "table_name": view.name,
            "view_definition": view_text(reader_of(ctx), view, Style()),
            "check_option": view.check_option.upper() or "NONE",
            "is_updatable": yes_no({"u", "d"} <= events),
            "is_insertable_into": yes_no("i" in events),
            "is_trigger_updatable": yes_no(view.fires_instead("u")),
            "is_trigger_deletable": yes_no(view.fires_instead("d")),
            "is_trigger_insertable_into": yes_no(view.fires_instead("i")),
        }


@rows_of("view_table_usage", INFORMATION)
def view_table_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The relations that each view uses."""
    database = ctx.snapshot.database.name
    for view in ctx.snapshot.views():
        for oid in view.depends_on:
            used = ctx.snapshot.relation_by_id(oid)
            if isinstance(used, (Table, View)):
                yield {
                    "view_catalog": database,
                    "view_schema": schema_name(ctx, view.schema_id),
                    "view_name": view.name,
                    "table_catalog": database,
                    "table_schema": schema_name(ctx, used.schema_id),
                    "table_name": used.name,
                }


@rows_of("view_column_usage", INFORMATION)
def view_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that each view uses."""
    database = ctx.snapshot.database.name
    for view in ctx.snapshot.views():
        for oid, column_id in view.depends_on_columns:
            used = ctx.snapshot.table_by_id(oid)
            if used is not None:
                yield {
                    "view_catalog": database,
                    "view_schema": schema_name(ctx, view.schema_id),
                    "view_name": view.name,
                    "table_catalog": database,
                    "table_schema": schema_name(ctx, used.schema_id),
                    "table_name": used.name,
                    "column_name": next(c.name for c in used.columns if c.id == column_id),
                }


@rows_of("sequences", INFORMATION)
def sequences(ctx: VirtualContext) -> Iterator[Record]:
    """Sequences that are not an identity column's own, and that the user owns or has a right on."""
    access = ctx.access
    for s in ctx.snapshot.sequences():
        if s.identity or is_of_other_session(ctx, s) or not (access is None or access.owns(s) or access.has(s, "Urw")):
            continue
        precision, radix, scale = _PRECISION[s.type_oid]
        yield {
            "sequence_catalog": ctx.snapshot.database.name,
            "sequence_schema": schema_name(ctx, s.schema_id),
            "sequence_name": s.name,
            "data_type": format_type(s.type_oid),
            "numeric_precision": precision,
            "numeric_precision_radix": radix,
            "numeric_scale": scale,
            "start_value": str(s.start),
            "minimum_value": str(s.minimum),
            "maximum_value": str(s.maximum),
            "increment": str(s.increment),
            "cycle_option": yes_no(s.cycle),
        }


@rows_of("enabled_roles", INFORMATION)
def enabled_roles(ctx: VirtualContext) -> Iterator[Record]:
    """The roles whose rights the current user has."""
    for role in _roles_of_user(ctx):
        yield {"role_name": role.name}


def _roles_of_user(ctx: VirtualContext) -> list[Role]:
    access = access_of(ctx.snapshot, ctx.snapshot.role_named(ctx.settings.user))
    return [role for role in listed_roles(ctx) if access is None or role.id in access.roles]


@rows_of("applicable_roles", INFORMATION)
def applicable_roles(ctx: VirtualContext) -> Iterator[Record]:
    """The memberships of the roles whose rights the current user has."""
    for role in _roles_of_user(ctx):
        for oid in (*role.member_of, *([DATABASE_OWNER] if role.id == ctx.snapshot.database.owner else [])):
            yield {
                "grantee": role.name,
                "role_name": owner_name(ctx, oid),
                "is_grantable": yes_no(oid in role.admin_of),
            }
