"""The PostgreSQL connections that a client keeps, and failover among its addresses.

The node reports whether a session is still as its login has left it (`server/pgwire/kept.py`). Only such a one is kept.
Invariant: a call goes to another connection only if nothing of it has run. Otherwise a lost connection is 08007.
"""

from __future__ import annotations

import os
import re
import socket
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.pq.abc import PGconn, PGresult

from shardforge import errors
from shardforge.client.calls import Target, not_connected, unanswered
from shardforge.client.flows import Flow, is_ready
from shardforge.client.values import Values
from shardforge.config import libpq, split_address
from shardforge.encoding import kept
from shardforge.errors import DatabaseError, NetworkError, QueryError, Reaction
from shardforge.rpc.refusals import decode_error
from shardforge.unpatched import perf_counter

T = TypeVar("T")

CALLS_MAX: Final = 32
"""How many calls of a client run at once, and how many idle connections it keeps."""
LOGINS_MAX: Final = 3
"""How often a call logs in again because the node has ended its session before it."""
SILENCE_SECONDS: Final = 2.0
"""After so long, a silent machine is passed over."""
IDLE_SECONDS: Final = 1.0
"""A connection that was idle for longer is tested first. Its machine may have vanished without closing it."""
_FIELDS: Final = {"detail": "D", "hint": "H", "context": "W", "schema": "s", "table": "t", "column": "c"}
_FIELDS.update(datatype="d", constraint="n")
_COPYING: Final = (pq.ExecStatus.COPY_IN, pq.ExecStatus.COPY_OUT)
_HANDSHAKE: Final = (pq.ConnStatus.STARTED, pq.ConnStatus.MADE, pq.ConnStatus.SSL_STARTUP)


class Link:
    """One connection, and what its present call has received."""

    def __init__(self, connection: PGconn, options: str) -> None:
        self.connection = connection
        self.options = options
        self.values = Values(is_utc=connection.parameter_status(b"TimeZone") == b"UTC")
        self.deadline: float | None = None
        self.idle_since = 0.0
        self.is_unsent = False
        """Whether the node has refused the call, or ended the session, before anything of the call had run."""
        self.notices: list[tuple[str, str]] = []
        """The SQLSTATE and the text of each."""
        connection.notice_handler = partial(_note, self.notices)

    def wait(self, *, writes: bool = False) -> Flow[None]:
        """Wait for the socket, and take in what has come. Raises psycopg.OperationalError."""
        if not (yield self.connection.socket, writes, seconds_until(self.deadline)):
            raise psycopg.OperationalError("the timeout has passed")
        self.connection.consume_input()

    def flush(self) -> Flow[None]:
        """Write all that libpq has queued."""
        while self.connection.flush():
            yield from self.wait(writes=True)

    def answers(self) -> Flow[list[PGresult]]:
        """The results up to ReadyForQuery, or up to the start of a COPY. Raises the first error among them."""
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
            self._check(results)  # the node may have said why it closes the connection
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
                family = getattr(errors, field(kept.FAMILY_FIELD), QueryError)
                more = {name: field(letter) for name, letter in _FIELDS.items()}
                raise family(field("M"), field("C"), position=int(field("P") or 0), **more)

    def try_command(self, command: bytes) -> Flow[bool]:
        """Run a command that belongs to no call, and return whether it has succeeded soon."""
        self.deadline = _sooner(self.deadline)
        with suppress(psycopg.OperationalError, DatabaseError):
            self.connection.send_query(command)
            yield from self.answers()
            return True
        return False

    def clean_up(self) -> Flow[bool]:
        """Free what the call has left in the session, and return whether another call may use it."""
        connection, reusable = self.connection, kept.REUSABLE.encode()
        if any(text.startswith("FATAL") for _, text in self.notices):  # the session has ended right after the call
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


