"""Detects SQL/JSON expressions whose result can depend on settings. PURE.

Such an expression cannot be used in an index or a generated column.

For example, the JSON text of a timestamptz depends on the session's time zone. So does a JSON path that compares a
timestamp that has a zone with one that has none. In the names here, a *moment* is any date or time value.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import walk
from shardforge.sql.bind.expressions.coercion import category, element_of
from shardforge.sql.bind.tree import Const, Expression
from shardforge.sql.bind.tree.sqljson import JsonConstructor, JsonQuery, JsonTest
from shardforge.sql.functions.json.jsonpath_datetime import KINDS, METHOD_KINDS, has_zone
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonpath import COMPARISONS, PathNode
from shardforge.sql.types.registry import type_by_oid

_EITHER: Final = frozenset({True, False})
_NO_MOMENT: Final = frozenset[bool]()
_SETTING_DEPENDENT_TYPES: Final = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL, oids.MONEY)


def is_mutable(node: Any) -> bool:
    """Whether a bound node's result can depend on settings. Its children are not examined."""
    match node:
        case JsonConstructor(args=args):
            return any(_has_mutable_text(arg.type) for arg in args)
        case JsonTest(arg=arg):
            return arg.type == oids.BYTEA
        case JsonQuery(variables=variables):
            as_texts = {one.arg.type for one in variables} - KINDS.keys()
            return any(map(_has_mutable_text, as_texts)) or _analyze_path(node)[0]
    return False


def check_indexable(expression: Expression) -> None:
    """Raises: 0A000 for a query function whose result conversion depends on settings or the catalog.

    PostgreSQL treats it as immutable. ShardForge finds an index entry by recomputing its key, so a changed result would
    leave a stale entry behind.
    """
    for node in walk.nodes(expression):
        if not isinstance(node, JsonQuery):
            continue
        oid = element_of(node.type) or node.type
        writes_moment = node.result.function == "JSON_VALUE" and _analyze_path(node)[1]
        if node.result.domain or oid in KINDS or _has_mutable_text(oid) or writes_moment:
            raise QueryError(
                f"an index on {node.result.function} whose result depends on settings or the catalog is not supported",
                "0A000",
                hint="Put the value into a stored generated column, and index that.",
            )


def _analyze_path(query: JsonQuery) -> tuple[bool, bool]:
    """Whether the query's path may use the time zone, and whether it may select a date or a time."""
    if not isinstance(query.path, Const):
        return True, True
    search = _ZoneSearch({one.name: one.arg.type for one in reversed(query.variables)})
    has_moments = query.path.value is not None and bool(search.zones(query.path.value.root, _NO_MOMENT))
    return search.needs_zone, has_moments


def _has_mutable_text(oid: int) -> bool:
    """Whether a type's text form can depend on settings or the catalog. That includes arrays, rows and ranges."""
    return oid in _SETTING_DEPENDENT_TYPES or category(oid) in "ACEPR" or type_by_oid(oid).name.startswith("reg")


class _ZoneSearch:
    """Searches a path for steps that might use the session's time zone. `variables` maps names to types."""

    def __init__(self, variables: Mapping[str, int]) -> None:
        self._variables = variables
        self.needs_zone = False

    def zones(self, node: PathNode, current: frozenset[bool]) -> frozenset[bool]:
        """Search a path node, setting `needs_zone` if it might use the session's time zone.

        Returns which dates and times the node can yield: True for those with a zone, and False for those without.
        `current` is the same kind of set for `@`.
        """
        yield_point()
        if node.kind == "@":
            return current
        if node.kind == "variable":
            kind = KINDS.get(self._variables.get(str(node.value), 0))
            return _NO_MOMENT if kind is None else frozenset({kind.endswith("tz")})
        if node.kind == "path":
            found = self.zones(node.parts[0], current)
            for step in node.parts[1:]:
                self.zones(step, found if step.kind == "?" else current)
                found = self._zones_after(step, found)
            return found
        operands = [self.zones(part, current) for part in node.parts]
        if node.kind in COMPARISONS and all(operands) and operands[0] | operands[1] == _EITHER:
            self.needs_zone = True
        return _NO_MOMENT

    def _zones_after(self, step: PathNode, before: frozenset[bool]) -> frozenset[bool]:
        if step.kind != "method":
            return _NO_MOMENT if step.kind in ("key", ".*") else before
        assert isinstance(step.value, tuple), "a name and its arguments"
        name, args = step.value
        self.needs_zone |= name in METHOD_KINDS
        if name != "datetime":
            return _NO_MOMENT
        return frozenset({has_zone(args[0])}) if args else _EITHER
