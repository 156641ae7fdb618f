"""Defines the decorators and base classes for the nodes of bound trees and plans.

Nodes are immutable. Only the type checker enforces that, because a frozen dataclass takes several times as long to
construct.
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
    """Like `tree_node`, but with keyword-only fields."""
    return dataclass(slots=True, unsafe_hash=True, kw_only=True)(kind)


class CachesFacts:
    """An expression that caches what `walk` computed about it. The cache is not a field, so `replace` drops it."""

    __slots__ = ("facts",)

    facts: tuple[frozenset[ColumnId], bool]
    """The columns that it references, and whether it is volatile. Unset until first needed."""


class CachesNodes:
    """A node that caches the result of its first walk, because every planner rule traverses it."""

    __slots__ = ("below",)

    below: list[Any]
    """Its descendants. The node itself is excluded, to avoid a reference cycle. Unset until first needed."""
