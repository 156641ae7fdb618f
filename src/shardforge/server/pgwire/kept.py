"""Supports the Python client's pooled (*kept*) connections, on which each call must appear to have its own session.

A *call* is one use of the Python API, such as `execute`. On the wire it lasts from a Parse to the next ReadyForQuery
outside a transaction block. `begin` refuses the call if the role, the database or the configuration has changed since
the login, and the client then logs in again. `end` checks whether the call has left state in the session, such as a
changed setting or a prepared statement, which only the node can know. It reports in the call's last response whether
the connection is reusable, so the client needs no round trip to clean up. `encoding/kept.py` defines the protocol
extensions.

Invariants: a call runs only if a new login would give it the same session. No error invites a retry once the call may
have committed something.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.encoding.kept import COMMITTED_BEFORE, FAMILY_FIELD, LOGIN_MARK, OWN, REUSABLE, UNSENT_FIELD
from shardforge.errors import DatabaseError, QueryError, TransactionError, unsupported
from shardforge.rpc.refusals import encode_error
from shardforge.scheduler.yielding import takes_long, wait_here
from shardforge.server.calls import reported_error
from shardforge.server.pgwire import backend
from shardforge.sql.catalog.passwords import usable_verifier
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.session import Session
from shardforge.sql.session.transaction.commit_key import is_failed_duplicate
from shardforge.sql.types.encodings import UTF8

if TYPE_CHECKING:
    from shardforge.server.sessions import Sessions

RESULT_BYTES_MAX: Final = 64 * 1024 * 1024


class PooledCalls:
    """Tracks the calls of one pooled connection."""

    def __init__(self, sessions: Sessions, session: Session) -> None:
        self._sessions = sessions
        self._session = session
        self._login = self._login_state()
        self._login_state_version = self._version()
        self._overrides = session.settings.overrides()
        self._settings_version = -1
        self._has_changed_settings = False
        """Whether the session has changed its settings, as of `_settings_version`."""
        self._is_retired = False
        self._is_reported_reusable: bool | None = None
        """The value of the reusable flag that was last sent to the client.

        It starts as None so that the login always sends the flag. A client refuses a server that does not send it.
        """
        self._result_bytes = 0
        self._is_in_call = False

    def _version(self) -> tuple[object, ...]:
        """Return a value that changes whenever `_login_state` may change, except through the passage of time."""
        sessions, own = self._sessions, self._session.instance
        return own.catalog.changed, (sessions.instance or own).catalog.changed, sessions.live.changes

    def _login_state(self) -> tuple[object, ...]:
        """Return everything that determines whether the client may log in, and with which settings."""
        session, live = self._session, self._sessions.live
        catalog = (self._sessions.instance or session.instance).catalog
        role = catalog.role_named(session.user)
        verifier = usable_verifier(role, session.statement_us)
        self._expires = role is not None and role.valid_until is not None
        return role, verifier, catalog.groups_of(session.user), catalog.database_named(session.database), live.changes

    def begin(self) -> None:
        """Handle a Parse. Raises 57P01 if it starts a call that needs a new login."""
        session, sessions = self._session, self._sessions
        if self._is_in_call:
            return
        instance = session.instance
        if not instance.is_stale and instance.catalog.has_pending_ddl():
            takes_long()
            wait_here(instance.catalog.catch_up())
        if self._expires or self._login_state_version != self._version():
            self._is_retired |= self._login_state() != self._login
            self._login_state_version = self._version()
        if self._is_retired or not (instance.is_stale or sessions.serves):
            self._is_retired = True
            raise TransactionError("the kept connection needs a new login", "57P01")
        session.is_spare = False
        self._is_in_call, self._result_bytes = True, 0

    def check(self, text: str, prepared: Prepared) -> None:
        """Raise 0A000 for a statement that would outlast its call, or that needs more than one response."""
        self._check_encoding()
        if text.startswith(OWN):
            return
        if prepared.kind == "transactionstmt":
            hint = "`execute` and `transaction` begin and commit by themselves."
            raise unsupported("transaction control in a call", hint=hint)
        if prepared.kind == "copystmt" and "filename" not in prepared.node["CopyStmt"]:
            raise unsupported("COPY through the client in a call", hint="Use `query`, `load`, or a PostgreSQL driver.")

    def count(self, size: int) -> None:
        """Count the size of rows that are about to be sent. Raises 54000 if the call's results are too large."""
        self._check_encoding()
        self._result_bytes += size
        if self._result_bytes > RESULT_BYTES_MAX:
            raise QueryError(
                f"the result is larger than {RESULT_BYTES_MAX} bytes",
                "54000",
                detail="The statement was not carried out.",
                hint="Ask for fewer rows, or use `query` or a PostgreSQL driver, which have no limit.",
            )

    def _check_encoding(self) -> None:
        """Require UTF8, because the client encoded all parameters of the call before it could learn of a change."""
        if self._session.settings.client_encoding != UTF8:
            raise unsupported("a client_encoding other than UTF8 in a call")

    async def check_repetition(self, error: DatabaseError) -> None:
        """Check whether a statement failed because its transaction's idempotency key has already committed.

        If so, raises 01S00 for a retry of that transaction, and 22023 if the key belongs to a different one.
        """
        if await is_failed_duplicate(self._session, error):
            raise QueryError("the transaction was committed before", COMMITTED_BEFORE) from error

    def error_response(self, error: DatabaseError, severity: str) -> bytes:
        """Encode the ErrorResponse, with the fields that the client needs to decide on a retry."""
        session = self._session
        # Make the retry use a new session, which may get newer data or a node that is serving.
        self._is_retired |= session.instance.is_stale and error.is_retryable
        error = reported_error(session, error)
        family = next(one for one in type(error).__mro__ if DatabaseError in (one, one.__base__))
        fields = [
            (FAMILY_FIELD, family.__name__),
            (UNSENT_FIELD, "on" if not self._is_in_call and error.sqlstate[:2] == "57" else ""),
        ]
        return backend.error_response(error, severity=severity, more=fields)

    def end(self) -> bytes:
        """End the call. Returns the ParameterStatus to send to the client, if one is needed."""
        session = self._session
        session.is_spare |= self._is_in_call  # only now may it be evicted: a new one awaits its first call
        self._is_in_call = False
        session.clear_for_reuse()
        is_reusable = not (self._has_leftovers() or self._is_retired or self._is_cut_off())
        if is_reusable == self._is_reported_reusable:
            return b""
        self._is_reported_reusable = is_reusable
        return backend.parameter_status(REUSABLE, "on" if is_reusable else "off")

    def _is_cut_off(self) -> bool:
        """Whether the session is read-only because its node had no majority. A new login may find one."""
        instance, stale_reads = self._session.instance, self._sessions.stale_reads
        return instance.is_stale and (stale_reads is None or instance is not stale_reads.instance)

    def _has_leftovers(self) -> bool:
        """Whether this call has left any session state that a later call could observe."""
        session, settings = self._session, self._session.settings
        if settings.version != self._settings_version:
            self._has_changed_settings = settings.overrides() != self._overrides
            self._settings_version = settings.version
        return self._has_changed_settings or len(session.prepared) > ("" in session.prepared) or session.holds_resources


def refused_login(error: DatabaseError) -> DatabaseError:
    """Wrap a login error in a form that survives libpq's error handling."""
    return DatabaseError(LOGIN_MARK + encode_error(error).hex(), error.sqlstate)
