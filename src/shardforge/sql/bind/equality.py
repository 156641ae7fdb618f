"""Compares two expressions of a statement for structural equality, as GROUP BY, DISTINCT and ORDER BY require.

Each subquery assigns fresh ids to its columns, so two subqueries are equal if they differ only in those ids.

Source: PostgreSQL 15, src/backend/nodes/equalfuncs.c.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.bind import tree
from shardforge.sql.bind.walk import field_names
from shardforge.sql.catalog.descriptors import Table

_DEFINING_PAIRS: Final = {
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
"""Fields that hold pairs whose first element is the id of a column that the relation defines."""
_DEFINING_IDS: Final = {
    (tree.Values, "columns"),
    (tree.FunctionScan, "columns"),
    (tree.FunctionScan, "ordinality"),
    (tree.SetOperation, "columns"),
    (tree.Cte, "columns"),
    (tree.Cte, "step_columns"),
}
"""Fields that hold only ids of columns that the relation defines."""
_REFERENCING_IDS: Final = {
    (tree.ColumnRef, "column"),
    (tree.OutputColumn, "column"),
    (tree.SetOperation, "left_columns"),
    (tree.SetOperation, "right_columns"),
}
"""Fields that hold ids of columns defined elsewhere in the statement."""


def same(a: Any, b: Any) -> bool:
    """Structural equality of expressions. It distinguishes 1.0 from 1.00."""
    if type(a) is not type(b):
        return False
    return repr(a) == repr(b) if a == b else _Renaming().alike(a, b)


class _Renaming:
    """Maps the columns and WITH queries of one expression to those of another."""

    def __init__(self) -> None:
        self._columns: dict[int, int] = {}
        self._ctes: dict[int, int] = {}

    def alike(self, a: Any, b: Any) -> bool:
        """Whether two subtrees are equal, given the mapping built so far."""
        kind = type(a)
        if kind is not type(b):
            return False
        if kind is Table and a is b:
            return True
        if kind is tuple:
            return len(a) == len(b) and all(map(self.alike, a, b))
        names = field_names(kind)
        if names is None:
            return bool(a == b) and repr(a) == repr(b)
        return all(self._field(kind, name, getattr(a, name), getattr(b, name)) for name in names)

    def _field(self, kind: type, name: str, a: Any, b: Any) -> bool:
        field = (kind, name)
        if field in _DEFINING_PAIRS:
            return len(a) == len(b) and all(
                self._make(one[0], other[0]) and self._values_alike(kind, one[1], other[1])
                for one, other in zip(a, b, strict=True)
            )
        if field in _DEFINING_IDS:
            return self._ids(a, b, made=True)
        if field in _REFERENCING_IDS:
            return self._ids(a, b, made=False)
        if name == "outer" and kind is tree.Subquery:
            return True  # derived from the query
        if name == "name" and kind in (tree.Cte, tree.CteScan):
            if kind is tree.Cte:
                self._ctes[a] = b
            return bool(self._ctes.get(a, a) == b)
        return self.alike(a, b)

    def _values_alike(self, kind: type, a: Any, b: Any) -> bool:
        return bool(self._columns.get(a, a) == b) if kind is tree.CteScan else self.alike(a, b)

    def _make(self, a: int, b: int) -> bool:
        return self._columns.setdefault(a, b) == b

    def _ids(self, a: Any, b: Any, *, made: bool) -> bool:
        if isinstance(a, tuple) and isinstance(b, tuple):
            return len(a) == len(b) and all(self._ids(one, other, made=made) for one, other in zip(a, b, strict=True))
        if a is None or b is None:
            return a is b
        return self._make(a, b) if made else bool(self._columns.get(a, a) == b)
