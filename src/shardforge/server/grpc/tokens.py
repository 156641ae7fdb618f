"""Signs the values that a client sends back on the same connection: a login's nonce, and the resulting token.

The node stores no state for them. Each connection has a random key, so a value that was captured on the network is
useless on any other connection.
"""

from __future__ import annotations

import hmac
import secrets
from typing import Final

import msgspec

from shardforge.errors import NetworkError
from shardforge.ports import Clock

_EXPIRY_DIGITS: Final = 16


class ExpiredError(NetworkError):
    """A token or nonce is invalid or has expired. The call had no effect, and the client may log in again."""

    def __init__(self) -> None:
        super().__init__(
            "the login has expired",
            "28000",
            hint="Log in again. A proxy must pass all calls of a client's connection through one connection.",
        )


class Signer:
    """Signs and verifies values for one connection."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._key = secrets.token_bytes(32)

    def sign(self, subject: object, seconds: float) -> str:
        """Return a hexadecimal signature of `subject` that is valid for `seconds`."""
        expiry = f"{self._clock.monotonic_ns() + int(seconds * 1e9):0{_EXPIRY_DIGITS}x}"
        return self._signature(subject, expiry)

    def check(self, subject: object, signature: str) -> None:
        """Raise ExpiredError unless `sign` produced the signature for this subject and it has not expired."""
        expiry = signature[:_EXPIRY_DIGITS]
        is_ours = hmac.compare_digest(signature.encode(), self._signature(subject, expiry).encode())
        if not is_ours or int(expiry, 16) <= self._clock.monotonic_ns():
            raise ExpiredError

    def _signature(self, subject: object, expiry: str) -> str:
        return expiry + hmac.digest(self._key, msgspec.msgpack.encode((expiry, subject)), "sha256").hex()
