"""The server's certificate: the context for clients' TLS, and what their proof of a password may be bound to."""

from __future__ import annotations

import hashlib
import ssl
from pathlib import Path
from typing import NamedTuple

from asn1crypto.x509 import Certificate

from shardforge.config import Config
from shardforge.errors import NetworkError
from shardforge.server.listener import ALPN


class ServerTls(NamedTuple):
    """TLS as this node offers it to clients."""

    context: ssl.SSLContext
    binding: bytes
    """The value that channel binding compares; empty: clients cannot bind."""


def server_tls(config: Config) -> ServerTls | None:
    """The configured TLS, if there is one. Raises NetworkError when the files cannot be used."""
    security = config.security
    if not security.tls_certificate:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(list(ALPN))
    try:
        context.load_cert_chain(Path(security.tls_certificate), Path(security.tls_key))
    except (OSError, ssl.SSLError) as error:
        raise NetworkError(
            f"security.tls_certificate = {security.tls_certificate!r}, security.tls_key = {security.tls_key!r}: "
            f"cannot be used: {error}",
            "F0000",
        ) from error
    chain = Path(security.tls_certificate).read_text(encoding="ascii", errors="replace")
    first = chain[chain.index(ssl.PEM_HEADER) : chain.index(ssl.PEM_FOOTER) + len(ssl.PEM_FOOTER)]
    return ServerTls(context, binding_of(ssl.PEM_cert_to_DER_cert(first)))


def binding_of(certificate: bytes) -> bytes:
    """The channel binding of type tls-server-end-point (RFC 5929) for a certificate in DER form.

    Empty where the certificate's signature names no hash (Ed25519): clients cannot tell what to compare either.
    """
    try:
        algorithm = Certificate.load(certificate, strict=True)["signature_algorithm"]
        if algorithm.signature_algo in ("ed25519", "ed448"):
            return b""
        name = algorithm.hash_algo
    except ValueError:
        return b""
    return hashlib.new("sha256" if name in ("md5", "sha1") else name, certificate).digest()
