"""Translates to DuckDB's SQL the functions that match PostgreSQL only for certain constant arguments.

Examples are the field of EXTRACT and the pattern of LIKE. Functions on numerics are translated here too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.sql.columnar import functions, zones
from shardforge.sql.columnar.date_texts import written
from shardforge.sql.columnar.values import Value, quoted
from shardforge.sql.functions.regex.translate import for_re2
from shardforge.sql.types.datetime.timezone import Zone
from shardforge.sql.types.values import Interval

Known = Sequence[Any]
"""The value of each constant argument, and None for the others."""
Translated = Callable[[int], Value]
"""Returns the SQL of the argument at a position."""

EXACT_IN_DOUBLES: Final = 1 << 53

_DATE_FIELDS: Final = ("year", "month", "day", "quarter", "dow", "isodow", "doy", "week", "isoyear")
_TIMESTAMP_FIELDS: Final = (*_DATE_FIELDS, "hour", "minute")
_NUMERIC: Final = (
    *("numeric_abs", "numeric_uminus", "numeric_ceil", "numeric_floor", "numeric_round"),
    *("numeric_int4", "numeric_float8"),
)
_TRUNC_UNITS: Final = ("year", "quarter", "month", "week", "day", "hour", "minute", "second")
MATCHES: Final = {
    "textregexeq": ("", ""),
    "textregexne": ("NOT ", ""),
    "texticregexeq": ("", "i"),
    "texticregexne": ("NOT ", "i"),
}
"""The regular expression operators, each with its SQL prefix and its PostgreSQL flags."""
_LOCAL_EQUIVALENTS: Final = {
    "timestamptz_date": ("timestamp_date", 0),
    "extract_timestamptz": ("extract_timestamp", 1),
    "timestamptz_part": ("timestamp_part", 1),
    "timestamptz_to_char": ("timestamp_to_char", 0),
    "timestamptz_timestamp": ("moment", 0),
}
"""Maps each timestamptz function to its timestamp equivalent, and the position of its timestamptz argument.

