"""Time zones: resolves names, POSIX specifications and abbreviations, and computes their UTC offsets.

Offsets are in seconds EAST of UTC. The rules come from the bundled `tzdata` package instead of the host's files, so
that all nodes of a cluster return the same results. For years that `datetime` cannot represent, zones are extended as
in PostgreSQL: local mean time applies before the first known transition, and the rules repeat in a 400-year cycle after
the last.

Source: PostgreSQL 15 appendix B.4 and B.5; RFC 8536 (TZif).
"""

from __future__ import annotations

import datetime
import functools
import io
import re
import struct
import zoneinfo
from collections.abc import Iterator
from typing import NamedTuple, Protocol

from shardforge.bundled import package_folder
from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError
from shardforge.sql.types.datetime.calendar import USECS_PER_DAY, days_of
from shardforge.sql.types.datetime.timezone_abbreviations import DYNAMIC, FIXED

_EPOCH = datetime.datetime(2000, 1, 1)  # noqa: DTZ001 (values are local or UTC by context)
_MICROSECOND = datetime.timedelta(microseconds=1)
_FIRST = days_of(2, 1, 1) * USECS_PER_DAY
_LAST = days_of(9999, 1, 1) * USECS_PER_DAY
_CYCLE = 146_097 * USECS_PER_DAY
_CYCLE_START = days_of(2400, 1, 1) * USECS_PER_DAY
_UNIX_SHIFT = 946_684_800
_NAME_MAX = 1000
"""Longer names are rejected. PostgreSQL reads 255 characters of a zone's name."""
_MAX_POSIX_HOURS = 167


class Zone(Protocol):
    """The time zone interface that the types use. `micros` count from 2000-01-01."""

    name: str
    fixed_offset: int | None
    """The offset in seconds east, if the zone has only one."""

    def offset_at(self, micros: int) -> int:
        """The offset in seconds east of UTC at a UTC timestamp."""

    def offset_of_local(self, micros: int) -> int:
        """The offset at a local time: the one before the transition in a gap, and the one after it if ambiguous."""

    def abbreviation_at(self, micros: int) -> str:
        """The abbreviation in use at a UTC timestamp."""


class FixedZone:
    """A zone with a single offset."""

    def __init__(self, name: str, offset: int, abbreviation: str) -> None:
        self.name = name
        self.fixed_offset: int | None = offset
        self._offset = offset
        self._abbreviation = abbreviation

    def offset_at(self, micros: int) -> int:
        """The offset."""
        return self._offset

    def offset_of_local(self, micros: int) -> int:
        """The offset."""
        return self._offset

    def abbreviation_at(self, micros: int) -> str:
        """The abbreviation."""
        return self._abbreviation


class NamedZone:
    """A zone with transition rules."""

    def __init__(self, name: str, rules: zoneinfo.ZoneInfo) -> None:
        self.name = name
        self._rules = rules
        self._epoch = _EPOCH.replace(tzinfo=rules)
        fixed = rules.utcoffset(None)
        self.fixed_offset: int | None = None if fixed is None else _seconds(fixed)

    def offset_at(self, micros: int) -> int:
        """The offset in seconds east of UTC at a UTC timestamp."""
        when = _datetime(micros, self._epoch)
        return _seconds(self._rules.utcoffset(self._rules.fromutc(when)))

    def offset_of_local(self, micros: int) -> int:
        """The offset at a local time: the one before the transition in a gap, and the one after it if ambiguous."""
        when = _datetime(micros)
        first = _seconds(self._rules.utcoffset(when))
        second = _seconds(self._rules.utcoffset(when.replace(fold=1)))
        return min(first, second)

    def abbreviation_at(self, micros: int) -> str:
        """The abbreviation in use at a UTC timestamp."""
        when = _datetime(micros, self._epoch)
        return self._rules.fromutc(when).tzname() or ""

    def saves_daylight_at(self, micros: int) -> bool:
        """Whether daylight saving time is in effect at a UTC timestamp."""
        return bool(self._rules.fromutc(_datetime(micros, self._epoch)).dst())


def _seconds(offset: datetime.timedelta | None) -> int:
    assert offset is not None, "a zone with rules always knows its offset"
    return offset.days * 86400 + offset.seconds


def _datetime(micros: int, epoch: datetime.datetime = _EPOCH) -> datetime.datetime:
    if micros < _FIRST:
        micros = _FIRST
    elif micros >= _LAST:
        micros = (micros - _CYCLE_START) % _CYCLE + _CYCLE_START
    return epoch + _MICROSECOND * micros


