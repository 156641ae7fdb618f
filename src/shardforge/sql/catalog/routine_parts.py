"""The parts of a user-defined routine other than its body."""

from __future__ import annotations

import msgspec


class Parameter(msgspec.Struct, frozen=True):
    """A parameter of a routine. `mode`: 'i' IN, 'o' OUT, 'b' INOUT, 'v' VARIADIC, 't' a column of RETURNS TABLE."""

    name: str
    type_oid: int
    mode: str = "i"
    default: str | None = None
    """SQL text."""
    domain: int = 0
    """The domain (or array over one) whose values it takes, which are of `type_oid`."""

    @property
    def declared(self) -> int:
        """The type as it was written."""
        return self.domain or self.type_oid


class Uses(msgspec.Struct, frozen=True):
    """The objects that an SQL-standard routine body depends on."""

    relations: tuple[int, ...]
    columns: tuple[tuple[int, int], ...]
    """(relation, column)."""
    others: tuple[int, ...]
    """Types, functions and objects of text search."""


class Operator(msgspec.Struct, frozen=True):
    """An operator that calls a function of the database's own. `left` is 0 for a prefix operator."""

    oid: int
    name: str
    schema_id: int
    left: int
    right: int
    owner: int = 10
    comment: str | None = None


class Cast(msgspec.Struct, frozen=True):
    """A cast by a function, which it is kept with, or through text."""

    oid: int
    source: int
    target: int
    context: str
    """pg_cast.castcontext: 'i', 'a' or 'e'."""
    method: str
    """pg_cast.castmethod: 'f', 'i' or 'b'."""


class Aggregate(msgspec.Struct, frozen=True):
    """The definition of a user-defined aggregate: its state and its functions."""

    transition: int
    """The function that makes a state and the arguments of a row the next state."""
    state_type: int
    initial: str | None = None
    """The first state as text; None: NULL."""
    final: int = 0
    """The function that makes the last state the result; 0: it is that."""
    final_extra: bool = False
    """Whether that function gets a NULL for each argument besides, which only tells it the types."""
