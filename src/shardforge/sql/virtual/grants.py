"""The privilege views of information_schema, and pg_default_acl.

Privileges (`rights`) are strings of PostgreSQL's ACL letters, and role 0 is PUBLIC. Each row's `AUDIENCE` specifies the
roles that may see it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from shardforge.sql.bind.rights import FOR_SUPERUSERS
from shardforge.sql.catalog.descriptors import (
    SUPERUSER,
    CompositeType,
    Domain,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.grants import PRIVILEGES, Grant
from shardforge.sql.catalog.privileges import COLUMN_RIGHTS, access_of, defaults, grants_of, list_text
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.catalog.routines import extension_function
from shardforge.sql.virtual.audience import (
    ANY_RIGHT,
    AUDIENCE,
    Audience,
)
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of, rows_of
from shardforge.sql.virtual.dump_guard import check_dump_of_database
from shardforge.sql.virtual.information_objects import (
    Listed,
    columns_of,
    is_listed,
    name_of,
    of_types,
    yes_no,
)
from shardforge.sql.virtual.information_routines import callers, procs, routine_names
from shardforge.sql.virtual.listings import owner_name
from shardforge.sql.virtual.types import listed_collations


def _granted(ctx: VirtualContext, grants: Iterable[Grant], owner: int, rights: str = "") -> Iterator[Record]:
    """Yield a row for each granted privilege, or only for those in `rights`. Its grantor and grantee may see it."""
    for grant in grants:
        owns = _has_rights_of(ctx, grant.grantee, owner)
        for letter in grant.rights:
            if letter in (rights or grant.rights):
                yield {
                    "grantor": owner_name(ctx, grant.grantor),
                    "grantee": owner_name(ctx, grant.grantee) if grant.grantee else "PUBLIC",
                    "privilege_type": PRIVILEGES[letter],
                    "is_grantable": yes_no(owns or letter in grant.options),
                    AUDIENCE: Audience((grant.grantor, grant.grantee)),
                }


def _has_rights_of(ctx: VirtualContext, role: int, other: int) -> bool:
    if role in (0, other):
        return role == other
    access = access_of(ctx.snapshot, ctx.snapshot.role_by_id(role))
    return access is None or other in access.roles


_Make = Callable[..., Iterable[Record]]


def _both_views(kind: str, register: Callable[[str], Callable[[_Make], object]]) -> Callable[[_Make], _Make]:
    """Return a decorator that registers one generator for both `role_KIND_grants` and `KIND_privileges`.

    The views differ only in that `KIND_privileges` lets every role see the grants to PUBLIC.
    """

    def both(make: _Make) -> _Make:
        def with_public(*arguments: Any) -> Iterator[Record]:
            return (one if all(one[AUDIENCE].roles) else {**one, AUDIENCE: None} for one in make(*arguments))

        register(f"role_{kind}_grants")(make)
        register(f"{kind}_privileges")(with_public)
        return make

    return both


_fresh = partial(rows_of, schema=INFORMATION)
_kept = partial(cached_rows_of, schema=INFORMATION)


def _relations(ctx: VirtualContext, rights: str) -> Iterator[tuple[Listed, list[Record]]]:
    """Tables and views, each with the grants of these rights on it."""
    for names, table in ctx.snapshot.virtual.items():
        if ctx.wanted is None or not ctx.wanted[1].isdisjoint(names):
            public = Grant(0, "" if table.name in FOR_SUPERUSERS else "r", SUPERUSER)
            yield table, list(_granted(ctx, (*defaults("r", SUPERUSER), public), SUPERUSER, rights))
    for relation in ctx.snapshot.relations():
        if is_listed(relation):
            yield relation, list(_granted(ctx, grants_of(relation), relation.owner, rights))


@_both_views("table", _fresh)
def table_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """Rights on tables and views. PostgreSQL leaves MAINTAIN out here."""
    for relation, records in _relations(ctx, ANY_RIGHT):
        table = name_of(ctx, "table", relation)
        for record in records:
            yield {**table, **record, "with_hierarchy": yes_no(record["privilege_type"] == "SELECT")}


@_both_views("column", _fresh)
def column_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """Column privileges, including those granted on the whole table."""
    for relation, table_grants in _relations(ctx, COLUMN_RIGHTS):
        table = name_of(ctx, "table", relation)
        for column in columns_of(relation):
            own = _granted(ctx, relation.column_acls.get(column.id, ()), relation.owner) if is_listed(relation) else ()
            for record in (*table_grants, *(one for one in own if one not in table_grants)):
                yield {**table, **record, "column_name": column.name}


@_both_views("routine", _fresh)
def routine_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """EXECUTE on functions and procedures."""
    for schema, row, routine in procs(ctx):
        if secured := routine or extension_function(ctx.snapshot.extensions, row.oid):
            records = _granted(ctx, grants_of(secured), secured.owner)
        else:
            audience = callers(ctx, row, None)
            roles = (0, SUPERUSER) if audience is None else audience.roles
            records = _granted(ctx, [Grant(role, "X", SUPERUSER) for role in roles], SUPERUSER)
        names = routine_names(ctx, schema, row.proname, row.oid)
        yield from (names | record for record in records)


def _usage(ctx: VirtualContext, found: Sequence | Domain, kind: str) -> Iterator[Record]:
    for record in _granted(ctx, grants_of(found), found.owner, "U"):
        yield {**record, **name_of(ctx, "object", found), "object_type": kind}


@_both_views("usage", _kept)
def collation_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """USAGE of collations, which PUBLIC always has."""
    for found in listed_collations(ctx):
        for record in _granted(ctx, [Grant(0, "U", found.owner)], found.owner):
            yield {**record, **name_of(ctx, "object", found), "object_type": "COLLATION"}


@_both_views("usage", of_types)
def domain_privileges(ctx: VirtualContext, found: UserType) -> Iterable[Record]:
    """USAGE of a domain."""
    return _usage(ctx, found, "DOMAIN") if isinstance(found, Domain) else ()


@_both_views("usage", partial(_kept, by_relation=True))
def sequence_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """USAGE of sequences."""
    return (record for found in ctx.snapshot.sequences() for record in _usage(ctx, found, "SEQUENCE"))


def _type_usage(ctx: VirtualContext, found: Listed | CompositeType) -> Iterator[Record]:
    owner = SUPERUSER if isinstance(found, VirtualTable) else found.owner
    for record in _granted(ctx, grants_of(found) if isinstance(found, CompositeType) else defaults("T", owner), owner):
        yield {**record, **name_of(ctx, "udt", found), "privilege_type": "TYPE USAGE"}


@_both_views("udt", of_types)
def composite_privileges(ctx: VirtualContext, found: UserType) -> Iterable[Record]:
    """USAGE of a composite type."""
    return _type_usage(ctx, found) if isinstance(found, CompositeType) else ()


@_both_views("udt", _kept)
def catalog_row_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """USAGE of the row types of catalog tables."""
    return (record for table in ctx.snapshot.virtual.values() for record in _type_usage(ctx, table))


@_both_views("udt", partial(_kept, by_relation=True))
def row_privileges(ctx: VirtualContext) -> Iterator[Record]:
    """USAGE of the row types of stored relations, including materialized views."""
    for relation in ctx.snapshot.relations():
        if isinstance(relation, Table | View):
            yield from _type_usage(ctx, relation)


@rows_of("pg_default_acl")
def pg_default_acl(ctx: VirtualContext) -> Iterator[Record]:
    """ALTER DEFAULT PRIVILEGES. The oids count from 1, as nothing refers to these rows."""
    check_dump_of_database(ctx)
    for number, entry in enumerate(ctx.snapshot.database.default_acls, start=1):
        yield {
            "oid": number,
            "defaclrole": entry.role,
            "defaclnamespace": entry.schema,
            "defaclobjtype": entry.kind,
            "defaclacl": list_text(ctx.snapshot, entry.acl),
        }
