"""Lists the functions that have an exact equivalent in DuckDB, by pg_proc oid. Any other needs the row executor.

A template refers to the arguments as {0}, {1} and so on. DuckDB raises an error wherever PostgreSQL does, as on integer
overflow, and any error makes the query fall back to the row executor. Numerics are handled separately, to reproduce the
scale that PostgreSQL displays.

`tests/unit/sql/columnar/test_functions.py` compares every template with the Python function on edge values.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import cache
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.types import oids

INTEGERS: Final = (oids.INT2, oids.INT4, oids.INT8)
_ORDERED: Final = (
    oids.BOOL,
    oids.OID,
    oids.FLOAT4,
    oids.FLOAT8,
    oids.NUMERIC,
    oids.DATE,
    oids.TIMESTAMP,
    oids.TIMESTAMPTZ,
    oids.UUID,
    oids.BYTEA,
    oids.TEXT,
    oids.BPCHAR,
)
_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
_ARITHMETIC: Final = {"+": "+", "-": "-", "*": "*", "/": "//", "%": "%"}

ADD, SUBTRACT, MULTIPLY, DIVIDE = "numeric_add", "numeric_sub", "numeric_mul", "numeric_div"
"""The numeric functions that are handled separately, by PostgreSQL's internal names."""

_TEMPLATES: Final = {
    "int2um": "checked(-{0})",
    "int4um": "checked(-{0})",
    "int8um": "checked(-{0})",
    "int2abs": "abs({0})",
    "int4abs": "abs({0})",
    "int8abs": "abs({0})",
    "int48": "{0}::BIGINT",
    "int28": "{0}::BIGINT",
    "i2toi4": "{0}::INTEGER",
    "int84": "{0}::INTEGER",
    "int82": "{0}::SMALLINT",
    "i4toi2": "{0}::SMALLINT",
    "bool_int4": "{0}::INTEGER",
    "int4_bool": "({0} <> 0)",
    "i2tod": "{0}::DOUBLE",
    "i4tod": "{0}::DOUBLE",
    "i8tod": "{0}::DOUBLE",
    "ftod": "{0}::DOUBLE",
    "dtoi4": "{0}::INTEGER",
    "dtoi8": "{0}::BIGINT",
    "float8um": "(-{0})",
    "float8abs": "abs({0})",
    "float8pl": "float_sum({0}, {1})",
    "float8mi": "float_sum({0}, -{1})",
    "float8mul": "float_product({0}, {1})",
    "float8div": "float_quotient({0}, {1})",
    "textcat": "({0} || {1})",
    "textlen": "length({0})::INTEGER",
    "bpcharlen": "length({0})::INTEGER",
    "upper": "upper(plain({0}))",
    "lower": "lower(plain({0}))",
    "textoctetlen": "strlen({0})::INTEGER",
    "textpos": "strpos({0}, {1})::INTEGER",
    "text_left": "left({0}, {1})",
    "text_right": "right({0}, {1})",
    "text_substr": "part_of_text({0}, {1}, {2})",
    "text_substr_no_len": "substring({0}, at_least_one({1}))",
    "text_starts_with": "starts_with({0}, {1})",
    "replace_text": "replace({0}, {1}, {2})",
    "btrim1": "trim({0}, ' ')",
    "ltrim1": "ltrim({0}, ' ')",
    "rtrim1": "rtrim({0}, ' ')",
    "btrim": "trim({0}, {1})",
    "ltrim": "ltrim({0}, {1})",
    "rtrim": "rtrim({0}, {1})",
    "date_pli": "later_date({0}, {1}::BIGINT)",
    "date_mii": "later_date({0}, -({1}::BIGINT))",
    "date_mi": "({0} - {1})::INTEGER",
    "date_timestamp": "{0}::TIMESTAMP",
    "timestamp_date": "{0}::DATE",
}
"""The SQL templates, by PostgreSQL's internal function names."""