The columnar copy stores UTC, so that argument is first converted to the session's time zone.
"""
_WITHIN_A_DAY: Final = ("hour", "minute", "second")


def translated(proc: int, known: Known, argument: Translated, zone: Zone, name: str = "") -> Value | None:
    """Translate a call. Returns None if the function, or one of its constant arguments, has no exact equivalent.

    `zone` is the session's time zone. `name`, if given, overrides the function to translate. Raises UnfitError.
    """
    if any(isinstance(value, Interval) and value.infinity for value in known):
        return None
    name = name or functions.names().get(proc, "")
    if name in _LOCAL_EQUIVALENTS:
        name, zoned_position = _LOCAL_EQUIVALENTS[name]
        local = Value(zones.local_time(zone, argument(zoned_position).sql))
        return translated(proc, known, lambda place: local if place == zoned_position else argument(place), zone, name)
    if (sql := _in_zone(name, known, argument, zone)) is not None:
        return Value(sql)
    if proc in functions.likes():
        return _like(functions.likes()[proc], known[1], argument(0))
    if name in ("extract_date", "extract_timestamp", "timestamp_part"):
        if known[0] not in (_DATE_FIELDS if name == "extract_date" else _TIMESTAMP_FIELDS):
            return None
        part = f"part_of_date({quoted(known[0])}, {argument(1).sql})"
        return Value(f"{part}::DOUBLE") if name == "timestamp_part" else Value(f"{part}::DECIMAL(10,0)", 0)
    if name in ("timestamp_to_char", "date_to_char"):
        template = known[1]
        sql = written(argument(0).sql, template, is_date=name == "date_to_char") if isinstance(template, str) else None
        return None if sql is None else Value(sql)
    if name in MATCHES:
        return _match(name, known[1], argument(0))
    if name == "timestamp_trunc":
        if known[0] not in _TRUNC_UNITS:
            return None
        return Value(f"in_calendar(date_trunc({quoted(known[0])}, {argument(1).sql}))")
    if name in ("timestamp_date", "moment"):
        return Value(f"{argument(0).sql}::{'DATE' if name == 'timestamp_date' else 'TIMESTAMP'}")
    if name in ("date_pl_interval", "timestamp_pl_interval", "date_mi_interval", "timestamp_mi_interval"):
        return _moved(argument(0), known[1], -1 if "_mi_" in name else 1) if known[1] is not None else None
    return _numeric_function(name, known, argument)


def _in_zone(name: str, known: Known, argument: Translated, zone: Zone) -> str | None:
    """Translate a function that converts local time to UTC, or that names its time zone."""
    if name == "timestamptz_zone":
        return zones.local_time(zones.named_zone(known[0]), argument(1).sql)
    if name == "timestamp_zone":
        return zones.utc_time(zones.named_zone(known[0]), argument(1).sql)
    if name in ("timestamp_timestamptz", "date_timestamptz"):
        return zones.utc_time(zone, f"{argument(0).sql}::TIMESTAMP")
    if name in ("timestamptz_trunc", "timestamptz_trunc_zone") and known[0] in _TRUNC_UNITS:
        zone, moment = zone if name == "timestamptz_trunc" else zones.named_zone(known[2]), argument(1).sql
        local = f"date_trunc({quoted(known[0])}, {zones.local_time(zone, moment)})"
        if zone.fixed_offset is not None:
            local = f"in_calendar({local})"
        return zones.utc_time_as_at(zone, local, moment) if known[0] in _WITHIN_A_DAY else zones.utc_time(zone, local)
    if name in ("timestamptz_pl_interval", "timestamptz_mi_interval") and known[1] is not None:
        months, days, micros = known[1]
        sign, sql = -1 if "_mi_" in name else 1, argument(0).sql
        if months and days and zone.fixed_offset is None:  # each conversion to local time multiplies the SQL's length
            return None
        if months or days:
            sql = zones.utc_time(zone, _moved(Value(zones.local_time(zone, sql)), Interval(months, days, 0), sign).sql)
        return _moved(Value(sql), Interval(0, 0, micros), sign).sql
    return None


def _match(name: str, pattern: object, text: Value) -> Value | None:
    word, options = MATCHES[name]
    try:
        source = for_re2(pattern, options) if isinstance(pattern, str) else None
    except DatabaseError:  # the row executor reports it at the first row
        return None
    return None if source is None else Value(f"({word}regexp_matches({text.sql}, {quoted(source)}))")


def _like(word: str, pattern: object, text: Value) -> Value | None:
    if not isinstance(pattern, str) or (word.endswith("ILIKE") and not pattern.isascii()):
        return None
    sql = f"plain({text.sql})" if word.endswith("ILIKE") else text.sql
    escape = " ESCAPE '\\'" if "\\" in pattern else ""  # ESCAPE prevents DuckDB's LIKE optimizations
    return Value(f"({sql} {word} {quoted(pattern)}{escape})")


def _moved(timestamp: Value, interval: Interval, sign: int) -> Value:
    """Add an interval as PostgreSQL does: first the months, then the days, then the microseconds."""
    sql = f"{timestamp.sql}::TIMESTAMP"
    for function, count in zip(("to_months", "to_days", "to_microseconds"), interval, strict=True):
        if count:
            sql = f"in_calendar({sql} + {function}({sign * count}))"
    return Value(sql)


def _numeric_function(name: str, constants: Known, argument: Translated) -> Value | None:
    if name not in _NUMERIC:
        return None
    value = argument(0)
    if value.compared:
        return None
    if name in ("numeric_abs", "numeric_uminus"):
        return value._replace(sql=f"abs({value.sql})" if name == "numeric_abs" else f"(-{value.sql})")
    if name in ("numeric_ceil", "numeric_floor"):
        return Value(f"{name.removeprefix('numeric_')}({value.sql})::DECIMAL(38,0)", 0)
    if name == "numeric_int4":
        return Value(f"{value.sql}::INTEGER")
    if name == "numeric_float8":  # the division rounds correctly if both operands are exact in a double
        limit = EXACT_IN_DOUBLES // 10 ** (value.scale or 0)
        return Value(f"CASE WHEN abs({value.sql}) > {limit} THEN error('many digits') ELSE ({value.sql})::DOUBLE END")
    digits = constants[1]
    if not isinstance(digits, int) or not 0 <= digits <= 20:
        return None
    return Value(f"({value.sql})::DECIMAL(38,{digits})", digits)


MACROS: Final = """
CREATE MACRO part_of_date(part, moment) AS
  CASE WHEN moment < DATE '0001-01-01' THEN error('before our era') ELSE date_part(part, moment) END;
"""
