"""Performs both sides of the handshake between nodes: the magic, TLS, and the exchange of identities.

Until the handshake is complete, little data is read and none is trusted. `Handshake.hand_over` then installs the
connection's real protocol, and passes on any data that arrived after the handshake.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import secrets
import socket
import ssl
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import NamedTuple, cast

from msgspec.structs import replace

from shardforge.config import split_address
from shardforge.errors import DatabaseError, NetworkError
from shardforge.scheduler.waiting import Signal
from shardforge.server.lobby import NO_TICKET, Ticket
from shardforge.server.peer import codec, frames
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.frames import Frame
from shardforge.server.tls import tls_failure

DIAL_SECONDS = 2.0
"""The timeout for a dialled node to identify itself."""
ACCEPT_SECONDS = 5.0
USER_TIMEOUT_MS = 5000
"""A connection is considered lost if sent bytes stay unacknowledged for this time.

A cut link must not stall a node for minutes.
"""
UNREAD_BYTES_MAX = 256 * 1024
NONCE_BYTES = 16


class TrustLevel(IntEnum):
    """The trust level of the other side of a connection."""

    UNKNOWN = 0
    TRUSTED = 1
    """The caller connects from an address from which the superuser needs no password."""
    PROVEN = 2
    """The caller has the cluster key. The connection is not encrypted."""
    CERTIFIED = 3
    """The caller has a certificate of the cluster, which proves as much as the key."""


class TlsMismatchError(NetworkError):
    """The dialled node refused the connection because only one side uses TLS."""


class Dialled(NamedTuple):
    """The result of dialling a node."""

    handshake: Handshake
    hello: Hello
    proven: bool
    challenged: bool
    """Whether both sides have a cluster key. If so, and `proven` is false, their keys differ."""


class Handshake(asyncio.Protocol):
    """Reads a connection's handshake piece by piece."""

    def __init__(self, opened: Callable[[Handshake], object] | None = None, ticket: Ticket = NO_TICKET) -> None:
        self.transport: asyncio.Transport
        self.ticket = ticket
        self._opened = opened
        self._unread = bytearray()
        self._changed = Signal()
        self._paused = False
        self._lost = False
        self._reason = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport of the new connection, or of its TLS layer."""
        self.transport = cast("asyncio.Transport", transport)
        opened, self._opened = self._opened, None
        if opened is not None:
            opened(self)

    def data_received(self, data: bytes) -> None:
        """Buffer the data, up to a limit."""
        self._unread += data
        if not self.ticket.hold(len(self._unread)):
            self._unread.clear()
            self.transport.abort()
        elif len(self._unread) > UNREAD_BYTES_MAX:
            self._paused = True
            self.transport.pause_reading()
        self._changed.send()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake the reader, since no more data will arrive."""
        self._lost = True
        self._reason = f": {exc}" if exc is not None else ""
        self._changed.send()

    async def exactly(self, count: int) -> bytes:
        """Read exactly `count` bytes. Raises NetworkError 08006 if the connection ends first."""
        while len(self._unread) < count:
            if self._lost:
                raise self._closed()
            await self._changed.wait()
        data = bytes(self._unread[:count])
        del self._unread[:count]
        return data

    def _closed(self) -> NetworkError:
        return NetworkError(f"the connection was closed{self._reason}", "08006")

    async def frame(self) -> Frame:
        """Read the next frame, which must be small. Raises NetworkError."""
        head = await self.exactly(frames.HEADER_BYTES)
        payload = await self.exactly(frames.payload_length(head, 0, codec.HELLO_BYTES_MAX))
        return frames.read_frame(head + payload, 0, len(head) + len(payload))

    async def start_tls(self, context: ssl.SSLContext, server_name: str | None) -> None:
        """Upgrade the connection to TLS. `server_name` is the host that we dialled, or None on the accepting side."""
        if self._unread:
            raise NetworkError("received unencrypted data after the request for TLS", "08P01")
        hostname = server_name if context.check_hostname else None
        transport = await asyncio.get_running_loop().start_tls(
            self.transport, self, context, server_side=server_name is None, server_hostname=hostname
        )
        if transport is None or transport.is_closing():  # an abort ends the handshake without an error
            raise self._closed()
        self.transport = transport

    def hand_over(self, make: Callable[[], asyncio.Protocol]) -> asyncio.Transport:
        """Hand the connection to the protocol that `make` creates. Raises NetworkError 08006 if it is closed."""
        if self._lost or self.transport.is_closing():
            raise self._closed()
        protocol = make()
        if self._paused:
            self.transport.resume_reading()
        self.transport.set_protocol(protocol)
        protocol.connection_made(self.transport)
        if self._unread:
            protocol.data_received(bytes(self._unread))
            self._unread.clear()
        return self.transport


