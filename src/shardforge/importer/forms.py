"""Defines *forms*: the notations of numbers, dates and times in files, each with a conversion to SQL text. PURE."""

from __future__ import annotations

import datetime
import re
from collections.abc import Callable
from decimal import Decimal
from functools import cache, partial
from typing import Final, NamedTuple

Reader = Callable[[str], str | None]

POINT, COMMA = "point", "comma"
"""The styles of decimal separator."""
DAY_FIRST, MONTH_FIRST = "dmy", "mdy"
"""The styles of day and month order."""
OPPOSITE: Final = {POINT: COMMA, COMMA: POINT, DAY_FIRST: MONTH_FIRST, MONTH_FIRST: DAY_FIRST}
NUMBERS: Final = ("integer", "bigint", "numeric", "double precision")
MOMENTS: Final = ("date", "timestamp", "timestamptz")


class Exact(str):
    """The SQL text of a value whose type the file declares, such as a number in JSON or in a workbook."""

    __slots__ = ()


class Trimmed(str):
    """A CSV cell whose leading spaces were stripped, when the user has not specified whether to keep them."""

    __slots__ = ()


class Json(Exact):
    """A JSON object or array."""

    __slots__ = ()


class Form(NamedTuple):
    """One notation for the values of a type."""

    type: str
    read: Reader
    """Returns the SQL text of a value, or None if the value is not in this form."""
    style: str = ""
    """The value of --decimal or --dates that selects this form."""


TEXT: Final = Form("text", lambda value: value)


def _matching(pattern: str) -> Reader:
    matches = re.compile(pattern, re.ASCII).fullmatch
    return lambda value: value if matches(value) else None


def _boolean(value: str) -> str | None:
    return value.lower() if value in ("t", "f") or value.lower() in ("true", "false") else None


# ---- numbers -------------------------------------------------------------------------------------

_INTEGER: Final = re.compile(r"[+-]?(0|[1-9]\d{0,18})", re.ASCII).fullmatch
_NOT_FINITE: Final = re.compile(r"nan|[+-]?inf(inity)?", re.IGNORECASE).fullmatch
_SPACES: Final = " \u00a0\u202f'\u2019"


def _integer(bits: int, value: str) -> str | None:
    return value if _INTEGER(value) and -(1 << bits) <= int(value) < 1 << bits else None


def _decimal(point: str, groups: str) -> Reader:
    """Return a reader for decimals. It rejects leading zeros, which indicate a code rather than a number."""
    whole = rf"0|[1-9]\d*|[1-9]\d{{0,2}}([{groups}])\d{{3}}(?:\1\d{{3}})*"
    matches = re.compile(rf"[+-]?(?:(?:{whole})(?:[{point}]\d+)?|\{point}\d+)", re.ASCII).fullmatch
    plain = str.maketrans(point, ".", groups)
    return lambda value: value.translate(plain) if matches(value) else None


def _scientific(point: str, *, as_double: bool) -> Reader:
    matches = re.compile(rf"[+-]?(0|[1-9]\d*)([{point}]\d+)?([eE][+-]?\d{{1,3}})?", re.ASCII).fullmatch

    def read(value: str) -> str | None:
        if not matches(value):
            return value if _NOT_FINITE(value) else None
        text = value.replace(point, ".")
        return None if as_double and Decimal(repr(float(text))) != Decimal(text) else text

    return read


# ---- dates and times -----------------------------------------------------------------------------

