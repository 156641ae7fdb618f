"""Pools for SQLAlchemy's `postgresql+psycopg` engines. One engine, with its events and caches, serves all tenants.

SQLAlchemy has no public way to choose an idle connection, so these replace the queue of its `QueuePool`.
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

from shardforge.pool.checkout import RESTARTED_BY_FORK, SIZE, Checkouts, blocking, parameters_for, run_now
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
    processes together. The driver must be psycopg, and the engine cannot have a `creator`. The pool starts empty in a
    forked process.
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
        if isinstance(creator, _Creator):  # `recreate` passes only the arguments of a QueuePool
            creator, table, refresh_seconds = creator.arguments
        elif options["dialect"].driver != "psycopg":
            raise exc.ArgumentError("this pool needs a postgresql+psycopg URL")
        else:
            event.listen(options["dialect"], "do_connect", _direct)
        self._creator_arguments = creator, table, refresh_seconds
        self._options: dict[str, Any] = options | {
            "pool_size": pool_size,
            "max_overflow": max_overflow,
            "use_lifo": False,
        }
        self._restart()
        self._options |= {"events": None, "_dispatch": None}  # the listeners stay registered
        RESTARTED_BY_FORK.add(self)

    def _restart(self) -> None:
        _, table, refresh_seconds = self._creator_arguments
        self._checkouts = Checkouts(table, refresh_seconds, blocking(self._is_ready))
        super().__init__(_Creator(self._creator_arguments, self._checkouts, self._options["dialect"]), **self._options)

    _is_ready = staticmethod(is_ready)

    def connect(self) -> PoolProxiedConnection:
        """Check out a connection. The engine calls this."""
        return run_now(self._checkouts.check_out(_Source(self)))

    def _do_return_conn(self, record: ConnectionPoolEntry) -> None:
        connection = record.driver_connection
        if connection is None or connection in self._checkouts.links:  # otherwise the parent process has opened it
            super()._do_return_conn(record)


class AsyncTenantQueuePool(TenantQueuePool, AsyncAdaptedQueuePool):
    """Like `TenantQueuePool`, for `create_async_engine`."""

    _queue_class = _AsyncQueue

    @staticmethod
    def _is_ready(socket: int, writes: bool, seconds: float | None) -> bool:
        return await_(becomes_ready(socket, writes, seconds))


def _direct(_dialect: object, _entry: object, _arguments: object, parameters: dict[str, Any]) -> None:
    parameters.update(parameters_for(_address.get(), parameters))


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
        connected = [entry for entry in idle if entry.dbapi_connection is not None]
        vacant = next((entry for entry in idle if entry.dbapi_connection is None), None)
        links = [checkouts.links[cast("AnyConnection", entry.driver_connection)] for entry in connected]
        # An overflow connection would be closed on its return, so none is opened only to reach a leader.
        has_room = vacant is not None or (may_grow and (self._pool.overflow() < 0 or not idle))
        place = checkouts.router.pick(request, links, has_room=has_room)
        request.has_spare = request.opens and bool(connected)
        # The pool reconnects an entry that is too old, and all entries after a lost connection.
        self.target = request.wanted if request.opens else None if place is None else links[place].address
        chosen = vacant if place is None else connected[place]
        if chosen is None:
            if idle:
                raise Empty
            return
        idle.remove(chosen)
        idle.appendleft(chosen)
        if request.opens:
            chosen.invalidate(soft=True)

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

    async def discard(self, held: PoolProxiedConnection) -> None:
        held.invalidate()

    def unwrap(self, held: PoolProxiedConnection) -> AnyConnection:
        return cast("AnyConnection", held.driver_connection)
