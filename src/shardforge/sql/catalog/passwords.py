"""Roles' passwords: kept only as SCRAM-SHA-256 secrets in PostgreSQL's text form, and valid until a role's date.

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
"""A secret of more iterations is not tried against the empty password, for nothing else runs meanwhile."""

_SECRET = re.compile(r"SCRAM-SHA-256\$([1-9][0-9]{0,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)")


class Verifier(NamedTuple):
    """The parts of a role's SCRAM secret."""

    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes


def parse_verifier(text: str) -> Verifier | None:
    """The parts of "SCRAM-SHA-256$iterations:salt$stored:server"; None for a text that is no such secret."""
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
    """The secret of a password."""
    keys = keys_of(password, salt, iterations)
    return Verifier(iterations, salt, keys.stored, keys.server)


def is_empty(password: str) -> bool:
    """Whether a password is the empty one, given as it is or as its secret."""
    given = parse_verifier(password)
    if given is None or given.iterations > _CHECKED_ITERATIONS_MAX:
        return not password
    return derive("", given.salt, given.iterations) == given


def secret_of(password: str) -> str:
    """The text to keep for a password; a password that already is such a text is kept."""
    if parse_verifier(password) is not None:
        return password
    iterations, *parts = derive(password, secrets.token_bytes(SALT_BYTES), ITERATIONS)
    salt, stored, server = (b64encode(part).decode() for part in parts)
    return f"SCRAM-SHA-256${iterations}:{salt}${stored}:{server}"


# ---- how long a password is valid ----------------------------------------------------------------------


@lru_cache(maxsize=256)
def _moment(text: str) -> int | None:
    try:
        value: int = input_function(TIMESTAMPTZ.oid, STORED_TEXT)(text)
    except QueryError:  # kept by a version that did not look at it
        return None
    return value


def utc_text(moment: int) -> str:
    """A moment, in microseconds since 2000, as it is kept."""
    return output_function(TIMESTAMPTZ.oid, STORED_TEXT)(moment)


def valid_until(role: Role) -> int | None:
    """The expiry of a role's password, in microseconds since 2000; None for never."""
    return None if role.valid_until is None else _moment(role.valid_until)


def usable_verifier(role: Role | None, wall_us: int) -> Verifier | None:
    """The verifier of a role at `wall_us`, in microseconds since 1970; None when no password is valid."""
    if role is None or role.verifier is None:
        return None
    end = valid_until(role)
    return None if end is not None and end < wall_us - UNIX_EPOCH_TO_2000_US else parse_verifier(role.verifier)


# ---- what rests on the cluster's key -------------------------------------------------------------------


def unknown_verifier(user: str, key: bytes) -> Verifier:
    """A mock verifier for a name without a password. Its salt is stable, as a real one's is."""
    return Verifier(ITERATIONS, hmac.digest(key, user.encode(), "sha256")[:SALT_BYTES], b"", b"")


async def login_key(coordinator: Coordinator, *, writes: bool) -> bytes:
    """The key for `unknown_verifier`: made when it is first needed, unless this node only reads."""
    known = await coordinator.read_latest(codec.LOGIN_KEY)
    if known is not None or not writes:
        return known or secrets.token_bytes(KEY_BYTES)
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        [held] = await transaction.lock([codec.LOGIN_KEY], LockStrength.UPDATE, WaitPolicy.BLOCK)
        key = held.value or secrets.token_bytes(KEY_BYTES)  # another login may have made it meanwhile
        if held.value is None:
            transaction.put(codec.LOGIN_KEY, key)
    except BaseException:
        await transaction.rollback()
        raise
    await transaction.commit()
    return key


async def system_identifier(coordinator: Coordinator, *, writes: bool) -> int:
    """A number that all nodes of a cluster share, and no other cluster. It tells nothing of the key that it is from."""
    key = await login_key(coordinator, writes=writes)
    return int.from_bytes(hashlib.sha256(b"system" + key).digest()[:8]) >> 1
