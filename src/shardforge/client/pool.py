"""The client's pool of PostgreSQL connections, with failover between its addresses.

Operations that wait are *flows*: generators that both the synchronous and the asyncio client can run (see `flows`).

The node reports whether a session is still in the state that it had at login (`server/pgwire/kept.py`). After each
call, a changed session is reset, and its connection is closed if that fails.

Invariant: a call is retried on another connection only if no part of the call has run. Otherwise a lost connection
raises 08007.
"""

from __future__ import annotations

import os
import re
import socket
import ssl
import threading
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.pq.abc import PGconn, PGresult

from shardforge import errors
from shardforge.client.calls import Target, closed, not_connected, unanswered
from shardforge.client.flows import Flow, back_off, seconds_until
from shardforge.client.values import Values
from shardforge.config import split_address
from shardforge.encoding import kept
from shardforge.errors import DatabaseError, NetworkError, QueryError, Reaction
from shardforge.rpc.refusals import decode_error
from shardforge.scheduler.readiness import is_ready
from shardforge.unpatched import Socket, perf_counter

CALLS_MAX: Final = 32
"""The maximum number of concurrent calls per client, and of idle connections in its pool."""
LOGINS_MAX: Final = 3
"""How many times a call logs in again when the node closes a new session before the call has run."""
SILENCE_SECONDS: Final = 2.0
"""The timeout after which an unresponsive machine is skipped."""
LOGIN_SECONDS: Final = 60.0
"""The login timeout for an unresponsive machine when no other machine is available."""
PAUSE_SECONDS_MAX: Final = 1.0
"""The maximum backoff between login attempts at a connection limit."""
IDLE_SECONDS: Final = 1.0
"""A connection that has been idle for longer is tested before use, since its peer may have died without closing it."""
_FIELDS: Final = {"detail": "D", "hint": "H", "context": "W", "schema": "s", "table": "t", "column": "c"}
_FIELDS.update(datatype="d", constraint="n")
_COPYING: Final = (pq.ExecStatus.COPY_IN, pq.ExecStatus.COPY_OUT)


