"""Describes table inheritance (INHERITS): parents, children, and the origin of columns and constraints.

Each table in an inheritance tree has its own rows, indexes and constraints. Without ONLY, a statement on a parent also
affects the rows of its descendants.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from shardforge.ids import TableId

OWNER_COLUMN: Final = 2001
"""The hidden column that holds the oid of a row's table, for statements that modify an inheritance tree."""


class NotNull(msgspec.Struct, frozen=True):
    """A column's NOT NULL constraint. A `local` one remains when the table's parents drop theirs."""

    name: str
    validated: bool = True
    no_inherit: bool = False
    local: bool = True


class Descent(msgspec.Struct, frozen=True):
    """The origin of a column or check: inherited, local, or both."""

    parents: int = 0
    """The number of parents that have the column or check."""
    local: bool = True
    """Whether the table also defines it locally, and so keeps it when no parent has it."""


OWN: Final = Descent()


class Inheritance(msgspec.Struct, frozen=True):
    """A table's position in its inheritance tree. Columns and checks that are not listed are local."""

    parents: tuple[TableId, ...] = ()
    children: tuple[TableId, ...] = ()
    columns: dict[int, Descent] = {}
    """The origin of each inherited column, by attnum."""
    checks: dict[int, Descent] = {}
    """The origin of each inherited check, by oid."""


class InheritanceMap:
    """Finds a row's table in an inheritance tree by its `OWNER_COLUMN`. New rows go to the statement's target table."""

    def __init__(self, named: int) -> None:
        self._named = named

    def find(self, values: Sequence[Any]) -> int | None:
        """The oid of the row's table. `values` starts with the row's `OWNER_COLUMN`, which is NULL for a new row."""
        found: int | None = values[0]
        return self._named if found is None else found
