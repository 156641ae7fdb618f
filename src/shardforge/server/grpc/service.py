"""The gRPC server, which serves DatabaseService, health checks and reflection on the socket that `gateway` forwards to.

For each call, the handler finds the client's connection by the tag that the gateway added to the headers. It then
authenticates the caller, reads the request, and runs it. Every method is served as a stream, because grpcio then calls
the handler before it receives the request. So a long request can be refused before it takes any memory.
"""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import grpc
from google.protobuf.message import Message
from grpc.aio import ServicerContext as Context
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from shardforge.cluster.names import resolve
from shardforge.cluster.status import for_anybody
from shardforge.config import values
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.ids import NodeId
from shardforge.server.authentication import SUPERUSER, Attempt, check_tls
from shardforge.server.follower import READ_ONLY, follower_of
from shardforge.server.grpc.access import credentials_in
from shardforge.server.grpc.backups import BackupCalls
from shardforge.server.grpc.connection import STREAMS_MAX, Connection
from shardforge.server.grpc.execution import Caller, SqlCalls, StatementFailed
from shardforge.server.grpc.frames import FRAME_BYTES_MAX, TAG
from shardforge.server.grpc.health import Health
from shardforge.server.grpc.login import Authenticator
from shardforge.server.grpc.operations import PAGES, described
from shardforge.server.grpc.reading import REQUEST_BYTES_MAX, Reader, admit_all, admit_nobody
from shardforge.server.grpc.requests import answer, check_superuser, read, read_large
from shardforge.server.grpc.tokens import ExpiredError
from shardforge.telemetry.spans import TRACEPARENT
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.details import CHALLENGE, DETAILS, SQLSTATE, code_of, cut, details_of

if TYPE_CHECKING:
    from shardforge.server.grpc.gateway import Gateway
    from shardforge.sql.session.instance import Instance
    from shardforge.sql.session.process import Origin

Work = Callable[["Instance", Caller, bytes], Awaitable[bytes]]
"""Handles a serialized request, and returns the serialized response."""

SERVICE = "shardforge.v1.DatabaseService"
HEALTH = "grpc.health.v1.Health"
MESSAGE_BYTES_MAX = 80 * 1024 * 1024
WINDOW_BYTES = 64 * 1024
"""The number of bytes that a client may send of a message that no handler is reading yet."""
HANDSHAKE_MS = 60_000
IDLE_MS = 15 * 60_000
OPTIONS = (
    ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", STREAMS_MAX),
    ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
    ("grpc.http2.bdp_probe", 0),  # bandwidth probing would widen the window beyond WINDOW_BYTES
    ("grpc.http2.max_frame_size", FRAME_BYTES_MAX),
    ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
    ("grpc.max_connection_idle_ms", IDLE_MS),
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.max_ping_strikes", 0),  # else a client's keepalive pings would abort its long calls
    # grpcio's overload protection also counts finished calls that are not freed yet, so it would refuse a client that
    # respects STREAMS_MAX.
    ("grpc.http.overload_protection", 0),
    ("grpc.so_reuseport", 0),
)
_STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}

log = logging.getLogger("shardforge.grpc")


class Call(NamedTuple):
    """A call whose request has not been read yet."""

    context: Context
    reader: Reader
    connection: Connection
    metadata: Sequence[tuple[str, str | bytes]]

    async def send(self, data: bytes) -> None:
        """Send a message. Before a login its memory is charged, because the client may never read it."""
        if self.connection.ticket.lobby is not None:
            self.reader.stream.keep(len(data))
        await self.context.write(data)


Method = Callable[[Call], Awaitable[None]]


