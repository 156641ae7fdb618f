"""Makes gRPC calls: manages channels, logins and failover, and converts errors to `shardforge.errors`.

The client authenticates with SCRAM and receives a token, which later calls carry. It logs in again when the node
rejects the token.

Invariants: an error means either that the call had no effect (08001, or the server's own error) or that its outcome is
unknown (08007, 40003). A role's cleartext password is sent only over TLS, to a verified server.
"""

from __future__ import annotations

import base64
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from operator import is_
from pathlib import Path
from typing import Any, Final

import grpc

from shardforge.client.flows import Flow, seconds_until
from shardforge.client.scram import Exchange
from shardforge.config import split_address
from shardforge.config.private_secrets import is_private_secret
from shardforge.config.values import is_loopback
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.database_pb2_grpc import DatabaseServiceStub
from shardforge.v1.details import CHALLENGE, DETAILS, error_of

Metadata = tuple[tuple[str, str], ...]

RENEWALS_MAX: Final = 3
"""Maximum token renewals per call. A second one is needed only if the connection breaks right after a login."""
MESSAGE_BYTES_MAX = 80 * 1024 * 1024
OPTIONS: Sequence[tuple[str, Any]] = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2000),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.enable_http_proxy", 0),  # otherwise https_proxy would get all calls, even to loopback
    # Otherwise all clients in a process would share one connection and its limit on concurrent calls.
    ("grpc.use_local_subchannel_pool", 1),
)
_CONNECT_TIMEOUT = "grpc.min_reconnect_backoff_ms", 2000
"""The timeout after which an unresponsive machine is skipped for the next one."""
_NEVER_SENT: Final = ("failed to connect", "DNS resolution failed", "errors resolving", "no children")


@dataclass(frozen=True, slots=True)
class Target:
    """Where to connect, and as which user. `tls` is True to trust the system's CAs, or the path of a CA file."""

    address: str
    user: str
    password: str | None = field(repr=False)
    database: str
    tls: bool | str | Path
    certificate: tuple[Path, Path] | None = None
    """The user's certificate and its private key."""

    @property
    def grpc_target(self) -> str:
        """The address in gRPC's syntax. Given a comma-separated list, gRPC uses the first address that responds.

        Raises NetworkError 08001 unless a list consists of numeric addresses of a single IP version.
        """
        if "," not in self.address:
            return self.address
        try:
            hosts = [split_address(one.strip())[0] for one in self.address.split(",")]
            (version,) = {ip_address(host).version for host in hosts}
        except ValueError:
            raise NetworkError(f'"{self.address}" is not a list of addresses like 10.0.0.1:5432', "08001") from None
        return f"ipv{version}:{self.address.replace(' ', '')}"

    @property
    def is_loopback(self) -> bool:
        """Whether all addresses are on loopback."""
        return all("/" not in one and is_loopback(split_address(one.strip())[0]) for one in self.address.split(","))

    @property
    def accepts_trust(self) -> bool:
        """Whether the server is known to be authentic, and so need not prove that it knows the password."""
        return self.tls is not False or self.is_loopback

    @property
    def sends_secret(self) -> bool:
        """Whether the password is the secret of an embedded node or test cluster, which expects it in cleartext."""
        return is_private_secret(self.password or "") and self.is_loopback


