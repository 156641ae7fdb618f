"""SET ROLE and SET SESSION AUTHORIZATION: whom a session acts as.

    login                   who proved to be one; never changes
    session_authorization   the login, or whom a superuser has made it
    role                    'none', or a role that the session user may become
    definer                 the owner of the SECURITY DEFINER function that runs, if one does

The last of these that is there is `current_user`, whose rights count.
Source: PostgreSQL 15, src/backend/commands/variable.c (check_role, check_session_authorization).
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.roles import may_become
from shardforge.sql.catalog.snapshot import CatalogSnapshot

ROLE: Final = "role"
SESSION: Final = "session_authorization"
IDENTITY: Final = (ROLE, SESSION)
NO_ROLE: Final = "none"


class Identities:
    """The roles that a session has named. They stay what they were when one is dropped, and another gets its name."""

    def __init__(self) -> None:
        self._oids: dict[str, int] = {}

    def role(self, catalog: CatalogSnapshot, name: str) -> Role:
        """The role, without any rights once it has gone."""
        if name not in self._oids:
            found = catalog.role_named(name)
            if found is not None:
                self._oids[name] = found.id
        found = catalog.role_by_id(self._oids.get(name, 0))
        return Role(0, name, login=False, checked=True) if found is None else found

    def changed(
        self, catalog: CatalogSnapshot, name: str, value: str, *, login: str, session_user: str
    ) -> dict[str, str]:
        """The settings that SET of one of the two changes. Raises: 22023 for no such role, 42501."""
        before = self.role(catalog, login if name == SESSION else session_user)
        if name == ROLE and value.lower() == NO_ROLE:
            return {ROLE: NO_ROLE, "is_superuser": _on(before.superuser)}
        if value not in (login, session_user):
            self._oids.pop(value, None)  # it may be another role by now
        wanted = self.role(catalog, value)
        if not wanted.id:
            raise QueryError(f'role "{value}" does not exist', "22023")
        if name == SESSION:
            if value != login and not before.superuser:
                raise QueryError("permission denied to set session authorization", "42501")
            return {SESSION: value, ROLE: NO_ROLE, "is_superuser": _on(wanted.superuser)}
        if not may_become(catalog, before, wanted):
            raise QueryError(f'permission denied to set role "{value}"', "42501")
        return {ROLE: value, "is_superuser": _on(wanted.superuser)}


def _on(value: bool) -> str:
    return "on" if value else "off"
