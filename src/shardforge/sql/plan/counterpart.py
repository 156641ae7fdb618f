"""Defines the expression that converts between date, timestamp and timestamptz values for use as keys.

SQL can compare these types with each other, but an index or a hash table holds keys of one type. To search a date index
for a timestamptz value, the planner wraps the value in a `Counterpart`. The conversion happens at run time, because it
depends on the session's time zone. See `datetime.counterparts`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import cast

from shardforge.sql.bind.tree import Expression
from shardforge.sql.types.registry import is_array, type_by_oid


@dataclass(frozen=True, slots=True)
class Counterpart:
    """An expression that converts a value of type `source` for comparison with keys of type `target`.

    "Earlier" and "later" refer to the sequence date, timestamp, timestamptz. `want` selects the result:

    - "same": the single equal value of a later type. An array is converted element by element.
    - "any": an array of all equal values of an earlier type.
    - "low", "high": the bounds of a range of values of an earlier type.
    """

    arg: Expression
    source: int
    target: int
    want: str
    type: int
    typmod: int = -1


def counterpart(arg: Expression, target: int, want: str) -> Expression:
    """Convert `arg`, a date, a timestamp or an array of them, for comparison with keys of type `target`."""
    many = is_array(arg.type)
    source = type_by_oid(arg.type).element if many else arg.type
    result_type = type_by_oid(target).array if many or want == "any" else target
    return cast("Expression", Counterpart(arg, source, target, want, result_type))
