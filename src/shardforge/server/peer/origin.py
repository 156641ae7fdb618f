"""A client whose connection or call one node passes on to another: who it is travels ahead of what it sends.

TLS ends at the node that the client connected to. Where the client really is, and whether it came over TLS, is told to
the leading node, which judges the client by that.
"""

from __future__ import annotations

import asyncio
import ipaddress

import msgspec

from shardforge.server.peer.frames import malformed
from shardforge.server.peer.opening import trusted


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """A client at the node it connected to, and its first packet, length included; `GRPC` for a pipe of gRPC calls."""

    host: str
    port: int
    tls: bool
    packet: bytes
    binding: bytes = b""
    """The channel binding for the client's proof of a password: the certificate is that node's."""
    runs_statements: bool = False
    """Whether that node runs the session's statements, and asks for what they need (`sql.remote`)."""
    proven: bool = False
    """Whether the client has proved who it is, to an earlier leader."""
    replays: bool = False
    """Whether that node replays the session's transaction when the leader is lost, and gives permits for commits."""
    ticket: bytes = b""
    """From the leader that the client has proved its password to. It counts where `proven` is not believed."""
    schema: int = 0
    """The oid of the temporary schema that the client had at its last leader."""


GRPC = b"PRI"
"""Instead of a client's first packet: what follows are the gRPC calls of any number of clients."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Origin)


def pack_origin(origin: Origin) -> bytes:
    """A preamble."""
    return _encoder.encode(origin)


def unpack_origin(preamble: bytes) -> Origin:
    """The client in a preamble. Raises NetworkError 08P01."""
    try:
        origin = _decoder.decode(preamble)
        if origin.packet != GRPC:
            ipaddress.ip_address(origin.host.split("%")[0])
    except (msgspec.MsgspecError, ValueError) as error:
        raise malformed(f"a forwarded client: {error}") from None
    return origin


def read_origin(preamble: bytes, transport: asyncio.BaseTransport) -> tuple[Origin, str]:
    """The client in a preamble, and the address by which trust in it is judged. Raises NetworkError 08P01.

    That is the client's own, unless nothing proves that whoever says so is a node: then it is theirs.
    """
    origin = unpack_origin(preamble)
    if trusted(transport):
        return origin, origin.host
    return msgspec.structs.replace(origin, binding=b"", proven=False), str(transport.get_extra_info("peername")[0])
