"""The Python API. Synchronous code uses `connect`, and asyncio code uses `connect_async`.

    with shardforge.client.connect("127.0.0.1:5432") as database:
        database.execute("INSERT INTO note VALUES ($1, $2)", [1, "hello"])
        for (body,) in database.execute("SELECT body FROM note").rows: ...
        database.transaction(["UPDATE ...", ("DELETE ... WHERE id = $1", [7])], commit_key="order 7")

Each `execute` is its own transaction, and `transaction` takes all its statements in one call. The exceptions are
defined in `shardforge.errors`. SQL runs on pooled PostgreSQL connections (`pool`), and cluster operations use gRPC
(`calls`).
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
from shardforge.client.pool import CALLS_MAX, Pool, PooledConnection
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
    """Return a client for the node at "host:port". Given a comma-separated list, it uses the first node that responds.

    `address` can also be a `postgresql://` URL or a libpq connection string, which the other arguments override. The
    client connects on its first call. `user` defaults to shardforge, and `database` defaults to the user's name. `tls`
    is True to trust the system's certificate authorities, or the path of a CA file. Raises DatabaseError.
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
    """Like `connect`, but for asyncio. Call it from a running event loop."""
    return AsyncClient(target_of(address, user, password, database, tls))


class Client:
    """A thread-safe, synchronous client. Each `timeout` is in seconds, and None sets no client-side limit."""

    def __init__(self, target: Target) -> None:
        self._async = AsyncClient(target)  # runs the multi-call operations, such as backups
        self._pool, self._channels = self._async._pool, self._async._channels

    def _in_turn[T](self, flow: Flow[T], deadline: float | None) -> T:
        if not self._pool.threads.acquire(timeout=seconds_until(deadline)):
            raise not_connected(_BUSY)
        try:
            return run(flow)
        finally:
            self._pool.threads.release()

    def _call_sql[T](self, settings: Mapping[str, str] | None, work: Callable[[PooledConnection], Flow[T]]) -> T:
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
        """Return a query whose result, of any size, is fetched in columnar form by `.arrow()`, `.df()` or `.pl()`."""
        return Query(partial(self._call_sql, settings), sql, parameters)

    def load(self, table: str, frame: Any, *, settings: Mapping[str, str] | None = None) -> int:
        """Append the rows of a pyarrow table, or a pandas or polars DataFrame, to a table. Returns the row count.

        Columns are matched by name. The load is atomic. Raises DatabaseError.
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
        """Run statements in one transaction, retrying up to `retries` times after a conflict. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        flow = transaction(self._pool, statements, isolation, read_only, commit_key, retries, settings or {}, deadline)
        return self._in_turn(flow, deadline)

    def status(self, *, timeout: float | None = None) -> dict[str, Any]:
        """Return the cluster's status document. Raises DatabaseError."""
        return dict(json.loads(self._call("GetClusterStatus", pb.GetClusterStatusRequest(), timeout).json))

    def metrics(self, *, timeout: float | None = None) -> str:
        """Return the node's metrics in the Prometheus text format. Raises DatabaseError."""
        return str(self._call("GetMetrics", pb.GetMetricsRequest(), timeout).text)

    def leave(self, node: int | str, *, timeout: float | None = None) -> None:
        """Start to drain and remove a node. It has left once `status` no longer lists it. Raises DatabaseError."""
        self._call("LeaveCluster", _leave_request(node), timeout)

    def operate(self, method: str, body: bytes, *, timeout: float | None = None) -> bytes:
        """Send a request on behalf of the CLI. Raises DatabaseError."""
        return bytes(self._call("Operate", pb.OperateRequest(method=method, body=body), timeout).body)

    def backup(
        self,
        destination: str | Path,
        *,
        key_file: str | Path | None = None,
        full: bool = False,
        take_over: bool = False,
    ) -> Backup:
        """Back up the cluster to a directory or object store that this process can reach. Requires a superuser.

        Later backups to the same destination are incremental, unless `full` is set. A destination that holds another
        cluster's backups is refused with 55000, unless `take_over` is set. Raises DatabaseError.
        """
        return _awaited(self._async.backup(destination, key_file=key_file, full=full, take_over=take_over))

    def backups(self, destination: str | Path, *, key_file: str | Path | None = None) -> list[Backup]:
        """List the backups at a destination, in order. Raises DatabaseError."""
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
        """Restore a backup into this cluster, as of the time `to` or else the latest. Requires a superuser.

        `database` restores only that database, and `table` only that table in it. `name` restores it under a new name.
        `accept` lists the kinds of loss to accept, like `--accept`. Raises DatabaseError.
        """
        restore = partial(self._async.restore, to=to, database=database, table=table, name=name, accept=accept)
        return _awaited(restore(destination, key_file=key_file))

    def _call(self, method: str, request: object, timeout: float | None) -> Any:
        return run(self._channels.call(method, request, deadline_in(timeout)))

    def close(self) -> None:
        """Close the connections."""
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
        self._call_slots = asyncio.Semaphore(CALLS_MAX)

    async def _in_turn[T](self, flow: Flow[T], deadline: float | None) -> T:
        try:
            async with asyncio.timeout(seconds_until(deadline)):
                await self._call_slots.acquire()
        except TimeoutError:
            raise not_connected(_BUSY) from None
        try:
            return await run_async(flow)
        finally:
            self._call_slots.release()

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
        """Run statements in one transaction, retrying up to `retries` times after a conflict. Raises DatabaseError."""
        deadline = deadline_in(timeout)
        flow = transaction(self._pool, statements, isolation, read_only, commit_key, retries, settings or {}, deadline)
        return await self._in_turn(flow, deadline)

    async def status(self, *, timeout: float | None = None) -> dict[str, Any]:
        """Return the cluster's status document. Raises DatabaseError."""
        return dict(json.loads((await self.call("GetClusterStatus", pb.GetClusterStatusRequest(), timeout)).json))

    async def metrics(self, *, timeout: float | None = None) -> str:
        """Return the node's metrics in the Prometheus text format. Raises DatabaseError."""
        return str((await self.call("GetMetrics", pb.GetMetricsRequest(), timeout)).text)

    async def leave(self, node: int | str, *, timeout: float | None = None) -> None:
        """Start to drain and remove a node. It has left once `status` no longer lists it. Raises DatabaseError."""
        await self.call("LeaveCluster", _leave_request(node), timeout)

    async def backup(
        self,
        destination: str | Path,
        *,
        key_file: str | Path | None = None,
        full: bool = False,
        take_over: bool = False,
    ) -> Backup:
        """Back up the cluster to a directory or object store, like `Client.backup`. Requires a superuser."""
        from shardforge.backup.creation import create  # loads libraries that few programs need
        from shardforge.client.backups import RemoteCluster, archive_at

        archive = await archive_at(destination, key_file, create=True)
        return await create(RemoteCluster(self.call), archive, full=full, take_over=take_over)

    async def backups(self, destination: str | Path, *, key_file: str | Path | None = None) -> list[Backup]:
        """List the backups at a destination in order, like `Client.backups`."""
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
        """Restore a backup into this cluster, like `Client.restore`. Requires a superuser."""
        from shardforge.backup.plan import Selection
        from shardforge.backup.recovery import restore
        from shardforge.backup.state import moment_of
        from shardforge.client.backups import RemoteCluster, archive_at

        archive, selection = await archive_at(destination, key_file), Selection(database, table, name)
        timestamp, within_us = await moment_of(archive, to)
        return await restore(RemoteCluster(self.call), archive, timestamp, within_us, selection, accept=accept)

    async def call(self, method: str, request: object, timeout: float | None) -> Any:
        """Call a method of proto/database.proto, and return its response. Raises DatabaseError."""
        return await run_async(self._channels.call(method, request, deadline_in(timeout)))

    async def close(self) -> None:
        """Close the connections."""
        self._pool.close()
        self._channels.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _awaited[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a multi-call operation on its own thread, because the caller's thread may already have an event loop."""
    with ThreadPoolExecutor(1, "shardforge-client") as thread:
        return thread.submit(asyncio.run, work).result()


def _leave_request(node: int | str) -> pb.LeaveClusterRequest:
    return pb.LeaveClusterRequest(node_name=node) if isinstance(node, str) else pb.LeaveClusterRequest(node_id=node)
