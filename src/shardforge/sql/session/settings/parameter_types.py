"""Parses and validates parameter values by type: booleans, enums, and numbers with units and bounds.

Source: PostgreSQL 15, src/backend/utils/misc/guc.c (parse_and_validate_value, parse_int, _ShowOption).
"""

from __future__ import annotations

import math
import re
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.pgdata import SettingRow

_MEMORY: Final = {"TB": 1 << 40, "GB": 1 << 30, "MB": 1 << 20, "kB": 1 << 10, "B": 1}
_TIME: Final = {"d": 86_400_000_000, "h": 3_600_000_000, "min": 60_000_000, "s": 1_000_000, "ms": 1000, "us": 1}
_BLOCK: Final = "8kB"
_NUMBER: Final = re.compile(
    r"\s*([-+]?(?:0[xX][0-9a-fA-F]+|(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?))\s*([a-zA-Z]*)\s*", re.ASCII
)
_OCTAL: Final = re.compile(r"[-+]?0\d+", re.ASCII)
_OTHER_SPELLINGS: Final = {"debug": "debug2", "info": "info"}
"""Message levels that are accepted but not listed."""


class NoSwitchError(ValueError):
    """A value is not a valid boolean."""


def switch(value: str) -> str:
    """Normalize any spelling of a boolean to 'on' or 'off'. Raises: NoSwitchError."""
    word = value.lower()
    if word in ("on", "1") or (word and ("true".startswith(word) or "yes".startswith(word))):
        return "on"
    if word in ("of", "off", "0") or (word and ("false".startswith(word) or "no".startswith(word))):
        return "off"
    raise NoSwitchError(value)


def typed_value(row: SettingRow, value: str) -> str:
    """Return a value as SHOW displays it. Raises: ValueError if it has the wrong type, 22023 if out of range."""
    if row.vartype == "bool":
        return switch(value)
    if row.vartype == "enum":
        return _choice(row, value.lower())
    if row.vartype == "string":
        return value
    number = _number(row, value)
    if not float(row.min_val) <= number <= float(row.max_val):
        amount = f"{_digits(number)} {row.unit}".rstrip()
        bounds = f"({row.min_val} .. {row.max_val})"
        raise QueryError(f'{amount} is outside the valid range for parameter "{row.name}" {bounds}', "22023")
    return _with_unit(row, number)


def without_unit(row: SettingRow, value: str) -> str:
    """Return a value as pg_settings displays it: a plain number in the parameter's base unit."""
    return _digits(_number(row, value)) if row.unit and _NUMBER.fullmatch(value) else value


def _choice(row: SettingRow, word: str) -> str:
    if word in row.enumvals:
        return word
    if "debug2" in row.enumvals and word in _OTHER_SPELLINGS:
        return _OTHER_SPELLINGS[word]
    if "off" in row.enumvals and word in ("true", "false", "yes", "no", "1", "0"):
        return switch(word)
    raise ValueError(word)


def _units(row: SettingRow) -> tuple[dict[str, int], int]:
    """Return the units that a parameter accepts, largest first, and the size of its base unit."""
    if row.unit in _TIME:
        return _TIME, _TIME[row.unit]
    return (_MEMORY, 8192 if row.unit == _BLOCK else _MEMORY[row.unit]) if row.unit else ({}, 1)


def _number(row: SettingRow, value: str) -> float:
    """Parse a number into the parameter's base unit. The result is an `int` for an integer parameter."""
    match = _NUMBER.fullmatch(value)
    if match is None:
        raise ValueError(value)
    digits, unit = match.groups()
    is_integer = row.vartype == "integer"
    number: float = int(digits, 16) if "x" in digits.lower() else float(digits)
    if is_integer and _OCTAL.fullmatch(digits):
        number = int(digits, 8)
    if unit:
        units, base_unit = _units(row)
        if unit not in units:
            raise ValueError(value)
        step = max((size for size in units.values() if size < units[unit]), default=0)
        amount = number * units[unit]
        number = (round(amount / step) * step if step else amount) / base_unit  # round to the next smaller unit
    if not math.isfinite(number) or (is_integer and not -(2**31) <= round(number) < 2**31):
        raise ValueError(value)
    return round(number) if is_integer else float(number)


def _digits(number: float) -> str:
    return str(number) if isinstance(number, int) else f"{number:g}"


def _with_unit(row: SettingRow, number: float) -> str:
    """Format a number in the largest unit that leaves no fraction."""
    units, base_unit = _units(row)
    if number <= 0 or not units:
        return _digits(number)
    amount = number * base_unit
    unit = next((unit for unit, size in units.items() if abs(round(amount / size) * size / amount - 1) < 1e-12), "us")
    return _digits(amount // units[unit] if isinstance(amount, int) else amount / units[unit]) + unit
