"""Seeded values of every type, and session settings, for tests that send values through an interface and back."""

import datetime as dt
import enum
import ipaddress
import math
import struct
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import numpy as np


class Sample(NamedTuple):
    type: str
    """Its type in SQL."""
    sent: Any
    """The value, perhaps as an instance of a subclass."""
    plain: Any
    """The same value in Python's own type."""


SETTINGS = {
    "DateStyle": ["ISO, DMY", "SQL, DMY", "SQL, MDY", "German", "Postgres, YMD"],
    "IntervalStyle": ["postgres", "postgres_verbose", "sql_standard", "iso_8601"],
    "TimeZone": ["UTC", "Asia/Kathmandu", "America/St_Johns", "Europe/Amsterdam", "Pacific/Kiritimati"],
    "bytea_output": ["hex", "escape"],
    "client_encoding": ["UTF8", "LATIN1"],
    "client_min_messages": ["debug1", "error"],
    "extra_float_digits": ["-5", "0", "1", "3"],
    "standard_conforming_strings": ["on", "off"],
}
_WORDS = [
    "NULL",
    "\\N",
    "\\.",
    "$1",
    "%s",
    "--",
    "\\' OR true",
    ":smile:",
    "\r\n",
    *"'\"\\{},; \t\naZ0\u00e4\u20ac\U0001f600",
]
_FLOATS = [0.0, -0.0, 0.1, 5e-324, 1.7976931348623157e308, math.inf, -math.inf, math.nan]


def random_settings(rng):
    """Some of the settings that change how values are read and written."""
    return {name: rng.choice(values) for name, values in SETTINGS.items() if rng.random() < 0.6}


def _integer(bits):
    limit = 1 << bits - 1
    return lambda rng: rng.choice([0, -limit, limit - 1, rng.randrange(-999, 999), rng.randrange(-limit, limit)])


def _float(rng):
    return rng.choice([rng.choice(_FLOATS), rng.uniform(-1e6, 1e6), struct.unpack("d", rng.randbytes(8))[0]])


def _numeric(rng):
    number = Decimal(f"{rng.randrange(-(10 ** rng.randrange(1, 50)), 10**9)}e{rng.randrange(-30, 5)}")
    return rng.choice([number, number, rng.randrange(1 << 63, 1 << 90), Decimal(rng.choice(["NaN", "-Infinity"]))])


def _text(rng):
    return "".join(rng.choices(_WORDS, k=rng.randrange(6)))


def _timestamp(rng):
    year = rng.choice([rng.randrange(2, 9999), rng.randrange(1890, 2040)])
    return dt.datetime.fromisoformat(f"{year:04}-01-01") + dt.timedelta(microseconds=rng.randrange(365 * 86400 * 10**6))


def _zone(rng):
    return dt.timezone(dt.timedelta(minutes=rng.randrange(-12 * 60, 14 * 60, 15)))


def _interval(rng):
    limit = 10 ** rng.choice([7, 12, 17])
    return dt.timedelta(microseconds=rng.randrange(-limit, limit))


def _document(rng, depth=2):
    def member():
        nested = [_document(rng, depth - 1), [_text(rng), None]] if depth else []
        return rng.choice([None, True, rng.randrange(-(10**20), 10**20), rng.randrange(999) / 8, _text(rng), *nested])

    return {_text(rng): member() for _ in range(rng.randrange(4))}


MAKERS = {
    "boolean": lambda rng: rng.random() < 0.5,
    "smallint": _integer(16),
    "integer": _integer(32),
    "bigint": _integer(64),
    "real": lambda rng: rng.randrange(-9999, 9999) / 16,
    "double precision": _float,
    "numeric": _numeric,
    "text": _text,
    "varchar": _text,
    "bytea": lambda rng: rng.choice([b"", b"\\x00", rng.randbytes(rng.randrange(20))]),
    "date": lambda rng: _timestamp(rng).date(),
    "time": lambda rng: _timestamp(rng).time(),
    "timetz": lambda rng: _timestamp(rng).time().replace(tzinfo=_zone(rng)),
    "timestamp": _timestamp,
    "timestamptz": lambda rng: _timestamp(rng).replace(tzinfo=_zone(rng)),
    "interval": _interval,
    "uuid": lambda rng: UUID(int=rng.getrandbits(128)),
    "json": _document,
    "jsonb": _document,
    "inet": lambda rng: ipaddress.ip_address(rng.randbytes(rng.choice([4, 16]))),
}
"""Makes a value, by its type in SQL."""
TYPES = [*MAKERS, *(f"{name}[]" for name in MAKERS)]


def _subclassed(rng, value):
    """An equal value of a subclass of its type. Python has none of bool."""
    kind = type(value)
    if kind is bool:
        return value
    own = type(f"Own{kind.__name__}", (kind,), {"__repr__": lambda _: "own"})
    match value:
        case int():
            return rng.choice([own(value), enum.IntEnum("Number", {"ONE": value}).ONE])
        case float():
            return rng.choice([own, np.float64])(value)
        case str():
            return rng.choice([own(value), np.str_(value), enum.Enum("Word", {"ONE": value}, type=str).ONE])
        case UUID():
            return own(int=value.int)
        case dt.date() | dt.time():
            return own.fromisoformat(value.isoformat())
        case dt.timedelta():
            return own(value.days, value.seconds, value.microseconds)
    return own(value)


def random_sample(rng, type_name):
    """A value of one of `TYPES`. It may be NULL, and so may the elements of an array."""
    if rng.random() < 0.08:
        return Sample(type_name, None, None)
    if not type_name.endswith("[]"):
        plain = MAKERS[type_name](rng)
        return Sample(type_name, _subclassed(rng, plain) if rng.random() < 0.4 else plain, plain)
    items = [random_sample(rng, type_name[:-2]) for _ in range(rng.randrange(5))]
    sent, plain = [item.sent for item in items], [item.plain for item in items]
    return Sample(type_name, _subclassed(rng, sent) if rng.random() < 0.3 else sent, plain)


def is_same(found, plain):
    """Equality under which NaN equals itself, and the two zeros of a float differ."""
    if isinstance(plain, list):
        return isinstance(found, list) and len(found) == len(plain) and all(map(is_same, found, plain))
    if isinstance(plain, float):
        return repr(found) == repr(plain)
    return found == plain or (isinstance(plain, Decimal) and plain.is_nan() and str(found) == "NaN")
