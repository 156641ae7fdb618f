"""Whether two expressions of a statement are the same, as GROUP BY, DISTINCT and ORDER BY ask.

Each subquery gives its columns ids of their own. Two subqueries are the same when one becomes the other by giving its
columns other ids. Source: PostgreSQL 15, src/backend/nodes/equalfuncs.c.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.bind import tree
from shardforge.sql.bind.walk import field_names

_MADE: Final = {
    (tree.Scan, "columns"),
    (tree.VirtualScan, "columns"),
    (tree.CteScan, "columns"),
    (tree.Project, "outputs"),
    (tree.ProjectSet, "outputs"),
    (tree.Aggregate, "keys"),
    (tree.Aggregate, "calls"),
    (tree.Aggregate, "grouping"),
    (tree.Window, "calls"),
}
"""Fields of pairs that begin with the id of a column which the relation makes."""
_LISTED: Final = {
    (tree.Values, "columns"),
    (tree.FunctionScan, "columns"),
    (tree.FunctionScan, "ordinality"),
    (tree.SetOperation, "columns"),
    (tree.Cte, "columns"),
    (tree.Cte, "step_columns"),
}
"""Fields of nothing but such ids."""
_USED: Final = {
    (tree.ColumnRef, "column"),
    (tree.OutputColumn, "column"),
    (tree.SetOperation, "left_columns"),
    (tree.SetOperation, "right_columns"),
}
"""Fields of ids of columns that another part of the statement makes."""


def same(a: Any, b: Any) -> bool:
    """Equality of expressions that tells 1.0 from 1.00."""
    if type(a) is not type(b):
        return False
    return repr(a) == repr(b) if a == b else _Renaming().alike(a, b)


class _Renaming:
    """Maps the columns and WITH queries of one expression to those of another."""

    def __init__(self) -> None:
        self._columns: dict[int, int] = {}
        self._ctes: dict[int, int] = {}

    def alike(self, a: Any, b: Any) -> bool:
        """Whether two parts of the trees are the same so far."""
        kind = type(a)
        if kind is not type(b):
            return False
        if kind is tuple:
            return len(a) == len(b) and all(map(self.alike, a, b))
        names = field_names(kind)
        if names is None:
            return bool(a == b) and repr(a) == repr(b)
        return all(self._field(kind, name, getattr(a, name), getattr(b, name)) for name in names)

    def _field(self, kind: type, name: str, a: Any, b: Any) -> bool:
        field = (kind, name)
        if field in _MADE:
            return len(a) == len(b) and all(
                self._make(one[0], other[0]) and self._rest(kind, one[1], other[1])
                for one, other in zip(a, b, strict=True)
            )
        if field in _LISTED:
            return self._ids(a, b, made=True)
        if field in _USED:
            return self._ids(a, b, made=False)
        if name == "outer" and kind is tree.Subquery:
            return True  # it follows from the query
        if name == "name" and kind in (tree.Cte, tree.CteScan):
            if kind is tree.Cte:
                self._ctes[a] = b
            return bool(self._ctes.get(a, a) == b)
        return self.alike(a, b)

    def _rest(self, kind: type, a: Any, b: Any) -> bool:
        return bool(self._columns.get(a, a) == b) if kind is tree.CteScan else self.alike(a, b)

    def _make(self, a: int, b: int) -> bool:
        return self._columns.setdefault(a, b) == b

    def _ids(self, a: Any, b: Any, *, made: bool) -> bool:
        if isinstance(a, tuple) and isinstance(b, tuple):
            return len(a) == len(b) and all(self._ids(one, other, made=made) for one, other in zip(a, b, strict=True))
        if a is None or b is None:
            return a is b
        return self._make(a, b) if made else bool(self._columns.get(a, a) == b)
