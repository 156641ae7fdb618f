"""The functions that mean the same in DuckDB, by pg_proc oid. What is not here, rows answer.

A template names the arguments {0}, {1} ...; DuckDB raises an error where PostgreSQL does (an integer out of range), and
any error sends the query back to rows. Numerics have rules of their own, for the digits that PostgreSQL shows.

`tests/unit/sql/columnar/test_functions.py` compares every template with the Python function over edge values.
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
"""Functions of numerics that have rules of their own, by PostgreSQL's internal names."""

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
"""By PostgreSQL's internal names."""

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
    """By pg_proc oid: SQL over the arguments."""
    found = {row.oid: _TEMPLATES[row.prosrc] for row in pgdata.procs() if row.prosrc in _TEMPLATES}
    for row in pgdata.operators():
        if row.oprname in _COMPARISONS and _comparable(row.oprleft, row.oprright):
            found[row.oprcode] = f"({{0}} {row.oprname} {{1}})"
        elif row.oprname in _ARITHMETIC and row.oprleft in INTEGERS and row.oprright in INTEGERS:
            found[row.oprcode] = f"checked({{0}} {_ARITHMETIC[row.oprname]} {{1}})"
    for name in ("text", "bpchar"):  # both are without trailing blanks
        found.update({row.oid: "{0}" for row in pgdata.procs_named(name) if row.proargtypes == (oids.BPCHAR,)})
    return found


@cache
def equalities() -> Collection[int]:
    """The pg_proc oids of = among them."""
    return _comparisons("=")


@cache
def inequalities() -> Collection[int]:
    """The pg_proc oids of <> among them."""
    return _comparisons("<>")


def _comparisons(name: str) -> Collection[int]:
    return frozenset(
        row.oprcode for row in pgdata.operators() if row.oprname == name and _comparable(row.oprleft, row.oprright)
    )


@cache
def numeric_functions() -> dict[int, str]:
    """ADD and its like, by pg_proc oid."""
    return {
        row.oid: row.prosrc
        for row in pgdata.procs()
        if row.prosrc in (ADD, SUBTRACT, MULTIPLY, DIVIDE) and len(row.proargtypes) == 2
    }


_LIKES: Final = {"~~": "LIKE", "!~~": "NOT LIKE", "~~*": "ILIKE", "!~~*": "NOT ILIKE"}


@cache
def likes() -> dict[int, str]:
    """LIKE, ILIKE and their opposites over text and char(n), by pg_proc oid."""
    return {
        row.oprcode: _LIKES[row.oprname]
        for row in pgdata.operators()
        if row.oprname in _LIKES and row.oprleft in (oids.TEXT, oids.BPCHAR)
    }


@cache
def integer_casts() -> dict[int, int]:
    """Casts from integers to numeric, by pg_proc oid: how many digits they need."""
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
