"""Binds JSON_VALUE, JSON_QUERY and JSON_EXISTS. The columns of JSON_TABLE have the same clauses."""

from __future__ import annotations

from typing import Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, EXPLICIT, coerce_to_target, type_name
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.sqljson.clauses import DOCUMENTS, bind_document, bind_variables, is_serialized, returning
from shardforge.sql.bind.sqljson.namesakes import binds_unless_shadowed
from shardforge.sql.bind.tree import Const, Expression
from shardforge.sql.bind.tree.sqljson import JsonBehavior, JsonQuery, JsonResult
from shardforge.sql.bind.typenames import WrittenType
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonb import Jsonb

_TYPES: Final = {"JSON_VALUE": oids.TEXT, "JSON_QUERY": oids.JSONB, "JSON_EXISTS": oids.BOOL}
_BEHAVIORS: Final = {
    "JSON_VALUE": ("NULL", "ERROR", "DEFAULT"),
    "JSON_QUERY": ("NULL", "ERROR", "EMPTY ARRAY", "EMPTY OBJECT", "DEFAULT"),
    "JSON_EXISTS": ("FALSE", "ERROR", "TRUE", "UNKNOWN"),
}
"""The ON EMPTY and ON ERROR behaviors that each function accepts. The first is the default."""
_CONSTANTS: Final = {"TRUE": Jsonb(True), "FALSE": Jsonb(False), "EMPTY ARRAY": Jsonb([]), "EMPTY OBJECT": Jsonb({})}
_WRAPPERS: Final = {"JSW_CONDITIONAL": "CONDITIONAL", "JSW_UNCONDITIONAL": "UNCONDITIONAL"}
_CASTS: Final = (tree.IoCast, tree.Relabel, tree.ArrayCast, tree.DomainCast, tree.FieldChecks, tree.Collated)


@binds_unless_shadowed("JsonFuncExpr")
def _bind_query(scope: Scope, node: Node) -> Expression:
    function = node["op"].removesuffix("_OP")
    document, path = bind_document(scope, node["context_item"]), bind_path(scope, node["pathspec"])
    variables = bind_variables(scope, node)
    result = bind_result(scope, node, function, *returning(scope, node, _TYPES[function]))
    return JsonQuery(document, path, variables, result, result.type, result.typmod)


def bind_path(scope: Scope, node: Node) -> Expression:
    """Bind an expression and cast it to jsonpath. Raises: 42804."""
    value, location = bind(scope, node), location_of(node)
    path = coerce_to_target(scope, value, oids.JSONPATH, -1, EXPLICIT, location)
    if path is None:
        message = f"JSON path expression must be of type jsonpath, not of type {type_name(scope, value.type)}"
        raise scope.shared.error(message, "42804", location)
    return path


def bind_result(scope: Scope, node: Node, function: str, target: WrittenType, format_text: str) -> JsonResult:
    """Bind the result clauses of a function or JSON_TABLE column. `format_text` is the text of its FORMAT clause."""
    shared, location = scope.shared, node.get("location", 0)
    if format_text and function == "JSON_VALUE":
        raise shared.error("cannot specify FORMAT JSON in RETURNING clause of JSON_VALUE()", "42601", location)
    wrapper, omits_quotes = _WRAPPERS.get(node["wrapper"], ""), node["quotes"] == "JS_QUOTES_OMIT"
    if wrapper and omits_quotes:
        message = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used"
        raise shared.error(message, "42601", location)
    if format_text and target.oid not in DOCUMENTS and not is_serialized(target.oid):
        raise shared.error("cannot use JSON format with non-string output types", "0A000", location)
    on_empty = _behavior(scope, node, "on_empty", function, target)
    on_error = _behavior(scope, node, "on_error", function, target)
    checks = in_domains(shared, tree.Placeholder(target.oid, target.typmod), target.domain)
    return JsonResult(function, wrapper, omits_quotes, on_empty, on_error, checks, format_text, *target)


def behavior_keyword(scope: Scope, node: Node, field: str, allowed: tuple[str, ...]) -> str:
    """The node's ON EMPTY or ON ERROR behavior, by default the first of `allowed`. Raises: 42601."""
    if field not in node:
        return allowed[0]
    words: str = node[field]["btype"].removeprefix("JSON_BEHAVIOR_").replace("_", " ")
    if words not in allowed:
        clause = field.replace("_", " ").upper()
        message = f"invalid {clause} behavior" + (f' for column "{node["name"]}"' if "name" in node else "")
        detail = f"Only {', '.join(allowed[:-1])} or {allowed[-1]} is allowed in this {clause}."
        raise scope.shared.error(message, "42601", node[field].get("location"), detail=detail)
    return words


def _behavior(scope: Scope, node: Node, field: str, function: str, target: WrittenType) -> JsonBehavior:
    keyword = behavior_keyword(scope, node, field, _BEHAVIORS[function])
    if keyword != "DEFAULT":
        return JsonBehavior(keyword, Const(_CONSTANTS.get(keyword), oids.JSONB), True, target.oid)
    value, location = bind(scope, node[field]["expr"]), location_of(node[field]["expr"])
    _check_default(scope, value, location)
    if isinstance(value, tree.Collated) and value.collation != "default" and not target.domain:
        raise scope.shared.error("collation of DEFAULT expression conflicts with RETURNING clause", "42P21", location)
    is_item = value.type == oids.JSONB or (value.type == oids.BOOL and target.oid != oids.INT4)
    if (is_item or (isinstance(value, Const) and value.value is None)) and value.type != (target.domain or target.oid):
        return JsonBehavior(keyword, value, True, target.oid)
    context = ASSIGNMENT if category(target.oid) in ("S", "V") else EXPLICIT  # do not truncate overlong strings
    coerced = coerce_to_target(scope, value, target.oid, target.typmod, context, location)
    if coerced is None:
        type_names = f"{type_name(scope, value.type)} to {type_name(scope, target.oid)}"
        raise scope.shared.error(f"cannot cast behavior expression of type {type_names}", "42846", location)
    if not isinstance(coerced, tree.DomainCast) or coerced.domain != target.domain:
        coerced = in_domains(scope.shared, coerced, target.domain)
    return JsonBehavior(keyword, coerced, False, target.oid)


def _check_default(scope: Scope, value: Expression, location: int | None) -> None:
    """Raises: 42804 for an expression that cannot be a DEFAULT."""
    core = value
    while isinstance(core, _CASTS):
        core = core.arg
    # A composite literal is bound as a row, and the plan cache turns literals into parameters.
    is_literal = (isinstance(core, tree.RowExpr) and core.type != oids.RECORD) or (
        isinstance(core, tree.Param) and scope.shared.env.kept_literals is not None
    )
    if not is_literal and not isinstance(core, Const | tree.Call | tree.LengthCoercion):
        message = "can only specify a constant, non-aggregate function, or operator expression for DEFAULT"
    elif not walk.references(value).isdisjoint(scope.own):
        message = "DEFAULT expression must not contain column references"
    elif walk.has_set(value):
        message = "DEFAULT expression must not return a set"
    else:
        return
    raise scope.shared.error(message, "42804", location)
