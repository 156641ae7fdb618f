"""Functions of users that have a name of SQL/JSON, as programs for PostgreSQL 15 may.

The parser reads `json_value(a, b)` as SQL/JSON. If such a call has none of its clauses, and the search path has a
function of that name for so many arguments, then that function is meant. `parse/newer_keywords.py` reads the calls
that are no SQL/JSON at all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.bind.dispatch import Handler, bind_instead, binds
from shardforge.sql.bind.expressions.resolution import MISSING
from shardforge.sql.bind.names import column_name
from shardforge.sql.bind.routines import resolve
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Expression
from shardforge.sql.types import oids
from shardforge.sql.types.registry import type_by_oid

_CLAUSES: Final = ("output", "passing", "on_empty", "on_error")
_NO_FORMAT: Final = {"format_type": "JS_FORMAT_DEFAULT", "encoding": "JS_ENC_DEFAULT"}


def binds_unless_own(kind: str) -> Callable[[Handler], Handler]:
    """Register the decorated function for the nodes of this kind that call no function of the user's."""

    def register(handler: Handler) -> Handler:
        @binds(kind)
        def either(scope: Scope, node: Node) -> Expression:
            args = None if scope.shared.silent else _plain_arguments(kind, node)
            if args is None:
                return handler(scope, node)
            name = column_name({kind: node})
            if resolve(scope, (name,), (oids.UNKNOWN,) * len(args), (), expand=True) is MISSING:
                bound = handler(scope, node)
                meant = {kind: _with_clause(node, bound.type)}
            else:
                rest = node.get("constructor", {"location": node.get("location", 0)})
                meant = {"FuncCall": {"funcname": [{"String": {"sval": name}}], "args": args, **rest}}
                bound = bind_instead(scope, node, meant)
            if scope.shared.env.names is not None:
                scope.shared.env.names.spellings[id(node)] = (node, meant)
            return bound

        return handler

    return register


def _plain_arguments(kind: str, node: Node) -> list[Node] | None:
    """The arguments of a node that is written as an ordinary call; None if it has a clause of SQL/JSON."""
    if kind == "JsonFuncExpr":
        values, rest = [node["context_item"]], [node["pathspec"]]
        is_plain = (node["wrapper"], node["quotes"]) == ("JSW_UNSPEC", "JS_QUOTES_UNSPEC")
    else:
        values = [node["arg"]] if "arg" in node else [item["JsonValueExpr"] for item in node.get("exprs", [])]
        rest, is_plain = [], "absent_on_null" in node
    has_format = any(value["format"]["format_type"] != "JS_FORMAT_DEFAULT" for value in values)
    if not is_plain or has_format or any(clause in node.get("constructor", node) for clause in _CLAUSES):
        return None
    return [*(value["raw_expr"] for value in values), *rest]


def _with_clause(node: Node, result: int) -> Node:
    """The node with a default written out, so that no function that is made later changes a stored query."""
    if "constructor" in node:
        return {**node, "constructor": _with_clause(node["constructor"], result)}
    if result == oids.BOOL:
        return {**node, "on_error": {"btype": "JSON_BEHAVIOR_FALSE"}}
    name = {"names": [{"String": {"sval": type_by_oid(result).name}}], "typemod": -1}
    return {**node, "output": {"typeName": name, "returning": {"format": _NO_FORMAT}}}
