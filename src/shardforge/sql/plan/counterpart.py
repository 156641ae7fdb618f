"""A date or timestamp as what it corresponds to in another of the three types: see `datetime.counterparts`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import cast

from shardforge.sql.bind.tree import Expression
from shardforge.sql.types.registry import is_array, type_by_oid


@dataclass(frozen=True, slots=True)
class Counterpart:
    """A value of type `source`, for keys of type `target`.

    `want` is "same" for the one value of a later type (of an array: each element's), "any" for an array of the values
    of an earlier type, "low" and "high" for the limits of a range of those.
    """

    arg: Expression
    source: int
    target: int
    want: str
    type: int
    typmod: int = -1


def counterpart(arg: Expression, target: int, want: str) -> Expression:
    """`arg`, a date or timestamp or an array of them, for keys of type `target`."""
    many = is_array(arg.type)
    source = type_by_oid(arg.type).element if many else arg.type
    made = type_by_oid(target).array if many or want == "any" else target
    return cast("Expression", Counterpart(arg, source, target, want, made))
