"""Checks what a role with CREATEROLE may do to other roles.

In PostgreSQL 15, such a role manages all roles except superusers. From version 16, it needs the ADMIN option on each
role and can grant only the attributes that it has itself. Roles are cluster-wide, but the PostgreSQL version is set per
database. Each role therefore records which of the two rules applied when it received CREATEROLE
(`Role.needs_admin_option`). Otherwise it could gain privileges by connecting to another database.

Source: PostgreSQL 15 and 18, src/backend/commands/user.c.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.roles import OPTIONS_SINCE, administers
from shardforge.sql.ddl.context import Ddl

_ONLY_BY_SUPERUSERS: Final = {
    "superuser": "superusers",
    "replication": "replication users",
    "bypass_rls": "bypassrls users",
}
_ONLY_BY_HOLDERS: Final = {
    "superuser": "SUPERUSER",
    "create_database": "CREATEDB",
    "replication": "REPLICATION",
    "bypass_rls": "BYPASSRLS",
}


def limited_manager(ddl: Ddl) -> Role | None:
    """The current user, if it is not a superuser and has CREATEROLE with PostgreSQL 16 semantics."""
    access = ddl.ctx.access
    return access.role if access is not None and access.role.needs_admin_option else None


def manages_all(ddl: Ddl) -> bool:
    """Whether the current user can manage roles without the ADMIN option."""
    access = ddl.ctx.access
    return access is None or (access.role.create_role and not access.role.needs_admin_option)


def check_manager(ddl: Ddl, role: Role, verb: str, message: str = "permission denied") -> None:
    """Raises: 42501 unless the user manages a role. `message` is the message for a user without CREATEROLE."""
    if manages_all(ddl):
        return
    manager = limited_manager(ddl)
    if manager is None:
        raise QueryError(message, "42501")
    if not administers(ddl.catalog, manager, role):
        raise _denied(verb, f'Role "{manager.name}" lacks the ADMIN option on role "{role.name}".')


def check_giver(ddl: Ddl, group: Role) -> None:
    """Raise 42501 unless the user may add members to a role and remove them."""
    access = ddl.ctx.access
    if access is None:
        return
    if group.superuser:
        raise QueryError("must be superuser to alter superusers", "42501")
    if not manages_all(ddl) and not administers(ddl.catalog, access.role, group):
        raise QueryError(f'must have admin option on role "{group.name}"', "42501")


def check_attributes(ddl: Ddl, fields: Mapping[str, Any], *, creates: bool) -> None:
    """Raise 42501 for an attribute that the user may not set or clear."""
    manager = limited_manager(ddl)
    if manager is not None:
        for name, word in _ONLY_BY_HOLDERS.items():
            if (fields.get(name) if creates else name in fields) and not getattr(manager, name):
                raise _denied("create" if creates else "alter", f'Role "{manager.name}" lacks the {word} attribute.')
    elif ddl.ctx.access is not None:
        for name, holders in _ONLY_BY_SUPERUSERS.items():
            if fields.get(name):
                raise QueryError(f"must be superuser to create {holders}", "42501")


def with_attributes(ddl: Ddl, role: Role, fields: Mapping[str, Any]) -> Role:
    """Return the role with the attributes applied. CREATEROLE keeps the semantics under which it was granted."""
    changed = replace(role, **fields)
    if changed.create_role == role.create_role:
        return changed
    is_limited = ddl.catalog.database.postgresql_version >= OPTIONS_SINCE or limited_manager(ddl) is not None
    return replace(changed, needs_admin_option=changed.create_role and is_limited)


def _denied(verb: str, detail: str) -> QueryError:
    return QueryError(f"permission denied to {verb} role", "42501", detail=detail)
