"""Decides who may log in and how they must authenticate. All protocols use this module.

A protocol first calls `Logins.needs_password`, which applies the pg_hba-style rules. It then checks the client's proof
through `Logins.judged`, which throttles attempts after recent failures. Meanwhile the connection holds a `Ticket`: its
share of the memory budget for connections that have not logged in (the *lobby*).

A cleartext password, from Basic credentials or the console, is checked against the role's SCRAM verifier on a thread. A
correct password is cached as a keyed digest, so it is hashed only once.

A *private* node is embedded in a program, which gives it a random secret. It trusts no address, regardless of the
rules, and accepts the secret as the password of any role.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from shardforge.config import SecurityConfig
from shardforge.config.login_rules import CERTIFICATE, PASSWORD, REJECT, TRUST, Login, Rule, rule_for
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ports import Blocking, Clock
from shardforge.server.audit import AccessAudit
from shardforge.server.failed_logins import FailedLogins
from shardforge.server.lobby import NO_TICKET, PATIENCE_SECONDS_MIN, Ticket
from shardforge.server.statement_log import StatementLog
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import ITERATIONS, SALT_BYTES, Verifier, derive, usable_verifier
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.session.cluster.system_settings import may_miss_rules, read_settings
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin

SUPERUSER: Final = "shardforge"
REMEMBERED_MAX: Final = 1000
WAIT_SECONDS_MAX: Final = 5.0
"""The longest time that a login attempt is throttled. It is well below the connect timeouts of drivers."""
DERIVATIONS_MAX: Final = 2
"""The maximum number of threads that hash passwords concurrently. The shards need the other threads."""
_SLEEP_SECONDS_MIN: Final = 0.001

log = logging.getLogger("shardforge.login")


class Attempt(NamedTuple):
    """A login attempt."""

    origin: Origin
    user: str
    database: str
    """Empty for a call that concerns all databases."""


def origin_of(transport: asyncio.BaseTransport, *, tls: bool) -> Origin | None:
    """Return the origin of a connection, or None if it is already closed."""
    peer, local = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
    if not isinstance(peer, tuple):
        return None
    certificate = transport.get_extra_info("peercert") if tls else None
    common_name = None
    if certificate:
        names = [value for part in certificate.get("subject", ()) for name, value in part if name == "commonName"]
        common_name = names[-1] if names else ""
    cipher = transport.get_extra_info("cipher") if tls else None
    return Origin(peer[0], peer[1], tls, (local[0], local[1]) if local else None, common_name, cipher=cipher)


def failed(user: str) -> NetworkError:
    """Return the error for a wrong password. An unknown role gets the same error."""
    return NetworkError(f'password authentication failed for user "{user}"', "28P01")


def check_tls(security: SecurityConfig, origin: Origin, hint: str) -> None:
    """Raise NetworkError 28000 if TLS is required and the connection does not use it."""
    if security.tls_required and not origin.tls:
        raise NetworkError("connection requires TLS", "28000", hint=hint)


def _rule_of(security: SecurityConfig, catalog: CatalogStore, attempt: Attempt) -> Rule | None:
    origin, user, database = attempt
    login = Login(origin.host, origin.tls, user, catalog.groups_of(user), database)
    return rule_for(security.rules_for(protected=catalog.is_protected(user)), login)


def _method(rule: Rule | None, attempt: Attempt) -> str:
    """Return the matching rule's method. Raises NetworkError 28000 if the login is refused with any password."""
    origin, user, database = attempt
    if rule is None or rule.method == REJECT:
        encryption = "SSL encryption" if origin.tls else "no encryption"
        who = f'host "{origin.host}", user "{user}", database "{database}", {encryption}'
        reason = "no pg_hba.conf entry for" if rule is None else "pg_hba.conf rejects connection for"
        raise NetworkError(f"{reason} {who}", "28000", hint="The setting security.rules has the entries.")
    if (rule.method == CERTIFICATE or rule.options) and origin.certified is None:
        raise NetworkError("connection requires a valid client certificate", "28000")
    if (rule.method == CERTIFICATE or "clientcert=verify-full" in rule.options) and origin.certified != user:
        raise NetworkError(f'certificate authentication failed for user "{user}"', "28000")
    return rule.method


def system_user(instance: Instance, attempt: Attempt) -> str | None:
    """Return SQL's SYSTEM_USER for a successful login."""
    origin, user, _ = attempt
    rule = _rule_of(instance.config.security, instance.catalog, attempt)
    identities = {PASSWORD: f"{PASSWORD}:{user}", CERTIFICATE: f"{CERTIFICATE}:CN={origin.certified}"}
    return None if rule is None else identities.get(rule.method)


