"""The keys that SCRAM-SHA-256 derives from a password, for the server and the client.

Source: RFC 5802, RFC 7677; PostgreSQL 15, src/common/scram-common.c.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import NamedTuple


class Keys(NamedTuple):
    """The keys for one password and salt. A server stores only the hash of the client key."""

    client: bytes
    server: bytes

    @property
    def stored(self) -> bytes:
        """The hash of the client's key."""
        return hashlib.sha256(self.client).digest()


def keys_of(password: str, salt: bytes, iterations: int) -> Keys:
    """Derive the keys. This takes about a millisecond for each 4,096 iterations, without the GIL."""
    salted = hashlib.pbkdf2_hmac("sha256", _prepared(password), salt, iterations)
    return Keys(hmac.digest(salted, b"Client Key", "sha256"), hmac.digest(salted, b"Server Key", "sha256"))


def _prepared(password: str) -> bytes:
    """Apply SASLprep to a password. If SASLprep rejects it, use it unchanged, as libpq and PostgreSQL do."""
    if password.isascii():
        return password.encode()
    from scramp import ScramException  # imported lazily, as most commands do not need it
    from scramp.utils import saslprep

    try:
        return (saslprep(password) or password).encode()
    except ScramException:
        return password.encode()
