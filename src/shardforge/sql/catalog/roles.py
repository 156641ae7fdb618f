"""Defines the predefined roles, and resolves role memberships.

A membership can confer the role's privileges (INHERIT), permission to SET ROLE to it (SET), and permission to manage
its members (ADMIN).

Source: PostgreSQL 15, src/include/catalog/pg_authid.dat; src/backend/utils/adt/acl.c (roles_is_member_of).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Database, Role
from shardforge.sql.catalog.grants import Membership

if TYPE_CHECKING:
    from shardforge.sql.catalog.snapshot import CatalogSnapshot

DROPPED_ROLE: Final = "a role that was dropped while a session still used it, with the OID "
"""The prefix of the name under which a session knows a dropped role. It is too long to clash with a real name."""
READ_ALL_DATA: Final = 6181
WRITE_ALL_DATA: Final = 6182
DATABASE_OWNER: Final = 6171
MONITOR: Final = 3373
READ_ALL_SETTINGS: Final = 3374
READ_ALL_STATS: Final = 3375
CHECKPOINT: Final = 4544
MAINTAIN_ALL: Final = 6337
_MONITOR: Final = (READ_ALL_SETTINGS, READ_ALL_STATS, 3377)

NEWER_ROLES: Final = {
    4550: ("pg_use_reserved_connections", 16),
    6304: ("pg_create_subscription", 16),
    MAINTAIN_ALL: ("pg_maintain", 17),
    6392: ("pg_signal_autovacuum_worker", 18),
}
"""Predefined roles, with the PostgreSQL version that introduced each."""
OPTIONS_SINCE: Final = 16
"""The first PostgreSQL version in which each membership has its own INHERIT and SET options."""

PREDEFINED: Final[Mapping[int, Role]] = {
    oid: Role(oid, name, login=False, member_of=member_of, checked=True)
    for oid, name, member_of in (
        (DATABASE_OWNER, "pg_database_owner", ()),
        (READ_ALL_DATA, "pg_read_all_data", ()),
        (WRITE_ALL_DATA, "pg_write_all_data", ()),
        (MONITOR, "pg_monitor", _MONITOR),
        (READ_ALL_SETTINGS, "pg_read_all_settings", ()),
        (READ_ALL_STATS, "pg_read_all_stats", ()),
        (3377, "pg_stat_scan_tables", ()),
        (4569, "pg_read_server_files", ()),
        (4570, "pg_write_server_files", ()),
        (4571, "pg_execute_server_program", ()),
        (4200, "pg_signal_backend", ()),
        (CHECKPOINT, "pg_checkpoint", ()),
        *((oid, name, ()) for oid, (name, _) in NEWER_ROLES.items()),
    )
}


def is_listed(catalog: CatalogSnapshot, oid: int) -> bool:
    """Whether the system catalogs list a role.

    A predefined role is hidden if it is newer than the PostgreSQL version that the database reports, because a dump
    must not reference a role that this version lacks.
    """
    return oid not in NEWER_ROLES or NEWER_ROLES[oid][1] <= catalog.database.postgresql_version


def grants_to(member: Role, group: int) -> list[Membership]:
    """The grants of role `group` to `member`. Empty unless it is a direct member."""
    if group not in member.member_of:
        return []
    return [one for one in member.memberships if one.role == group] or [Membership(group, group in member.admin_of)]


def inherits(member: Role, group: int) -> bool:
    """Whether a direct member has the rights of a role."""
    return any(member.inherit if one.inherit is None else one.inherit for one in grants_to(member, group))


def may_set(member: Role, group: int) -> bool:
    """Whether a direct member may SET ROLE to a role."""
    return any(one.may_set for one in grants_to(member, group))


def memberships(catalog: CatalogSnapshot, role: Role, *, inherited: bool) -> frozenset[int]:
    """The role and all roles it belongs to, transitively. With `inherited`, only those whose privileges it has."""
    return _reached(catalog, role, inherits if inherited else None)


def _reached(catalog: CatalogSnapshot, role: Role, follows: Callable[[Role, int], bool] | None) -> frozenset[int]:
    found: set[int] = set()
    pending = [role.id]
    while pending:
        oid = pending.pop()
        known = catalog.role_by_id(oid)
        if known is None or oid in found:
            continue
        found.add(oid)
        if oid == catalog.database.owner:
            pending.append(DATABASE_OWNER)
        if follows is None or (known.inherit and not known.memberships):
            pending += known.member_of
        else:
            pending += [group for group in known.member_of if follows(known, group)]
    return frozenset(found)


def may_become(catalog: CatalogSnapshot, role: Role, other: Role) -> bool:
    """Whether a role may SET ROLE to another."""
    return role.superuser or other.id in _reached(catalog, role, may_set)


def administers(catalog: CatalogSnapshot, role: Role, group: Role) -> bool:
    """Whether a role, or one that it is a member of, has the ADMIN option of a group."""
    members = map(catalog.role_by_id, memberships(catalog, role, inherited=False))
    return role.superuser or any(member is not None and group.id in member.admin_of for member in members)


def with_legacy_superuser(role: Role) -> Role:
    """Return a role as a superuser if it is a login role stored by a release without privilege checks.

    Such a role was unrestricted in that release. Other roles are returned unchanged.
    """
    return role if role.checked or role.superuser or not role.login else replace(role, superuser=True)


def has_trigger_switch(descriptor: object) -> bool:
    """Whether a role or a database stores a value of the setting `event_triggers`."""
    if isinstance(descriptor, Database):
        return any(map(_is_trigger_switch, chain.from_iterable(descriptor.settings.values())))
    return isinstance(descriptor, Role) and any(map(_is_trigger_switch, descriptor.settings))


def without_trigger_switch(holder: Role | Database) -> Role | Database:
    """Remove `event_triggers` from the settings. Releases up to 0.6.0 ignored it, and let any role store it."""
    if isinstance(holder, Role):
        return replace(holder, settings=_other_settings(holder.settings))
    remaining = {role: _other_settings(settings) for role, settings in holder.settings.items()}
    return replace(holder, settings={role: settings for role, settings in remaining.items() if settings})


def _other_settings(settings: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in settings.items() if not _is_trigger_switch(name)}


def _is_trigger_switch(name: str) -> bool:
    return name.lower() == "event_triggers"


def session_defaults(database: Database | None, role: Role) -> dict[str, str]:
    """A session's settings from ALTER DATABASE and ALTER ROLE. Those for the role in this database take precedence."""
    if database is None:
        return role.settings
    settings = database.settings
    return {**settings.get(0, {}), **role.settings, **settings.get(role.id, {})}
