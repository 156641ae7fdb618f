"""Calls over gRPC: their channels, failover among these, and errors as exceptions of `shardforge.errors`.

Invariant: an error says that nothing was done (08001, or what the server says), or that nobody knows (08007, 40003).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeAlias

import grpc

from shardforge.config import split_address
from shardforge.config.values import is_loopback
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.v1.details import DETAILS, error_of

RpcError: TypeAlias = grpc.RpcError

MESSAGE_BYTES_MAX = 80 * 1024 * 1024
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
        return all("/" not in one and is_loopback(split_address(one.strip())[0]) for one in self.address.split(","))

    @property
    def accepts_trust(self) -> bool:
        """Whether a server need not prove that it knows the password, because it cannot be a false one."""
        return self.tls is not False or self.is_loopback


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
        self._failures.append(not_connected(error.details() or ""))
        self._stubs[:] = sorted(self._stubs, key=lambda one: one is stub)  # one step for other threads

    def give_up(self, failure: DatabaseError) -> None:
        """End the call with this error."""
        self._failures.append(failure)
        self._untried.clear()

    def repeat(self, stub: Any) -> None:
        """The node has done nothing, and gets the next attempt too."""
        self._untried.insert(0, stub)


def server_error_of(error: grpc.RpcError) -> DatabaseError | None:
    """The error that a node has answered with; None if the call has failed in another way."""
    return next((error_of(value) for name, value in error.trailing_metadata() or () if name == DETAILS), None)


def not_connected(reason: str) -> NetworkError:
    """The error of a call that has not reached a node."""
    return NetworkError(f"could not connect: {reason}", "08001", hint="Check the address, and that the node runs.")


def unanswered(reason: str) -> NetworkError:
    """The error of a call that was sent, and may have been carried out."""
    hint = "Check whether the statement's effects are there before repeating it, or use a commit key."
    return NetworkError(f"no answer came: {reason}", "08007", hint=hint)


def failure_of(error: grpc.RpcError) -> DatabaseError:
    """The exception for a call that failed."""
    code, details = error.code(), error.details() or ""
    if (ours := server_error_of(error)) is not None:
        return ours
    if is_unreachable(error):
        return not_connected(details)
    if is_unanswered(error):
        return unanswered(details)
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
    return details.startswith(("failed to connect", "DNS resolution failed", "errors resolving", "no children"))
