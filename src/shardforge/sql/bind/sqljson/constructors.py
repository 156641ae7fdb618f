"""Binds JSON_OBJECT, JSON_ARRAY, their aggregates, and IS JSON."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from shardforge.sql.bind.dispatch import bind, bind_instead, binds, location_of
from shardforge.sql.bind.expressions.aggregates import bind_aggregate
from shardforge.sql.bind.expressions.calls import Arguments, find_function
from shardforge.sql.bind.expressions.casts import IMPLICIT, coerce_to_target, resolve_unknown, type_name
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.bind.expressions.windows import bind_window_call
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.sqljson.clauses import DOCUMENTS, bind_member, returned, returning
from shardforge.sql.bind.sqljson.namesakes import binds_unless_shadowed
from shardforge.sql.bind.tree import Expression, Param
from shardforge.sql.bind.tree.sqljson import JsonConstructor, JsonTest
from shardforge.sql.types import oids

_OF_QUERY: Final = "of_query"
"""Marks the aggregate that implements JSON_ARRAY of a query."""


def _pair(scope: Scope, node: Node) -> list[Expression]:
    key = bind(scope, node["key"])
    if isinstance(key, Param) and key.type == oids.UNKNOWN:
        if scope.shared.env.kept_literals is not None:  # a literal key is untyped, so it cannot be parameterized
            scope.shared.env.kept_literals.add(key.index)
        key = resolve_unknown(scope, key, location_of(node["key"]))
    return [key, bind_member(scope, node["value"])]


def _constructed(scope: Scope, node: Node, args: Sequence[Expression], make: Callable[[int], Expression]) -> Expression:
    """Build a document as json or jsonb with `make`, and apply the node's RETURNING clause."""
    target, words = returning(scope, node, oids.JSONB if any(arg.type == oids.JSONB for arg in args) else oids.JSON)
    is_binary = target.oid == oids.JSONB and not target.domain and not words
    return returned(scope, make(oids.JSONB if is_binary else oids.JSON), target, words)


def _constructor(scope: Scope, node: Node, args: list[Expression], *, is_object: bool) -> Expression:
    skips_nulls, unique = bool(node.get("absent_on_null")), bool(node.get("unique"))
    return _constructed(
        scope, node, args, lambda oid: JsonConstructor(tuple(args), is_object, skips_nulls, unique, oid)
    )


@binds("JsonObjectConstructor")
def _bind_object(scope: Scope, node: Node) -> Expression:
    args = [arg for item in node.get("exprs", []) for arg in _pair(scope, item["JsonKeyValue"])]
    return _constructor(scope, node, args, is_object=True)


@binds_unless_shadowed("JsonArrayConstructor")
def _bind_array(scope: Scope, node: Node) -> Expression:
    args = [bind_member(scope, item["JsonValueExpr"]) for item in node.get("exprs", [])]
    return _constructor(scope, node, args, is_object=False)


def _aggregate(scope: Scope, node: Node, stem: str, args: list[Expression]) -> Expression:
    """Bind as a call of the ordinary aggregate whose name encodes the node's options."""
    call, location = node["constructor"], node["constructor"].get("location", 0)
    suffix = stem + "_unique" * bool(node.get("unique")) + "_strict" * bool(node.get("absent_on_null"))
    arguments = Arguments(args, [location] * len(args))

    def make(oid: int) -> Expression:
        name = ("pg_catalog", f"{type_name(scope, oid)}_{suffix}")
        found = find_function(scope, name, arguments.types, arguments, location)
        if found.row.proname == "json_object_agg":  # under the old name, the aggregate reports PostgreSQL 15's errors
            found = replace(found, row=found.row._replace(proname="json_objectagg"))
        return (bind_window_call if "over" in call else bind_aggregate)(scope, call, found, arguments, location)

    return _constructed(scope, call, args, make)


@binds("JsonObjectAgg")
def _bind_object_aggregate(scope: Scope, node: Node) -> Expression:
    return _aggregate(scope, node, "object_agg", _pair(scope, node["arg"]))


@binds_unless_shadowed("JsonArrayAgg")
def _bind_array_aggregate(scope: Scope, node: Node) -> Expression:
    if _OF_QUERY in node and len(scope.namespace[0].columns) != 1:
        raise scope.shared.error("subquery must return only one column", "42601", node["constructor"]["location"])
    return _aggregate(scope, node, "agg", [bind_member(scope, node["arg"])])


@binds("JsonArrayQueryConstructor")
def _bind_array_of_query(scope: Scope, node: Node) -> Expression:
    """Bind JSON_ARRAY(query) as `(SELECT JSON_ARRAYAGG(q.a) FROM (query) q(a))`. It is also printed that way."""
    names = [{"String": {"sval": name}} for name in ("q", "a")]
    aggregate = {
        "arg": {"raw_expr": {"ColumnRef": {"fields": names}}, "format": node["format"]},
        "constructor": {"output": node.get("output"), "location": node.get("location", 0)},
        "absent_on_null": True,
        _OF_QUERY: True,
    }
    rows = {"subquery": node["query"], "alias": {"aliasname": "q", "colnames": names[1:]}}
    select = {
        "targetList": [{"ResTarget": {"val": {"JsonArrayAgg": aggregate}}}],
        "fromClause": [{"RangeSubselect": rows}],
    }
    link = {"subLinkType": "EXPR_SUBLINK", "subselect": {"SelectStmt": select}, "location": node.get("location", 0)}
    return bind_instead(scope, node, {"SubLink": link})


@binds("JsonIsPredicate")
def _bind_test(scope: Scope, node: Node) -> Expression:
    value, location = bind(scope, node["expr"]), location_of(node["expr"])
    if value.type == oids.UNKNOWN or category(value.type) == "S":
        value = coerce_to_target(scope, value, oids.TEXT, -1, IMPLICIT, location) or value
    if value.type not in (oids.TEXT, oids.BYTEA, *DOCUMENTS):
        message = f"cannot use type {type_name(scope, value.type)} in IS JSON predicate"
        raise scope.shared.error(message, "42804", location)
    return JsonTest(value, node["item_type"].removeprefix("JS_TYPE_"), bool(node.get("unique_keys")))
