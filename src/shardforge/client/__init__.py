"""This package is the Python API. Plain code uses `connect`, and asyncio code uses `connect_async`.

    with shardforge.client.connect("127.0.0.1:5432") as database:
        database.execute("INSERT INTO note VALUES ($1, $2)", [1, "hello"])
        for (body,) in database.execute("SELECT body FROM note").rows: ...
        database.transaction(["UPDATE ...", ("DELETE ... WHERE id = $1", [7])], commit_key="order 7")

Each `execute` is a transaction; `transaction` takes its statements at once. Errors are `shardforge.errors`.
SQL runs on kept PostgreSQL connections (`pool`), and the cluster's operations use gRPC (`calls`).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from shardforge.client.addresses import target_of
from shardforge.client.calls import Channels, Target, not_connected
from shardforge.client.flows import Flow, deadline_in, run, run_async, seconds_until
from shardforge.client.frames import Query, load
from shardforge.client.pool import CALLS_MAX, Link, Pool
from shardforge.client.statements import Column, Result, Statement, TransactionResult, execute, transaction
from shardforge.v1 import database_pb2 as pb

if TYPE_CHECKING:
    from shardforge.backup.archive import Backup
    from shardforge.backup.recovery import Restored

_BUSY = "all connections of the client were busy until the timeout"

__all__ = [
    "AsyncClient",
    "Client",
    "Column",
    "Query",
    "Result",
    "Statement",
    "TransactionResult",
    "connect",
    "connect_async",
]


def connect(
    address: str,
    *,
    user: str = "",
    password: str | None = None,
    database: str = "",
    tls: bool | str | Path = False,
) -> Client:
    """A client of the node at "host:port"; of several addresses, separated by commas, the first that answers.

    `address` may also be a `postgresql://` URL or a libpq connection string, which the other arguments override.
    The connection is made by the first call. `user`: by default shardforge. `tls`: True, or the file of the authorities
    to trust. `database`: by default the one that has the user's name. Raises DatabaseError.
    """
    return Client(target_of(address, user, password, database, tls))


def connect_async(
    address: str,
    *,
    user: str = "",
    password: str | None = None,
    database: str = "",
    tls: bool | str | Path = False,
) -> AsyncClient:
    """As `connect`, for asyncio; to be called in a running event loop."""
    return AsyncClient(target_of(address, user, password, database, tls))


class Client:
    """A client; it may be used by several threads. `timeout` is in seconds; None waits as long as the server does."""

    def __init__(self, target: Target) -> None:
        self._async = AsyncClient(target)  # it runs the operations of many calls
        self._pool, self._channels = self._async._pool, self._async._channels

    def _in_turn[T](self, flow: Flow[T], deadline: float | None) -> T:
        if not self._pool.threads.acquire(timeout=seconds_until(deadline)):
            raise not_connected(_BUSY)
        try:
            return run(flow)
        finally:
            self._pool.threads.release()

    def _call_sql[T](self, settings: Mapping[str, str] | None, work: Callable[[Link], Flow[T]]) -> T:
        return self._in_turn(self._pool.call(work, settings or {}, None), None)

    def execute(
        self,
        sql: str,
        parameters: Sequence[object] = (),
        *,
        timeout: float | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> Result:
        """Run one statement, with parameters for $1, $2, ..., and commit it. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        return self._in_turn(self._pool.call(partial(execute, sql, parameters), settings or {}, deadline), deadline)

    def query(self, sql: str, parameters: Sequence[object] = (), *, settings: Mapping[str, str] | None = None) -> Query:
        """A query whose result comes as columns, of any size: `.arrow()`, `.df()` and `.pl()` run it."""
        return Query(partial(self._call_sql, settings), sql, parameters)

    def load(self, table: str, frame: Any, *, settings: Mapping[str, str] | None = None) -> int:
        """Add the rows of a table of pyarrow, or a frame of pandas or polars, to a table; how many there were.

        Columns are matched by name. All rows are there afterwards, or none. Raises DatabaseError.
        """
        return load(partial(self._call_sql, settings), table, frame)

    def transaction(
        self,
        statements: Sequence[Statement],
        *,
        isolation: str | None = None,
        read_only: bool = False,
        commit_key: str = "",
        retries: int = 0,
        timeout: float | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> TransactionResult:
        """Run statements in one transaction; `retries`: how often again after a conflict. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        flow = transaction(self._pool, statements, isolation, read_only, commit_key, retries, settings or {}, deadline)
        return self._in_turn(flow, deadline)

    def status(self, *, timeout: float | None = None) -> dict[str, Any]:
        """The status document of the cluster. Raises DatabaseError."""
        return dict(json.loads(self._call("GetClusterStatus", pb.GetClusterStatusRequest(), timeout).json))

    def metrics(self, *, timeout: float | None = None) -> str:
        """The node's metrics as Prometheus reads them. Raises DatabaseError."""
        return str(self._call("GetMetrics", pb.GetMetricsRequest(), timeout).text)

    def leave(self, node: int | str, *, timeout: float | None = None) -> None:
        """Have a node drained and leave; it has left when `status` has it no more. Raises DatabaseError."""
        self._call("LeaveCluster", _leave_request(node), timeout)

    def operate(self, method: str, body: bytes, *, timeout: float | None = None) -> bytes:
        """Carry a request of the command line. Raises DatabaseError."""
        return bytes(self._call("Operate", pb.OperateRequest(method=method, body=body), timeout).body)

    def backup(
        self,
        destination: str | Path,
        *,
        key_file: str | Path | None = None,
        full: bool = False,
        take_over: bool = False,
    ) -> Backup:
        """Back the cluster up to a folder or an object store, as this process sees it. For superusers.

        The next one to the same place carries what has changed, unless `full`. A place with the backups of another
        cluster is refused with 55000, unless this one is to `take_over`. Raises DatabaseError.
        """
        return _awaited(self._async.backup(destination, key_file=key_file, full=full, take_over=take_over))

    def backups(self, destination: str | Path, *, key_file: str | Path | None = None) -> list[Backup]:
        """The backups at a place, in order. Raises DatabaseError."""
        return _awaited(self._async.backups(destination, key_file=key_file))

    def restore(
        self,
        destination: str | Path,
        *,
        to: datetime | None = None,
        database: str = "",
        table: str = "",
        name: str = "",
        key_file: str | Path | None = None,
        accept: Sequence[str] = (),
    ) -> Restored:
        """Restore a backup into this cluster, by default its last moment. For superusers.

        `database`: only that one; `table`: only that one in it; `name`: its new name; `accept`: as `--accept`.
        Raises DatabaseError.
        """
        restore = partial(self._async.restore, to=to, database=database, table=table, name=name, accept=accept)
        return _awaited(restore(destination, key_file=key_file))

    def _call(self, method: str, request: object, timeout: float | None) -> Any:
        return run(self._channels.call(method, request, deadline_in(timeout)))

    def close(self) -> None:
        """End the connections."""
        self._pool.close()
        self._channels.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient:
    """A client for one event loop. Cancelling a call cancels its statement."""

    def __init__(self, target: Target) -> None:
        self._pool, self._channels = Pool(target), Channels(target)
        self._turns = asyncio.Semaphore(CALLS_MAX)

    async def _in_turn[T](self, flow: Flow[T], deadline: float | None) -> T:
        try:
            async with asyncio.timeout(seconds_until(deadline)):
                await self._turns.acquire()
        except TimeoutError:
            raise not_connected(_BUSY) from None
        try:
            return await run_async(flow)
        finally:
            self._turns.release()

    async def execute(
        self,
        sql: str,
        parameters: Sequence[object] = (),
        *,
        timeout: float | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> Result:
        """Run one statement, with parameters for $1, $2, ..., and commit it. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        flow = self._pool.call(partial(execute, sql, parameters), settings or {}, deadline)
        return await self._in_turn(flow, deadline)

    async def transaction(
        self,
        statements: Sequence[Statement],
        *,
        isolation: str | None = None,
        read_only: bool = False,
        commit_key: str = "",
        retries: int = 0,
        timeout: float | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> TransactionResult:
        """Run statements in one transaction; `retries`: how often again after a conflict. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        flow = transaction(self._pool, statements, isolation, read_only, commit_key, retries, settings or {}, deadline)
        return await self._in_turn(flow, deadline)

    async def status(self, *, timeout: float | None = None) -> dict[str, Any]:
        """The status document of the cluster. Raises DatabaseError."""
        return dict(json.loads((await self.call("GetClusterStatus", pb.GetClusterStatusRequest(), timeout)).json))

    async def metrics(self, *, timeout: float | None = None) -> str:
        """The node's metrics as Prometheus reads them. Raises DatabaseError."""
        return str((await self.call("GetMetrics", pb.GetMetricsRequest(), timeout)).text)

    async def leave(self, node: int | str, *, timeout: float | None = None) -> None:
        """Have a node drained and leave; it has left when `status` has it no more. Raises DatabaseError."""
        await self.call("LeaveCluster", _leave_request(node), timeout)

    async def backup(
        self,
        destination: str | Path,
        *,
        key_file: str | Path | None = None,
        full: bool = False,
        take_over: bool = False,
    ) -> Backup:
        """Back the cluster up to a folder or an object store, as `Client.backup` does. For superusers."""
        from shardforge.backup.creation import create  # loads libraries that few programs need
        from shardforge.client.backups import RemoteCluster, archive_at

        archive = await archive_at(destination, key_file, create=True)
        return await create(RemoteCluster(self.call), archive, full=full, take_over=take_over)

    async def backups(self, destination: str | Path, *, key_file: str | Path | None = None) -> list[Backup]:
        """List the backups at a place in order, as `Client.backups` does."""
        from shardforge.client.backups import archive_at

        return await (await archive_at(destination, key_file)).backups()

    async def restore(
        self,
        destination: str | Path,
        *,
        to: datetime | None = None,
        database: str = "",
        table: str = "",
        name: str = "",
        key_file: str | Path | None = None,
        accept: Sequence[str] = (),
    ) -> Restored:
        """Restore a backup into this cluster, as `Client.restore` does. For superusers."""
        from shardforge.backup.plan import Selection
        from shardforge.backup.recovery import restore
        from shardforge.backup.state import moment_of
        from shardforge.client.backups import RemoteCluster, archive_at

        archive, wanted = await archive_at(destination, key_file), Selection(database, table, name)
        moment, within_us = await moment_of(archive, to)
        return await restore(RemoteCluster(self.call), archive, moment, within_us, wanted, accept=accept)

    async def call(self, method: str, request: object, timeout: float | None) -> Any:
        """Make a call of the API, as proto/database.proto has it, and return its answer. Raises DatabaseError."""
        return await run_async(self._channels.call(method, request, deadline_in(timeout)))

    async def close(self) -> None:
        """End the connections."""
        self._pool.close()
        self._channels.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _awaited[T](work: Coroutine[Any, Any, T]) -> T:
    """Run an operation of many calls on its own thread, because the caller's may have an event loop."""
    with ThreadPoolExecutor(1, "shardforge-client") as thread:
        return thread.submit(asyncio.run, work).result()


def _leave_request(node: int | str) -> pb.LeaveClusterRequest:
    return pb.LeaveClusterRequest(node_name=node) if isinstance(node, str) else pb.LeaveClusterRequest(node_id=node)
