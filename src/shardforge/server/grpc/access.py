"""Parses the credentials in the metadata of a gRPC call."""

from __future__ import annotations

import base64
from collections.abc import Iterable
from typing import NamedTuple

from shardforge.config.private_secrets import split_user
from shardforge.errors import NetworkError
from shardforge.server.authentication import SUPERUSER

AUTHORIZATION = "authorization"


class Credentials(NamedTuple):
    """The identity that a call claims."""

    user: str
    password: str | None
    signature: str | None = None
    """The signature of a token, which replaces the password."""


def token_of(user: str, signature: str) -> str:
    """Encode a token in the form that `credentials_in` parses."""
    return base64.b64encode(f"{user}:{signature}".encode()).decode()


def credentials_in(metadata: Iterable[tuple[str, str | bytes]]) -> Credentials:
    """Parse the credentials in a call's metadata. Raises NetworkError 28000."""
    given = [value for name, value in metadata if name == AUTHORIZATION]
    if not given:
        return Credentials(SUPERUSER, None)
    scheme, _, encoded = str(given[-1]).partition(" ")
    if scheme.lower() not in ("basic", "bearer"):
        raise _malformed(f'the scheme "{scheme[:20]}" is not known')
    try:
        text = base64.b64decode(encoded.strip(), validate=True).decode()
    except ValueError:
        raise _malformed("it is not base64-encoded text") from None
    if scheme.lower() == "bearer":
        user, _, signature = text.rpartition(":")
        found = Credentials(user, None, signature)
    else:
        name, colon, password = text.partition(":")
        user, in_name = split_user(name)
        found = Credentials(user, password if colon else in_name)
    if not user:
        raise _malformed("it names no user")
    return found


def _malformed(detail: str) -> NetworkError:
    return NetworkError(
        "invalid authorization metadata",
        "28000",
        detail=detail.capitalize() + ".",
        hint="Give it as: Bearer <token of LogIn>, or Basic <base64 of user:password>.",
    )