_MONTHS: Final = "january february march april may june july august september october november december".split()
_MONTH_NUMBERS: Final = {word: number for number, name in enumerate(_MONTHS, 1) for word in (name, name[:3])}
_YEAR: Final = r"(?P<y>\d{4}|\d\d)"
_YEAR_FIRST: Final = r"(?P<y>\d{4})(?P<s>[-/.])(?P<m>\d\d?)(?P=s)(?P<d>\d\d?)"
_UNAMBIGUOUS_DATES: Final = (
    _YEAR_FIRST,
    rf"(?P<d>\d\d?)(?P<s>[- ])(?P<m>[a-z]{{3,9}})(?P=s){_YEAR}",
    rf"(?P<m>[a-z]{{3,9}}) (?P<d>\d\d?), {_YEAR}",
)
_DATE_PATTERNS: Final = {
    "": _UNAMBIGUOUS_DATES,
    DAY_FIRST: (rf"(?P<d>\d\d?)(?P<s>[-/.])(?P<m>\d\d?)(?P=s){_YEAR}", *_UNAMBIGUOUS_DATES),
    MONTH_FIRST: (rf"(?P<m>\d\d?)(?P<s>[-/])(?P<d>\d\d?)(?P=s){_YEAR}", *_UNAMBIGUOUS_DATES),
}
_CLOCK: Final = r"(?P<hour>\d\d?)(?P<rest>:[0-5]\d(?::[0-5]\d(?:\.\d{1,6}0*)?)?)(?:[ \u202f]?(?P<half>[ap])m)?"
_TIME_PATTERNS: Final = {
    "date": "",
    "timestamp": rf"(?:(?:T|,? +){_CLOCK})?",
    "timestamptz": rf"(?:T|,? +){_CLOCK}(?P<zone> ?(?:Z|UTC|[+-](?:0\d|1[0-5])(?::?[0-5]\d){{0,2}}))",
}
_ISO_DATE: Final = r"[1-9]\d{3}-(0[1-9]|1[0-2])-(0[1-9]|1\d|2[0-8])"
_ISO_TIME: Final = r"[ T]([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d{1,6})?"
_ISO_PATTERNS: Final = {
    "date": _ISO_DATE,
    "timestamp": _ISO_DATE + _ISO_TIME,
    "timestamptz": _ISO_DATE + _ISO_TIME + r"(Z|[+-]0\d(:00)?)",
}
"""Patterns for the common ISO values, which are valid without a calendar check."""
_SHORT_YEAR: Final = re.compile(r"(\d\d?[-/. ]\w+[-/. ]|\w+ \d\d?, )\d\d(?!\d)", re.ASCII).match


def has_short_year(value: str) -> bool:
    """Whether the year of a date or timestamp has two digits."""
    return _SHORT_YEAR(value) is not None


def _datetime_form(type_name: str, style: str, years_from: int) -> Form:
    patterns = [re.compile(day + _TIME_PATTERNS[type_name], re.ASCII | re.IGNORECASE) for day in _DATE_PATTERNS[style]]

    is_iso = re.compile(_ISO_PATTERNS[type_name], re.ASCII).fullmatch

    def read(value: str) -> str | None:
        if is_iso(value):
            return value
        found = next(filter(None, (pattern.fullmatch(value) for pattern in patterns)), None)
        if found is None:
            return None
        parts = found.groupdict("")
        year = int(parts["y"]) if len(parts["y"]) == 4 else years_from + (int(parts["y"]) - years_from) % 100
        month = int(parts["m"]) if parts["m"].isdigit() else _MONTH_NUMBERS.get(parts["m"].lower(), 0)
        try:
            day = datetime.date(year, month, int(parts["d"])).isoformat()
        except ValueError:
            return None
        if not parts.get("hour"):
            return day
        hour, meridiem = int(parts["hour"]), parts["half"].lower()
        if not (1 <= hour <= 12 if meridiem else hour < 24):
            return None
        hour = hour % 12 + (12 if meridiem == "p" else 0) if meridiem else hour
        text = f"{day} {hour:02}{parts['rest']}{parts.get('zone', '')}"
        return value if value.replace("T", " ", 1) == text else text

    return Form(type_name, read, style)


# ---- all forms -----------------------------------------------------------------------------------


def _only_exact(read: Reader, value: str) -> str | None:
    return read(value) if isinstance(value, Exact) else None


@cache
def forms(years_from: int, *, typed: bool) -> tuple[Form, ...]:
    """Return all forms, narrowest type first. If `typed`, the file has native numbers, so strings are never numbers."""
    plain = [
        Form("boolean", _boolean),
        Form("integer", partial(_integer, 31)),
        Form("bigint", partial(_integer, 63)),
        Form("numeric", _decimal(".", "," + _SPACES), POINT),
        Form("numeric", _decimal(",", "." + _SPACES), COMMA),
        Form("double precision", _scientific(".", as_double=True), POINT),
        Form("double precision", _scientific(",", as_double=True), COMMA),
        Form("numeric", _scientific(".", as_double=False), POINT),
        Form("numeric", _scientific(",", as_double=False), COMMA),
    ]
    if typed:
        plain.append(Form("interval", _matching(r"-?\d+(\.\d+)? seconds")))
        plain.append(Form("jsonb", lambda value: value if isinstance(value, Json) else None))
        plain = [Form(form.type, partial(_only_exact, form.read)) for form in plain if form.style != COMMA]
    return (
        *plain,
        *(_datetime_form(type_name, style, years_from) for type_name in MOMENTS for style in _DATE_PATTERNS),
        Form("time", _matching(r"([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d{1,6})?")),
        Form("uuid", _matching(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")),
    )


def is_value(cell: str) -> bool:
    """Whether a cell holds a number, a date or a similar value, rather than free text."""
    return isinstance(cell, Exact) or any(form.read(cell.strip()) for form in forms(2000, typed=False))
