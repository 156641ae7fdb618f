"""The credentials in the metadata of a call."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable
from typing import NamedTuple

from shardforge.errors import NetworkError
from shardforge.server.authentication import SUPERUSER

AUTHORIZATION = "authorization"


class Credentials(NamedTuple):
    """The identity that a call claims."""

    user: str
    password: str | None


def credentials_in(metadata: Iterable[tuple[str, str | bytes]]) -> Credentials:
    """The user that a call's metadata names. Raises NetworkError 28000."""
    given = [value for name, value in metadata if name == AUTHORIZATION]
    if not given:
        return Credentials(SUPERUSER, None)
    scheme, _, encoded = str(given[-1]).partition(" ")
    if scheme.lower() != "basic":
        raise _malformed(f'the scheme "{scheme[:20]}" is not known')
    try:
        user, colon, password = base64.b64decode(encoded.strip(), validate=True).decode().partition(":")
    except (binascii.Error, UnicodeDecodeError):
        raise _malformed("it is not base64 of user:password") from None
    if not user:
        raise _malformed("it names no user")
    return Credentials(user, password if colon else None)


def _malformed(detail: str) -> NetworkError:
    return NetworkError(
        "invalid authorization metadata",
        "28000",
        detail=detail.capitalize() + ".",
        hint="Give it as: Basic <base64 of user:password>.",
    )
