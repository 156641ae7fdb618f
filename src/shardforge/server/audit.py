"""Writes the audit log entries that do not belong to a statement: logins and operator commands."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from shardforge.config.live import LiveConfig
from shardforge.errors import DatabaseError
from shardforge.ports import Clock
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin, Process
from shardforge.sql.session.settings.audit_policy import DEFAULTS, policy_of
from shardforge.sql.session.settings.parameters import usable
from shardforge.sql.session.shared.audit_log import AuditLog, sqlstate_of

NAME_MAX: Final = 200
"""Names are truncated to this length, so that an unauthenticated client cannot fill the disk with them."""
_NEVER_REFUSED: Final = frozenset({"who", "status", "stop.may", "stop.check"})
"""These commands work even if the audit log fails, so that an operator can find that node and stop it."""


class AccessAudit:
    """Audits the logins and operator commands of one node. A login does not wait for its entry to be written."""

    def __init__(self, live: LiveConfig, clock: Clock, instances: Callable[[], list[Instance]]) -> None:
        self.log = AuditLog(lambda: live.now.monitoring.audit_required)
        self._live = live
        self._clock = clock
        self._instances = instances

    def settings_of(self, user: str, database: str) -> dict[str, str]:
        """Return the pgaudit parameters that a session would start with. The role and the database need not exist."""
        catalog = self._catalog()
        if catalog is None:
            return self._effective_settings({})
        role, found = catalog.role_named(user), catalog.database_named(database)
        if role is not None:
            return self._effective_settings(session_defaults(found, role))
        return self._effective_settings({} if found is None else found.settings.get(0, {}))

    def log_login(self, session: Process, protocol: str) -> None:
        """Log the start of a session, if it is audited."""
        if session.settings.audit is not None:
            fields = {"database": session.database, "process": session.process_id, "protocol": protocol}
            proof = {"system_user": session.origin.system_user, "tls": session.origin.tls}
            self._write("LOGIN", "LOGIN", session.origin, session.user, {**fields, **proof, "outcome": "succeeded"})

    def log_refusal(self, error: DatabaseError, origin: Origin, user: str, database: str) -> None:
        """Log a failed login if its session would have been audited. An operator command has no database."""
        if policy_of(self.settings_of(user, database)) if database else self._is_on_anywhere():
            fields = {"database": database[:NAME_MAX], "outcome": "failed", "sqlstate": error.sqlstate}
            self.log.append_anonymous(
                self._clock.wall_us(), origin.host, _fields("LOGIN", "LOGIN", origin, user, fields)
            )

    async def operation(
        self,
        command: str,
        origin: Origin,
        user: str,
        details: Mapping[str, object],
        work: Callable[[], Awaitable[bytes]],
    ) -> bytes:
        """Run an operator command, and log its start and its end.

        Raises 53000 if auditing is required and the audit log cannot be written.
        """

        def write(**outcome: str) -> None:
            self._write("OPERATION", command[:NAME_MAX], origin, user, {"details": details, **outcome})

        was_on = self._is_on_anywhere()
        must_log = was_on and command not in _NEVER_REFUSED
        if must_log:
            await self.log.admit()
        if was_on:
            write(outcome="started")
        try:
            if must_log:
                await self.log.confirm()
            response = await work()
        except BaseException as error:
            if was_on:
                write(outcome="failed", sqlstate=sqlstate_of(error))
            raise
        if was_on or self._is_on_anywhere():  # a restore may have enabled auditing
            write(outcome="succeeded")
        return response

    async def refused_operation(
        self, command: str, origin: Origin, details: Mapping[str, object], refuse: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """Log the refusal of a command that has no credentials, within the quota for failed logins.

        `refuse` raises the refusal.
        """
        try:
            return await refuse()
        except DatabaseError as error:
            if self._is_on_anywhere():
                outcome = {"details": details, "outcome": "failed", "sqlstate": error.sqlstate}
                fields = _fields("OPERATION", command, origin, "", outcome)
                self.log.append_anonymous(self._clock.wall_us(), origin.host, fields)
            raise

    def _is_on_anywhere(self) -> bool:
        """Whether any database or role is audited. If so, commands are too, because a backup reads all databases."""
        catalog = self._catalog()
        stored: list[Mapping[str, str]] = []
        if catalog is not None:
            stored += [role.settings for role in catalog.roles()]
            stored += [settings for database in catalog.databases() for settings in database.settings.values()]
        return any(policy_of(self._effective_settings(settings)) for settings in ({}, *filter(None, stored)))

    def _catalog(self) -> CatalogSnapshot | None:
        return next((instance.catalog.role_snapshot() for instance in self._instances()), None)

    def _effective_settings(self, own: Mapping[str, str]) -> dict[str, str]:
        """Return the pgaudit parameters: the defaults, overridden by ALTER SYSTEM and then by `own`.

        `own` holds the settings of a role or database.
        """
        values = dict(DEFAULTS)
        for stored in (self._live.altered, own):
            values |= usable({name: value for name, value in stored.items() if name in DEFAULTS})
        return values

    def _write(self, audit_class: str, command: str, origin: Origin, user: str, extra: Mapping[str, object]) -> None:
        self.log.append(self._clock.wall_us(), _fields(audit_class, command, origin, user, extra))


def _fields(audit_class: str, command: str, origin: Origin, user: str, more: Mapping[str, object]) -> dict[str, object]:
    what = {"audit_type": "SERVER", "class": audit_class, "command": command}
    return {**what, "user": user[:NAME_MAX], "client": origin.host, "port": origin.port, **more}
