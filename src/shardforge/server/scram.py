"""Implements the server side of SCRAM-SHA-256 authentication (RFC 5802, PostgreSQL chapter 55.3).

Over TLS, the exchange can be bound to the server's certificate (SCRAM-SHA-256-PLUS), which prevents a man in the
middle. The scramp library is not used because it rejects the empty user name that libpq sends (the start-up packet has
the real one). Verifiers use PostgreSQL's text format.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Final

from shardforge.errors import NetworkError
from shardforge.server.authentication import failed
from shardforge.sql.catalog.passwords import Verifier

MECHANISM: Final = "SCRAM-SHA-256"
MECHANISM_PLUS: Final = "SCRAM-SHA-256-PLUS"
BINDING_TYPE: Final = "tls-server-end-point"

_FIRST = re.compile(r"([ny]|p=[A-Za-z0-9.-]+),(?:a=[^,]*)?,(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+)(?:,.*)?)")
_FINAL = re.compile(r"(c=([A-Za-z0-9+/=]+),r=([\x21-\x2b\x2d-\x7e]+)(?:,[^p][^,]*)*),p=([A-Za-z0-9+/=]+)")


def _hmac(key: bytes, message: str) -> bytes:
    return hmac.digest(key, message.encode(), "sha256")


class ScramExchange:
    """The server side of one exchange.

    `verifiers` are those of the passwords that the role accepts, and share a salt. An unknown role, or a role without a
    password, has none. The exchange then uses the salt of the mock verifier `unknown` and fails only at the end, so
    that the client cannot distinguish this from a wrong password.

    `binding` is the channel binding data. If it is empty, only the mechanism without channel binding is offered.
    """

    def __init__(self, user: str, verifiers: Sequence[Verifier], unknown: Verifier, binding: bytes = b"") -> None:
        self._user = user
        self._has_verifier = bool(verifiers)
        self._verifiers = verifiers or (unknown,)
        self._binding = binding
        self._uses_binding = False
        self._expected_binding = b""
        """The bytes that the client's final message must repeat: its first header, and any channel binding data."""
        self._nonce = ""
        self._messages = ""

    @property
    def mechanisms(self) -> list[str]:
        """The offered mechanisms, best first."""
        return [MECHANISM_PLUS, MECHANISM] if self._binding else [MECHANISM]

    def choose(self, mechanism: str) -> None:
        """Accept the client's choice of mechanism. Raises NetworkError 08P01."""
        if mechanism not in self.mechanisms:
            raise NetworkError("client selected an invalid SASL authentication mechanism", "08P01")
        self._uses_binding = mechanism == MECHANISM_PLUS

    def first(self, data: bytes, nonce: str = "") -> bytes:
        """Return the response to the client's first message. `nonce` overrides the random one. Raises NetworkError."""
        match = _FIRST.fullmatch(_text(data))
        if match is None:
            raise _malformed()
        self._check_binding(match[1])
        header = match[0][: match.start(2)].encode()
        self._expected_binding = header + self._binding if self._uses_binding else header
        self._nonce = match[3] + (nonce or secrets.token_urlsafe(18))
        verifier = self._verifiers[0]
        response = f"r={self._nonce},s={b64encode(verifier.salt).decode()},i={verifier.iterations}"
        self._messages = f"{match[2]},{response}"
        return response.encode()

    def _check_binding(self, flag: str) -> None:
        """Check that the client's channel binding flag matches the mechanism, and that there was no downgrade."""
        kind = flag.removeprefix("p=")
        if (kind != flag) != self._uses_binding:
            raise _malformed()
        if self._uses_binding and kind != BINDING_TYPE:
            raise NetworkError(f'unsupported SCRAM channel-binding type "{kind}"', "08P01")
        if flag == "y" and self._binding:
            raise NetworkError(
                "SCRAM channel binding negotiation error",
                "28000",
                detail="The client supports SCRAM channel binding but thinks the server does not.  "
                "However, this server does support channel binding.",
            )

    def final(self, data: bytes) -> bytes:
        """Verify the client's proof and return the response. Raises NetworkError, with 28P01 for a wrong proof."""
        match = _FINAL.fullmatch(_text(data))
        if match is None:
            raise _malformed()
        messages = f"{self._messages},{match[1]}"
        try:
            bound, proof = b64decode(match[2]), b64decode(match[4])
        except ValueError:
            raise _malformed() from None
        if self._uses_binding and bound != self._expected_binding:
            raise NetworkError("SCRAM channel binding check failed", "28000")
        matching = [verifier for verifier in self._verifiers if _proves(proof, verifier, messages)]
        is_consistent = bound == self._expected_binding and match[3] == self._nonce
        if not (matching and is_consistent and self._has_verifier):
            raise failed(self._user)
        return b"v=" + b64encode(_hmac(matching[0].server_key, messages))


def _proves(proof: bytes, verifier: Verifier, messages: str) -> bool:
    key = bytes(a ^ b for a, b in zip(proof, _hmac(verifier.stored_key, messages), strict=False))
    return hmac.compare_digest(hashlib.sha256(key).digest(), verifier.stored_key)


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _malformed() from None


def _malformed() -> NetworkError:
    return NetworkError("malformed SCRAM message", "08P01")
