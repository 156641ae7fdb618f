"""The steps of a routed checkout and of a new connection, for every library.

They are coroutines. A synchronous pool gives them operations that block instead of suspending, and runs them with
`run_now`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from psycopg import OperationalError

from shardforge.config.libpq import effective_options, restriction
from shardforge.config.values import split_address
from shardforge.pool import queries
from shardforge.pool.queries import AnyConnection, HungError, RejectedError, Wait
from shardforge.pool.routing import CONNECT_SECONDS, Link, NothingBetterError, Request, Router
from shardforge.pool.tenants import Key, current_key
from shardforge.scheduler.readiness import is_ready
from shardforge.unpatched import perf_counter

SIZE: Final = 20
"""The default limit of a pool's connections."""
HOST_SECONDS: Final = 10
"""The default `connect_timeout` for each host of the connection string. psycopg's own is over two minutes.

It exceeds the five seconds by which other clients' failed logins can delay a correct one.
"""

log: Final = logging.getLogger("shardforge.pool")


class UnusableError(Exception):
    """A connection has failed `Checkouts.test`."""


class Source[C](Protocol):
    """One checkout's access to a library's pool, whose connections have the type C."""

    async def get(self, request: Request) -> C:
        """Take the connection that `Router.pick` chooses, and pass it to `Checkouts.test`.

        Raises the errors of both, and the library's. A connection whose test raises is closed.
        """
        ...

    async def put(self, held: C) -> None: ...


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
        request = Request(wanted, key if is_due else None)
        held = await _get(source, request)
        if request.elsewhere is None:
            return held
        # The first connection is kept meanwhile, because a request that returned it would have to queue again.
        try:
            better = await _get(source, Request(request.elsewhere, is_optional=True))
        except NothingBetterError, OperationalError:
            return held
        except BaseException:
            await source.put(held)
            raise
        try:
            await source.put(held)
        except BaseException:
            await source.put(better)
            raise
        return better

    async def test(self, request: Request, connection: AnyConnection) -> None:
        """Run the lookup that is due, or else a ping if the connection is in doubt. Raises UnusableError."""
        link = self.links[connection]
        if self.router.is_doomed(link):
            raise UnusableError
        try:
            if queries.is_in_transaction(connection):
                pass
            elif request.due is not None:
                leader = await self._look_up(connection, link, request.due)
                request.due, request.elsewhere = None, None if leader in (request.wanted, link.address) else leader
            elif self.router.is_quiet(link) or is_ready(connection.pgconn.socket, False, 0):
                await queries.ping(connection, self._wait)  # an idle socket becomes readable when it is closed
        except (OperationalError, RejectedError) as error:
            if isinstance(error, HungError):
                log.warning("%s is avoided for now: %s", link.address or "a host of the connection string", error)
                self.router.note_hung(link)
                request.due = None
            raise UnusableError from error
        link.used_at = self.router.now()

    async def _look_up(self, connection: AnyConnection, link: Link, key: Key) -> str | None:
        try:
            answer = await queries.look_up(connection, self._wait, self._table, key)
        except RejectedError as error:
            if error.sqlstate not in self._logged_sqlstates:
                self._logged_sqlstates.add(error.sqlstate)
                log.warning("a tenant of %s is not routed, because its lookup failed with %s", self._table, error)
            answer = None
        return self.router.learn(key, answer, link)

    async def connect[C](self, dialer: Dialer[C], wanted: str | None) -> C:
        """Open a connection to `wanted`, or else to any process. Raises the error of the connection string."""
        if wanted is not None and self.router.claim_confirmation():
            with suppress(OperationalError):
                await dialer.close(await self._open(dialer, None))
        errors: dict[str | None, OperationalError] = {}
        for address in self.router.targets(wanted):
            try:
                return await self._open(dialer, address)
            except OperationalError as error:
                errors[address] = error
        raise errors[None]

    async def _open[C](self, dialer: Dialer[C], address: str | None) -> C:
        began = self.router.now()
        try:
            opened = await dialer.open(address)
            try:
                cluster = await self._identify(dialer.unwrap(opened), address)
            except BaseException:
                await dialer.close(opened)
                raise
        except OperationalError as error:
            if self.router.note_failed(address, began) and address is not None:
                log.warning("cannot use %s, so its tenants use other processes: %s", address, error)
            raise
        self.links[dialer.unwrap(opened)] = self.router.note_connected(address, cluster, began)
        return opened

    async def _identify(self, connection: AnyConnection, address: str | None) -> str | None:
        """Return a new connection's cluster. Raises unless its process serves what the connection string would."""
        if address is None:
            cluster = await queries.cluster_of(connection, self._wait, HOST_SECONDS)
            self.router.follow(cluster)
            return cluster
        if connection.info.parameter_status("in_hot_standby") == "on":  # a node without a majority has old rows
            raise OperationalError("it serves only stale reads")
        cluster = await queries.cluster_of(connection, self._wait, queries.PING_SECONDS)
        if cluster is None or cluster != self.router.cluster:
            raise OperationalError("it belongs to another cluster")
        return cluster


async def _get[C](source: Source[C], request: Request) -> C:
    while True:
        request.has_spare = False
        try:
            return await source.get(request)
        except UnusableError:
            continue
        except OperationalError:
            if not request.has_spare:
                raise
            request.may_open = False


def parameters_for(address: str | None, conninfo: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the libpq parameters that override the user's. Passwords and TLS settings are never among them."""
    if address is None:
        return {} if "connect_timeout" in effective_options(conninfo, options) else {"connect_timeout": HOST_SECONDS}
    host, port = split_address(address)
    parameters = {"host": host, "hostaddr": "", "port": port, "connect_timeout": CONNECT_SECONDS}
    # From the user's network, the address may lead to any server. A certificate is no proof either, because the name
    # that it is checked against is not the user's. So the authentication methods are restricted as if without TLS.
    return parameters | restriction(conninfo, is_foreign=False, **options | parameters | {"sslmode": "prefer"})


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
