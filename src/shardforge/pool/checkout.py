"""The steps of a routed checkout and of a new connection, for every library.

They are coroutines. A synchronous pool gives them operations that block instead of suspending, and runs them with
`run_now`.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Container, Coroutine
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary, WeakSet

from psycopg import OperationalError

from shardforge.pool import queries
from shardforge.pool.queries import AnyConnection, RejectedError, Wait
from shardforge.pool.routing import CONNECT_SECONDS, Link, Request, Router
from shardforge.pool.tenants import Key, current_key
from shardforge.scheduler.readiness import is_ready
from shardforge.unpatched import perf_counter

SIZE: Final = 20
"""The default limit of a pool's connections."""
HOST_SECONDS: Final = 5
"""The default `connect_timeout` for each host of the connection string. psycopg's own is over two minutes."""

log: Final = logging.getLogger("shardforge.pool")


class Source[C](Protocol):
    """One checkout's access to a library's pool, whose connections have the type C."""

    async def get(self, request: Request) -> C:
        """Take a connection, which `Router.pick` chooses if several are idle. Raises the library's errors."""
        ...

    async def put(self, held: C) -> None: ...
    async def discard(self, held: C) -> None: ...
    def unwrap(self, held: C) -> AnyConnection: ...


class Dialer[C](Protocol):
    """Opens connections of the type C with the user's settings."""

    async def open(self, address: str | None) -> C:
        """Connect with the user's settings, overridden by `parameters_for`."""
        ...

    async def close(self, opened: C) -> None: ...
    def unwrap(self, opened: C) -> AnyConnection: ...


class Checkouts:
    """Routes the checkouts of one pool."""

    def __init__(self, table: str, refresh_seconds: float, wait: Wait) -> None:
        if not table or "\0" in table:
            raise ValueError("table must name a table that has the shard key")
        if not refresh_seconds > 0:
            raise ValueError("refresh_seconds must be positive")
        self.router = Router(perf_counter, refresh_seconds)
        self.links: WeakKeyDictionary[AnyConnection, Link] = WeakKeyDictionary()
        self._table = table
        self._wait = wait
        self._logged_sqlstates: set[str] = set()

    async def check_out[C](self, source: Source[C]) -> C:
        """Return a working connection, to the current tenant's leader if one is available."""
        key = current_key()
        wanted, is_due = (None, False) if key is None else self.router.route(key)
        while True:
            held = await _get(source, Request(wanted))
            connection = source.unwrap(held)
            link, leader = self.links[connection], wanted
            try:
                is_usable = not self.router.is_doomed(link)
                if is_usable and is_due and key is not None:
                    leader = await self._look_up(connection, key)
                    is_due = False
                elif is_usable and (self.router.is_quiet(link) or is_ready(connection.pgconn.socket, False, 0)):
                    await queries.ping(connection, self._wait)  # an idle socket becomes readable when it is closed
            except TimeoutError as error:
                log.warning("%s is avoided for now: %s", link.address or "a host of the connection string", error)
                self.router.note_hung(link)
                is_usable = is_due = False
            except OperationalError, RejectedError:
                is_usable = False
            except BaseException:
                await source.discard(held)
                raise
            if not is_usable:
                await source.discard(held)
                continue
            link.used_at = self.router.now()
            if leader in (None, wanted, link.address):
                return held
            await source.put(held)
            wanted = leader

    async def _look_up(self, connection: AnyConnection, key: Key) -> str | None:
        try:
            answer = await queries.look_up(connection, self._wait, self._table, key)
        except RejectedError as error:
            if error.sqlstate not in self._logged_sqlstates:
                self._logged_sqlstates.add(error.sqlstate)
                log.warning("a tenant of %s is not routed, because its lookup failed with %s", self._table, error)
            answer = None
        self.router.learn(key, answer)
        return None if answer is None else answer.address

    async def connect[C](self, dialer: Dialer[C], wanted: str | None) -> C:
        """Open a connection to `wanted`, or else to any process. Raises the error of the connection string."""
        errors: dict[str | None, Exception] = {}
        for address in self.router.targets(wanted):
            began = self.router.now()
            try:
                opened = await dialer.open(address)
                try:
                    if address is not None:
                        await self._verify(dialer.unwrap(opened))
                except BaseException:
                    await dialer.close(opened)
                    raise
            except (OperationalError, RejectedError, TimeoutError) as error:
                errors[address] = error
                if self.router.note_failed(address, began) and address is not None:
                    log.warning("cannot use %s, so its tenants use other processes: %s", address, error)
            else:
                self.links[dialer.unwrap(opened)] = self.router.note_connected(address, began)
                return opened
        raise errors[None]

    async def _verify(self, connection: AnyConnection) -> None:
        """Raise unless the process serves what the connection string would."""
        if connection.info.parameter_status("in_hot_standby") == "on":  # a node without a majority has old rows
            raise OperationalError("it serves only stale reads")
        if await queries.cluster_of(connection, self._wait) != self.router.cluster:
            raise OperationalError("it belongs to another cluster")


async def _get[C](source: Source[C], request: Request) -> C:
    try:
        return await source.get(request)
    except OperationalError:
        if not request.has_spare:
            raise
    return await source.get(Request(request.wanted, may_open=False))


def parameters_for(address: str | None, given: Container[str]) -> dict[str, Any]:
    """Return the libpq parameters that override the `given` ones. Passwords and TLS settings are never among them."""
    if address is None:
        has_timeout = "connect_timeout" in given or "PGCONNECT_TIMEOUT" in os.environ
        return {} if has_timeout else {"connect_timeout": HOST_SECONDS}
    host, _, port = address.rpartition(":")
    return {"host": host.strip("[]"), "hostaddr": "", "port": port, "connect_timeout": CONNECT_SECONDS}


def run_now[T](steps: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a synchronous pool has no operation that suspends")


def blocking[**P, T](function: Callable[P, T]) -> Callable[P, Awaitable[T]]:
    """Wrap a blocking function as an operation for `run_now`."""

    async def call(*arguments: P.args, **named: P.kwargs) -> T:
        return function(*arguments, **named)

    return call


class Restartable(Protocol):
    """A pool that survives a fork."""

    def _restart(self) -> None:
        """Start again without connections. It must not close them, because the parent still uses their sockets."""


RESTARTED_BY_FORK: Final[WeakSet[Restartable]] = WeakSet()


def _after_fork() -> None:
    for pool in list(RESTARTED_BY_FORK):
        pool._restart()


os.register_at_fork(after_in_child=_after_fork)