def tune(transport: asyncio.BaseTransport) -> None:
    """Disable Nagle's algorithm, and enable keepalives to detect a silently lost peer."""
    sock = transport.get_extra_info("socket")
    with contextlib.suppress(OSError):  # it may be closed already
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in (
            ("TCP_KEEPIDLE", 2),
            ("TCP_KEEPINTVL", 1),
            ("TCP_KEEPCNT", 3),
            ("TCP_USER_TIMEOUT", USER_TIMEOUT_MS),
        ):
            if hasattr(socket, option):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def authenticated(transport: asyncio.BaseTransport) -> bool:
    """Whether the other side proved with a certificate that it is a node."""
    return bool(transport.get_extra_info("peercert"))


# ---- the dialling side -------------------------------------------------------------------------------


async def dial(address: str, node: int, hello: Hello, tls: ssl.SSLContext | None, secret: str) -> Dialled:
    """Connect to `node`, or any node for 0, at `address`. Raises NetworkError, which may be the node's refusal."""
    host, port = split_address(address)
    handshake: Handshake | None = None
    try:
        async with asyncio.timeout(DIAL_SECONDS):
            _, handshake = await asyncio.get_running_loop().create_connection(Handshake, host, port)
            tune(handshake.transport)
            await _request_tls(handshake, host, tls)
            return await _exchange_hellos(handshake, node, hello, secret if tls is None else "")
    except BaseException as error:
        if handshake is not None:
            handshake.transport.abort()
        if isinstance(error, TimeoutError):
            raise NetworkError(f"{address} does not answer", "08006") from error
        if isinstance(error, ssl.SSLCertVerificationError):
            raise NetworkError(f"TLS with {address} failed: {tls_failure(error)}", "28000") from error
        if isinstance(error, OSError):  # includes TLS errors
            reason = error.strerror or error
            raise NetworkError(f"{address} cannot be reached: {reason}", "08006") from error
        raise


async def _request_tls(handshake: Handshake, host: str, tls: ssl.SSLContext | None) -> None:
    requested = codec.CLEAR if tls is None else codec.TLS
    handshake.transport.write(codec.MAGIC + requested)
    agreed = await handshake.exactly(1)
    if agreed == codec.REFUSED:
        refusal = codec.read_refusal(await handshake.frame())
        raise TlsMismatchError(refusal.message, refusal.sqlstate, hint=refusal.hint)
    if agreed != requested:
        raise frames.malformed("an answer to the magic")
    if tls is not None:
        await handshake.start_tls(tls, host)


async def _exchange_hellos(handshake: Handshake, node: int, hello: Hello, secret: str) -> Dialled:
    if secret:
        hello = replace(hello, nonce=secrets.token_bytes(NONCE_BYTES))
    handshake.transport.write(codec.hello_frame(hello))
    kind, payload = await handshake.frame()
    expected = b""
    if kind == frames.CHALLENGE and secret:
        proof, expected = codec.proofs(secret, codec.hello_payload(hello), payload, node)
        handshake.transport.write(frames.frame(frames.PROOF, proof))
        kind, payload = await handshake.frame()
    if kind != frames.HELLO:
        raise codec.read_refusal((kind, payload))
    theirs = codec.read_hello(payload)
    codec.check_versions(hello, theirs)
    proven = hmac.compare_digest(theirs.proof, expected) if expected else authenticated(handshake.transport)
    return Dialled(handshake, theirs, proven, bool(expected))


