"""Defines `Value`: an expression in DuckDB's SQL, together with the numeric scale that PostgreSQL would display."""

from __future__ import annotations

import datetime
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple

from shardforge.sql.types import oids

_EPOCH_DATE: Final = datetime.date(2000, 1, 1)
_EPOCH_TIMESTAMP: Final = datetime.datetime(2000, 1, 1)  # noqa: DTZ001  # the copy's timestamps are all in UTC
PLAIN_TYPES: Final = {
    oids.BOOL: "BOOLEAN",
    oids.INT2: "SMALLINT",
    oids.INT4: "INTEGER",
    oids.INT8: "BIGINT",
    oids.OID: "UINTEGER",
    oids.FLOAT4: "FLOAT",
    oids.FLOAT8: "DOUBLE",
}
TEXTS: Final = (oids.TEXT, oids.VARCHAR)


class UnfitError(Exception):
    """Raised when DuckDB cannot reproduce PostgreSQL's behavior. The message names the unsupported feature."""

    def __init__(self, reason: str, kind: str = "") -> None:
        """`kind` is the label for the metrics, needed if `reason` contains user-defined names."""
        super().__init__(reason)
        self.kind = kind or reason


class Value(NamedTuple):
    """A translated expression. `scale` is a numeric's scale, or the maximum scale if that varies by row.

    For a numeric quotient, `sql` is empty and `ratio` holds the operands.
    """

    sql: str
    scale: int | None = None
    scale_sql: str | None = None
    """SQL for the scale of each row, if it varies."""
    compared: bool = False
    """Whether it has more digits than PostgreSQL would display, so that it may only be used in comparisons."""
    ratio: Ratio | None = None

    @property
    def shown_scale(self) -> str:
        """SQL for the scale that PostgreSQL would display."""
        return self.scale_sql or str(self.scale)


Kind = Literal["quotient", "average", "variance", "deviation"]


class Ratio(NamedTuple):
    """A quotient that is divided after DuckDB returns its operands. A standard deviation also needs a square root."""

    dividend: Value
    divisor: Value
    kind: Kind = "quotient"


def quoted(text: str) -> str:
    """Quote a text as a string literal."""
    return "'" + text.replace("'", "''") + "'"


def literal(value: Any, type_oid: int) -> Value:
    """Translate a constant of the given type. Raises UnfitError."""
    if value is None:
        return Value("NULL", 0 if type_oid == oids.NUMERIC else None)
    if type_oid == oids.NUMERIC:
        return _numeric(value)
    if type_oid in PLAIN_TYPES:
        return Value(f"{quoted(str(value))}::{PLAIN_TYPES[type_oid]}")
    if type_oid in TEXTS:
        return Value(quoted(value))
    if type_oid == oids.BPCHAR:
        return Value(quoted(value.rstrip(" ")))
    try:
        if type_oid == oids.DATE:
            return Value(f"DATE '{_EPOCH_DATE + datetime.timedelta(value)}'")
        if type_oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
            return Value(f"TIMESTAMP '{_EPOCH_TIMESTAMP + datetime.timedelta(microseconds=value)}'")
    except OverflowError:
        raise UnfitError("a date beyond the year 9999") from None
    if type_oid == oids.UUID:
        return Value(f"from_hex('{bytes(value).hex()}')")
    raise UnfitError(f"a constant of type {type_oid}")


def _numeric(value: Decimal) -> Value:
    if not value.is_finite():
        raise UnfitError("a numeric that is no number")
    exponent = value.as_tuple().exponent
    assert isinstance(exponent, int), "it is finite"
    scale = max(0, -exponent)
    text = f"{value:f}"
    digits = max(len(text.lstrip("-").replace(".", "").lstrip("0")), scale + 1)
    if digits > 38:
        raise UnfitError("a numeric of more than 38 digits")
    return Value(f"{text}::DECIMAL({digits},{scale})", scale)
