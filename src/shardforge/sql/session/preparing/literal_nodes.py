"""Finds a statement's literals in its parse tree, and replaces them with parameters.

A literal is replaced only if the tree has a constant with the same value at the same position. It is never replaced
where the grammar or the binder treats a constant as something other than a value: ordinals, type modifiers, the fields
of an interval, and the predicate that ON CONFLICT uses to infer an index.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.parse import Literal, Node, Value
from shardforge.sql.session.plan_cache.templates import LIMIT_MIN

_VERBATIM = frozenset({"typeName", "infer", "colDeflist", "coldeflist"})
"""Fields under which no literal becomes a parameter."""
_ORDINALS = frozenset({"groupClause", "distinctClause", "content"})
"""Lists in which a bare constant is a column number. `content` is the list of a grouping set."""


class LiteralNodes:
    """Maps the constants of a parse tree to the literals of its text."""

    def __init__(self, literals: Sequence[Literal], values: Sequence[Value]) -> None:
        self._values = values
        self.limits: set[int] = set()
        """The literals that `lift` has found to be LIMIT counts."""
        self._sites: dict[int, tuple[int, bool]] = {}
        for index, literal in enumerate(literals):
            self._sites[literal.location] = (index, False)
            if literal.minus >= 0:
                self._sites[literal.minus] = (index, True)

    def lift(self, node: Node, kept: set[int]) -> tuple[Node, dict[int, bool]]:
        """Return the tree with a parameter for each literal that is not in `kept`.

        The second result maps each replaced literal to whether the parser folded a minus sign into it.
        """
        found: dict[int, bool] = {}
        lifted: Node = self._lift_subtree(node, kept, found)
        return lifted, found

    def _lift_subtree(self, value: Any, kept: set[int], found: dict[int, bool]) -> Any:
        if isinstance(value, list):
            return [self._lift_subtree(item, kept, found) for item in value]
        if not isinstance(value, dict) or "ColumnRef" in value or "String" in value:
            return value
        if "A_Const" in value:
            return self._constant(value, kept, found)
        result = {}
        for name, inner in value.items():
            if (
                name in _VERBATIM
                or (name == "SortBy" and "A_Const" in inner["node"])
                or (name == "TypeCast" and "typmods" in inner["typeName"] and _is_interval_cast(inner))
            ):
                result[name] = inner
            elif name == "limitCount":
                result[name] = self._limit(inner, kept, found)
            elif name in _ORDINALS and isinstance(inner, list):
                result[name] = [item if "A_Const" in item else self._lift_subtree(item, kept, found) for item in inner]
            else:
                result[name] = self._lift_subtree(inner, kept, found)
        return result

    def _limit(self, node: Node, kept: set[int], found: dict[int, bool]) -> Node:
        constant = node.get("A_Const", {})
        site = self._sites.get(constant.get("location", 0)) if "ival" in constant else None
        if site is None or site[1] or not self._matches_literal(constant, *site):
            return node
        self.limits.add(site[0])
        return self._constant(node, kept, found) if constant["ival"].get("ival", 0) >= LIMIT_MIN else node

    def _constant(self, node: Node, kept: set[int], found: dict[int, bool]) -> Node:
        yield_point()
        constant = node["A_Const"]
        location = constant.get("location", 0)
        site = self._sites.get(location)
        if site is None or site[0] in kept or not self._matches_literal(constant, *site):
            return node
        index, negative = site
        found[index] = negative
        return {"ParamRef": {"number": index + 1, "location": location}}

    def _matches_literal(self, constant: Node, index: int, negative: bool) -> bool:
        """Whether a constant in the tree has the same value as the literal at its position."""
        value = self._values[index]
        if isinstance(value, int):
            value = -value if negative else value
            if "ival" in constant:
                return bool(constant["ival"].get("ival", 0) == value)
            return bool(constant.get("fval", {}).get("fval") == str(value))
        if "sval" in constant:
            return not negative and bool(constant["sval"].get("sval", "") == value)
        text = f"-{value}" if negative else value
        return bool(constant.get("fval", {}).get("fval") == text)


def _is_interval_cast(cast: Node) -> bool:
    names = cast["typeName"].get("names") or [{}]
    return bool(names[-1].get("String", {}).get("sval") == "interval")
