"""Finds values that a table's columns would silently round or truncate, using the server's own casts."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import filterfalse, islice
from typing import Final, NamedTuple

import psycopg
from psycopg import sql

from shardforge.importer.choices import FileError, rounding, shown
from shardforge.importer.columns import Column, Target
from shardforge.importer.forms import NUMBERS
from shardforge.importer.loading import Connection
from shardforge.importer.sources import Source
from shardforge.losses import Loss

_ROWS_PER_QUERY: Final = 10_000
_NANOSECONDS: Final = r":\d\d\.\d{6}0*[1-9]"
_DATE: Final = r"(?<![\d.])\d{4,}-\d"
_ZONE: Final = r":\d\d(\.\d+)? ?(Z|UTC|[+-]\d)"
_ONLY_DAYS: Final = r'(\d{4,}-\d\d-\d\d( BC)?|-?infinity|NULL|\[-?\d+:-?\d+\]|[{}",=])*+'
_FULL_NAMES: Final = {
    "time": "time without time zone",
    "timestamp": "timestamp without time zone",
    "timestamptz": "timestamp with time zone",
}


class _Check(NamedTuple):
    """How to detect that a type loses part of a value."""

    wider: str
    """A type with more precision, to compare with."""
    ignored: str = ""
    """A pattern for the parts of a value that even the wider type drops."""
    stored: str = "v::{type}::{wider}"
    """Expressions for the stored value. One of them must equal the value in the file."""
    exact: str = "(?!)"
    """A pattern for values that need no check, and that may be out of the wider type's range."""


_CHECKS: Final = {
    r"numeric\(.*|money": _Check("numeric"),
    r"double precision": _Check("numeric", stored="v::{type}::text::{wider}"),
    r"real": _Check("double precision", stored="v::{type}::text::{wider}, v::{type}::{wider}"),
    r"date": _Check("timestamp", exact=_ONLY_DAYS),
    r"timestamp\b.*": _Check("timestamptz", _NANOSECONDS),
    r"time\b.*without time zone|time\(\d\)": _Check("time", f"{_NANOSECONDS}|{_DATE}|{_ZONE}"),
    r"time\b.*with time zone": _Check("timetz", f"{_NANOSECONDS}|{_DATE}"),
    r"interval\b.*": _Check("interval", _NANOSECONDS),
    r'name|"char"': _Check("text"),
}


def roundings(connection: Connection, source: Source, targets: Mapping[str, Target]) -> Iterator[Loss]:
    """Yield a loss for the first value in each column that would be rounded. Raises FileError.

    `targets` are the existing table's columns. A column without a target is checked against its type in the file.
    """
    checked = {}
    for position, column in enumerate(source.columns):
        type_name = targets[column.name].type if column.name in targets else column.type
        if check := _check_for(column, type_name):
            checked[position] = column.name, type_name, check
    rows = source.rows()
    while checked and (batch := list(islice(rows, _ROWS_PER_QUERY))):
        for position, (name, type_name, check) in list(checked.items()):
            values = list(dict.fromkeys(value for row in batch if (value := row[position]) is not None))
            try:
                value = _first_rounded(connection, values, type_name, check)
            except psycopg.DataError as error:
                raise FileError(f"column {shown(name)}: {error.diag.message_primary}") from None
            if value is not None:
                del checked[position]
                yield rounding(f"column {shown(name)}: {type_name} cannot hold {shown(value)} exactly")


def _check_for(column: Column, type_name: str) -> _Check | None:
    if type_name in (column.type, _FULL_NAMES.get(column.type)) and "(" not in type_name:
        return None
    element = type_name.removesuffix("[]")
    if element == "money" and column.type not in NUMBERS:  # only money's own input function reads "$1.50"
        return _Check("money", r"\.\d\d0*[1-9]") if element == type_name else None
    check = next((check for pattern, check in _CHECKS.items() if re.fullmatch(pattern, element)), None)
    return check and check._replace(wider=check.wider + type_name.removeprefix(element))


def _first_rounded(connection: Connection, values: list[str], type_name: str, check: _Check) -> str | None:
    if check.ignored and (value := next(filter(re.compile(check.ignored).search, values), None)):
        return value
    values = list(filterfalse(re.compile(check.exact).fullmatch, values))
    query = sql.SQL(f"SELECT v FROM unnest(%s::text[]) v WHERE v::{{wider}} NOT IN ({check.stored}) LIMIT 1")
    statement = query.format(type=sql.SQL(type_name), wider=sql.SQL(check.wider))
    with connection.transaction():
        connection.execute("SET LOCAL extra_float_digits = 1")  # the check needs exact float output
        found = connection.execute(statement, (values,)).fetchone()
    return None if found is None else str(found[0])