class Logins:
    """Authenticates the logins of one node."""

    def __init__(self, errors: StatementLog, audit: AccessAudit, clock: Clock, secret: str = "") -> None:
        """`secret` makes the node private."""
        self.is_private = bool(secret)
        self._secret = secret
        self._secret_verifiers: dict[Verifier | None, Verifier] = {}
        """Maps a role's SCRAM verifier to a verifier for the node's secret with the same salt."""
        self._errors = errors
        self._audit = audit
        self._clock = clock
        self._failures = FailedLogins()
        self._key = secrets.token_bytes(32)
        self._password_digests: dict[Verifier, bytes] = {}
        """Maps a role's SCRAM verifier to a keyed digest of the password that matched it."""
        self._proven_connections: dict[tuple[str, int, str], bool] = {}
        """The host, port and role of each connection whose last password was correct."""
        self._derivations = asyncio.Semaphore(DERIVATIONS_MAX)

    async def needs_password(self, instance: Instance, attempt: Attempt) -> bool:
        """Whether a client must authenticate with a password.

        Raises NetworkError 28000 if the rules refuse it outright, and ConsensusError 57P03 if the rules cannot be read.
        """
        if instance.is_stale:  # this node may have missed an ALTER SYSTEM, which can change the rules
            await read_settings(instance)
        if may_miss_rules(instance):
            raise ConsensusError(
                "this node cannot read its login and audit rules, because the settings of ALTER SYSTEM are corrupt",
                hint="Connect to another node, or start this one with cluster.alter_system = false.",
            )
        return self._requires_password(_rule_of(instance.config.security, instance.catalog, attempt), attempt)

    def _requires_password(self, rule: Rule | None, attempt: Attempt) -> bool:
        method = _method(rule, attempt)
        return method == PASSWORD or (method == TRUST and self.is_private)

    def trusts(self, security: SecurityConfig, origin: Origin, superuser: Role | None) -> bool:
        """Whether a client would be admitted as the superuser without a password. This needs no quorum.

        `superuser` is None if the node has not read the role yet, in which case it may have a password.
        """
        protected = superuser is None or superuser.verifier is not None or not superuser.login
        rule = rule_for(
            security.rules_for(protected=protected), Login(origin.host, origin.tls, SUPERUSER, {SUPERUSER}, "")
        )
        try:
            return not self._requires_password(rule, Attempt(origin, SUPERUSER, ""))
        except NetworkError:
            return False

    def is_secret(self, password: str | None) -> bool:
        """Whether this is the secret of a private node."""
        return self.is_private and hmac.compare_digest((password or "").encode(), self._secret.encode())

    async def verifiers(self, instance: Instance, role: Role | None) -> tuple[Verifier, ...]:
        """Return the verifiers of the passwords that a role accepts. They share a salt, so one exchange tests all."""
        own = usable_verifier(role, instance.clock.wall_us())
        found = () if own is None else (own,)
        if not self.is_private:
            return found
        if own not in self._secret_verifiers:
            salt, iterations = (own.salt, own.iterations) if own else (secrets.token_bytes(SALT_BYTES), ITERATIONS)
            async with self._derivations:
                derived = await instance.blocking.run(partial(derive, self._secret, salt, iterations))
            self._secret_verifiers.setdefault(own, derived)  # a concurrent login may have been first
        return (*found, self._secret_verifiers[own])

    async def check_secret(self, attempt: Attempt, password: str, ticket: Ticket) -> None:
        """Raise NetworkError 28P01 unless `password` is the node's secret.

        The secret cannot be guessed, so only wrong passwords are throttled.
        """
        if not self.is_secret(password):
            await self.judged(attempt, partial(_require, False, attempt.user), ticket)

    async def judged[T](self, attempt: Attempt, judge: Callable[[], T], ticket: Ticket = NO_TICKET) -> T:
        """Run `judge`, which raises 28P01 for a wrong proof, after a delay if there have been recent failures.

        A correct proof is delayed too. Otherwise an attacker could abandon every attempt that is not answered
        immediately.

        No attempt is refused because of the failures of others: after `WAIT_SECONDS_MAX` it is judged anyway. The delay
        also ends when the lobby needs the connection's memory, because the lobby's queue then slows down new attempts
        instead. The number of waiting attempts is bounded only by the memory budgets of their connections, because an
        attacker could exhaust any other bound to lift the throttle.
        """
        who = attempt.origin.host, attempt.user
        with ticket.delayed():
            await self._wait_for_turn(*who, ticket)
        try:
            outcome = judge()
        except NetworkError:
            self._failures.fail(*who, self._now())
            raise
        self._failures.succeed(*who)
        return outcome

    async def _wait_for_turn(self, host: str, user: str, ticket: Ticket) -> None:
        deadline, reprieves = self._now() + WAIT_SECONDS_MAX, ticket.reprieves
        while (pause := min(self._failures.pause(host, user, self._now()), deadline - self._now())) > 0:
            if ticket.reprieves > reprieves:
                return
            await self._clock.sleep(min(max(pause, _SLEEP_SECONDS_MIN), PATIENCE_SECONDS_MIN / 2))

    async def by_password(
        self, instance: Instance, attempt: Attempt, password: str | None, blocking: Blocking, ticket: Ticket
    ) -> Role:
        """Authenticate a client that sends a cleartext password, and return its role. Raises NetworkError."""
        role = instance.catalog.role_named(attempt.user)
        try:
            if await self.needs_password(instance, attempt) and not self.is_secret(password):
                verifier = usable_verifier(role, instance.clock.wall_us())
                with ticket.delayed():
                    await self._check_password(attempt, verifier, password, blocking, ticket)
            if role is None or not role.login:
                raise NetworkError(f'role "{attempt.user}" does not exist or may not log in', "28000")
        except NetworkError as error:
            self.refused(error, attempt)
            raise
        return role

    async def _check_password(
        self, attempt: Attempt, verifier: Verifier | None, password: str | None, blocking: Blocking, ticket: Ticket
    ) -> None:
        """Raise 28P01 unless the password is correct.

        Basic authentication sends the password with every call. So a correct one is not throttled if the connection's
        previous password was correct too.
        """
        connection = attempt.origin.host, attempt.origin.port, attempt.user
        was_proven = self._proven_connections.pop(connection, False)
        is_correct = password is not None and await self._is_right(verifier, password, blocking, ticket)
        if not (is_correct and was_proven):
            await self.judged(attempt, partial(_require, is_correct, attempt.user), ticket)
        self._proven_connections[connection] = True
        if len(self._proven_connections) > REMEMBERED_MAX:
            del self._proven_connections[next(iter(self._proven_connections))]

    async def _is_right(self, verifier: Verifier | None, password: str, blocking: Blocking, ticket: Ticket) -> bool:
        digest = hashlib.blake2b(password.encode(), key=self._key).digest()
        if self._matches_cached(verifier, digest):
            return True
        async with ticket.hashing(), self._derivations:
            if self._matches_cached(verifier, digest):  # a concurrent call has verified it
                return True
            matches = await blocking.run(partial(_matches, verifier, password))
        if not matches or verifier is None:
            return False
        if len(self._password_digests) >= REMEMBERED_MAX:
            self._password_digests.clear()
        self._password_digests[verifier] = digest
        return True

    def _matches_cached(self, verifier: Verifier | None, digest: bytes) -> bool:
        return verifier is not None and hmac.compare_digest(self._password_digests.get(verifier, b""), digest)

    def refused(self, error: DatabaseError, attempt: Attempt | None) -> None:
        """Count and log a failed login."""
        self._errors.telemetry.logins_failed_total += error.sqlstate.startswith("28")
        self._errors.error(error, attempt)
        if attempt is not None:
            self._audit.log_refusal(error, *attempt)

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9


def log_login(attempt: Attempt) -> None:
    """Log a login, for log_connections."""
    origin, user, database = attempt
    fields = {"client": origin.host, "port": origin.port, "user": user, "database": database, "tls": origin.tls}
    log.info("connection authorized: %r to %r from %s", user, database, origin.host, extra={"fields": fields})


def log_logout(attempt: Attempt, seconds: float) -> None:
    """Log the end of a connection, for log_disconnections."""
    origin, user, database = attempt
    fields = {"client": origin.host, "port": origin.port, "user": user, "database": database, "seconds": seconds}
    log.info("disconnection: %r from %r after %.3f s", user, database, seconds, extra={"fields": fields})


def _require(is_correct: bool, user: str) -> None:
    if not is_correct:
        raise failed(user)


def _matches(verifier: Verifier | None, password: str) -> bool:
    """Whether a password matches the verifier. Takes the same time if there is no verifier."""
    if verifier is None:
        derive(password, secrets.token_bytes(SALT_BYTES), ITERATIONS)
        return False
    derived = derive(password, verifier.salt, verifier.iterations)
    return hmac.compare_digest(derived.stored_key, verifier.stored_key)