# ---- the accepting side ------------------------------------------------------------------------------


async def answer(
    handshake: Handshake,
    tls: ssl.SSLContext | None,
    node: int,
    accepted: Callable[[], Sequence[str]],
    judge: Callable[[Hello, TrustLevel, str], Hello],
    *,
    mixed: bool,
) -> Hello:
    """Perform the accepting side of the handshake for this `node`, and return the dialler's HELLO.

    `judge` returns the HELLO to respond with, or refuses with a DatabaseError. It receives the secret that was proved,
    if any. `accepted` returns the currently valid secrets. With `mixed`, the dialler may omit TLS.

    Raises DatabaseError on failure. By then the dialler has been notified, and the connection is closing.
    """
    try:
        async with asyncio.timeout(ACCEPT_SECONDS):
            tune(handshake.transport)
            await _agree_on_tls(handshake, tls, mixed=mixed)
            kind, payload = await handshake.frame()
            if kind != frames.HELLO:
                raise frames.malformed("no hello")
            theirs, secret, proof = codec.read_hello(payload), "", b""
            if theirs.nonce and accepted():
                secret, proof = await _challenge(handshake, accepted, payload, node if theirs.cluster_id else 0)
        try:
            by_key = TrustLevel.PROVEN if proof else TrustLevel.UNKNOWN
            mine = judge(theirs, TrustLevel.CERTIFIED if authenticated(handshake.transport) else by_key, secret)
        except DatabaseError as error:
            handshake.transport.write(codec.refusal_frame(error))
            raise
    except BaseException as error:
        handshake.transport.close()
        if isinstance(error, ssl.SSLError | ConnectionResetError) and tls is not None:
            raise NetworkError(f"TLS failed: {tls_failure(error)}", "08006") from error
        if isinstance(error, OSError):  # includes timeouts
            raise NetworkError(f"a node did not introduce itself: {error!r}", "08006") from error
        raise
    handshake.transport.write(codec.hello_frame(replace(mine, proof=proof)))
    return theirs


async def _challenge(
    handshake: Handshake, accepted: Callable[[], Sequence[str]], hello: bytes, node: int
) -> tuple[str, bytes]:
    """Return the secret that the dialler has proved and our own proof of it, or empty values if it proved none."""
    challenge = secrets.token_bytes(NONCE_BYTES)
    handshake.transport.write(frames.frame(frames.CHALLENGE, challenge))
    kind, their_proof = await handshake.frame()
    if kind != frames.PROOF:
        raise frames.malformed("no proof")
    for secret in accepted():  # fetched only now, because a key rotation may have finished during the wait
        expected, our_proof = codec.proofs(secret, hello, challenge, node)
        if hmac.compare_digest(their_proof, expected):
            return secret, our_proof
    return "", b""


def tls_mismatch(*, here: bool) -> NetworkError:
    """Return the error for a connection on which only one side uses TLS. `here` means that it is this node."""
    with_tls, without = ("this node", "the other") if here else ("the other", "this node")
    return NetworkError(
        f"{with_tls} demands TLS between nodes, {without} does not use it",
        "08P01",
        hint="Configure the certificates of all nodes alike, or set security.mixed_tls while you change them.",
    )


async def _agree_on_tls(handshake: Handshake, tls: ssl.SSLContext | None, *, mixed: bool) -> None:
    opening = await handshake.exactly(codec.OPENING_BYTES)
    requested = opening[-1:]
    if opening[:-1] != codec.MAGIC or requested not in (codec.TLS, codec.CLEAR):
        raise frames.malformed("an opening")
    if mixed and requested == codec.CLEAR:
        tls = None
    if requested != (codec.CLEAR if tls is None else codec.TLS):
        error = tls_mismatch(here=tls is not None)
        handshake.transport.write(codec.REFUSED + codec.refusal_frame(error))
        raise error
    handshake.transport.write(requested)
    if tls is not None:
        await handshake.start_tls(tls, None)
