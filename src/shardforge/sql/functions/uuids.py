"""Generates random and time-ordered UUIDs, and extracts their version and timestamp.

The random bits come from the operating system, because applications use UUIDs as secrets.

Source: RFC 9562; PostgreSQL 18, section 9.14.
"""

from __future__ import annotations

import secrets
import uuid
from typing import Final

from shardforge import unpatched
from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import timestamptz_pl_interval
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.types.values import Interval

_FRACTIONS: Final = 1 << 12
"""A version 7 UUID divides each millisecond into this many steps."""
_STEP_NS: Final = 1_000_000 // _FRACTIONS + 1
_VARIANT: Final = 0b10
_GREGORIAN_TO_2000_US: Final = 12_219_292_800_000_000 + UNIX_EPOCH_TO_2000_US
"""Microseconds from 1582-10-15, the epoch of version 1 UUIDs, to 2000-01-01."""


@implements("gen_random_uuid", "pg_random_uuid", "uuid_generate_v4")
def gen_random_uuid() -> bytes:
    """A version 4 UUID."""
    return unpatched.uuid4().bytes


def uuid_of_now(context: EvalContext, address: int) -> bytes:
    """A version 1 UUID with this hardware address."""
    ticks = (context.clock_us() + _GREGORIAN_TO_2000_US) * 10 + secrets.randbelow(10)
    time = (ticks & 0xFFFF_FFFF) << 32 | (ticks >> 32 & 0xFFFF) << 16 | ticks >> 48
    return uuid.UUID(int=time << 64 | secrets.randbits(14) << 48 | address, version=1).bytes


@implements("uuidv7", "uuidv7_interval", context=True)
def uuidv7(context: EvalContext, shift: Interval | None = None) -> bytes:
    """Generate a version 7 UUID. A session's UUIDs increase even if the clock stalls or moves backwards."""
    context.uuid_ns = max(context.clock.wall_us() * 1000, context.uuid_ns + _STEP_NS)
    micros, nanos = divmod(context.uuid_ns, 1000)
    if shift is not None:
        if shift.infinity:
            raise QueryError("interval out of range for UUID version 7", "22008")
        micros = timestamptz_pl_interval(context, micros - UNIX_EPOCH_TO_2000_US, shift) + UNIX_EPOCH_TO_2000_US
    millis, rest = divmod(micros * 1000 + nanos, 1_000_000)
    if not 0 <= millis < 1 << 48:
        raise QueryError("timestamp out of range for UUID version 7", "22008")
    time = millis << 16 | 7 << 12 | rest * _FRACTIONS // 1_000_000
    return (time << 64 | _VARIANT << 62 | secrets.randbits(62)).to_bytes(16)


@implements("uuid_extract_version")
def uuid_extract_version(value: bytes) -> int | None:
    """Return the UUID's version, or NULL if its variant has no version."""
    return uuid.UUID(bytes=value).version


@implements("uuid_extract_timestamp")
def uuid_extract_timestamp(value: bytes) -> int | None:
    """Return the timestamp of a version 1 or 7 UUID, or NULL for other versions."""
    parsed = uuid.UUID(bytes=value)
    if parsed.version == 1:
        return parsed.time // 10 - _GREGORIAN_TO_2000_US
    return int.from_bytes(value[:6]) * 1000 - UNIX_EPOCH_TO_2000_US if parsed.version == 7 else None
