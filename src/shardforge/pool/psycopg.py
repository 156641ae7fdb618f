"""Pools for psycopg. They need psycopg_pool, which the extra `shardforge[pool]` installs.

psycopg_pool has no public way to choose an idle connection, so these override the method that its own null pools
override. The extra therefore pins its minor version.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from inspect import isawaitable
from math import inf
from typing import Any, Final

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool, PoolTimeout

from shardforge.pool.checkout import SIZE, Checkouts, blocking, parameters_for, run_now
from shardforge.pool.queries import AnyConnection
from shardforge.pool.routing import REFRESH_SECONDS, Request
from shardforge.pool.tenants import use_tenant
from shardforge.scheduler.readiness import becomes_ready, is_ready
from shardforge.unpatched import perf_counter

LOGIN_SECONDS: Final = 0.25
"""How long a request waits for a new connection to its leader, before it takes an idle one to another process."""

_request: Final[ContextVar[Request]] = ContextVar("request")


class TenantPool(ConnectionPool[Connection[Any]]):
    """A thread-safe `psycopg_pool.ConnectionPool` that prefers a connection to the tenant's leader.

        TenantPool(conninfo, table="task", refresh_seconds=5, min_size=1, max_size=20)

    `table` is any table with the shard key. A moved leader is noticed within `refresh_seconds`. `max_size` limits the
    connections to all processes together. The other arguments are those of `ConnectionPool`, and `connect_timeout`
    defaults to 10 s.
    """

    def __init__(self, conninfo: Any = "", *, table: str, refresh_seconds: float = REFRESH_SECONDS, **options: Any):
        options = _with_defaults(options, Connection)
        self._routing = _Routing(Checkouts(table, refresh_seconds, blocking(is_ready)), options, run_now)
        options["connection_class"] = self._routing
        super().__init__(conninfo, **options)

    @contextmanager
    def connection(  # type: ignore[override]
        self, tenant: object = None, timeout: float | None = None
    ) -> Iterator[Connection[Any]]:
        """Lend a connection to a block, which then commits or rolls back. See `use_tenant`, which sets the default."""
        with ExitStack() as stack:
            with nullcontext() if tenant is None else use_tenant(tenant):
                connection = stack.enter_context(super().connection(timeout))
            yield connection

    def getconn(self, timeout: float | None = None) -> Connection[Any]:
        """Take a connection for the tenant of `use_tenant`. Return it with `putconn`."""
        return run_now(self._routing.check_out(self, super().getconn, timeout))

    def drain(self) -> None:
        """Replace all connections, and look up all tenants again. The connection string may lead elsewhere by now."""
        self._routing.checkouts.router.follow(None)
        super().drain()

    def _get_ready_connection(self, timeout: float | None) -> Connection[Any] | None:
        return super()._get_ready_connection(timeout) if self._routing.choose(self) else None


class AsyncTenantPool(AsyncConnectionPool[AsyncConnection[Any]]):
    """Like `TenantPool`, for asyncio. It extends `psycopg_pool.AsyncConnectionPool`."""

    def __init__(self, conninfo: Any = "", *, table: str, refresh_seconds: float = REFRESH_SECONDS, **options: Any):
        options = _with_defaults(options, AsyncConnection)
        self._routing = _Routing(Checkouts(table, refresh_seconds, becomes_ready), options, lambda steps: steps)
        options["connection_class"] = self._routing
        super().__init__(conninfo, **options)

    @asynccontextmanager
    async def connection(  # type: ignore[override]
        self, tenant: object = None, timeout: float | None = None
    ) -> AsyncIterator[AsyncConnection[Any]]:
        """See `TenantPool.connection`."""
        async with AsyncExitStack() as stack:
            with nullcontext() if tenant is None else use_tenant(tenant):
                connection = await stack.enter_async_context(super().connection(timeout))
            yield connection

    async def getconn(self, timeout: float | None = None) -> AsyncConnection[Any]:
        """See `TenantPool.getconn`."""
        return await self._routing.check_out(self, super().getconn, timeout)

    async def drain(self) -> None:
        """See `TenantPool.drain`."""
        self._routing.checkouts.router.follow(None)
        await super().drain()

    async def _get_ready_connection(self, timeout: float | None) -> AsyncConnection[Any] | None:
        return await super()._get_ready_connection(timeout) if self._routing.choose(self) else None


type _Pool = TenantPool | AsyncTenantPool


def _with_defaults(options: dict[str, Any], connection_class: type) -> dict[str, Any]:
    size = max(SIZE, options.get("min_size", 0))
    return {"min_size": 1, "max_size": size, "connection_class": connection_class, **options}


async def _result[T](value: T | Awaitable[T]) -> T:
    return await value if isawaitable(value) else value


class _Routing:
    """Chooses a pool's idle connections, and acts as its `connection_class` to direct the new ones."""

    def __init__(self, checkouts: Checkouts, options: dict[str, Any], run: Callable[[Any], Any]) -> None:
        self.checkouts = checkouts
        self._run = run
        self._connection_class = options["connection_class"]
        self._wanted: deque[str | None] = deque(maxlen=options["max_size"] or SIZE)
        """The addresses for the next connections, which the pool opens in the background."""

    async def check_out[C: AnyConnection](
        self, pool: _Pool, getconn: Callable[[float], C | Awaitable[C]], timeout: float | None
    ) -> C:
        """Take a connection with the library's `getconn`."""
        return await self.checkouts.check_out(_Source[C](pool, self.checkouts, getconn, timeout))

    def choose(self, pool: _Pool) -> bool:
        """Move the best idle connection to the front, or return False to wait for a new one. The pool is locked."""
        idle: deque[Any] = pool._pool
        request, links = _request.get(), self.checkouts.links
        # It opens one at a time, and keeps retrying that one while the servers are full.
        if (idle or request.is_optional) and pool._growing:
            request.may_open = False
        has_room = pool.get_stats()["pool_size"] < pool.max_size
        place = self.checkouts.router.pick(request, [links[one] for one in idle], has_room=has_room)
        if request.opens:
            self._wanted.append(request.wanted)
        if place is None:
            return not (request.has_spare and request.opens)
        chosen = idle[place]
        del idle[place]
        idle.appendleft(chosen)
        if request.opens:
            chosen._expire_at = -inf  # the pool replaces it when it is returned
        return True

    def connect(self, conninfo: str, **options: Any) -> Any:
        """Open a connection, in place of the connection class's method."""
        wanted = None
        with suppress(IndexError):
            wanted = self._wanted.pop()
        return self._run(self.checkouts.connect(_Dialer(self._connection_class, conninfo, options), wanted))