class PooledConnection:
    """One connection, and the state of its current call."""

    def __init__(self, connection: PGconn, options: str) -> None:
        self.connection = connection
        self.options = options
        self.values = Values(is_utc=connection.parameter_status(b"TimeZone") == b"UTC")
        self.deadline: float | None = None
        self.idle_since = 0.0
        self.is_unsent = False
        """Whether the node refused the call, or closed the session, before any of the call had run."""
        self.notices: list[tuple[str, str]] = []
        """The SQLSTATE and text of each notice."""
        connection.notice_handler = partial(_note, self.notices)

    def wait(self, *, writes: bool = False) -> Flow[None]:
        """Wait for the socket, and consume the available input. Raises psycopg.OperationalError."""
        if not (yield self.connection.socket, writes, seconds_until(self.deadline)):
            raise psycopg.OperationalError("timed out")
        self.connection.consume_input()

    def flush(self) -> Flow[None]:
        """Write all that libpq has queued."""
        while self.connection.flush():
            yield from self.wait(writes=True)

    def answers(self) -> Flow[list[PGresult]]:
        """Read results up to ReadyForQuery or the start of a COPY. Raises the first error among them."""
        connection = self.connection
        results: list[PGresult] = []
        try:
            yield from self.flush()
            while not results or results[-1].status not in _COPYING:
                while connection.is_busy():
                    yield from self.wait()
                if (result := connection.get_result()) is None:
                    if not connection.pipeline_status or connection.status == pq.ConnStatus.BAD:
                        break
                elif result.status == pq.ExecStatus.PIPELINE_SYNC:
                    connection.exit_pipeline_mode()
                else:
                    results.append(result)
        except psycopg.OperationalError:
            self._check(results)  # the node may have sent an error before closing
            raise
        self._check(results)
        return results

    def _check(self, results: Sequence[PGresult]) -> None:
        for result in results:
            if result.status == pq.ExecStatus.FATAL_ERROR:
                field = partial(_field, result)
                if not field("C"):
                    raise psycopg.OperationalError(field("M"))
                self.is_unsent = bool(field(kept.UNSENT_FIELD))
                error_class = getattr(errors, field(kept.FAMILY_FIELD), QueryError)
                fields = {name: field(letter) for name, letter in _FIELDS.items()}
                raise error_class(field("M"), field("C"), position=int(field("P") or 0), **fields)

    def try_command(self, command: bytes) -> Flow[bool]:
        """Run a housekeeping command with a short timeout, and return whether it succeeded."""
        self.deadline = _earlier_deadline(self.deadline, SILENCE_SECONDS)
        with suppress(psycopg.OperationalError, DatabaseError):
            self.connection.send_query(command)
            yield from self.answers()
            return True
        return False

    def clean_up(self) -> Flow[bool]:
        """Reset any session state that the call left behind, and return whether the connection can be reused."""
        connection, reusable = self.connection, kept.REUSABLE.encode()
        if any(text.startswith("FATAL") for _, text in self.notices):  # the session ended right after the call
            return False
        if connection.transaction_status in (pq.TransactionStatus.INTRANS, pq.TransactionStatus.INERROR):
            yield from self.try_command(b"ROLLBACK")
        if (
            connection.transaction_status == pq.TransactionStatus.IDLE
            and connection.parameter_status(reusable) == b"off"
        ):
            yield from self.try_command(b"DISCARD ALL")
        is_idle = connection.transaction_status == pq.TransactionStatus.IDLE and not connection.pipeline_status
        return is_idle and connection.parameter_status(reusable) == b"on"

    def hang_up(self) -> None:
        """Shut the socket down, so that the node cancels the call.

        Closing the socket is not enough, because a forked process may hold a duplicate of it.
        """
        with suppress(OSError, psycopg.Error), Socket(fileno=os.dup(self.connection.socket)) as copy:
            copy.shutdown(socket.SHUT_RDWR)


