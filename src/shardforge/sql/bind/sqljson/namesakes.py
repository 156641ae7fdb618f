"""Resolves calls of user-defined functions that are named like SQL/JSON functions, as PostgreSQL 15 allows.

The parser treats `json_value(a, b)` as SQL/JSON. If such a call has no SQL/JSON clauses, and the search path has a
function with that name and argument count, then that function is called instead. `parse/newer_keywords.py` handles the
calls that do not parse as SQL/JSON at all.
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

_CLAUSES: Final = ("output", "passing", "on_empty", "on_error")


def binds_unless_shadowed(kind: str) -> Callable[[Handler], Handler]:
    """Register the decorated handler for nodes of this kind, except those that call a user-defined function."""

    def register(handler: Handler) -> Handler:
        @binds(kind)
        def either(scope: Scope, node: Node) -> Expression:
            definition = scope.shared.definition
            is_spelled = definition.is_spelled or (scope.shared.is_stored and not definition.has_bindings)
            args, name = None if is_spelled else _plain_arguments(kind, node), column_name({kind: node})
            if args is None or resolve(scope, (name,), (oids.UNKNOWN,) * len(args), (), expand=True) is MISSING:
                return handler(scope, node)
            rest = node.get("constructor", {"location": node.get("location", 0)})
            return bind_instead(
                scope, node, {"FuncCall": {"funcname": [{"String": {"sval": name}}], "args": args, **rest}}
            )

        return handler

    return register


def _plain_arguments(kind: str, node: Node) -> list[Node] | None:
    """The arguments of a node that is written as an ordinary call; None if it has an SQL/JSON clause."""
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
