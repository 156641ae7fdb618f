"""Converts between Python and PostgreSQL values, using psycopg's adapters with the exceptions that the API documents.

A `str`, `None` or list parameter gets its type from the statement. Intervals, and values that Python's types cannot
represent, are returned as PostgreSQL's text.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, Final, cast

import psycopg
from psycopg import abc, postgres, pq
from psycopg.abc import AdaptContext, Buffer
from psycopg.adapt import AdaptersMap, Dumper, Loader, PyFormat, Transformer
from psycopg.pq.abc import PGresult
from psycopg.types.array import ListDumper
from psycopg.types.json import JsonbDumper
from psycopg.types.string import TextLoader

from shardforge.errors import QueryError

_TYPES: Final = postgres.types
_INTEGER, _BIGINT, _NUMERIC, _BYTEA = (_TYPES[name].oid for name in ("int4", "int8", "numeric", "bytea"))
_UNREADABLE: Final = (psycopg.DataError, ValueError, OverflowError, RecursionError)


class _Integer(Dumper):
    def dump(self, obj: int) -> bytes:
        """Format with %d. psycopg formats large integers with `str`, which a subclass can override."""
        return b"%d" % obj


def _integer_type(value: int) -> int:
    """Return the type that an SQL literal of this value has. psycopg would pick smallint, where arithmetic
    overflows.
    """
    return _INTEGER if -(1 << 31) <= value < 1 << 31 else _BIGINT if -(1 << 63) <= value < 1 << 63 else _NUMERIC


class _Interval(Dumper):
    oid = _TYPES["interval"].oid

    def dump(self, obj: dt.timedelta) -> bytes:
        """Sign every field: with IntervalStyle=sql_standard, a leading minus also applies to unsigned fields."""
        return b"%+d days %+d.%06d seconds" % (obj.days, obj.seconds, obj.microseconds)


class _Hex(Dumper):
    def dump(self, obj: Buffer) -> bytes:
        """Hex-encode a bytea array element ourselves, as libpq's escaping depends on the process's latest
        connection.
        """
        return b"\\x" + obj.hex().encode()


def _or_text(read: Any) -> type[Loader]:
    class OrText(Loader):
        def load(self, data: Buffer) -> Any:
            try:
                return read(data)
            except _UNREADABLE:
                return str(data, "utf-8")

    return OrText


def _context(adapters: AdaptersMap) -> AdaptContext:
    return cast("AdaptContext", SimpleNamespace(adapters=adapters, connection=None))


_FAST: Final = AdaptersMap(postgres.adapters)
_FAST.register_dumper(int, _Integer)
_FAST.register_dumper(dt.timedelta, _Interval)
_FAST.register_dumper(dict, JsonbDumper)
for _kind in (bytes, bytearray, memoryview):
    _FAST.register_dumper(_kind, _Hex)
_FAST.register_loader("interval", TextLoader)
_LENIENT: Final = AdaptersMap(_FAST)
for _name in ("date", "time", "timetz", "timestamp", "json", "jsonb"):
    _LENIENT.register_loader(_name, _or_text(Transformer().get_loader(_TYPES[_name].oid, pq.Format.TEXT).load))
_LENIENT.register_loader("timestamptz", _or_text(lambda data: dt.datetime.fromisoformat(str(data, "ascii"))))


class Values:
    """The value conversions of one connection.

    psycopg's fast C loaders always return UTC, and fail on infinite dates. Slower loaders are therefore used for
    sessions in other time zones, and for results that the fast ones cannot read.
    """

    def __init__(self, *, is_utc: bool) -> None:
        self._lenient = Transformer(_context(_LENIENT))
        self._default = Transformer(_context(_FAST)) if is_utc else self._lenient

    def parameter(self, value: object) -> tuple[Buffer | None, int, int]:
        """A parameter's bytes, type and format. Raises QueryError."""
        try:
            if value is None:
                return None, 0, pq.Format.TEXT
            if isinstance(value, (bytes, bytearray, memoryview)):
                return bytes(value), _BYTEA, pq.Format.BINARY
            if isinstance(value, (list, tuple)):
                return ListDumper(list, self._default).dump(_listed(value)), 0, pq.Format.TEXT
            dumper = self._default.get_dumper(value, PyFormat.TEXT)
            oid = _integer_type(cast("int", value)) if isinstance(dumper, _Integer) else dumper.oid
            return dumper.dump(value), oid, pq.Format.TEXT
        except (psycopg.DataError, ValueError) as error:
            raise QueryError(f"invalid parameter: {error}", "22021") from None
        except psycopg.ProgrammingError, TypeError:
            hint = "Pass it as text, with a cast in the statement: $1::type."
            message = f"this {type(value).__name__} cannot be a parameter"
            raise QueryError(message, "42804", hint=hint) from None

    def rows(self, result: PGresult) -> list[tuple[Any, ...]]:
        """The rows of a result."""
        try:
            return _rows(self._default, result)
        except _UNREADABLE:
            return _rows(self._lenient, result)


def _rows(transformer: abc.Transformer, result: PGresult) -> list[tuple[Any, ...]]:
    transformer.set_pgresult(result)
    try:
        return transformer.load_rows(0, result.ntuples, tuple)
    finally:
        transformer.set_pgresult(None)  # an idle connection should not retain a result


def _listed(items: Sequence[object]) -> list[object]:
    return [_listed(item) if isinstance(item, (list, tuple)) else item for item in items]