class Pool:
    """The connections of one client. Any thread may use it. The client limits the number of its calls."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._addresses = [one.strip() for one in target.address.split(",")]
        self._is_closed = False
        self.forget()

    def forget(self) -> None:
        """Begin without connections, as after a fork. psycopg does not end those of another process."""
        self._lock = threading.Lock()
        self._idle: list[Link] = []
        self._busy: set[Link] = set()

    def call(self, work: Callable[[Link], Flow[T]], settings: Mapping[str, str], deadline: float | None) -> Flow[T]:
        """Do work in a session with these settings. Closing its connection rolls it back. Raises DatabaseError."""
        options = "".join(f" -c {_escaped(name)}={_escaped(value)}" for name, value in settings.items())
        reused = yield from self._take(options, deadline)
        logins_left = LOGINS_MAX
        while True:
            link = reused or (yield from self._open(options, deadline))
            link.deadline, link.is_unsent, is_reusable = deadline, False, False
            link.notices.clear()
            try:
                with self._lock:
                    if self._is_closed:
                        raise NetworkError("the client is closed", "08003")
                    self._busy.add(link)
                try:
                    result = yield from work(link)
                except DatabaseError:
                    if link.is_unsent and logins_left:
                        reused, logins_left = None, logins_left - 1
                        continue
                    is_reusable = yield from link.clean_up()
                    raise
                is_reusable = yield from link.clean_up()
                return result
            except psycopg.OperationalError as error:
                raise unanswered(" ".join(str(error).split())) from None
            finally:
                self._give_back(link, is_reusable)

    def _take(self, options: str, deadline: float | None) -> Flow[Link | None]:
        """The connection with these options that was used last, if it is alive."""
        with self._lock:
            link = next((one for one in reversed(self._idle) if one.options == options), None)
            if link is None:
                return None
            self._idle.remove(link)
        link.deadline, is_alive = deadline, False
        try:
            if not is_ready(link.connection.socket, False, 0):  # an idle session hears only of its end
                is_alive = perf_counter() - link.idle_since < IDLE_SECONDS or (yield from link.try_command(b""))
        finally:
            if not is_alive:
                link.connection.finish()
        return link if is_alive else None

    def _give_back(self, link: Link, is_reusable: bool) -> None:
        link.idle_since = perf_counter()
        with self._lock:
            self._busy.discard(link)
            if not is_reusable or self._is_closed:
                link.connection.finish()
                return
            self._idle.append(link)
            if len(self._idle) > CALLS_MAX:
                self._idle.pop(0).connection.finish()

    def _open(self, options: str, deadline: float | None) -> Flow[Link]:
        """Log in at the first address that serves. One that does not moves to the end of the list."""
        *others, last = self._addresses
        for address in others:
            try:
                return (yield from _log_in(self._target, address, options, deadline, has_others=True))
            except DatabaseError as error:
                if error.reaction is not Reaction.TRY_AGAIN:
                    raise
                self._addresses = sorted(self._addresses, key=address.__eq__)
        return (yield from _log_in(self._target, last, options, deadline, has_others=False))

    def close(self) -> None:
        """End all connections. Calls that are under way fail."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().connection.finish()
            for link in self._busy:
                with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(link.connection.socket)) as copy:
                    copy.shutdown(socket.SHUT_RDWR)


def _log_in(target: Target, address: str, options: str, deadline: float | None, *, has_others: bool) -> Flow[Link]:
    connection: PGconn = yield partial(pq.PGconn.connect_start, _conninfo(target, address, options))  # asks DNS
    handshake = _sooner(deadline) if has_others else deadline
    state = pq.PollingStatus.FAILED if connection.status == pq.ConnStatus.BAD else pq.PollingStatus.WRITING
    try:
        while state in (pq.PollingStatus.READING, pq.PollingStatus.WRITING):
            seconds = seconds_until(handshake if connection.status in _HANDSHAKE else deadline)
            if not (yield connection.socket, state == pq.PollingStatus.WRITING, seconds):
                raise not_connected(f"{address} does not answer")
            state = pq.PollingStatus(connection.connect_poll())
        if state == pq.PollingStatus.FAILED:
            raise _refusal(connection)
    except BaseException:
        connection.finish()
        raise
    connection.nonblocking = 1
    return Link(connection, options)