class Pool:
    """The thread-safe connection pool of one client. The client limits the number of concurrent calls."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._addresses = [one.strip() for one in target.address.split(",")]
        self._is_closed = False
        self._last_used = 0.0
        self.forget()
        _POOLS.add(self)

    def forget(self) -> None:
        """Reset the pool to empty, as needed after a fork. psycopg does not close another process's connections."""
        self.threads = threading.Semaphore(CALLS_MAX)
        """Limits the synchronous client's concurrent calls.

        It is recreated after a fork, as its holders no longer exist.
        """
        self._lock = threading.Lock()
        self._idle: list[PooledConnection] = []
        self._busy: set[PooledConnection] = set()

    def call[T](
        self, work: Callable[[PooledConnection], Flow[T]], settings: Mapping[str, str], deadline: float | None
    ) -> Flow[T]:
        """Run `work` on a pooled connection whose session has these settings. Raises DatabaseError.

        If the call is abandoned, the connection is closed, which rolls back its transaction.
        """
        options = "".join(f" -c {_escaped(name)}={_escaped(value)}" for name, value in settings.items())
        logins_left = LOGINS_MAX
        while True:
            pooled = yield from self._acquire(options, deadline)
            pooled.deadline, pooled.is_unsent, is_reusable = deadline, False, False
            pooled.notices.clear()
            try:
                with self._lock:
                    if self._is_closed:
                        raise closed()
                    self._busy.add(pooled)
                try:
                    result = yield from work(pooled)
                except DatabaseError:
                    if pooled.is_unsent and logins_left:
                        logins_left -= pooled.idle_since == 0
                        continue
                    is_reusable = yield from pooled.clean_up()
                    raise
                is_reusable = yield from pooled.clean_up()
                return result
            except psycopg.OperationalError as error:
                raise unanswered(" ".join(str(error).split())) from None
            finally:
                self._release(pooled, is_reusable)

    def _acquire(self, options: str, deadline: float | None) -> Flow[PooledConnection]:
        """Return an idle or new connection. At a connection limit, retry while this client has other calls running."""
        refusals = 0
        while True:
            began = perf_counter()
            try:
                return (yield from self._take(options, deadline)) or (yield from self._open(options, deadline))
            except NetworkError as error:
                if error.sqlstate != "53300":
                    raise
                refusals += 1
                yield from back_off(refusals + 5, _earlier_deadline(deadline, PAUSE_SECONDS_MAX) - perf_counter())
                if seconds_until(deadline) == 0 or not (self._busy or self._last_used > began):
                    raise

    def _take(self, options: str, deadline: float | None) -> Flow[PooledConnection | None]:
        """Take the most recently used idle connection with these options, if it is still alive."""
        with self._lock:
            if self._is_closed:
                raise closed()
            pooled = next((one for one in reversed(self._idle) if one.options == options), None)
            if pooled is None:
                return None
            self._idle.remove(pooled)
        pooled.deadline, is_alive = deadline, False
        try:
            if not is_ready(pooled.connection.socket, False, 0):  # input on an idle session means that it has ended
                is_alive = perf_counter() - pooled.idle_since < IDLE_SECONDS or (yield from pooled.try_command(b""))
        finally:
            if not is_alive:
                pooled.connection.finish()
        return pooled if is_alive else None

    def _release(self, pooled: PooledConnection, is_reusable: bool) -> None:
        pooled.idle_since = self._last_used = perf_counter()
        with self._lock:
            self._busy.discard(pooled)
            if not is_reusable or self._is_closed:
                if pooled.connection.transaction_status == pq.TransactionStatus.ACTIVE:
                    pooled.hang_up()
                pooled.connection.finish()
                return
            self._idle.append(pooled)
            if len(self._idle) > CALLS_MAX:
                self._idle.pop(0).connection.finish()

    def _open(self, options: str, deadline: float | None) -> Flow[PooledConnection]:
        """Log in at the first available address. An unavailable address moves to the end of the list."""
        first_seconds = SILENCE_SECONDS if len(self._addresses) > 1 else LOGIN_SECONDS
        attempts = [(address, first_seconds) for address in self._addresses]
        while True:
            address, seconds = attempts.pop(0)
            try:
                return (yield from _log_in(self._target, address, options, _earlier_deadline(deadline, seconds)))
            except TimeoutError:
                failure: DatabaseError = not_connected(f"{address} does not answer")
                if seconds < LOGIN_SECONDS:
                    attempts.append((address, LOGIN_SECONDS))
            except DatabaseError as error:
                if error.reaction is not Reaction.TRY_AGAIN:
                    raise
                failure = error
            self._addresses = sorted(self._addresses, key=address.__eq__)
            if not attempts or seconds_until(deadline) == 0:
                raise failure

    def close(self) -> None:
        """Close all connections. Calls in progress fail."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().connection.finish()
            for pooled in self._busy:
                pooled.hang_up()


_POOLS: Final[weakref.WeakSet[Pool]] = weakref.WeakSet()


def _after_fork() -> None:
    for pool in _POOLS:
        pool.forget()


os.register_at_fork(after_in_child=_after_fork)


def _log_in(target: Target, address: str, options: str, deadline: float) -> Flow[PooledConnection]:
    connection: PGconn = yield partial(pq.PGconn.connect_start, _conninfo(target, address, options))  # blocks on DNS
    state = pq.PollingStatus.FAILED if connection.status == pq.ConnStatus.BAD else pq.PollingStatus.WRITING
    try:
        while state in (pq.PollingStatus.READING, pq.PollingStatus.WRITING):
            if not (yield connection.socket, state == pq.PollingStatus.WRITING, seconds_until(deadline)):
                raise TimeoutError
            state = pq.PollingStatus(connection.connect_poll())
        if state == pq.PollingStatus.FAILED:
            raise _login_error(connection)
        # A server that lacks this parameter may also have ignored the call's settings.
        if connection.parameter_status(kept.REUSABLE.encode()) is None:
            hint = "Connect to a node of 0.7.0 or later, directly or through a TCP proxy, but not through a pooler."
            raise NetworkError(f"the server at {address} does not serve the Python API", "08004", hint=hint)
    except BaseException:
        connection.finish()
        raise
    connection.nonblocking = 1
    return PooledConnection(connection, options)


def _conninfo(target: Target, address: str, options: str) -> bytes:
    """Build a connection string that takes nothing from the environment or from files in the home directory."""
    address = address.removeprefix("dns:///")
    if "/" in address or address.startswith("@"):  # libpq would treat it as a Unix socket path
        raise not_connected(f'the system resolver cannot look up "{address}"')
    host, port = split_address(address)
    reuse_mode = "on" if target.accepts_trust or not target.password else kept.PROVE
    missing = os.path.join(os.devnull, "none")  # noqa: PTH118
    given = {
        one.keyword.decode(): (one.compiled or b"").decode()
        for one in pq.Conninfo.get_defaults()
        if one.val not in (None, one.compiled) and one.keyword != b"service"
    }
    given |= {name: "3.0" for name in given if name in ("min_protocol_version", "max_protocol_version")}
    given |= {"host": host, "port": str(port), "dbname": target.database or target.user}
    given |= {"user": target.user, "password": target.password or "", "passfile": missing, "sslmode": "disable"}
    given |= {"options": f"-c {kept.OPTION}={reuse_mode} -c DateStyle=ISO{options} -c client_encoding=UTF8"}
    given |= {"keepalives_idle": "20", "keepalives_interval": "5", "keepalives_count": "2", "sslcertmode": "disable"}
    given |= {"gssencmode": "disable", "sslcrl": missing, "keepalives": "1", "tcp_user_timeout": "60000"}
    if target.tls is not False:
        system = ssl.get_default_verify_paths().cafile or "system"  # the OpenSSL in psycopg's wheels uses other paths
        given |= {"sslmode": "verify-full", "sslrootcert": system if target.tls is True else str(target.tls)}
    if target.certificate is not None:
        given |= {"sslcertmode": "allow", "sslcert": str(target.certificate[0]), "sslkey": str(target.certificate[1])}
    # By default, libpq sends the cleartext password to any server that requests it.
    methods = "!md5" if target.sends_secret else "!password,!md5"
    given["require_auth"] = "scram-sha-256" if reuse_mode == kept.PROVE else methods
    return encoded(make_conninfo(**given))


def _login_error(connection: PGconn) -> DatabaseError:
    text = " ".join(connection.error_message.decode(errors="replace").split())
    if found := re.search(rf"{kept.LOGIN_MARK}((?:[0-9a-f]{{2}})+)", text):
        return decode_error(bytes.fromhex(found[1]))
    if connection.needs_password:
        return NetworkError(
            "password authentication failed: the server requires a password, and none was given", "28P01"
        )
    if "authentication method requirement" in text or "server signature" in text:
        return NetworkError(f"the server has not proved that it knows the password: {text}", "28000")
    return not_connected(text)


def encoded(text: str) -> bytes:
    """Encode a string for libpq, which would truncate it at a NUL. Raises QueryError 22021."""
    with suppress(UnicodeError):
        if "\0" not in text:
            return text.encode()
    raise QueryError('invalid byte sequence for encoding "UTF8"', "22021")


def _earlier_deadline(deadline: float | None, seconds: float) -> float:
    return min(perf_counter() + seconds, deadline or float("inf"))


def _escaped(word: str) -> str:
    return re.sub(r"[\s\\]", r"\\\g<0>", word)


def _field(result: PGresult, letter: str) -> str:
    return (result.error_field(ord(letter)) or b"").decode(errors="replace")


def _note(notices: list[tuple[str, str]], notice: PGresult) -> None:
    notices.append((_field(notice, "C"), f"{_field(notice, 'V')}: {_field(notice, 'M')}"))