@functools.lru_cache(maxsize=1)
def zone_names() -> dict[str, str]:
    """Map the lower-case form of every name in the tz database to its canonical spelling."""
    text = package_folder("tzdata").joinpath("zones").read_text("ascii")
    return {name.lower(): name for name in text.split()}


def _zone_file(name: str) -> bytes:
    return package_folder("tzdata").joinpath("zoneinfo", *name.split("/")).read_bytes()


@functools.lru_cache(maxsize=1024)
def find_zone(name: str) -> Zone | None:
    """Resolve a full zone name (in any case) or a POSIX specification such as `EST5EDT`. None if it is neither."""
    if len(name) > _NAME_MAX:
        return None
    if name.upper() in ("UTC", "GMT"):
        return FixedZone(name.upper(), 0, name.upper())
    known = zone_names().get(ascii_lower(name))
    if known is not None:
        return NamedZone(known, zoneinfo.ZoneInfo.from_file(io.BytesIO(_zone_file(known)), known))
    return _posix_zone(name.upper())


_POSIX = re.compile(r"(<[^>]*>|[^\d,+\-<>]*)([+-]?\d{1,3})(?::(\d{1,2}))?(?::(\d{1,2}))?(.*)", re.DOTALL | re.ASCII)


def _posix_zone(spec: str) -> Zone | None:
    match = _POSIX.fullmatch(spec)
    if match is None:
        return None
    abbreviation, hours, minutes, seconds, rest = match.groups()
    west = abs(int(hours)) * 3600 + int(minutes or 0) * 60 + int(seconds or 0)
    if abs(int(hours)) > _MAX_POSIX_HOURS or int(minutes or 0) > 59 or int(seconds or 0) > 59:
        return None
    if hours.startswith("-"):
        west = -west
    if not rest:
        return FixedZone(spec, -west, abbreviation.strip("<>"))
    footer = spec if "," in rest else spec + ",M3.2.0,M11.1.0"
    try:
        rules = zoneinfo.ZoneInfo.from_file(io.BytesIO(_footer_only(-west, footer)), spec)
    except ValueError, UnicodeEncodeError:
        return None
    return NamedZone(spec, rules)


def _footer_only(offset: int, footer: str) -> bytes:
    """A TZif file without transitions whose rules are all in its POSIX footer."""
    body = struct.pack(">lbb", offset, 0, 0) + b"STD\0"
    header = b"TZif2" + bytes(15) + struct.pack(">6l", 0, 0, 0, 0, 1, 4)
    return header + body + header + body + b"\n" + footer.encode("ascii") + b"\n"


_NUMBER = re.compile(r"\s*[+-]?(\d++\.?\d*+|\.\d++)(e[+-]?\d+)?", re.IGNORECASE | re.ASCII)


@functools.lru_cache(maxsize=256)
def session_zone(setting: str) -> Zone:
    """Resolve a TimeZone setting. A bare number means hours EAST, unlike in a POSIX specification."""
    name = timezone_setting(setting)
    zone = find_zone(name)
    assert zone is not None, "timezone_setting returns only names that exist"
    return zone


def timezone_setting(value: str) -> str:
    """Canonicalize a TimeZone value, as SHOW TimeZone reports it after SET.

    A name in any case gets its tz database spelling, and a bare number means hours east. Raises: 22023 if there is no
    such zone.
    """
    if _NUMBER.fullmatch(value):
        seconds = float(value) * 3600
        if abs(seconds) >= (_MAX_POSIX_HOURS + 1) * 3600:
            raise _invalid(value, "UTC timezone offset is out of range.")
        return fixed_zone_name(int(seconds))
    zone = find_zone(value)
    if zone is None:
        raise _invalid(value)
    return zone.name


def interval_zone_name(text: str, months: int, days: int, micros: int) -> str:
    """Return the setting for SET TIME ZONE INTERVAL, whose interval is an offset east. `text` is for errors."""
    if months:
        raise _invalid(text, "Cannot specify months in time zone interval.")
    if days:
        raise _invalid(text, "Cannot specify days in time zone interval.")
    seconds = abs(micros) // 1_000_000
    if seconds >= (_MAX_POSIX_HOURS + 1) * 3600:
        raise _invalid(text, "UTC timezone offset is out of range.")
    return fixed_zone_name(seconds if micros >= 0 else -seconds)


def _invalid(value: str, detail: str = "") -> QueryError:
    return QueryError(f'invalid value for parameter "TimeZone": "{value}"', "22023", detail=detail)


