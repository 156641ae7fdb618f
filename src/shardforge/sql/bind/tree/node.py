"""The classes of the nodes of bound trees and plans.

A node never changes once it is made. The type checker enforces that, and the interpreter does not, because a frozen
dataclass takes several times as long to make.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, dataclass_transform

if TYPE_CHECKING:
    from shardforge.sql.bind.tree.expressions import ColumnId


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def tree_node[T](kind: type[T]) -> type[T]:
    """Make a dataclass that is compared and hashed by its fields."""
    return dataclass(slots=True, unsafe_hash=True)(kind)


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(field,))
def plan_node[T](kind: type[T]) -> type[T]:
    """Make such a dataclass whose fields are given by name."""
    return dataclass(slots=True, unsafe_hash=True, kw_only=True)(kind)


class KeepsFacts:
    """An expression that keeps what `walk` has found out about it. That is no field, so a changed copy lacks it."""

    __slots__ = ("facts",)

    facts: tuple[frozenset[ColumnId], bool]
    """The columns that it refers to, and whether it is volatile. It is unset until somebody asks."""


class KeepsNodes:
    """A part of a statement that keeps the result of its first walk, because every rule looks through it."""

    __slots__ = ("below",)

    below: list[Any]
    """The nodes under it. It is not among them, as that would make a cycle. It is unset until somebody asks."""
