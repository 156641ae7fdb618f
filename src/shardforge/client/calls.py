"""The code that both clients share: requests, results, and errors as exceptions of `shardforge.errors`.

Invariant: an error says that nothing was done (08001, or what the server says), or that nobody knows (08007, 40003).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeAlias

import grpc

from shardforge.client.values import rows_of, value_of
from shardforge.config import split_address
from shardforge.config.values import is_loopback
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.details import DETAILS, error_of

Statement = str | tuple[str, Sequence[object]]
"""The text, or the text and its parameters."""

RpcError: TypeAlias = grpc.RpcError

MESSAGE_BYTES_MAX = 80 * 1024 * 1024
RESULT_BYTES_MAX = 64 * 1024 * 1024
OPTIONS: Sequence[tuple[str, Any]] = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2000),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.enable_http_proxy", 0),  # else https_proxy would get all calls, even those for loopback
    ("grpc.use_local_subchannel_pool", 1),  # else all clients of a process share one connection, and its limit of calls
)
_CONNECT_TIMEOUT = "grpc.min_reconnect_backoff_ms", 2000
"""After so long, a silent machine is passed over for the next one."""
_ISOLATION = {
    None: pb.ISOLATION_LEVEL_UNSPECIFIED,
    "read committed": pb.ISOLATION_LEVEL_READ_COMMITTED,
    "repeatable read": pb.ISOLATION_LEVEL_REPEATABLE_READ,
    "serializable": pb.ISOLATION_LEVEL_SERIALIZABLE,
}
_DEFAULTS = {"DateStyle": "ISO", "bytea_output": "hex"}
"""So that text forms are those that are read here, whatever the role's settings."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a result."""

    name: str
    type: str
    type_oid: int


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one statement."""

    columns: tuple[Column, ...]
    rows: list[tuple[Any, ...]]
    tag: str
    rows_affected: int
    notices: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """A transaction's result. `committed_before`: one with its commit key had been committed, and it did nothing."""

    results: list[Result]
    committed_before: bool
    retries: int
    notices: list[str]


@dataclass(frozen=True, slots=True)
class Target:
    """Where to connect, and as whom. `tls`: True trusts the system's authorities, a path those of the file."""

    address: str
    user: str
    password: str | None = field(repr=False)
    database: str
    tls: bool | str | Path
    certificate: tuple[Path, Path] | None = None
    """The user's, and its key."""

    @property
    def grpc_target(self) -> str:
        """The address as gRPC wants it; of several, separated by commas, the first that answers is taken.

        Raises NetworkError 08001 for several that are not all numbers of one version of IP.
        """
        if "," not in self.address:
            return self.address
        try:
            hosts = [split_address(one.strip())[0] for one in self.address.split(",")]
            (version,) = {ip_address(host).version for host in hosts}
        except ValueError:
            raise NetworkError(f'"{self.address}" are not several addresses like 10.0.0.1:5432', "08001") from None
        return f"ipv{version}:{self.address.replace(' ', '')}"

    @property
    def routes(self) -> list[tuple[str, Sequence[tuple[str, Any]]]]:
        """The address and the options of each channel. A channel expects one name in all certificates."""
        if self.tls is False or "," not in self.address:
            return [(self.grpc_target, OPTIONS)]
        return [(one.strip(), (*OPTIONS, _CONNECT_TIMEOUT)) for one in self.address.split(",")]

    @property
    def credentials(self) -> grpc.ChannelCredentials | None:
        """TLS; None: in the clear."""
        if self.tls is False:
            return None
        roots = None if self.tls is True else Path(self.tls).read_bytes()
        chain, key = (None, None) if self.certificate is None else (file.read_bytes() for file in self.certificate)
        return grpc.ssl_channel_credentials(roots, key, chain)

    @property
    def is_loopback(self) -> bool:
        """Whether all addresses are on loopback."""
        return all(is_loopback(split_address(one.strip())[0]) for one in self.address.split(","))


class Failover:
    """The attempts of one call. It goes to the next node only if it has not left this machine."""

    def __init__(self, stubs: list[Any]) -> None:
        """A node that cannot be reached moves to the end of `stubs`, so that later calls do not wait for it."""
        self._stubs = stubs
        self._untried = list(stubs)
        self._failures: list[DatabaseError] = []

    def next_stub(self) -> Any:
        """The stub to try. Raises the last failure: here, since gRPC's error as its context would keep a connection."""
        if not self._untried:
            raise self._failures.pop()
        return self._untried.pop(0)

    def failed(self, stub: Any, error: grpc.RpcError) -> None:
        """Note that an attempt has failed."""
        if is_unreachable(error):
            self.pass_over(stub, error)
        else:
            self.give_up(failure_of(error))

    def pass_over(self, stub: Any, error: grpc.RpcError) -> None:
        """The call has not been sent to this node, so the next one may get it."""
        self._failures.append(_not_connected(error))
        self._stubs[:] = sorted(self._stubs, key=lambda one: one is stub)  # one step for other threads

    def give_up(self, failure: DatabaseError) -> None:
        """End the call with this error."""
        self._failures.append(failure)
        self._untried.clear()

    def repeat(self, stub: Any) -> None:
        """The node has done nothing, and gets the next attempt too."""
        self._untried.insert(0, stub)


