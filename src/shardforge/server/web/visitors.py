"""Logs users in to the web console, and checks the bearer token that their later requests carry.

Tokens exist only in this node's memory. Every request repeats the login checks, so a token stops working as soon as its
role is dropped, loses LOGIN, or would need a password other than the one it logged in with.
"""

from __future__ import annotations

import ipaddress
import secrets
from typing import Final, NamedTuple

import msgspec

from shardforge.config.private_secrets import split_user
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ports import Blocking
from shardforge.server.authentication import Attempt, check_tls, log_login
from shardforge.server.cleartext import check_private
from shardforge.server.lobby import Ticket
from shardforge.server.sessions import Sessions
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import Verifier
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin

LOGIN_SECONDS: Final = 8 * 3600
LOGINS_MAX: Final = 1000
_TLS_HINT: Final = "Open the console with https://."
_CLEARTEXT_HINT: Final = "Give the node a certificate and open the console with https://, or use an SSH tunnel."


class Credentials(msgspec.Struct, frozen=True):
    """The fields of the login form."""

    user: str
    password: str = ""
    database: str = "shardforge"


class Visitor(NamedTuple):
    """The sender of a request with a valid token."""

    attempt: Attempt
    role: Role
    instance: Instance


class _Login(NamedTuple):
    role_id: int
    attempt: Attempt
    proved: tuple[Verifier, ...]
    """The role's verifiers, one of which the password matched. Empty if the rules required no password."""
    ends_ns: int


class Visitors:
    """The tokens that one node has issued."""

    def __init__(self, sessions: Sessions, blocking: Blocking) -> None:
        self._sessions = sessions
        self._blocking = blocking
        self._logins: dict[str, _Login | str] = {}
        """By token. An ended login leaves its reason, because a page's concurrent requests must all report it."""

    async def log_in(self, origin: Origin, given: Credentials, site: str, ticket: Ticket) -> str:
        """Log in and return a new token. `site` is the host name that the browser used. Raises DatabaseError."""
        user, in_name = split_user(given.user)
        sessions, attempt = self._sessions, Attempt(origin, user, given.database)
        check_tls(sessions.config.security, origin, _TLS_HINT)
        if given.password:
            check_private(sessions.logins, attempt, _CLEARTEXT_HINT)
        instance = await sessions.serving()
        role = await sessions.logins.by_password(instance, attempt, given.password or in_name, self._blocking, ticket)
        proved: tuple[Verifier, ...] = ()
        if await sessions.logins.needs_password(instance, attempt):
            proved = await sessions.logins.verifiers(instance, role)
        elif not origin.tls and not _is_ip_or_localhost(site):
            # DNS rebinding: another site can point its own name at this address, and would then have the same origin.
            raise NetworkError("without a password, open the console by its numeric address or localhost", "28000")
        try:
            session = sessions.begin(instance, role, attempt, {})  # a trial session checks access to the database
        except DatabaseError as error:
            sessions.audit.log_refusal(error, *attempt)
            raise
        sessions.audit.log_login(session, "console")
        await session.close()
        if sessions.config.monitoring.log_connections:
            log_login(attempt)
        if len(self._logins) >= LOGINS_MAX:
            del self._logins[next(iter(self._logins))]
        token = secrets.token_urlsafe(32)
        self._logins[token] = _Login(role.id, attempt, proved, sessions.clock.monotonic_ns() + LOGIN_SECONDS * 10**9)
        return token

    def log_out(self, token: str) -> None:
        """Revoke a token."""
        self._logins.pop(token, None)

    async def known(self, token: str, origin: Origin, *, for_status: bool = False) -> Visitor:
        """Return the owner of a token. Raises 28000, or 57P03 while this node is not serving.

        With `for_status`, the last known roles are sufficient, as they are for `cluster status`.
        """
        sessions, login = self._sessions, self._logins.get(token)
        check_tls(sessions.config.security, origin, _TLS_HINT)
        if login is None:
            raise self._revoke(token, "this node does not know it. The node may have restarted")
        if isinstance(login, str):
            raise self._revoke(token, login)
        if sessions.clock.monotonic_ns() >= login.ends_ns:
            raise self._revoke(token, f"it lasts {LOGIN_SECONDS // 3600} hours")
        attempt = login.attempt._replace(origin=origin)
        instance = await (sessions.for_status() if for_status else sessions.serving())
        role = instance.catalog.role_named(attempt.user)
        if role is not None and role.login and role.id == login.role_id:
            proved = bool(login.proved) and login.proved == await sessions.logins.verifiers(instance, role)
            if not await sessions.logins.needs_password(instance, attempt) or proved:
                return Visitor(attempt, role, instance)
        raise self._revoke(token, "the role, its password or the access rules have changed")

    def _revoke(self, token: str, reason: str) -> NetworkError:
        if token in self._logins:
            self._logins[token] = reason
        return NetworkError(f"the login has ended, because {reason}", "28000", hint="Log in again.")


def _is_ip_or_localhost(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return True