def _conninfo(target: Target, address: str, options: str) -> bytes:
    """A connection string that leaves nothing to the environment, or to files in the home directory."""
    address = address.removeprefix("dns:///")
    if "/" in address or address.startswith("@"):  # libpq would take it for a socket's path
        raise not_connected(f'the resolver of the system cannot look up "{address}"')
    host, port = split_address(address)
    keep = "on" if target.accepts_trust or not target.password else kept.PROVE
    missing = os.path.join(os.devnull, "none")  # noqa: PTH118
    given = {
        one.keyword.decode(): (one.compiled or b"").decode()
        for one in pq.Conninfo.parse(b"")
        if one.envvar and one.envvar.decode() in os.environ and one.compiled
    }
    given |= {"host": host, "hostaddr": "", "port": str(port), "dbname": target.database or target.user}
    given |= {"user": target.user, "password": target.password or "", "passfile": missing, "sslmode": "disable"}
    given |= {"options": f"-c {kept.OPTION}={keep} -c DateStyle=ISO{options} -c client_encoding=UTF8"}
    given |= {"keepalives_idle": "20", "keepalives_interval": "5", "keepalives_count": "2", "sslcertmode": "disable"}
    given |= {"gssencmode": "disable", "sslrootcert": "", "sslcrl": missing, "tcp_user_timeout": "60000"}
    if target.tls is not False:
        system = ssl.get_default_verify_paths().cafile or "system"  # the OpenSSL in psycopg's wheels has other paths
        given |= {"sslmode": "verify-full", "sslrootcert": system if target.tls is True else str(target.tls)}
    if target.certificate is not None:
        given |= {"sslcertmode": "allow", "sslcert": str(target.certificate[0]), "sslkey": str(target.certificate[1])}
    given |= (
        {"require_auth": "scram-sha-256"} if keep == kept.PROVE else libpq.restriction("", is_foreign=False, **given)
    )
    return encoded(make_conninfo(**given))


def _refusal(connection: PGconn) -> DatabaseError:
    text = " ".join(connection.error_message.decode(errors="replace").split())
    if found := re.search(rf"{kept.LOGIN_MARK}((?:[0-9a-f]{{2}})+)", text):
        return decode_error(bytes.fromhex(found[1]))
    if connection.needs_password:
        return NetworkError("password authentication failed: the server asks for one, and none was given", "28P01")
    if "authentication method requirement" in text or "server signature" in text:
        return NetworkError(f"the server has not proved that it knows the password: {text}", "28000")
    return not_connected(text)


def encoded(text: str) -> bytes:
    """A text for libpq, which would cut it at a zero. Raises QueryError 22021."""
    with suppress(UnicodeError):
        if "\0" not in text:
            return text.encode()
    raise QueryError('invalid byte sequence for encoding "UTF8"', "22021")


def seconds_until(deadline: float | None) -> float | None:
    """The time that is left, within what poll(2) takes."""
    return None if deadline is None else min(max(deadline - perf_counter(), 0.0), 2e6)


def _sooner(deadline: float | None) -> float:
    return min(perf_counter() + SILENCE_SECONDS, deadline or float("inf"))


def _escaped(word: str) -> str:
    return re.sub(r"[\s\\]", r"\\\g<0>", word)


def _field(result: PGresult, letter: str) -> str:
    return (result.error_field(ord(letter)) or b"").decode(errors="replace")


def _note(notices: list[tuple[str, str]], notice: PGresult) -> None:
    notices.append((_field(notice, "C"), f"{_field(notice, 'V')}: {_field(notice, 'M')}"))