MACROS: Final = """
-- The plus keeps DuckDB from making i > 4 of i + 1 > 5, in which an integer out of range goes unnoticed.
CREATE MACRO checked(n) AS +(n);
CREATE MACRO in_calendar(moment) AS
  CASE WHEN moment < DATE '4714-11-24 (BC)' THEN error('before the first day') ELSE moment END;
CREATE MACRO plain(t) AS CASE WHEN strlen(t) > length(t) THEN error('letters beyond ASCII') ELSE t END;
CREATE MACRO float_sum(a, b) AS
  CASE WHEN isinf(a + b) AND NOT isinf(a) AND NOT isinf(b) THEN error('overflow') ELSE a + b END;
CREATE MACRO float_product(a, b) AS
  CASE WHEN isinf(a * b) AND NOT isinf(a) AND NOT isinf(b) OR a * b = 0 AND a <> 0 AND b <> 0 THEN error('range')
  ELSE a * b END;
CREATE MACRO float_quotient(a, b) AS
  CASE WHEN b = 0 OR isinf(a / b) AND NOT isinf(a) OR a / b = 0 AND a <> 0 AND NOT isinf(b) THEN error('range')
  ELSE a / b END;
CREATE MACRO later_date(d, days) AS
  CASE WHEN abs(days) > 1000000 THEN error('a date out of range')
  WHEN d + days::INTEGER NOT BETWEEN DATE '4714-11-24 (BC)' AND DATE '5874897-12-31' THEN error('a date out of range')
  ELSE d + days::INTEGER END;
CREATE MACRO at_least_one(n) AS CASE WHEN n < 1 THEN 1 ELSE n END;
CREATE MACRO part_of_text(t, start, size) AS
  CASE WHEN size < 0 THEN error('a negative length')
  WHEN start::BIGINT + size <= at_least_one(start) THEN left(t, 0)
  ELSE substring(t, at_least_one(start), start::BIGINT + size - at_least_one(start)) END;
"""
"""The DuckDB macros that the templates use."""


def _comparable(left: int, right: int) -> bool:
    if left == right:
        return left in _ORDERED or left in INTEGERS
    return {left, right} <= set(INTEGERS) or {left, right} == {oids.DATE, oids.TIMESTAMP}


@cache
def templates() -> dict[int, str]:
    """Return the SQL template of each supported function, by pg_proc oid."""
    found = {row.oid: _TEMPLATES[row.prosrc] for row in pgdata.procs() if row.prosrc in _TEMPLATES}
    for row in pgdata.operators():
        if row.oprname in _COMPARISONS and _comparable(row.oprleft, row.oprright):
            found[row.oprcode] = f"({{0}} {row.oprname} {{1}})"
        elif row.oprname in _ARITHMETIC and row.oprleft in INTEGERS and row.oprright in INTEGERS:
            found[row.oprcode] = f"checked({{0}} {_ARITHMETIC[row.oprname]} {{1}})"
    for name in ("text", "bpchar"):  # neither has trailing blanks in the copy
        found.update({row.oid: "{0}" for row in pgdata.procs_named(name) if row.proargtypes == (oids.BPCHAR,)})
    return found


@cache
def equalities() -> Collection[int]:
    """Return the pg_proc oids of the supported `=` operators."""
    return _comparisons("=")


@cache
def inequalities() -> Collection[int]:
    """Return the pg_proc oids of the supported `<>` operators."""
    return _comparisons("<>")


def _comparisons(name: str) -> Collection[int]:
    return frozenset(
        row.oprcode for row in pgdata.operators() if row.oprname == name and _comparable(row.oprleft, row.oprright)
    )


@cache
def numeric_functions() -> dict[int, str]:
    """Map pg_proc oids to ADD, SUBTRACT, MULTIPLY and DIVIDE."""
    return {
        row.oid: row.prosrc
        for row in pgdata.procs()
        if row.prosrc in (ADD, SUBTRACT, MULTIPLY, DIVIDE) and len(row.proargtypes) == 2
    }


_LIKES: Final = {"~~": "LIKE", "!~~": "NOT LIKE", "~~*": "ILIKE", "!~~*": "NOT ILIKE"}


@cache
def likes() -> dict[int, str]:
    """Map the pg_proc oids of LIKE, ILIKE and their negations on text and char(n) to their keywords."""
    return {
        row.oprcode: _LIKES[row.oprname]
        for row in pgdata.operators()
        if row.oprname in _LIKES and row.oprleft in (oids.TEXT, oids.BPCHAR)
    }


@cache
def integer_casts() -> dict[int, int]:
    """Map the pg_proc oids of integer-to-numeric casts to the number of digits that they need."""
    digits = {oids.INT2: 5, oids.INT4: 10, oids.INT8: 19}
    return {
        row.oid: digits[row.proargtypes[0]]
        for row in pgdata.procs_named("numeric")
        if len(row.proargtypes) == 1 and row.proargtypes[0] in digits
    }


@cache
def names() -> dict[int, str]:
    """PostgreSQL's internal name of every function, by pg_proc oid."""
    return {row.oid: row.prosrc for row in pgdata.procs()}
