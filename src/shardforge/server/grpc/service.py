"""The gRPC server: answers DatabaseService, health and reflection on the gateway's socket."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import grpc
from google.protobuf.message import Message
from grpc.aio import ServicerContext as Context
from grpc_health.v1 import health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from shardforge.cluster.status import for_anybody
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.ids import NodeId
from shardforge.server.authentication import SUPERUSER, Attempt, check_tls, is_trusted
from shardforge.server.follower import READ_ONLY, follower_of
from shardforge.server.grpc.access import credentials_in
from shardforge.server.grpc.backups import BackupCalls
from shardforge.server.grpc.execution import (
    Caller,
    StatementFailed,
    execute_query,
    execute_transaction,
)
from shardforge.server.grpc.health import Health
from shardforge.server.grpc.operations import PAGES, described
from shardforge.server.grpc.requests import answer, check_superuser, read, read_large
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.details import DETAILS, SQLSTATE, code_of, cut, details_of

if TYPE_CHECKING:
    from shardforge.server.grpc.gateway import Gateway
    from shardforge.sql.session.instance import Instance
    from shardforge.sql.session.process import Origin

Work = Callable[["Instance", Caller, bytes], Awaitable[bytes]]
"""Answers a request, given as bytes as it came."""

SERVICE = "shardforge.v1.DatabaseService"
MESSAGE_BYTES_MAX = 80 * 1024 * 1024
REQUEST_BYTES_MAX = 16 * 1024 * 1024
STREAMS_MAX = 100
HANDSHAKE_MS = 60_000
IDLE_MS = 15 * 60_000
OPTIONS = (
    ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", STREAMS_MAX),
    ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
    ("grpc.max_connection_idle_ms", IDLE_MS),
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 2_000),
    ("grpc.so_reuseport", 0),
)
_STATEMENTS: dict[str, type[Message]] = {
    "ExecuteQuery": pb.ExecuteQueryRequest,
    "ExecuteTransaction": pb.ExecuteTransactionRequest,
}
_STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}

log = logging.getLogger("shardforge.grpc")


class Service:
    """One node's gRPC server."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._sessions = gateway.sessions
        self._cluster = gateway.cluster
        self._health = Health({"", SERVICE}, lambda: self._sessions.ready)
        self._grpc = grpc.aio.server(options=OPTIONS)

    async def start(self, path: str) -> None:
        """Listen on a Unix socket."""
        served: dict[str, Work] = {
            "ExecuteQuery": self._execute_query,
            "ExecuteTransaction": self._execute_transaction,
            "JoinCluster": self._join_cluster,
            "LeaveCluster": self._leave_cluster,
            "Operate": self._operate,
            **BackupCalls().calls,
        }
        handlers = {name: self._handler(partial(self._served, name, work)) for name, work in served.items()}
        handlers["GetClusterStatus"] = self._handler(self._get_cluster_status)
        handlers["GetMetrics"] = self._handler(self._get_metrics)
        self._grpc.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._grpc)
        names = (SERVICE, "grpc.health.v1.Health", reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._grpc)
        self._grpc.add_insecure_port(f"unix:{path}")
        await self._grpc.start()

    def _handler(self, work: Callable[[bytes, Context], Awaitable[bytes]]) -> grpc.RpcMethodHandler:
        """Bytes in, bytes out: nothing of a request is read before it is known whose it is."""

        async def call(request: bytes, context: Context) -> bytes:
            try:
                return await work(request, context)
            except StatementFailed as failed:
                await _refuse(context, failed.error, failed.number)
            except DatabaseError as error:
                await _refuse(context, error)
            except Exception:
                log.exception("a call ended on an internal error")
                await _refuse(context, DatabaseError("internal error; see error.log", "XX000"))

        return grpc.unary_unary_rpc_method_handler(call)

    async def stop(self, seconds: float) -> None:
        """Take no more calls; cancel what still runs after a while."""
        self._health.stop()
        await self._grpc.stop(seconds)

    # ---- the calls -------------------------------------------------------------------------------

    async def _execute_query(self, instance: Instance, caller: Caller, data: bytes) -> bytes:
        return await execute_query(self._sessions, instance, caller, await read_large(pb.ExecuteQueryRequest, data))

    async def _execute_transaction(self, instance: Instance, caller: Caller, data: bytes) -> bytes:
        return await execute_transaction(
            self._sessions, instance, caller, await read_large(pb.ExecuteTransactionRequest, data)
        )

    async def _get_cluster_status(self, request: bytes, context: Context) -> bytes:
        """Open to everyone, also while no node leads. Only a superuser sees keys of rows."""
        client = self._client(context)
        try:
            given = credentials_in(tuple(context.invocation_metadata()))
            if given.user == SUPERUSER and is_trusted(self._sessions.config.security, client):
                return _status_answer(await self._cluster.status())
            if given.password is not None:
                return await self._served("GetClusterStatus", self._superusers_status, request, context)
        except DatabaseError as error:
            log.debug("a caller gets the status without keys: %s", error)
        return _status_answer(for_anybody(await self._cluster.status()))

    async def _superusers_status(self, _: Instance, caller: Caller, _data: bytes) -> bytes:
        check_superuser(caller, "see the bounds of shards")
        return _status_answer(await self._cluster.status())

    async def _get_metrics(self, _: bytes, context: Context) -> bytes:
        """Open to everyone, as over HTTP."""
        self._client(context)
        return answer(pb.GetMetricsResponse(text=self._cluster.metrics()))

    async def _join_cluster(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "admit a node")
        request = read(pb.JoinClusterRequest, data)
        if not request.token or not request.address:
            raise QueryError("a node that joins has a token and an address", "22023")
        joined = await self._cluster.join(request.token, request.address, request.version, request.node_id)
        nodes = [pb.NodeAddress(node_id=n, address=a) for n, a in joined.nodes]
        return answer(
            pb.JoinClusterResponse(
                node_id=joined.node, cluster_id=joined.cluster_id, cluster_name=joined.cluster_name, nodes=nodes
            )
        )

    async def _leave_cluster(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "have a node leave")
        await self._cluster.leave(NodeId(read(pb.LeaveClusterRequest, data).node_id))
        return answer(pb.LeaveClusterResponse())

    async def _operate(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "operate the cluster")
        request = read(pb.OperateRequest, data)
        return answer(pb.OperateResponse(body=await self._cluster.operate(request.method, request.body)))

    # ---- who calls, and who answers --------------------------------------------------------------

    def _client(self, context: Context) -> Origin:
        """The client that calls. Raises NetworkError."""
        client = self._gateway.client(context.peer())
        if client is None:
            raise NetworkError("the connection is being closed", "08006")
        check_tls(self._sessions.config.security, client, "Use TLS channel credentials, or a command's --tls-ca.")
        return client

    async def _served(self, method: str, work: Work, request: bytes, context: Context) -> bytes:
        """The result of `work` for a caller who is let in. Raises what it raises, and DatabaseError."""
        client = self._client(context)
        given = credentials_in(tuple(context.invocation_metadata()))
        instance = await self._follower(method, request, context) or await self._sessions.serving()
        database = ""
        if method in _STATEMENTS and self._sessions.config.security.rules:  # only these ask for the database
            message: Any = await read_large(_STATEMENTS[method], request)
            database = message.database or given.user
        attempt = Attempt(client, given.user, database)
        role = await self._sessions.logins.by_password(instance, attempt, given.password, self._gateway.blocking)
        call = partial(work, instance, Caller(client, given, role), request)
        if method in _STATEMENTS or method == "GetClusterStatus" or (method in PAGES and role.superuser):
            return await call()
        command, details = described(method, request)
        return await self._sessions.audit.operation(command, client, given.user, details, call)

    async def _follower(self, method: str, request: bytes, context: Context) -> Instance | None:
        """The instance that answers the call by follower reads, if it may and can."""
        stale_reads = self._sessions.stale_reads
        if stale_reads is None or not stale_reads.follows or method not in _STATEMENTS:
            return None
        message: Any = await read_large(_STATEMENTS[method], request)
        given = dict(message.settings)
        if isinstance(message, pb.ExecuteTransactionRequest):
            if message.commit_key:
                return None  # it writes
            if message.read_only:
                given.setdefault(READ_ONLY, "on")
        user = credentials_in(tuple(context.invocation_metadata())).user
        return await follower_of(self._sessions, user, message.database or user, given)


def _status_answer(status: dict[str, Any]) -> bytes:
    return answer(pb.GetClusterStatusResponse(json=json.dumps(status)))


async def _refuse(context: Context, error: DatabaseError, statement: int = 0) -> NoReturn:
    """End the call with a status that tells the error."""
    trailing: list[tuple[str, str | bytes]] = [
        (SQLSTATE, error.sqlstate),
        (DETAILS, details_of(error, statement)),
    ]
    await context.abort(_STATUS_CODES[code_of(error.sqlstate)], cut(error.message), tuple(trailing))
    raise AssertionError("abort raises")
