"""information_schema: catalog name, schemata, tables, views, sequences, roles.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.bind.dml.view_columns import writable_events
from shardforge.sql.catalog.descriptors import Role, Table
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.catalog.roles import DATABASE_OWNER
from shardforge.sql.stored.printer import Style, view_text
from shardforge.sql.types.registry import format_type
from shardforge.sql.virtual.audience import (
    ANY_RIGHT,
    AUDIENCE,
    acts_as,
    holders,
    users,
)
from shardforge.sql.virtual.base import INFORMATION, Record, reader_of, rows_of, wanted_schemas
from shardforge.sql.virtual.information_objects import (
    Listed,
    name_of,
    of_relations,
    yes_no,
)
from shardforge.sql.virtual.listings import owner_name
from shardforge.sql.virtual.roles import listed_roles

_PRECISION: Final = {21: (16, 2, 0), 23: (32, 2, 0), 20: (64, 2, 0)}


@rows_of("information_schema_catalog_name", INFORMATION)
def catalog_name(ctx: VirtualContext) -> Iterator[Record]:
    """The database."""
    yield {"catalog_name": ctx.snapshot.database.name}


@rows_of("schemata", INFORMATION)
def schemata(ctx: VirtualContext) -> Iterator[Record]:
    """Schemas."""
    for schema in wanted_schemas(ctx):
        is_own_temp = schema.temporary_session and schema.name in ctx.search_path
        yield {
            "catalog_name": ctx.snapshot.database.name,
            "schema_name": schema.name,
            "schema_owner": owner_name(ctx, schema.owner),
            AUDIENCE: None if is_own_temp else holders(schema, "UC"),
        }


@of_relations("tables")
def tables(ctx: VirtualContext, relation: Listed) -> Iterator[Record]:
    """Tables and views."""
    if isinstance(relation, VirtualTable):
        is_table, is_temporary, is_insertable = relation.kind == "r", False, False
    else:
        is_table, is_temporary = isinstance(relation, Table), bool(relation.temporary_session)
        is_insertable = "i" in writable_events(ctx.snapshot, relation)
    yield {
        **name_of(ctx, "table", relation),
        "table_type": "LOCAL TEMPORARY" if is_temporary else "BASE TABLE" if is_table else "VIEW",
        "is_insertable_into": yes_no(is_insertable),
        **_type_of_table(ctx, relation),
        AUDIENCE: users(ctx, relation, ANY_RIGHT),
    }


def _type_of_table(ctx: VirtualContext, relation: Listed) -> Record:
    found = ctx.snapshot.type_by_id(relation.of_type) if isinstance(relation, Table) and relation.of_type else None
    return {"is_typed": "NO"} if found is None else {"is_typed": "YES", **name_of(ctx, "user_defined_type", found)}


@rows_of("views", INFORMATION)
def views(ctx: VirtualContext) -> Iterator[Record]:
    """Views, and whether they are updatable."""
    for view in ctx.snapshot.views():
        events = writable_events(ctx.snapshot, view)
        yield {
            **name_of(ctx, "table", view),
            "view_definition": view_text(reader_of(ctx), view, Style()) if acts_as(ctx, view.owner) else None,
            "check_option": view.check_option.upper() or "NONE",
            "is_updatable": yes_no({"u", "d"} <= events),
            "is_insertable_into": yes_no("i" in events),
            "is_trigger_updatable": yes_no(view.fires_instead("u")),
            "is_trigger_deletable": yes_no(view.fires_instead("d")),
            "is_trigger_insertable_into": yes_no(view.fires_instead("i")),
            AUDIENCE: users(ctx, view, ANY_RIGHT),
        }


@rows_of("sequences", INFORMATION)
def sequences(ctx: VirtualContext) -> Iterator[Record]:
    """Sequences, except those of identity columns."""
    for s in ctx.snapshot.sequences():
        if s.identity:
            continue
        precision, radix, scale = _PRECISION[s.type_oid]
        yield {
            **name_of(ctx, "sequence", s),
            "data_type": format_type(s.type_oid),
            "numeric_precision": precision,
            "numeric_precision_radix": radix,
            "numeric_scale": scale,
            "start_value": str(s.start),
            "minimum_value": str(s.minimum),
            "maximum_value": str(s.maximum),
            "increment": str(s.increment),
            "cycle_option": yes_no(s.cycle),
            AUDIENCE: users(ctx, s, "Urw"),
        }


@rows_of("enabled_roles", INFORMATION)
def enabled_roles(ctx: VirtualContext) -> Iterator[Record]:
    """The roles whose rights the current user has."""
    for role in _roles_of_user(ctx):
        yield {"role_name": role.name}


def _roles_of_user(ctx: VirtualContext) -> list[Role]:
    return [role for role in listed_roles(ctx) if acts_as(ctx, role.id)]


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


@rows_of("administrable_role_authorizations", INFORMATION)
def administrable_role_authorizations(ctx: VirtualContext) -> Iterator[Record]:
    """The applicable memberships that have the admin option."""
    return (record for record in applicable_roles(ctx) if record["is_grantable"] == "YES")
