"""Implements SET ROLE and SET SESSION AUTHORIZATION, which determine the role that a session acts as.

    login                   the authenticated role, which never changes
    session_authorization   the login role, or the role that a superuser has switched to
    role                    'none', or a role that the session user may become
    definer                 the owner of the running SECURITY DEFINER function, if any

The last of these that is set is `current_user`, whose privileges apply. A session refers to its roles by oid, so it
follows a rename, and never becomes a different role that takes the old name.

Source: PostgreSQL 15, src/backend/commands/variable.c (check_role, check_session_authorization).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.roles import DROPPED_ROLE, may_become
from shardforge.sql.catalog.snapshot import CatalogSnapshot

ROLE: Final = "role"
SESSION: Final = "session_authorization"
IDENTITY: Final = (ROLE, SESSION)
NO_ROLE: Final = "none"
ROLE_OID: Final = "\0role"
SESSION_OID: Final = "\0session_authorization"
OIDS: Final = {ROLE: ROLE_OID, SESSION: SESSION_OID}
"""The oids are stored as settings, so that they roll back together with the names. Clients cannot set these keys.

A value is empty until the role has been looked up.
"""


def role_in(catalog: CatalogSnapshot, values: Mapping[str, str], name: str) -> Role:
    """Return the role for ROLE or SESSION. A dropped role has no privileges and a placeholder name."""
    oid = values[OIDS[name]]
    found = catalog.role_by_id(int(oid)) if oid else catalog.role_named(values[name])
    return found or Role(0, DROPPED_ROLE + oid if oid else values[name], login=False, checked=True)


def role_named(catalog: CatalogSnapshot, name: str, value: str) -> Role | None:
    """Resolve the role that SET names, or return None for NONE. Raises: 22023."""
    if name == ROLE and value.lower() == NO_ROLE:
        return None
    found = catalog.role_named(value)
    if found is None:
        raise QueryError(f'role "{value}" does not exist', "22023")
    return found


def becoming(catalog: CatalogSnapshot, name: str, target: Role | None, before: Role) -> dict[str, str]:
    """Return the settings that SET of ROLE or SESSION changes. Raises: 42501.

    `before` is the session user for ROLE, and the login role for SESSION.
    """
    changes = {ROLE: NO_ROLE, ROLE_OID: "", "is_superuser": "on" if (target or before).superuser else "off"}
    if target is None:
        return changes
    if not target.id:
        raise QueryError("the session's role no longer exists", "22023")
    if name == SESSION and target.id != before.id and not before.superuser:
        raise QueryError("permission denied to set session authorization", "42501")
    if name == ROLE and not may_become(catalog, before, target):
        raise QueryError(f'permission denied to set role "{target.name}"', "42501")
    return changes | {name: target.name, OIDS[name]: str(target.id)}