class Channels:
    """The channels of one client, created on its first call. Thread-safe."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._lock = threading.Lock()
        self._routes: list[_Route] = []
        self._is_closed = False

    def call(self, method: str, request: object, deadline: float | None) -> Flow[Any]:
        """Send a call to the first reachable node. An unreachable node moves to the end of the list."""
        *others, last = self._open()
        for route in others:
            try:
                return (yield from route.call(method, request, deadline))
            except NetworkError as error:
                if error.sqlstate != "08001":
                    raise
                self._routes = sorted(self._routes, key=partial(is_, route))
        return (yield from last.call(method, request, deadline))

    def _open(self) -> list[_Route]:
        """Return the routes, which are the channels to try in order, creating them on first use.

        A channel verifies a single host name, so with TLS each address needs its own route.
        """
        target = self._target
        with self._lock:
            if self._is_closed:
                raise closed()
            if not self._routes and target.tls is not False and "," in target.address:
                self._routes = [_Route(target, one.strip(), _CONNECT_TIMEOUT) for one in target.address.split(",")]
            elif not self._routes:
                self._routes = [_Route(target, target.grpc_target)]
            return self._routes

    def close(self) -> None:
        """Close all connections. Calls in progress fail."""
        with self._lock:
            self._is_closed = True
        for route in self._routes:
            route.channel.close()


class _Route:
    """A channel and its token. Concurrent calls may each log in, and all their tokens are valid."""

    def __init__(self, target: Target, address: str, *options: tuple[str, Any]) -> None:
        if target.tls is False:
            self.channel = grpc.insecure_channel(address, (*OPTIONS, *options))
        else:
            roots = None if target.tls is True else Path(target.tls).read_bytes()
            chain, key = (file.read_bytes() for file in target.certificate) if target.certificate else (None, None)
            tls = grpc.ssl_channel_credentials(roots, key, chain)
            self.channel = grpc.secure_channel(address, tls, (*OPTIONS, *options))
        self._target = target
        self._stub = DatabaseServiceStub(self.channel)
        self._initial_metadata: Metadata = ()
        if target.sends_secret:
            self._initial_metadata = _basic_auth(f"{target.user}:{target.password}")
        elif not target.password:  # as in libpq, an empty password means no password
            self._initial_metadata = _basic_auth(target.user)
        self._metadata = self._initial_metadata

    def call(self, method: str, request: object, deadline: float | None) -> Flow[Any]:
        """Make a call, logging in as needed. A call whose token is rejected had no effect, so it is retried."""
        renewals = 0
        while True:
            metadata = self._metadata
            try:
                metadata = metadata or (yield from self._log_in(method, request, deadline))
                return (yield from _answer(getattr(self._stub, method), request, deadline, metadata))
            except grpc.RpcError as error:
                failure = failure_of(error, is_login=not metadata)
                if CHALLENGE not in dict(error.trailing_metadata() or ()):
                    raise failure from None
            self._metadata = self._initial_metadata
            renewals += 1
            if renewals > RENEWALS_MAX:
                raise failure

    def _log_in(self, method: str, request: object, deadline: float | None) -> Flow[Metadata]:
        target, exchange = self._target, Exchange(self._target.password or "")
        login = pb.LogInRequest(user=target.user, accepts_trust=target.accepts_trust, client_first=exchange.first)
        if isinstance(request, pb.ExecuteQueryRequest | pb.ExecuteTransactionRequest):
            login.database = request.database or target.user  # it selects the login rule
        try:
            response = yield from _answer(self._stub.LogIn, login, deadline)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED or DETAILS in dict(error.trailing_metadata() or ()):
                raise
            return _for_release_0_6(target, method)  # COMPAT 0.6
        if not response.token:
            login.client_final, login.nonce = (yield partial(exchange.final, response.server_first)), response.nonce
            response = yield from _answer(self._stub.LogIn, login, deadline)
        if login.client_final or not login.accepts_trust:
            exchange.verify(response.server_final)
        metadata = self._metadata = (("authorization", f"Bearer {response.token}"),)
        return metadata


def _for_release_0_6(target: Target, method: str) -> Metadata:
    """Return the credentials for a 0.6.0 node, which has no LogIn method. Raises NetworkError 28000."""
    if target.tls is not False:
        return _basic_auth(f"{target.user}:{target.password}")
    if method in ("GetClusterStatus", "GetMetrics"):  # these need no authentication in 0.6.0
        return _basic_auth(target.user)
    hint = "Use TLS, a node that has been upgraded to 0.7.0, or the client or command of the node's release."
    raise NetworkError("the server accepts only cleartext passwords", "28000", hint=hint)


def _basic_auth(credentials: str) -> Metadata:
    return (("authorization", "Basic " + base64.b64encode(credentials.encode()).decode()),)


def _answer(method: Any, request: object, deadline: float | None, metadata: Metadata = ()) -> Flow[Any]:
    """Make one RPC and return its response. Closing the flow cancels the RPC. Raises grpc.RpcError."""
    try:
        call = method.future(request, timeout=seconds_until(deadline), metadata=metadata)
    except ValueError:  # another thread or task has closed the channel
        raise closed() from None
    ended: Future[object] = Future()
    ended.set_running_or_notify_cancel()
    call.add_done_callback(ended.set_result)
    try:
        yield ended
    finally:
        call.cancel()
    return call.result()


def closed() -> NetworkError:
    """Return the error for a call made after `close`."""
    return NetworkError("the client is closed", "08003")


def not_connected(reason: str) -> NetworkError:
    """Return the error for a call that did not reach a node."""
    return NetworkError(
        f"could not connect: {reason}", "08001", hint="Check the address, and that the node is running."
    )


def unanswered(reason: str) -> NetworkError:
    """Return the error for a call that was sent, and may or may not have been executed."""
    hint = "Check whether the statement took effect before retrying it, or use a commit key."
    return NetworkError(f"no response received: {reason}", "08007", hint=hint)


def failure_of(error: grpc.RpcError, *, is_login: bool) -> DatabaseError:
    """Convert a failed RPC to an exception. If the login failed, the call itself was never sent."""
    code, details = error.code(), error.details() or ""
    if (error_details := dict(error.trailing_metadata() or ()).get(DETAILS)) and (found := error_of(error_details)):
        return found
    # An overloaded grpcio cancels calls on its own. A cancellation by the node has details, and is handled above.
    if code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
        is_unsent = is_login or (code is grpc.StatusCode.UNAVAILABLE and details.startswith(_NEVER_SENT))
        return not_connected(details) if is_unsent else unanswered(details)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
        return QueryError(details, "54000")
    return NetworkError(f"{code.name}: {details}", "08P01")
