"""Pools for SQLAlchemy's `postgresql+psycopg` engines. One engine, with its events and caches, serves all tenants.

SQLAlchemy has no public way to choose an idle connection, so these replace the queue of its `QueuePool`. The extra
`shardforge[sqlalchemy]` therefore pins its minor version.
"""

from __future__ import annotations

from collections import deque
from contextvars import ContextVar
from typing import Any, Final, cast

from psycopg import OperationalError
from sqlalchemy import event, exc
from sqlalchemy.pool import AsyncAdaptedQueuePool, ConnectionPoolEntry, PoolProxiedConnection, QueuePool
from sqlalchemy.util import await_
from sqlalchemy.util.queue import AsyncAdaptedQueue, Empty, Queue

from shardforge.pool.checkout import SIZE, Checkouts, blocking, parameters_for, run_now
from shardforge.pool.queries import AnyConnection
from shardforge.pool.routing import REFRESH_SECONDS, Request
from shardforge.scheduler.readiness import becomes_ready, is_ready

_source: Final[ContextVar[_Source | None]] = ContextVar("source", default=None)
"""The checkout in progress."""
_address: Final[ContextVar[str | None]] = ContextVar("address", default=None)
"""The address of the connection attempt in progress."""


class _Queue(Queue[ConnectionPoolEntry]):
    def get(self, block: bool = True, timeout: float | None = None) -> ConnectionPoolEntry:
        with self.mutex:
            if (source := _source.get()) is not None:
                source.choose(self.queue, may_grow=not block)
            return super().get(block, timeout)


class _AsyncQueue(AsyncAdaptedQueue[ConnectionPoolEntry]):
    def get(self, block: bool = True, timeout: float | None = None) -> ConnectionPoolEntry:
        if (source := _source.get()) is not None:
            source.choose(cast("Any", self._queue)._queue, may_grow=not block)
        return super().get(block, timeout)


class TenantQueuePool(QueuePool):
    """A `QueuePool` that prefers a connection to the leader of the tenant that `use_tenant` has set.

        create_engine(url, poolclass=TenantQueuePool, table="task", refresh_seconds=5, pool_size=20, max_overflow=0)

    `table` and `refresh_seconds` are those of `TenantPool`. `pool_size` and `max_overflow` limit the connections to all
    processes together. The driver must be psycopg, and the engine cannot have a `creator`.
    """

    _queue_class: Any = _Queue

    def __init__(
        self,
        creator: Any,
        table: str = "",
        refresh_seconds: float = REFRESH_SECONDS,
        pool_size: int = SIZE,
        max_overflow: int = 0,
        **options: Any,
    ) -> None:
        dialect, is_first = options["dialect"], not isinstance(creator, _Creator)
        if not is_first:  # `recreate` passes only the arguments of a QueuePool, and keeps the listeners
            creator, table, refresh_seconds = creator.arguments
        elif dialect.driver != "psycopg":
            raise exc.ArgumentError("this pool needs a postgresql+psycopg URL")
        self._checkouts = Checkouts(table, refresh_seconds, blocking(self._is_ready))
        wrapped = _Creator((creator, table, refresh_seconds), self._checkouts, dialect)
        super().__init__(wrapped, pool_size, max_overflow, **options | {"use_lifo": False})
        if is_first:
            event.listen(dialect, "do_connect", _direct)
            event.listen(self, "checkout", _test, insert=True)  # before the user's, which may begin a transaction

    _is_ready = staticmethod(is_ready)

    def connect(self) -> PoolProxiedConnection:
        """Check out a connection. The engine calls this."""
        return run_now(self._checkouts.check_out(_Source(self)))


class AsyncTenantQueuePool(TenantQueuePool, AsyncAdaptedQueuePool):
    """Like `TenantQueuePool`, for `create_async_engine`."""

    _queue_class = _AsyncQueue

    @staticmethod
    def _is_ready(socket: int, writes: bool, seconds: float | None) -> bool:
        return await_(becomes_ready(socket, writes, seconds))


def _direct(_dialect: object, _entry: object, arguments: list[str], parameters: dict[str, Any]) -> None:
    parameters.update(parameters_for(_address.get(), parameters.get("conninfo", "".join(arguments)), parameters))


def _test(_connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
    """Test a connection that is being checked out. SQLAlchemy closes it if a listener raises."""
    if (source := _source.get()) is not None:
        source.test(cast("AnyConnection", entry.driver_connection))


class _Creator:
    """Wraps the engine's function that opens a connection."""

    def __init__(self, arguments: tuple[Any, str, float], checkouts: Checkouts, dialect: Any) -> None:
        self.arguments, self._checkouts, self._dialect = arguments, checkouts, dialect

    def __call__(self, rec: ConnectionPoolEntry) -> Any:
        source = _source.get()
        dialer = _Dialer(self.arguments[0], rec, self._dialect)
        return run_now(self._checkouts.connect(dialer, None if source is None else source.target))


class _Dialer:
    def __init__(self, creator: Any, entry: ConnectionPoolEntry, dialect: Any) -> None:
        self._creator, self._entry, self._dialect = creator, entry, dialect

    async def open(self, address: str | None) -> Any:
        token = _address.set(address)
        try:
            return self._creator(self._entry)
        finally:
            _address.reset(token)

    async def close(self, opened: Any) -> None:
        opened.close()

    def unwrap(self, opened: Any) -> AnyConnection:
        return cast("AnyConnection", self._dialect.get_driver_connection(opened))


class _Source:
    def __init__(self, pool: TenantQueuePool) -> None:
        self._pool = pool
        self._request = Request(None)
        self._attempts = 0
        self.target: str | None = None
        """Where the pool should connect, if it does so for this checkout."""

    def choose(self, idle: deque[ConnectionPoolEntry], *, may_grow: bool) -> None:
        """Move the best entry to the front, or raise Empty to make the pool add one. An entry may be disconnected."""
        request, checkouts = self._request, self._pool._checkouts
        entries = list(idle)  # the garbage collector may return an abandoned connection meanwhile, in this thread
        connected = [entry for entry in entries if entry.dbapi_connection is not None]
        vacant = next((entry for entry in entries if entry.dbapi_connection is None), None)
        links = [checkouts.links[cast("AnyConnection", entry.driver_connection)] for entry in connected]
        # An overflow connection would be closed on its return, so none is opened only to reach a leader.
        must_grow = not entries and not request.is_optional
        has_room = vacant is not None or (may_grow and (self._pool.overflow() < 0 or must_grow))
        place = checkouts.router.pick(request, links, has_room=has_room)
        request.has_spare = request.opens and bool(connected)
        # The pool reconnects an entry that is too old, and all entries after a lost connection.
        self.target = request.wanted if request.opens else None if place is None else links[place].address
        chosen = vacant if place is None else connected[place]
        if chosen is None:
            if entries:
                raise Empty
            return
        idle.remove(chosen)
        idle.appendleft(chosen)
        if request.opens:
            chosen.invalidate(soft=True)

    def test(self, connection: AnyConnection) -> None:
        """See `Checkouts.test`."""
        run_now(self._pool._checkouts.test(self._request, connection))

    async def get(self, request: Request) -> PoolProxiedConnection:
        self._request, self._attempts = request, self._attempts + 1
        if self._attempts > self._pool.size() + SIZE:  # more than the idle ones, so even new connections fail
            raise OperationalError("the server closes each connection before it is used")
        token = _source.set(self)
        try:
            return QueuePool.connect(self._pool)
        finally:
            _source.reset(token)

    async def put(self, held: PoolProxiedConnection) -> None:
        held.close()
