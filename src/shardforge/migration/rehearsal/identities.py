"""Determines the role that a *sample*, a logged statement that a rehearsal replays, must run as.

The log also contains statements that the source rejected, so a logged SET ROLE may not have taken effect. Each role
change is therefore checked against the source's privileges. The *operator* is the user who runs the rehearsal, and must
also be allowed to assume the role.
"""

from __future__ import annotations

from typing import Final

from shardforge.migration.rehearsal.sessions import IDENTITIES
from shardforge.migration.rehearsal.workload import Sample
from shardforge.migration.servers import Server
from shardforge.sql.catalog.roles import OPTIONS_SINCE

_ROLES: Final = "SELECT rolname, rolsuper, has_database_privilege(oid, current_database(), 'CONNECT') FROM pg_roles"
_ROLE_SETTINGS: Final = """
    SELECT rolname, unnest(setconfig) FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) ORDER BY setdatabase"""


def role_settings(server: Server) -> dict[str, dict[str, str]]:
    """Return the ALTER ROLE settings that apply in the server's database, by role."""
    found: dict[str, dict[str, str]] = {}
    for role, setting in server.rows(_ROLE_SETTINGS):
        name, _, value = setting.partition("=")
        found.setdefault(role, {})[name.lower()] = value
    return found


class Identities:
    """The source's roles, and the roles that each of them can switch to."""

    def __init__(self, source: Server) -> None:
        self.operator: str = source.value("SELECT session_user")
        self.notes: set[str] = set()
        self._source, self._defaults = source, role_settings(source)
        roles = source.rows(_ROLES)
        self._roles = {name for name, _, _ in roles}
        self._superusers = {name for name, is_superuser, _ in roles if is_superuser}
        self._connectable = {name for name, _, may_connect in roles if may_connect}
        self._can_set_role_cache: dict[tuple[str, str], bool] = {}

    def checked(self, sample: Sample) -> Sample:
        """Return the sample with its session's effective role. Its user is empty if that role cannot be assumed."""
        settings = dict(sample.settings)
        authorization, role = (settings.pop(name, "") for name in IDENTITIES)
        user = authorization if sample.user in self._superusers and authorization in self._roles else sample.user
        role = role or self._defaults.get(sample.user, {}).get("role", "")
        if not self._can_set_role(user, role):
            role = user
        if reason := self._obstacle(sample.user, role):
            self.notes.add(f"{reason}, so its statements were only parsed")
            # Changing an extension's setting can require a privilege.
            return sample._replace(user="", settings=tuple(one for one in settings.items() if "." not in one[0]))
        return sample._replace(settings=(*settings.items(), *[("role", role)] * (role != sample.user)))

    def _obstacle(self, user: str, role: str) -> str:
        if not user:
            return "the log does not record a session's user (%u in log_line_prefix)"
        if user not in self._connectable:
            return f'role "{user}" cannot connect to the source\'s database'
        return "" if self._can_set_role(self.operator, role) else f'you cannot SET ROLE "{role}" on the source'

    def _can_set_role(self, user: str, role: str) -> bool:
        if user not in self._roles or role not in self._roles:
            return False
        if (user, role) not in self._can_set_role_cache:
            privilege = "SET" if self._source.version >= OPTIONS_SINCE else "MEMBER"
            query = "SELECT pg_has_role(%s::name, %s::name, %s)"
            self._can_set_role_cache[user, role] = self._source.value(query, [user, role, privilege])
        return self._can_set_role_cache[user, role]