class Service(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpcio has no types
    """One node's gRPC server."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._sessions = gateway.sessions
        self._cluster = gateway.cluster
        self._authenticator = Authenticator(gateway.sessions, gateway.blocking)
        self._health = Health({"", SERVICE}, lambda: self._sessions.ready)
        self._reflection = reflection.aio.ReflectionServicer((SERVICE, HEALTH, reflection.SERVICE_NAME))
        self._sql = SqlCalls(gateway.sessions)
        served: dict[str, Work] = {
            "JoinCluster": self._join_cluster,
            "LeaveCluster": self._leave_cluster,
            "Operate": self._operate,
            **BackupCalls().calls,
        }
        self._methods: dict[str, Method] = {
            **{f"/{SERVICE}/{name}": partial(self._serve, name, work) for name, work in served.items()},
            f"/{SERVICE}/ExecuteQuery": self._execute_query,
            f"/{SERVICE}/StreamQuery": self._stream_query,
            f"/{SERVICE}/ExecuteTransaction": self._execute_transaction,
            f"/{SERVICE}/LogIn": self._exchange_scram,
            f"/{SERVICE}/GetClusterStatus": self._get_cluster_status,
            f"/{SERVICE}/GetMetrics": self._get_metrics,
            f"/{HEALTH}/Check": self._check_health,
            f"/{HEALTH}/List": self._list_health,
            f"/{HEALTH}/Watch": self._watch_health,
            f"/{reflection.SERVICE_NAME}/ServerReflectionInfo": self._reflect,
        }
        self._grpc = grpc.aio.server(handlers=(self,), options=OPTIONS)

    async def start(self, path: str) -> None:
        """Listen on a Unix socket. Raises OSError."""
        try:
            await self._gateway.blocking.run(partial(self._grpc.add_insecure_port, f"unix:{path}"))
        except RuntimeError as error:
            raise OSError(f"cannot listen at {path}") from error
        await self._grpc.start()

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        """Return the handler for any call. It works on serialized messages."""
        method = self._methods.get(handler_call_details.method, _unknown_method)

        async def handle(_requests: object, context: Context) -> None:
            try:
                await self._handle(method, context)
            except StatementFailed as failed:
                await _refuse(context, failed.error, failed.number)
            except DatabaseError as error:
                await _refuse(context, error)
            except grpc.aio.BaseError:
                raise  # the call was aborted, or its client has disconnected
            except Exception:
                log.exception("a call failed with an internal error")
                await _refuse(context, DatabaseError("internal error; see error.log", "XX000"))

        return grpc.stream_stream_rpc_method_handler(handle)

    async def _handle(self, method: Method, context: Context) -> None:
        metadata = tuple(context.invocation_metadata())
        tags = [value for name, value in metadata if name == TAG]
        stream = self._gateway.unhandled.take(tags[-1]) if tags else None
        if stream is None:
            raise NetworkError("the connection is being closed", "08006")
        reader = Reader(stream, self._sessions.budget, context.read)
        try:
            with stream.connection.ticket.delayed():
                await method(Call(context, reader, stream.connection, metadata))
        finally:
            reader.close()

    async def stop(self, seconds: float) -> None:
        """Refuse new calls, and cancel those that are still running after `seconds`."""
        self._health.stop()
        await self._grpc.stop(seconds)
        self._sql.idle.clear()

    # ---- the calls -------------------------------------------------------------------------------

    async def _exchange_scram(self, call: Call) -> None:
        client = self._client(call)
        request = read(pb.LogInRequest, await call.reader.only(admit_nobody))
        response = await self._authenticator.log_in(call.connection, client, request)
        if response.server_final:
            self._gateway.note_login(call.connection)
        await call.send(answer(response))

    async def _execute_query(self, call: Call) -> None:
        admitted = await self._admit_statements(call, pb.ExecuteQueryRequest)
        await call.context.write(await self._sql.execute_query(*admitted))

    async def _stream_query(self, call: Call) -> None:
        admitted = await self._admit_statements(call, pb.StreamQueryRequest)
        await call.context.write(await self._sql.stream_query(*admitted, call.context.write))

    async def _execute_transaction(self, call: Call) -> None:
        admitted = await self._admit_statements(call, pb.ExecuteTransactionRequest)
        await call.context.write(await self._sql.execute_transaction(*admitted))

    async def _get_cluster_status(self, call: Call) -> None:
        """Send the status document. Row keys are removed from it unless the caller is a superuser."""
        is_superuser = await self._admit_observer(call)
        status = await self._cluster.status()
        visible = status if is_superuser else for_anybody(status)
        await call.send(answer(pb.GetClusterStatusResponse(json=json.dumps(visible))))

    async def _get_metrics(self, call: Call) -> None:
        await self._admit_observer(call)
        await call.send(answer(pb.GetMetricsResponse(text=self._cluster.metrics())))

    async def _check_health(self, call: Call) -> None:
        request = read(health_pb2.HealthCheckRequest, await call.reader.only(admit_nobody))
        response = self._health.check(request.service)
        if response.status == response.SERVICE_UNKNOWN:
            await call.context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
        await call.send(answer(response))

    async def _list_health(self, call: Call) -> None:
        await call.reader.only(admit_nobody)
        await call.send(answer(self._health.list()))

    async def _watch_health(self, call: Call) -> None:
        request = read(health_pb2.HealthCheckRequest, await call.reader.only(admit_nobody))
        async for response in self._health.watch(request.service):
            await call.send(answer(response))

    async def _reflect(self, call: Call) -> None:
        async def requests() -> AsyncIterator[Message]:
            while (data := await call.reader.next(admit_nobody)) is not None:
                yield read(reflection_pb2.ServerReflectionRequest, data)

        async for response in self._reflection.ServerReflectionInfo(requests(), call.context):
            await call.send(answer(response))

    async def _join_cluster(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "admit a node")
        request = read(pb.JoinClusterRequest, data)
        try:
            values.address(request.address)
        except ValueError:
            raise QueryError('the address of a joining node must be "host:port"', "22023") from None
        if not 0 <= request.node_id <= values.NODE_ID_MAX:
            raise QueryError(f"node_id must be between 0 and {values.NODE_ID_MAX}", "22023")
        joined = await self._cluster.join(request.address, request.token, NodeId(request.node_id), request.node_name)
        status = await self._cluster.status()
        nodes = [pb.NodeAddress(node_id=n["id"], address=n["address"], name=n.get("name")) for n in status["nodes"]]
        return answer(
            pb.JoinClusterResponse(
                node_id=joined, cluster_id=status["cluster_id"], cluster_name=status["cluster"], nodes=nodes
            )
        )

    async def _leave_cluster(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "have a node leave")
        request = read(pb.LeaveClusterRequest, data)
        node = NodeId(request.node_id)
        if request.node_name:
            node = resolve(await self._cluster.status(), request.node_name)
            if request.node_id not in (0, node):
                raise QueryError(f'"{request.node_name}" is node {node}, not node {request.node_id}', "22023")
        await self._cluster.leave(node)
        return answer(pb.LeaveClusterResponse())

    async def _operate(self, _: Instance, caller: Caller, data: bytes) -> bytes:
        check_superuser(caller, "operate the cluster")
        request = read(pb.OperateRequest, data)
        return answer(pb.OperateResponse(body=await self._cluster.operate(request.method, request.body)))

    # ---- authentication and choice of instance ---------------------------------------------------

    def _client(self, call: Call) -> Origin:
        """Return the caller's origin. Raises NetworkError if TLS is required but not used."""
        client = call.connection.origin
        assert client is not None, "its connection was joined"
        check_tls(self._sessions.config.security, client, "Use TLS channel credentials, or a command's --tls-ca.")
        return client

    async def _admit_observer(self, call: Call) -> bool:
        """Log in a caller that requests the status or the metrics. Raises DatabaseError.

        Returns whether the caller is treated as a superuser. While this node has no majority, its copy of the password
        may be outdated, so a password then grants only what an ordinary role may see.
        """
        sessions, origin = self._sessions, self._client(call)
        given = credentials_in(call.metadata)
        await call.reader.only(admit_nobody)
        if given.user == SUPERUSER and (sessions.logins.is_secret(given.password) or sessions.trusts(origin)):
            return True
        return (await self._log_in(call, await sessions.for_status(), "")).role.superuser and sessions.serves

    async def _serve(self, method: str, work: Work, call: Call) -> None:
        """Authenticate the caller, and respond with the result of `work`.

        Raises DatabaseError, or the error of `work`.
        """
        instance = await self._sessions.serving()
        caller = await self._log_in(call, instance, "")
        request = await call.reader.only(admit_all)
        run = partial(work, instance, caller, request)
        if method in PAGES and caller.role.superuser:
            result = await run()
        else:
            command, details = described(method, request)
            result = await self._sessions.audit.operation(command, caller.origin, caller.credentials.user, details, run)
        await call.context.write(result)

    async def _admit_statements[M: Message](self, call: Call, kind: type[M]) -> tuple[Instance, Caller, M]:
        """Log in the caller of an SQL call, and read its request. Raises DatabaseError."""
        sessions = self._sessions
        self._client(call)
        has_follower_reads = sessions.stale_reads is not None and sessions.stale_reads.follows
        if not has_follower_reads and not sessions.config.security.rules:
            instance = await sessions.serving()
            caller = await self._log_in(call, instance, "")
            return instance, caller, await read_large(kind, await call.reader.only(admit_all))
        user = credentials_in(call.metadata).user  # the login needs the request's database and settings
        message: Any = await read_large(kind, await call.reader.only(partial(self._log_in_anywhere, call, user)))
        instance = await self._follower(message, user) or await sessions.serving()
        database = (message.database or user) if sessions.config.security.rules else ""
        return instance, await self._log_in(call, instance, database), message

    async def _log_in(self, call: Call, instance: Instance, database: str) -> Caller:
        origin, credentials = self._client(call), credentials_in(call.metadata)
        role = await self._authenticator.role_of(
            call.connection, instance, Attempt(origin, credentials.user, database), credentials
        )
        self._gateway.note_login(call.connection)
        return Caller(origin, credentials, role, str(dict(call.metadata).get(TRACEPARENT, "")))

    async def _log_in_anywhere(self, call: Call, user: str) -> None:
        """Authenticate the caller for any database that admits it, so that a long request may be read.

        The real database is named in the request, which has not been read yet. The caller logs in to it afterwards.
        """
        sessions, origin = self._sessions, self._client(call)
        stale = sessions.stale_reads.instance if sessions.stale_reads is not None and not sessions.serves else None
        instance = stale or await sessions.serving()
        chosen = user
        for database in [one.name for one in instance.catalog.databases()]:
            try:
                is_open = not await sessions.logins.needs_password(instance, Attempt(origin, user, database))
            except NetworkError:
                continue
            chosen = database
            if is_open:
                break
        await self._log_in(call, instance, chosen)

    async def _follower(self, message: Any, user: str) -> Instance | None:
        """Return the instance that serves the call with follower reads, if that is allowed and possible."""
        stale_reads = self._sessions.stale_reads
        if stale_reads is None or not stale_reads.follows:
            return None
        settings = dict(message.settings)
        if isinstance(message, pb.ExecuteTransactionRequest):
            if message.commit_key:
                return None  # it writes
            if message.read_only:
                settings.setdefault(READ_ONLY, "on")
        return await follower_of(self._sessions, user, message.database or user, settings)


async def _unknown_method(call: Call) -> None:
    await call.context.abort(grpc.StatusCode.UNIMPLEMENTED, "Method not found!")


async def _refuse(context: Context, error: DatabaseError, statement: int = 0) -> NoReturn:
    """Abort the call with a status that describes the error."""
    trailing: list[tuple[str, str | bytes]] = [
        (SQLSTATE, error.sqlstate),
        (DETAILS, details_of(error, statement)),
    ]
    if isinstance(error, ExpiredError):
        trailing.append((CHALLENGE, 'Bearer error="invalid_token"'))
    await context.abort(_STATUS_CODES[code_of(error.sqlstate)], cut(error.message), tuple(trailing))
    raise AssertionError("abort raises")
