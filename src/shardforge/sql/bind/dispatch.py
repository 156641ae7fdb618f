"""Dispatches a parse node to the function that binds it.

Each module of the package registers handlers for its node types. The modules call each other through `bind`, so they
need not import each other.

A node from stored text is marked with its definition, which holds the objects that its names resolved to at creation.
`bind` switches to that definition while it binds the node.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.definitions import BY_PATH, MARK, marked
from shardforge.sql.bind.scope import FIRST_ROW_TYPE, Node, Scope
from shardforge.sql.bind.tree import Expression

type Handler = Callable[[Scope, Node], Expression]
_handlers: dict[str, Handler] = {}


def binds(*names: str) -> Callable[[Handler], Handler]:
    """Register the decorated function for nodes of these names."""

    def register(handler: Handler) -> Handler:
        for name in names:
            assert name not in _handlers, f"{name} is bound twice"
            _handlers[name] = handler
        return handler

    return register


def bind(scope: Scope, node: Node) -> Expression:
    """Bind an expression node such as `{"A_Expr": {...}}`."""
    yield_point()
    for name, inner in node.items():
        if inner.get(MARK, BY_PATH) is not scope.shared.definition:
            with scope.shared.within(inner):
                return bind(scope, node)
        handler = _handlers.get(name)
        if handler is None:
            raise unsupported(name, position=scope.shared.position(inner.get("location")))
        bound = handler(scope, inner)
        if bound.type >= FIRST_ROW_TYPE:
            scope.shared.meet_type(bound.type)
        meanings = scope.shared.env.meanings
        if meanings is not None:
            # References to a column can share one expression object, but each needs its own conversion recorded.
            bound = meanings.values[id(inner)] = replace(bound) if name == "ColumnRef" else bound
        return bound
    raise QueryError("an expression is missing", "42601")


def bind_in(scope: Scope, node: Node, clause: str) -> Expression:
    """Bind `node` as part of a clause. The clause determines whether aggregates and the like are allowed."""
    before, scope.clause = scope.clause, clause
    try:
        return bind(scope, node)
    finally:
        scope.clause = before


def bind_instead(scope: Scope, node: Node, equivalent: Node) -> Expression:
    """Bind the equivalent expression `equivalent` instead of `node`. Printed definitions also show `equivalent`."""
    if scope.shared.env.meanings is not None:
        scope.shared.env.meanings.replacements[id(node)] = equivalent
    return bind(scope, marked(equivalent, scope.shared.definition))


def location_of(node: Node) -> int | None:
    """The start of an expression, as PostgreSQL reports it (exprLocation: the leftmost part)."""
    for name, inner in node.items():
        node_location = inner.get("location", 0) if name not in _WITHOUT_LOCATION else None
        if node_location == -1:
            node_location = None
        if name == "A_Expr":
            left = inner.get("lexpr")
            candidates = [node_location, location_of(left) if left and "List" not in left else None]
        elif name == "TypeCast" and "A_Const" in inner["arg"]:
            return location_of(inner["arg"])
        elif name == "TypeCast":
            type_location = inner.get("typeName", {}).get("location")
            candidates = [node_location, type_location, location_of(inner["arg"])]
        elif name in ("CollateClause", "NullTest", "BooleanTest", "A_Indirection"):
            candidates = [node_location, location_of(inner["arg"])]
        elif name == "BoolExpr":
            candidates = [node_location, location_of(inner["args"][0])]
        else:
            return node_location
        known = [c for c in candidates if c is not None and c >= 0]
        return min(known) if known else None
    return None


_WITHOUT_LOCATION = frozenset({"A_Indirection", "List"})
