"""Comparison operators (=, <>, <, <=, >, >=), three-way comparators and larger/smaller for each type.

Where Python orders the values as PostgreSQL does, Python's own operators are used. Floats and numerics need special
handling because NaN equals itself and sorts last. char(n) ignores trailing blanks, and records compare field by field.

Source: PostgreSQL 15, pg_operator and src/backend/utils/adt/{int,int8,float,numeric,varlena,varchar,rowtypes}.c.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.record import field_types, record_sort_key
from shardforge.sql.types.registry import format_type, sort_key
from shardforge.sql.types.strings import bpchar_sort_key
from shardforge.sql.types.values import Record

COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "eq": operator.eq,
    "ne": operator.ne,
    "lt": operator.lt,
    "le": operator.le,
    "gt": operator.gt,
    "ge": operator.ge,
}
_NATIVE_PREFIXES = (
    "int2",
    "int4",
    "int8",
    "int24",
    "int42",
    "int28",
    "int82",
    "int48",
    "int84",
    "oid",
    "bool",
    "char",
    "name",
    "bytea",
    "text_",
    "uuid_",
    "xid8",
    "enum_",
    "network_",
    "bit",
    "cash_",
    "macaddr_",
    "macaddr8_",
)
_NATIVE_COMPARE = (
    "btint2cmp",
    "btint4cmp",
    "btint8cmp",
    "btint24cmp",
    "btint42cmp",
    "btint28cmp",
    "btint82cmp",
    "btint48cmp",
    "btint84cmp",
    "btoidcmp",
    "btboolcmp",
    "btcharcmp",
    "btnamecmp",
    "byteacmp",
    "bttextcmp",
    "uuid_cmp",
    "xid8cmp",
    "btnametextcmp",
    "bttextnamecmp",
    "bttext_pattern_cmp",
    "enum_cmp",
    "network_cmp",
    "bitcmp",
    "cash_cmp",
    "macaddr_cmp",
    "macaddr8_cmp",
)

for _prefix in _NATIVE_PREFIXES:
    for _suffix, _operator in COMPARISONS.items():
        if _prefix == "text_" and _suffix in ("eq", "ne"):
            continue
        implements(_prefix + _suffix)(_operator)
for _suffix, _operator in COMPARISONS.items():
    implements(f"name{_suffix}text", f"text{_suffix}name")(_operator)
implements("texteq", "xideq", "cideq", "oidvectoreq")(operator.eq)
implements("textne", "xidneq", "oidvectorne")(operator.ne)
for _suffix in ("lt", "le", "gt", "ge"):
    implements(f"text_pattern_{_suffix}")(COMPARISONS[_suffix])


@implements(*_NATIVE_COMPARE)
def three_way(a: Any, b: Any) -> int:
    """-1, 0 or 1 for values that Python orders as PostgreSQL does."""
    return bool(a > b) - bool(a < b)


@implements(
    "int2larger",
    "int4larger",
    "int8larger",
    "oidlarger",
    "text_larger",
    "xid8_larger",
    "enum_larger",
    "network_larger",
    "cashlarger",
)
def larger(a: Any, b: Any) -> Any:
    """The greater of two values."""
    return max(b, a)


@implements(
    "int2smaller",
    "int4smaller",
    "int8smaller",
    "oidsmaller",
    "text_smaller",
    "xid8_smaller",
    "enum_smaller",
    "network_smaller",
    "cashsmaller",
)
def smaller(a: Any, b: Any) -> Any:
    """The lesser of two values."""
    return min(b, a)


# ---------------------------------------------------------------- comparison by sort key


def ordered() -> list[tuple[str, Callable[[Any, Any], Any]]]:
    """Return the operators and the three-way comparator, each with the suffix of its internal function names."""
    return [*COMPARISONS.items(), ("cmp", three_way)]


def by_sort_key(compare: Callable[[Any, Any], Any]) -> Callable[..., Callable[[Any, Any], Any]]:
    """Return a factory for functions that compare values by the sort key of their type."""

    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any, Any], Any]:
        key = sort_key(arg_types[0])
        return compare if key is None else lambda a, b: compare(key(a), key(b))

    return factory


# ---------------------------------------------------------------- floats and numerics: NaN
#
# `x != x` is true only for NaN. An ordered comparison with a Decimal NaN would raise.


def nan_eq(a: Any, b: Any) -> bool:
    """Equality where NaN equals itself."""
    return bool(a == b or (a != a and b != b))


def nan_ne(a: Any, b: Any) -> bool:
    """Inequality where NaN equals itself."""
    return bool(a != b and (a == a or b == b))


def nan_lt(a: Any, b: Any) -> bool:
    """The operator <, with NaN as the largest value."""
    if a == a and b == b:
        return bool(a < b)
    return bool(a == a and b != b)


def nan_le(a: Any, b: Any) -> bool:
    """The operator <=, with NaN as the largest value."""
    if a == a and b == b:
        return bool(a <= b)
    return bool(b != b)


def nan_gt(a: Any, b: Any) -> bool:
    """The operator >, with NaN as the largest value."""
    return nan_lt(b, a)


def nan_ge(a: Any, b: Any) -> bool:
    """The operator >=, with NaN as the largest value."""
    return nan_le(b, a)


_NAN_AWARE = {"eq": nan_eq, "ne": nan_ne, "lt": nan_lt, "le": nan_le, "gt": nan_gt, "ge": nan_ge}
for _suffix, _function in _NAN_AWARE.items():
    implements(f"float4{_suffix}", f"float8{_suffix}", f"float48{_suffix}", f"float84{_suffix}", f"numeric_{_suffix}")(
        _function
    )


@implements("btfloat4cmp", "btfloat8cmp", "btfloat48cmp", "btfloat84cmp", "numeric_cmp")
def nan_three_way(a: float | Decimal, b: float | Decimal) -> int:
    """-1, 0 or 1, with NaN largest."""
    return nan_lt(b, a) - nan_lt(a, b)


@implements("float4larger", "float8larger", "numeric_larger")
def nan_larger(a: Any, b: Any) -> Any:
    """The greater value; NaN is greatest."""
    return a if nan_gt(a, b) else b


@implements("float4smaller", "float8smaller", "numeric_smaller")
def nan_smaller(a: Any, b: Any) -> Any:
    """The lesser value; NaN is greatest."""
    return a if nan_lt(a, b) else b


# ---------------------------------------------------------------- padded strings


def _blank_insensitive(compare: Callable[[Any, Any], Any]) -> Callable[[str, str], Any]:
    def compare_bpchar(a: str, b: str) -> Any:
        return compare(bpchar_sort_key(a), bpchar_sort_key(b))

    return compare_bpchar


for _suffix, _operator in COMPARISONS.items():
    implements(f"bpchar{_suffix}")(_blank_insensitive(_operator))
    if _suffix not in ("eq", "ne"):
        implements(f"bpchar_pattern_{_suffix}")(_blank_insensitive(_operator))
implements("bpcharcmp", "btbpchar_pattern_cmp")(_blank_insensitive(three_way))


@implements("bpchar_larger")
def bpchar_larger(a: str, b: str) -> str:
    """The greater value, ignoring trailing blanks."""
    return a if bpchar_sort_key(a) >= bpchar_sort_key(b) else b


@implements("bpchar_smaller")
def bpchar_smaller(a: str, b: str) -> str:
    """The lesser value, ignoring trailing blanks."""
    return a if bpchar_sort_key(a) <= bpchar_sort_key(b) else b


# ---------------------------------------------------------------- vectors of oids


def _vector_operator(compare: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def compare_vectors(a: Sequence[int], b: Sequence[int]) -> Any:
        """Shorter vectors first, then oid by oid (btoidvectorcmp)."""
        return compare((len(a), *a), (len(b), *b))

    return compare_vectors


for _suffix in ("lt", "le", "gt", "ge"):
    implements(f"oidvector{_suffix}")(_vector_operator(COMPARISONS[_suffix]))
implements("btoidvectorcmp")(_vector_operator(three_way))

# ---------------------------------------------------------------- records


def check_field_types(left: Sequence[int], right: Sequence[int]) -> None:
    """Check that records with these field types can be compared. Raises: 42804."""
    for position, (one, other) in enumerate(zip(left, right, strict=False), 1):
        if one != other:
            raise QueryError(
                f"cannot compare dissimilar column types {format_type(one)} and {format_type(other)}"
                f" at record column {position}",
                "42804",
            )
    if len(left) != len(right):
        raise QueryError("cannot compare record types with different numbers of columns", "42804")


def no_comparison(oid: int, compare: Callable[[Any, Any], Any]) -> QueryError:
    """Build the error for a field or element type that has no equality or ordering, such as json."""
    what = "an equality operator" if compare in (COMPARISONS["eq"], COMPARISONS["ne"]) else "a comparison function"
    return QueryError(f"could not identify {what} for type {format_type(oid)}", "42883")


@lru_cache(maxsize=256)
def _first_incomparable(types: tuple[int, ...]) -> int | None:
    return next((at for at, oid in enumerate(types) if (element_of(oid) or oid) in oids.INCOMPARABLE), None)


def _record_operator(compare: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def compare_records(a: Sequence[Any], b: Sequence[Any]) -> Any:
        types = tuple(field_types(a))
        check_field_types(types, field_types(b))
        at = _first_incomparable(types)
        if at is None:
            return compare(record_sort_key(a), record_sort_key(b))
        one, other = (record_sort_key(Record(row[:at], types[:at])) for row in (a, b))
        if one == other:  # as in PostgreSQL, no error is raised if an earlier field differs
            raise no_comparison(types[at], compare)
        return compare(one, other)

    return compare_records


for _suffix, _operator in COMPARISONS.items():
    implements(f"record_{_suffix}")(_record_operator(_operator))
_compare_records = _record_operator(three_way)
implements("btrecordcmp")(_compare_records)


@implements("record_larger")
def record_larger(a: Sequence[Any], b: Sequence[Any]) -> Sequence[Any]:
    """The greater record; the second when equal. Raises: 42804 if their types differ."""
    return a if _compare_records(a, b) > 0 else b


@implements("record_smaller")
def record_smaller(a: Sequence[Any], b: Sequence[Any]) -> Sequence[Any]:
    """The lesser record; the second when equal. Raises: 42804 if their types differ."""
    return a if _compare_records(a, b) < 0 else b