def fixed_zone_name(east: int) -> str:
    """PostgreSQL's POSIX specification for a numeric TimeZone, as `<+02:30>-02:30`."""
    hours, rest = divmod(abs(east), 3600)
    text = f"{hours:02d}"
    if rest:
        text += f":{rest // 60:02d}"
        if rest % 60:
            text += f":{rest % 60:02d}"
    return f"<+{text}>-{text}" if east >= 0 else f"<-{text}>+{text}"


def require_zone(name: str) -> Zone:
    """Resolve a full zone name or POSIX specification. Raises: 22023 with PostgreSQL's message if it is unknown."""
    zone = find_zone(name)
    if zone is None:
        raise QueryError(f'time zone "{name}" not recognized', "22023")
    return zone


def abbreviation_offset(abbreviation: str) -> int | Zone | None:
    """Resolve an abbreviation: seconds east if it is fixed, its zone if it varies over time, None if unknown."""
    if len(abbreviation) > _NAME_MAX:
        return None
    fixed = FIXED.get(ascii_lower(abbreviation))
    if fixed is not None:
        return fixed[0]
    zone = DYNAMIC.get(ascii_lower(abbreviation))
    return None if zone is None else require_zone(zone)


def dynamic_offset_of_local(abbreviation: str, zone: Zone, local: int) -> int:
    """Return the offset of a time-varying abbreviation at a local time.

    This is the abbreviation's most recent meaning in the zone at that time, or else its first meaning. If the zone
    never used it, the zone's own offset is returned.
    """
    plain = zone.offset_of_local(local)
    found = abbreviation_offset_at(abbreviation, zone, local - plain * 1_000_000)
    return plain if found is None else found


def abbreviation_offset_at(abbreviation: str, zone: Zone, micros: int) -> int | None:
    """Return the offset that `abbreviation` last had in `zone` at a UTC timestamp, or else its first offset."""
    found = _transition_at(abbreviation, zone, micros)
    return None if found is None else found.offset


def abbreviations_at(micros: int) -> Iterator[tuple[str, int, bool]]:
    """Yield (abbreviation, seconds east, is DST) for every abbreviation at a UTC timestamp, alphabetically."""
    for abbreviation in sorted(FIXED.keys() | DYNAMIC.keys()):
        if abbreviation in FIXED:
            yield abbreviation.upper(), *FIXED[abbreviation]
            continue
        zone = require_zone(DYNAMIC[abbreviation])
        found = _transition_at(abbreviation, zone, micros)
        if found is not None:
            yield found.abbreviation, found.offset, found.is_dst
        else:
            is_dst = isinstance(zone, NamedZone) and zone.saves_daylight_at(micros)
            yield abbreviation.upper(), zone.offset_at(micros), is_dst


class _Transition(NamedTuple):
    """A change of a zone's offset."""

    start: int
    """The time of the transition, in seconds since the Unix epoch."""
    offset: int
    is_dst: bool
    abbreviation: str


def _transition_at(abbreviation: str, zone: Zone, micros: int) -> _Transition | None:
    wanted = abbreviation.upper()
    uses = [transition for transition in _history(zone.name) if transition.abbreviation == wanted]
    if not uses:
        return None
    unix_seconds = micros // 1_000_000 + _UNIX_SHIFT
    return next((use for use in reversed(uses) if use.start <= unix_seconds), uses[0])


@functools.lru_cache(maxsize=64)
def _history(name: str) -> tuple[_Transition, ...]:
    """Every stored transition of a named zone."""
    data = _zone_file(name)
    isut, isstd, leap, times, types, chars = struct.unpack_from(">6l", data, 20)
    at = 44 + times * 5 + types * 6 + chars + leap * 8 + isstd + isut
    isut, isstd, leap, times, types, chars = struct.unpack_from(">6l", data, at + 20)
    at += 44
    starts = struct.unpack_from(f">{times}q", data, at)
    type_indexes = data[at + times * 8 : at + times * 9]
    at += times * 9
    names = data[at + types * 6 : at + types * 6 + chars]
    kinds = [struct.unpack_from(">lbB", data, at + 6 * i) for i in range(types)]

    def transition(start: int, kind: int) -> _Transition:
        offset, is_dst, label = kinds[kind]
        return _Transition(start, offset, bool(is_dst), names[label : names.index(b"\0", label)].decode("ascii"))

    return (transition(-(2**62), 0), *map(transition, starts, type_indexes))