class _Dialer:
    def __init__(self, connection_class: Any, conninfo: str, options: dict[str, Any]) -> None:
        self._connection_class, self._conninfo, self._options = connection_class, conninfo, options

    async def open(self, address: str | None) -> AnyConnection:
        options = self._options | parameters_for(address, self._conninfo, self._options)
        opened: AnyConnection = await _result(self._connection_class.connect(self._conninfo, **options))
        return opened

    async def close(self, opened: AnyConnection) -> None:
        await _result(opened.close())

    def unwrap(self, opened: AnyConnection) -> AnyConnection:
        return opened


class _Source[C: AnyConnection]:
    def __init__(self, pool: Any, checkouts: Checkouts, getconn: Callable[[float], Any], timeout: float | None) -> None:
        self._pool, self._checkouts, self._getconn = pool, checkouts, getconn
        self._timeout: float = pool.timeout if timeout is None else timeout
        self._deadline = perf_counter() + self._timeout

    async def get(self, request: Request) -> C:
        seconds = self._deadline - perf_counter()
        if request.may_open and request.wanted is not None:
            request.has_spare = request.is_optional or self._pool.get_stats()["pool_available"] > 0
        token = _request.set(request)
        try:
            held: C = await _result(self._getconn(min(seconds / 2, LOGIN_SECONDS) if request.has_spare else seconds))
        except PoolTimeout:
            raise PoolTimeout(f"couldn't get a connection after {self._timeout:.2f} sec") from None
        finally:
            _request.reset(token)
        try:
            await self._checkouts.test(request, held)
        except BaseException:
            held.pgconn.finish()  # with `close_returns`, `close` would return it to the pool
            await self.put(held)
            raise
        return held

    async def put(self, held: C) -> None:
        await _result(self._pool.putconn(held))
