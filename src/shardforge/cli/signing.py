"""Generates PEM keys and certificates that OpenSSL's strict checks, gRPC and browsers all accept."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from shardforge.errors import QueryError

_CLOCK_SKEW = timedelta(hours=1)
_COMMON_NAME_MAX = 64


def new_authority(name: str, days: int) -> tuple[bytes, bytes]:
    """Return the certificate and private key of a new CA."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _name(f"{name} {secrets.token_hex(4)}")  # unique, so that one file can hold an old and a new CA
    return _sign_and_encode(_certificate_builder(subject, subject, key, days, authority=True), key, key)


def signed(authority: bytes, authority_key: bytes, name: str, hosts: Sequence[str], days: int) -> tuple[bytes, bytes]:
    """Return a certificate and key for a node at `hosts`, or for a client if `hosts` is empty. Raises QueryError."""
    try:
        issuer = x509.load_pem_x509_certificate(authority)
        signer = serialization.load_pem_private_key(authority_key, None)
    except (ValueError, TypeError) as error:
        raise QueryError(f"the certificate authority cannot be read: {error}", "F0000") from error
    if not isinstance(signer, ec.EllipticCurvePrivateKey) or signer.public_key() != issuer.public_key():
        raise QueryError(
            "the certificate authority's key is not the one that `shardforge cert ca` created for it", "F0000"
        )
    key = ec.generate_private_key(ec.SECP256R1())
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
    builder = _certificate_builder(_name(name), issuer.subject, key, days, authority=False)
    builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_host, dict.fromkeys(hosts))), critical=False)
    return _sign_and_encode(builder, key, signer)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:_COMMON_NAME_MAX])])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int, *, authority: bool
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    unused = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement")
    usage = dict.fromkeys((*unused, "encipher_only", "decipher_only"), False)
    usage |= {"digital_signature": True, "key_cert_sign": authority, "crl_sign": authority}
    return (
        x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(authority, 0 if authority else None), critical=True)
        .add_extension(x509.KeyUsage(**usage), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign_and_encode(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey
) -> tuple[bytes, bytes]:
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
    )
    pem = serialization.Encoding.PEM
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return builder.sign(signer, hashes.SHA256()).public_bytes(pem), secret