# ---- requests ----------------------------------------------------------------------------------------


def query(
    database: str, sql: str, parameters: Sequence[object], settings: Mapping[str, str] | None
) -> pb.ExecuteQueryRequest:
    """A request for one statement."""
    return pb.ExecuteQueryRequest(
        database=database,
        sql=sql,
        parameters=[value_of(p) for p in parameters],
        settings={**_DEFAULTS, **(settings or {})},
        max_result_bytes=RESULT_BYTES_MAX,
    )


def transaction(
    database: str,
    statements: Sequence[Statement],
    isolation: str | None,
    read_only: bool,
    commit_key: str,
    retries: int,
    settings: Mapping[str, str] | None,
) -> pb.ExecuteTransactionRequest:
    """A request for a transaction. Raises QueryError 22023."""
    if isolation not in _ISOLATION:
        raise QueryError(f'there is no isolation level "{isolation}"', "22023")
    pairs = [(s, ()) if isinstance(s, str) else s for s in statements]
    return pb.ExecuteTransactionRequest(
        database=database,
        isolation_level=_ISOLATION[isolation],
        read_only=read_only,
        commit_key=commit_key,
        statements=[pb.Statement(sql=sql, parameters=[value_of(p) for p in parameters]) for sql, parameters in pairs],
        settings={**_DEFAULTS, **(settings or {})},
        max_result_bytes=RESULT_BYTES_MAX,
        max_retries=retries,
    )


# ---- answers -----------------------------------------------------------------------------------------


def _result(result: pb.QueryResult, notices: list[str]) -> Result:
    columns = tuple(Column(c.name, c.type, c.type_oid) for c in result.columns)
    return Result(columns, rows_of(result), result.command_tag, result.rows_affected, notices)


def _notices(response: pb.ExecuteQueryResponse | pb.ExecuteTransactionResponse) -> list[str]:
    return [f"{notice.severity}: {notice.message}" for notice in response.notices]


def result_of(response: pb.ExecuteQueryResponse) -> Result:
    """The answer to `query`."""
    return _result(response.result, _notices(response))


def transaction_result_of(response: pb.ExecuteTransactionResponse) -> TransactionResult:
    """The answer to `transaction`."""
    results = [_result(result, []) for result in response.results]
    return TransactionResult(results, response.committed_before, response.retries, _notices(response))


def server_error_of(error: grpc.RpcError) -> DatabaseError | None:
    """The error that a node has answered with; None if the call has failed in another way."""
    return next((error_of(value) for name, value in error.trailing_metadata() or () if name == DETAILS), None)


def _not_connected(error: grpc.RpcError) -> NetworkError:
    hint = "Check the address, and that the node runs."
    return NetworkError(f"could not connect: {error.details() or ''}", "08001", hint=hint)


def failure_of(error: grpc.RpcError) -> DatabaseError:
    """The exception for a call that failed."""
    code, details = error.code(), error.details() or ""
    if (ours := server_error_of(error)) is not None:
        return ours
    if is_unreachable(error):
        return _not_connected(error)
    if is_unanswered(error):
        return NetworkError(
            f"no answer came: {details}",
            "08007",
            hint="Check whether the statement's effects are there before repeating it, or use a commit key.",
        )
    if code is grpc.StatusCode.CANCELLED:
        return QueryError("the call was cancelled", "57014")
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
        return QueryError(details, "54000")
    return NetworkError(f"{code.name}: {details}", "08P01")


def is_unanswered(error: grpc.RpcError) -> bool:
    """Whether the connection has failed, or the deadline has passed."""
    lost = error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
    return lost and server_error_of(error) is None


def is_unknown_method(error: grpc.RpcError) -> bool:
    """Whether the server lacks the method that was called."""
    return error.code() is grpc.StatusCode.UNIMPLEMENTED and server_error_of(error) is None


def is_unreachable(error: grpc.RpcError) -> bool:
    """Whether a call has not left this machine, so that another node may get it."""
    return error.code() is grpc.StatusCode.UNAVAILABLE and _never_sent(error.details() or "")


def _never_sent(details: str) -> bool:
    return details.startswith(("failed to connect", "DNS resolution failed", "no children"))
