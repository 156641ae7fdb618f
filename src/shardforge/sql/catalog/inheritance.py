"""Tables that inherit from others (INHERITS): their parents and children, and what they have from whom.

Each table of an inheritance tree has rows, indexes and constraints of its own. A statement on a parent that does not
say ONLY affects its descendants' rows, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from shardforge.ids import TableId

OWNER_COLUMN: Final = 2001
"""The hidden column with the oid of a row's table, for statements that change an inheritance tree."""


class Descent(msgspec.Struct, frozen=True):
    """The origin of a column or check: inherited, local, or both."""

    parents: int = 0
    """The number of parents that have the column or check."""
    local: bool = True
    """Whether the table has it of its own, too, and so keeps it without them."""


OWN: Final = Descent()


class Inheritance(msgspec.Struct, frozen=True):
    """A table's place in its inheritance tree. Anything missing from `columns` and `checks` is its own."""

    parents: tuple[TableId, ...] = ()
    children: tuple[TableId, ...] = ()
    columns: dict[int, Descent] = {}
    """The origin of each inherited column, by attnum."""
    checks: dict[int, Descent] = {}
    """The origin of each inherited check, by oid."""


class InheritanceMap:
    """Finds a row's table in an inheritance tree, by its `OWNER_COLUMN`. A new row is in the table that is named."""

    def __init__(self, named: int) -> None:
        self._named = named

    def find(self, values: Sequence[Any]) -> int | None:
        """The table's oid."""
        found: int | None = values[0]
        return self._named if found is None else found
