"""Access lists as the standard's views show them, and default privileges."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardforge.sql.catalog.descriptors import Domain, Sequence, Table, View
from shardforge.sql.catalog.grants import PRIVILEGES, Grant
from shardforge.sql.catalog.privileges import COLUMN_RIGHTS, OWNER_RIGHTS, grants_of, list_text
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.information_tables import INFORMATION, yes_no
from shardforge.sql.virtual.listings import owner_name, schema_name


def _granted(ctx: VirtualContext, grants: Iterable[Grant], owner: int, rights: str = "") -> Iterator[Record]:
    """A record for each right, with who gave it to whom."""
    for grant in grants:
        for letter in grant.rights:
            if letter in (rights or grant.rights):
                yield {
                    "grantor": owner_name(ctx, grant.grantor),
                    "grantee": owner_name(ctx, grant.grantee) if grant.grantee else "PUBLIC",
                    "privilege_type": PRIVILEGES[letter],
                    "is_grantable": yes_no(letter in grant.options or grant.grantee == owner),
                }


def _relations(ctx: VirtualContext) -> Iterator[tuple[Table | View, Record]]:
    """Tables and views. The standard does not know materialized views."""
    for relation in ctx.snapshot.relations():
        if isinstance(relation, View) or (isinstance(relation, Table) and relation.query is None):
            yield (
                relation,
                {
                    "table_catalog": ctx.snapshot.database.name,
                    "table_schema": schema_name(ctx, relation.schema_id),
                    "table_name": relation.name,
                },
            )


@rows_of("role_table_grants", INFORMATION)
@rows_of("table_privileges", INFORMATION)
def table_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """Rights on tables and views. PostgreSQL leaves MAINTAIN out here."""
    for relation, place in _relations(ctx):
        for record in _granted(ctx, grants_of(relation), relation.owner, OWNER_RIGHTS["r"]):
            yield {**place, **record, "with_hierarchy": yes_no(record["privilege_type"] == "SELECT")}


@rows_of("role_column_grants", INFORMATION)
@rows_of("column_privileges", INFORMATION)
def column_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """Rights on columns: those on the whole table, and their own."""
    for relation, place in _relations(ctx):
        whole = list(_granted(ctx, grants_of(relation), relation.owner, COLUMN_RIGHTS))
        for column in relation.columns:
            if column.dropped or column.hidden:
                continue
            own = _granted(ctx, relation.column_acls.get(column.id, ()), relation.owner)
            for record in {tuple(r.items()): r for r in (*whole, *own)}.values():
                yield {**place, **record, "column_name": column.name}


@rows_of("role_routine_grants", INFORMATION)
@rows_of("routine_privileges", INFORMATION)
def routine_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """EXECUTE on functions and procedures."""
    name = ctx.snapshot.database.name
    for routine, _ in ctx.snapshot.routines:
        schema = schema_name(ctx, routine.schema_id)
        for record in _granted(ctx, grants_of(routine), routine.owner):
            yield {
                **record,
                "specific_catalog": name,
                "specific_schema": schema,
                "specific_name": f"{routine.name}_{routine.id}",
                "routine_catalog": name,
                "routine_schema": schema,
                "routine_name": routine.name,
            }


@rows_of("role_usage_grants", INFORMATION)
@rows_of("usage_privileges", INFORMATION)
def usage_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """USAGE of sequences and domains."""
    objects: list[Sequence | Domain] = [*ctx.snapshot.sequences(), *ctx.snapshot.domains()]
    for found in objects:
        for record in _granted(ctx, grants_of(found), found.owner, "U"):
            yield {
                **record,
                "object_catalog": ctx.snapshot.database.name,
                "object_schema": schema_name(ctx, found.schema_id),
                "object_name": found.name,
                "object_type": type(found).__name__.upper(),
            }


@rows_of("pg_default_acl")
def pg_default_acl(ctx: VirtualContext) -> Iterator[Record]:
    """ALTER DEFAULT PRIVILEGES. The oids count from 1, as nothing refers to these rows."""
    for number, entry in enumerate(ctx.snapshot.database.default_acls, start=1):
        yield {
            "oid": number,
            "defaclrole": entry.role,
            "defaclnamespace": entry.schema,
            "defaclobjtype": entry.kind,
            "defaclacl": list_text(ctx.snapshot, entry.acl),
        }
