"""pg_authid, pg_roles, pg_user, pg_shadow, pg_group, pg_auth_members.

pg_authid and pg_shadow expose passwords as SCRAM secrets, which pg_dumpall and connection poolers need. Only superusers
can read these two.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import valid_until
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.roles import OPTIONS_SINCE, inherits, is_listed, may_set
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.dump_guard import check_dump_of_roles

HIDDEN = "********"


def listed_roles(ctx: VirtualContext) -> list[Role]:
    """All roles, except the predefined ones that the database's PostgreSQL version lacks."""
    return [role for role in ctx.snapshot.roles() if is_listed(ctx.snapshot, role.id)]


def _configuration(role: Role) -> Array | None:
    settings = tuple(f"{name}={value}" for name, value in role.settings.items())
    return Array(settings) if settings else None


@rows_of("pg_roles")
def pg_roles(ctx: VirtualContext) -> Iterator[Record]:
    """Every role."""
    for role in listed_roles(ctx):
        yield {
            "rolname": role.name,
            "rolsuper": role.superuser,
            "rolinherit": role.inherit,
            "rolcreaterole": role.create_role,
            "rolcreatedb": role.create_database,
            "rolcanlogin": role.login,
            "rolreplication": role.replication,
            "rolconnlimit": role.connection_limit,
            "rolpassword": HIDDEN,
            "rolvaliduntil": valid_until(role),
            "rolbypassrls": role.bypass_rls,
            "rolconfig": _configuration(role),
            "oid": role.id,
        }


@rows_of("pg_authid")
def pg_authid(ctx: VirtualContext) -> Iterator[Record]:
    """Every role, with its secret."""
    for record in pg_roles(ctx):
        role = ctx.snapshot.role_by_id(record["oid"])
        yield {**record, "rolpassword": None if role is None else role.verifier}


@rows_of("pg_user")
def pg_user(ctx: VirtualContext) -> Iterator[Record]:
    """Roles that can log in."""
    for role in listed_roles(ctx):
        if role.login:
            yield {
                "usename": role.name,
                "usesysid": role.id,
                "usecreatedb": role.create_database,
                "usesuper": role.superuser,
                "userepl": role.replication,
                "usebypassrls": role.bypass_rls,
                "passwd": HIDDEN,
                "valuntil": valid_until(role),
                "useconfig": _configuration(role),
            }


@rows_of("pg_shadow")
def pg_shadow(ctx: VirtualContext) -> Iterator[Record]:
    """Roles that can log in, with their secrets."""
    for record in pg_user(ctx):
        role = ctx.snapshot.role_by_id(record["usesysid"])
        yield {**record, "passwd": None if role is None else role.verifier}


@rows_of("pg_group")
def pg_group(ctx: VirtualContext) -> Iterator[Record]:
    """Roles that cannot log in, with their members."""
    for group in listed_roles(ctx):
        if not group.login:
            members = tuple(r.id for r in listed_roles(ctx) if group.id in r.member_of)
            yield {"groname": group.name, "grosysid": group.id, "grolist": Array(members)}


@rows_of("pg_auth_members")
def pg_auth_members(ctx: VirtualContext) -> Iterator[Record]:
    """One row per role and member, combining all grants. The oids count from 1, as nothing refers to these rows.

    If the database reports PostgreSQL 15, a membership without any of the ADMIN, INHERIT and SET options is omitted,
    because clients of that version would mistake it for a full membership.
    """
    check_dump_of_roles(ctx)
    has_options = ctx.snapshot.database.postgresql_version >= OPTIONS_SINCE
    pairs = ((role, group) for role in listed_roles(ctx) for group in role.member_of)
    for number, (role, group) in enumerate(pairs, start=1):
        options = {
            "admin_option": group in role.admin_of,
            "inherit_option": inherits(role, group),
            "set_option": may_set(role, group),
        }
        if is_listed(ctx.snapshot, group) and (has_options or any(options.values())):
            yield {"oid": number, "roleid": group, "member": role.id, "grantor": 10, **options}
