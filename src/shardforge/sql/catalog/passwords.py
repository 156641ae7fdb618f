"""Stores and checks role passwords, which are saved only as SCRAM-SHA-256 secrets in PostgreSQL's text format.

A password expires at its role's VALID UNTIL time.

Source: RFC 5802, RFC 7677; PostgreSQL 15, src/common/scram-common.c and src/backend/libpq/crypt.c.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from functools import lru_cache
from typing import Final, NamedTuple

from shardforge.encoding.scram import keys_of
from shardforge.errors import QueryError
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.types.registry import TIMESTAMPTZ, input_function, output_function
from shardforge.txn.coordinator import Coordinator, Isolation, LockStrength, WaitPolicy

ITERATIONS: Final = 4096
SALT_BYTES: Final = 16
KEY_BYTES: Final = 32
_CHECKED_ITERATIONS_MAX: Final = 100_000
"""`is_empty` does not test a secret with more iterations than this, because hashing would block the event loop."""

_SECRET = re.compile(r"SCRAM-SHA-256\$([1-9][0-9]{0,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)")


class Verifier(NamedTuple):
    """The parts of a role's SCRAM secret."""

    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes


def parse_verifier(text: str) -> Verifier | None:
    """Parse "SCRAM-SHA-256$iterations:salt$stored:server". Returns None if the text is not a valid secret."""
    match = _SECRET.fullmatch(text)
    if match is None:
        return None
    try:
        salt, stored, server = (b64decode(part, validate=True) for part in match.group(2, 3, 4))
    except ValueError:
        return None
    if not salt or len(stored) != hashlib.sha256().digest_size or len(server) != len(stored):
        return None
    return Verifier(int(match[1]), salt, stored, server)


def derive(password: str, salt: bytes, iterations: int) -> Verifier:
    """Derive the SCRAM secret of a password."""
    keys = keys_of(password, salt, iterations)
    return Verifier(iterations, salt, keys.stored, keys.server)


def is_empty(password: str) -> bool:
    """Whether a password is empty. It may be given in plain text or as a SCRAM secret."""
    given = parse_verifier(password)
    if given is None or given.iterations > _CHECKED_ITERATIONS_MAX:
        return not password
    return derive("", given.salt, given.iterations) == given


def secret_of(password: str) -> str:
    """The text to store for a password. A password that is already a SCRAM secret is stored unchanged."""
    if parse_verifier(password) is not None:
        return password
    iterations, *parts = derive(password, secrets.token_bytes(SALT_BYTES), ITERATIONS)
    salt, stored, server = (b64encode(part).decode() for part in parts)
    return f"SCRAM-SHA-256${iterations}:{salt}${stored}:{server}"


# ---- password expiry -----------------------------------------------------------------------------------


@lru_cache(maxsize=256)
def _parse_timestamp(text: str) -> int | None:
    try:
        value: int = input_function(TIMESTAMPTZ.oid, STORED_TEXT)(text)
    except QueryError:  # stored by a release that did not validate it
        return None
    return value


def utc_text(timestamp: int) -> str:
    """Format a timestamp, in microseconds since 2000, as it is stored."""
    return output_function(TIMESTAMPTZ.oid, STORED_TEXT)(timestamp)


def valid_until(role: Role) -> int | None:
    """The expiry of a role's password, in microseconds since 2000, or None if it never expires."""
    return None if role.valid_until is None else _parse_timestamp(role.valid_until)


def usable_verifier(role: Role | None, wall_us: int) -> Verifier | None:
    """A role's verifier at `wall_us` (microseconds since 1970), or None if it has no valid password."""
    if role is None or role.verifier is None:
        return None
    end = valid_until(role)
    return None if end is not None and end < wall_us - UNIX_EPOCH_TO_2000_US else parse_verifier(role.verifier)


# ---- values derived from the cluster's login key -------------------------------------------------------


def mock_verifier(user: str, key: bytes) -> Verifier:
    """A mock verifier for an unknown user or a role without a password, so that login does not reveal which exist.

    Its salt is derived from the name and the cluster's secret `key`, so it is the same on every attempt, like a real
    salt.
    """
    return Verifier(ITERATIONS, hmac.digest(key, user.encode(), "sha256")[:SALT_BYTES], b"", b"")


async def login_key(coordinator: Coordinator, *, writes: bool) -> bytes:
    """Return the cluster's secret key for `mock_verifier`, creating it on first use.

    If no key is stored and `writes` is false (the node is read-only), returns a random key without storing it.
    """
    known = await coordinator.read_latest(codec.LOGIN_KEY)
    if known is not None or not writes:
        return known or secrets.token_bytes(KEY_BYTES)
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        [held] = await transaction.lock([codec.LOGIN_KEY], LockStrength.UPDATE, WaitPolicy.BLOCK)
        key = held.value or secrets.token_bytes(KEY_BYTES)  # a concurrent login may have created it
        if held.value is None:
            transaction.put(codec.LOGIN_KEY, key)
    except BaseException:
        await transaction.rollback()
        raise
    await transaction.commit()
    return key


async def system_identifier(coordinator: Coordinator, *, writes: bool) -> int:
    """A number that identifies the cluster and is the same on all its nodes. It does not reveal the login key."""
    key = await login_key(coordinator, writes=writes)
    return int.from_bytes(hashlib.sha256(b"system" + key).digest()[:8]) >> 1
