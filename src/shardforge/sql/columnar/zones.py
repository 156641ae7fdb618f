"""Translates time zone conversions to DuckDB's SQL, with offsets from ShardForge's rules instead of DuckDB's.

The SQL finds a timestamp's UTC offset without a search, using two embedded lists. `offsets` holds the zone's successive
offsets. Time is divided into buckets of 2**bits seconds (a few weeks), each with at most one offset change, and
`numbers` has one entry per bucket. For Unix second s, ignoring that DuckDB's lists start at 1:

    offset = offsets[(numbers[s >> bits] + s) >> bits]

Each number is chosen so that the sum reaches the next multiple of 2**bits exactly when the offset changes.
"""

from __future__ import annotations

from bisect import bisect_right
from functools import lru_cache
from itertools import pairwise
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.columnar.values import UnfitError
from shardforge.sql.functions.datetime.zone import find_named_zone
from shardforge.sql.types.datetime import timezone as tz
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_USECS, USECS_PER_SECOND

END: Final = 600 << 22
"""The end of the range that the lists cover, as a Unix second in the year 2049.

A query with a later timestamp, or one before 1970, falls back to the row executor.
"""
_STEP: Final = 4 * 86_400
"""Since 1970, no zone has changed its offset twice within this many seconds."""
TEXT_MAX: Final = 60_000
"""The maximum length of the SQL of a timestamp to convert. Nested conversions repeat it four times per level."""
_BUCKET_BITS: Final = (22, 21, 20, 19)

Changes = list[tuple[int, int]]
"""(Unix second, offset from then on) pairs. The first is from before 1970."""


def named_zone(name: object) -> tz.Zone:
    """Resolve the zone of AT TIME ZONE. Raises UnfitError."""
    if not isinstance(name, str):
        raise UnfitError("a time zone that is not constant")
    if not isinstance(tz.abbreviation_offset(name), int | None):
        raise UnfitError("an abbreviation of a time zone whose meaning has changed")
    try:
        return find_named_zone(name)
    except QueryError:
        raise UnfitError("an unknown time zone") from None  # the row executor reports it at the first row


def local_time(zone: tz.Zone, timestamp: str) -> str:
    """Return SQL that converts a UTC timestamp to local time."""
    return _shifted(zone, timestamp, "+", timestamp, of_local=False)


def utc_time(zone: tz.Zone, local: str) -> str:
    """Return SQL that converts local time to UTC.

    A time that a clock change skips uses the offset before the change. A time that occurs twice uses the offset after
    it.
    """
    return _shifted(zone, local, "-", local, of_local=True)


def utc_time_as_at(zone: tz.Zone, local: str, timestamp: str) -> str:
    """Return SQL that converts local time to UTC, using the offset at the UTC timestamp `timestamp`."""
    return _shifted(zone, local, "-", timestamp, of_local=False)


def _shifted(zone: tz.Zone, time: str, sign: str, at: str, *, of_local: bool) -> str:
    if zone.fixed_offset == 0:
        return time
    if zone.fixed_offset is not None:
        return f"in_calendar({time} {sign} to_seconds({zone.fixed_offset}))"
    if len(at) > TEXT_MAX:
        raise UnfitError("time zones that are applied one after the other")
    bits, numbers, offsets = _lists(zone.name, of_local)
    second = f"(epoch_us({at}) // {USECS_PER_SECOND})"
    offset = f"{offsets}[({numbers}[({second} >> {bits}) + 1] + {second}) >> {bits}]"
    outside = f"CASE WHEN epoch_us({at}) NOT BETWEEN 0 AND {END * USECS_PER_SECOND - 1} THEN error('far') ELSE 0 END"
    return f"make_timestamp(epoch_us({time}) {sign} {offset}::BIGINT * {USECS_PER_SECOND} + {outside})"


@lru_cache(maxsize=64)
def _lists(name: str, of_local: bool) -> tuple[int, str, str]:
    """Return log2 of the bucket size, and both lists. DuckDB parses a list in a string quickly, as one constant."""
    changes = _changes(name)
    starts = [second + offset * of_local for second, offset in changes[1:]]
    bits = next((bits for bits in _BUCKET_BITS if all(a >> bits < b >> bits for a, b in pairwise(starts))), None)
    if bits is None:
        raise UnfitError("a time zone that changes often")
    numbers = []
    for start in range(0, END, 1 << bits):
        position = bisect_right(starts, start)
        until = min([start + (1 << bits), *starts[position : position + 1]])
        numbers.append(((position + 2) << bits) - until)  # lists are 1-based, and the sum carries at `until`
    return bits, f"('{numbers}'::BIGINT[])", f"('{[offset for _, offset in changes]}'::INTEGER[])"


@lru_cache(maxsize=64)
def _changes(name: str) -> Changes:
    zone = tz.require_zone(name)

    def offset_at(second: int) -> int:
        return zone.offset_at(second * USECS_PER_SECOND + UNIX_EPOCH_USECS)

    found = [(-2 * _STEP, offset_at(-2 * _STEP))]
    for second in each(range(-_STEP, END + 3 * _STEP, _STEP)):
        before = found[-1][1]
        if offset_at(second) != before:
            low, high = second - _STEP, second
            while high - low > 1:
                middle = (low + high) // 2
                low, high = (middle, high) if offset_at(middle) == before else (low, middle)
            found.append((high, offset_at(high)))
    return found
