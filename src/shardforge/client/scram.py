"""The client side of SCRAM-SHA-256 (RFC 5802).

We implement it ourselves because scramp rejects some passwords that PostgreSQL accepts.
"""

from __future__ import annotations

import hmac
import re
import secrets
from base64 import b64decode, b64encode
from typing import Final

from shardforge.encoding.scram import keys_of
from shardforge.errors import NetworkError

ITERATIONS_MIN: Final = 4096
"""With fewer iterations, a rogue server could obtain a proof that is cheap to brute-force."""
ITERATIONS_MAX: Final = 10_000_000
_HEADER: Final = b"n,,"
_CHALLENGE: Final = re.compile(
    rb"r=([\x21-\x2b\x2d-\x7e]+),s=((?:[A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}(?:==|[A-Za-z0-9+/][A-Za-z0-9+/=])),i=(\d{1,10})"
)


class Exchange:
    """One SCRAM exchange. As in libpq, its messages omit the user name."""

    def __init__(self, password: str) -> None:
        self._password = password
        self._nonce = secrets.token_urlsafe(18).encode()
        self._server_final: bytes | None = None
        self.first = _HEADER + b"n=,r=" + self._nonce

    def final(self, challenge: bytes) -> bytes:
        """Return the client proof for the server's first message. This can block. Raises NetworkError 28000."""
        match = _CHALLENGE.fullmatch(challenge)
        if match is None or not match[1].startswith(self._nonce):
            raise _unproven("Its SCRAM challenge is invalid.")
        if not ITERATIONS_MIN <= (iterations := int(match[3])) <= ITERATIONS_MAX:
            raise NetworkError(
                f"the server asks for {iterations} SCRAM iterations, not {ITERATIONS_MIN} to {ITERATIONS_MAX}",
                "28000",
                hint="Check the address, or set the role's password again.",
            )
        keys = keys_of(self._password, b64decode(match[2]), iterations)
        without_proof = b"c=" + b64encode(_HEADER) + b",r=" + match[1]
        messages = b",".join((self.first.removeprefix(_HEADER), challenge, without_proof))
        self._server_final = b"v=" + b64encode(hmac.digest(keys.server, messages, "sha256"))
        signature = hmac.digest(keys.stored, messages, "sha256")
        return without_proof + b",p=" + b64encode(bytes(a ^ b for a, b in zip(keys.client, signature, strict=True)))

    def verify(self, server_final: bytes) -> None:
        """Raise NetworkError 28000 unless the server's signature proves that it has the password's verifier."""
        if self._server_final is None or not hmac.compare_digest(server_final, self._server_final):
            raise _unproven("Its SCRAM signature is wrong or missing.")


def _unproven(detail: str) -> NetworkError:
    return NetworkError(
        "the server has not proved that it knows the password", "28000", detail=detail, hint="Check the address."
    )
