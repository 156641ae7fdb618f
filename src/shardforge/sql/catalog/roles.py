"""Roles that every cluster has, and who is a member of what.

A member has the rights of its roles unless it is NOINHERIT; SET ROLE is open to it in either case.
Source: PostgreSQL 15, src/include/catalog/pg_authid.dat; src/backend/utils/adt/acl.c (roles_is_member_of).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Database, Role

if TYPE_CHECKING:
    from shardforge.sql.catalog.snapshot import CatalogSnapshot

READ_ALL_DATA: Final = 6181
WRITE_ALL_DATA: Final = 6182
DATABASE_OWNER: Final = 6171
READ_ALL_STATS: Final = 3375
CHECKPOINT: Final = 4544
_MONITOR: Final = (3374, READ_ALL_STATS, 3377)

PREDEFINED: Final[Mapping[int, Role]] = {
    oid: Role(oid, name, login=False, member_of=member_of, checked=True)
    for oid, name, member_of in (
        (DATABASE_OWNER, "pg_database_owner", ()),
        (READ_ALL_DATA, "pg_read_all_data", ()),
        (WRITE_ALL_DATA, "pg_write_all_data", ()),
        (3373, "pg_monitor", _MONITOR),
        (3374, "pg_read_all_settings", ()),
        (READ_ALL_STATS, "pg_read_all_stats", ()),
        (3377, "pg_stat_scan_tables", ()),
        (4569, "pg_read_server_files", ()),
        (4570, "pg_write_server_files", ()),
        (4571, "pg_execute_server_program", ()),
        (4200, "pg_signal_backend", ()),
        (CHECKPOINT, "pg_checkpoint", ()),
    )
}


def memberships(catalog: CatalogSnapshot, role: Role, *, inherited: bool) -> frozenset[int]:
    """The role and those it is a member of, however indirectly. `inherited`: only those whose rights it has."""
    found: set[int] = set()
    waiting = [role.id]
    while waiting:
        oid = waiting.pop()
        known = catalog.role_by_id(oid)
        if known is None or oid in found:
            continue
        found.add(oid)
        if oid == catalog.database.owner:
            waiting.append(DATABASE_OWNER)
        if known.inherit or not inherited:
            waiting += known.member_of
    return frozenset(found)


def may_become(catalog: CatalogSnapshot, role: Role, other: Role) -> bool:
    """Whether a role may SET ROLE to another."""
    return role.superuser or other.id in memberships(catalog, role, inherited=False)


def as_it_was(role: Role) -> Role:
    """A stored role with its rights: before they were checked, every login could do everything."""
    return role if role.checked or role.superuser or not role.login else replace(role, superuser=True)


def session_defaults(database: Database | None, role: Role) -> dict[str, str]:
    """A session's settings from ALTER DATABASE and ALTER ROLE. Those for the role in this database win."""
    if database is None:
        return role.settings
    settings = database.settings
    return {**settings.get(0, {}), **role.settings, **settings.get(role.id, {})}
