"""Binds sort keys: the ordering operator, the direction and the position of NULLs.

Source: PostgreSQL 15, src/backend/parser/parse_clause.c (addTargetToSortList).
"""

from __future__ import annotations

from functools import lru_cache

from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.casts import type_name
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.resolution import resolve_operator
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Collated, Expression, SortKey
from shardforge.sql.catalog.descriptors import fields_of
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type


@lru_cache(maxsize=512)
def _has(oid: int, operator: str) -> bool:
    if oid in (oids.RECORD, oids.HSTORE) or is_row_type(oid):  # hstore's btree class uses #<# instead of <
        return True
    if element_of(oid):
        return _has(element_of(oid), operator)
    return isinstance(resolve_operator(operator, oid, oid), pgdata.OperatorRow) and oid not in oids.UNORDERED


def _fields_have(scope: Scope, oid: int, operator: str) -> bool:
    """Whether all fields of a row type have an operator.

    Stored text always passes, because earlier releases stored definitions without this check.
    """
    row_oid = element_of(oid) or oid
    row = scope.shared.catalog.row_type(row_oid) if is_row_type(row_oid) and not scope.shared.is_stored else None
    types = () if row is None else (field.type_oid for field in fields_of(row))
    return all(
        (_has(one, operator) or one in (oids.XID, oids.CID)) and _fields_have(scope, one, operator) for one in types
    )


def require_order(scope: Scope, oid: int, location: int | None, *, comparison: bool = False) -> None:
    """Raise 42883 if the type has no ordering."""
    if _has(oid, "<") and _fields_have(scope, oid, "<"):
        return
    if comparison:
        raise scope.shared.error(
            f"could not identify a comparison function for type {type_name(scope, oid)}",
            "42883",
            location,
        )
    raise scope.shared.error(
        f"could not identify an ordering operator for type {type_name(scope, oid)}",
        "42883",
        location,
        hint="Use an explicit ordering operator or modify the query.",
    )


def require_equality(scope: Scope, oid: int, location: int | None) -> None:
    """Raise 42883 if the type has no equality operator."""
    if oid in (oids.XID, oids.CID) or (_has(oid, "=") and _fields_have(scope, oid, "=")):
        return
    raise scope.shared.error(
        f"could not identify an equality operator for type {type_name(scope, oid)}",
        "42883",
        location,
    )


def sort_key(scope: Scope, expression: Expression, node: Node, location: int | None) -> SortKey:
    """The key of a SortBy node over an expression already bound."""
    direction = node.get("sortby_dir", "SORTBY_DEFAULT")
    descending = direction == "SORTBY_DESC"
    if direction == "SORTBY_USING":
        operator = node["useOp"][-1]["String"]["sval"]
        by_bytes = operator in ("~<~", "~>~") and expression.type in (oids.TEXT, oids.VARCHAR, oids.BPCHAR)
        if by_bytes:
            scope.shared.by_language = True
            expression = Collated(expression, "C", expression.type, expression.typmod)
        if operator not in ("<", ">") and not by_bytes:
            raise scope.shared.error(
                f"operator {operator} is not a valid ordering operator",
                "42809",
                location,
                hint='Ordering operators must be "<" or ">" members of btree operator families.',
            )
        descending = ">" in operator
    require_order(scope, expression.type, location)
    nulls = node.get("sortby_nulls", "SORTBY_NULLS_DEFAULT")
    nulls_first = descending if nulls == "SORTBY_NULLS_DEFAULT" else nulls == "SORTBY_NULLS_FIRST"
    return SortKey(expression, descending, nulls_first)
