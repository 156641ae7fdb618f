"""Defines the index bound of an inequality with ANY: `a < ANY ($1)` holds only up to the array's greatest element."""

from __future__ import annotations

from dataclasses import dataclass

from shardforge.sql.bind.tree import Expression


@dataclass(frozen=True, slots=True)
class ArrayBound:
    """The greatest or the least element of an array. It is NULL if the array has only NULLs, or is empty or NULL."""

    arg: Expression
    greatest: bool
    type: int
    typmod: int = -1
