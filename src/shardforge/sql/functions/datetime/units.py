"""Resolves the field names that EXTRACT, date_part and date_trunc accept, and builds errors for bad ones.

Source: PostgreSQL 15, section 9.9.1 and its unit keywords.
"""

from __future__ import annotations

from functools import lru_cache

from shardforge.errors import QueryError
from shardforge.sql.types.datetime.interval_text import UNITS
from shardforge.sql.types.datetime.tokens import WORDS, Word

_EXTRA = {
    "qtr": "quarter",
    "quarter": "quarter",
    "timezone": "timezone",
    "timezone_h": "timezone_hour",
    "timezone_m": "timezone_minute",
}


@lru_cache(maxsize=64)
def find_unit(name: str) -> str:
    """Resolve a unit name or alias to a field, or "" if unknown. As in PostgreSQL, only ten letters count."""
    key = name[:10]
    return UNITS.get(key) or _EXTRA.get(key, "")


@lru_cache(maxsize=64)
def find_field(name: str) -> str:
    """Look up a unit as `find_unit` does, or a field that only EXTRACT accepts: epoch, dow, julian and so on."""
    unit = find_unit(name)
    if unit:
        return unit
    word, value = WORDS.get(name[:10], (None, ""))
    return str(value) if word in (Word.UNIT, Word.RESERVED) else ""


def not_recognized(unit: str, type_name: str) -> QueryError:
    """Build the error (22023) for an unknown field."""
    return QueryError(f'unit "{unit}" not recognized for type {type_name}', "22023")


def not_supported(unit: str, type_name: str, detail: str = "") -> QueryError:
    """Build the error (0A000) for a field that the type does not have."""
    return QueryError(f'unit "{unit}" not supported for type {type_name}', "0A000", detail=detail)
