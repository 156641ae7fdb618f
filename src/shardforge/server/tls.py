"""Loads and validates a node's certificates, and builds its TLS contexts for clients and for other nodes.

TLS between nodes is mutual: each side proves that it is a node with a certificate signed by the nodes' own CA.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from asn1crypto.x509 import Certificate

from shardforge.config import SecurityConfig
from shardforge.errors import NetworkError
from shardforge.scheduler.waiting import settle
from shardforge.server.listener import ALPN, client_fd_limit

PeerContexts = tuple[ssl.SSLContext, ssl.SSLContext]
"""The contexts for accepting and for dialling."""

_PEM: Final = re.compile(rf"{ssl.PEM_HEADER}.*?{ssl.PEM_FOOTER}", re.DOTALL)
_FLIGHTS: Final = 3


class ServerTls(NamedTuple):
    """The TLS configuration that this node offers to clients."""

    context: ssl.SSLContext
    binding: bytes
    """The channel binding data. Empty if clients cannot use channel binding."""


class Certificates(NamedTuple):
    """The contents of the configured certificate files at the time they were read."""

    clients: ServerTls | None = None
    peers: PeerContexts | None = None
    expiries: Mapping[str, datetime] = {}
    """The expiry time of each certificate file, keyed by the setting that names the file."""
    web: ssl.SSLContext | None = None
    """The context for browsers.

    It requests no client certificate, because browsers would prompt their users for one.
    """

    def problem(self, now_us: int, host: str | None = None) -> str:
        """Return the reason why others will reject this node when they dial it at `host`, or an empty string."""
        for key, expiry in self.expiries.items():
            if expiry <= datetime.fromtimestamp(now_us / 1e6, UTC):
                return f"security.{key} has expired on {expiry:%Y-%m-%d %H:%M} UTC"
        why = "" if self.peers is None else _self_handshake_error(self.peers, host)
        return why and f"security.tls_certificate is not valid between nodes: {why}"


def read_certificates(security: SecurityConfig) -> Certificates:
    """Load the configured certificates. Raises NetworkError F0000 if the files cannot be used."""
    if not security.tls_certificate:
        return Certificates()
    files = {key: getattr(security, key) for key in ("tls_certificate", "tls_ca", "tls_client_ca")}
    chains = {key: _chain(key, file) for key, file in files.items() if file}
    if not set(chains.get("tls_ca", ())).isdisjoint(chains.get("tls_client_ca", ())):
        why = "with a certificate of that authority, a client could impersonate a node"
        raise NetworkError(f"security.tls_client_ca must be another authority than security.tls_ca: {why}", "F0000")
    context = _context(ssl.PROTOCOL_TLS_SERVER, security, security.tls_client_ca, ssl.CERT_OPTIONAL)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(list(ALPN))
    expiries = {
        # A node's chain expires with its earliest certificate. A CA file holds several CAs during a rotation, so it
        # expires with the latest.
        key: (min if key == "tls_certificate" else max)(Certificate.load(one).not_valid_after for one in chain)
        for key, chain in chains.items()
    }
    clients = ServerTls(context, binding_of(chains["tls_certificate"][0]))
    return Certificates(clients, peer_contexts(security), expiries, _context(ssl.PROTOCOL_TLS_SERVER, security))


def peer_contexts(security: SecurityConfig) -> PeerContexts | None:
    """Return the contexts for other nodes, or None without security.tls_ca. Raises NetworkError F0000."""
    if not security.tls_ca:
        return None
    accepting = _context(ssl.PROTOCOL_TLS_SERVER, security, security.tls_ca)
    dialling = _context(ssl.PROTOCOL_TLS_CLIENT, security, security.tls_ca)
    accepting.minimum_version = dialling.minimum_version = ssl.TLSVersion.TLSv1_3
    return accepting, dialling


def _context(
    protocol: int, security: SecurityConfig, authority: str = "", mode: ssl.VerifyMode = ssl.CERT_REQUIRED
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    try:
        context.load_cert_chain(security.tls_certificate, security.tls_key, password=b"")  # never prompt
    except OSError as error:
        files = f"security.tls_certificate = {security.tls_certificate!r}, security.tls_key = {security.tls_key!r}"
        raise NetworkError(f"{files}: cannot be used: {error}", "F0000") from error
    if authority:
        try:
            context.load_verify_locations(authority)
        except OSError as error:
            raise NetworkError(f"the authority in {authority!r} cannot be used: {error}", "F0000") from error
        context.verify_mode = mode
    return context


def _chain(key: str, file: str) -> list[bytes]:
    try:
        text = Path(file).read_text(encoding="ascii", errors="replace")
        chain = [ssl.PEM_cert_to_DER_cert(one) for one in _PEM.findall(text)]
    except (OSError, ValueError) as error:
        raise NetworkError(f"security.{key} = {file!r}: cannot be used: {error}", "F0000") from error
    if not chain:
        raise NetworkError(f"security.{key} = {file!r}: cannot be used: it holds no certificate", "F0000")
    return chain


def _self_handshake_error(contexts: PeerContexts, host: str | None) -> str:
    """Run a TLS handshake between this node's own two contexts, in memory. Returns why it failed, or "" on success.

    This gives a precise diagnosis. A real peer would only close the connection, without giving a reason.
    """
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    accepting, dialling = contexts
    dialling.check_hostname = host is not None
    try:
        ends = dialling.wrap_bio(back, there, server_hostname=host), accepting.wrap_bio(there, back, server_side=True)
        for end in ends * _FLIGHTS:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    except ssl.SSLError as error:
        return tls_failure(error)
    finally:
        dialling.check_hostname = True
    return ""


def tls_failure(error: OSError) -> str:
    """Describe why a handshake failed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate is refused: {error.verify_message.rstrip('.')}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    return error.strerror or str(error) or "the other side has closed the connection, and may refuse our certificate"


def binding_of(certificate: bytes) -> bytes:
    """Return the tls-server-end-point channel binding data (RFC 5929) for a certificate in DER form.

    It is empty if the certificate's signature has no hash algorithm (Ed25519), since clients cannot compute it either.
    """
    try:
        algorithm = Certificate.load(certificate, strict=True)["signature_algorithm"]
        if algorithm.signature_algo in ("ed25519", "ed448"):
            return b""
        name = algorithm.hash_algo
    except ValueError:
        return b""
    return hashlib.new("sha256" if name in ("md5", "sha1") else name, certificate).digest()


async def until_readable(transport: asyncio.Transport) -> None:
    """Pause a transport, and wait until its socket has input, which stays unread for a handshake. Raises OSError.

    The wait needs a second file descriptor. If the only free descriptors are those reserved for the shards' files, this
    returns without waiting.
    """
    transport.pause_reading()
    loop = asyncio.get_running_loop()
    readable: asyncio.Future[None] = loop.create_future()
    descriptor = os.dup(transport.get_extra_info("socket").fileno())  # a loop cannot watch a transport's descriptor
    try:
        if descriptor < client_fd_limit():
            loop.add_reader(descriptor, settle, readable, None)
            await readable
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
