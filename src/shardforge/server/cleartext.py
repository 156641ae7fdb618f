"""Restricts cleartext passwords, as in Basic credentials and the console's form, to TLS or loopback."""

from __future__ import annotations

from shardforge.config.values import is_loopback
from shardforge.errors import NetworkError
from shardforge.server.authentication import Attempt, Logins


def check_private(logins: Logins, attempt: Attempt, hint: str) -> None:
    """Refuse a password that crossed a network unencrypted, before it is checked. Raises NetworkError 28000."""
    if not attempt.origin.tls and not is_loopback(attempt.origin.host):
        error = NetworkError("a password is accepted only over TLS or loopback", "28000", hint=hint)
        logins.refused(error, attempt)
        raise error
