"""The parts of a user-defined routine other than its body."""

from __future__ import annotations

from typing import Annotated

import msgspec

from shardforge.versions import ClusterVersion, Declared


class Parameter(msgspec.Struct, frozen=True):
    """A parameter of a routine. `mode`: 'i' IN, 'o' OUT, 'b' INOUT, 'v' VARIADIC, 't' a column of RETURNS TABLE."""

    name: str
    type_oid: int
    mode: str = "i"
    default: str | None = None
    """The default expression, as SQL text."""
    domain: int = 0
    """The parameter's domain, or array of a domain. `type_oid` is then the base type."""

    @property
    def declared(self) -> int:
        """The type as it was written."""
        return self.domain or self.type_oid


class Uses(msgspec.Struct, frozen=True):
    """The objects that an SQL-standard routine body depends on."""

    relations: tuple[int, ...]
    columns: tuple[tuple[int, int], ...]
    """(relation oid, column id) pairs."""
    others: tuple[int, ...]
    """Types, functions and text search objects."""


class Operator(msgspec.Struct, frozen=True):
    """A user-defined operator. `left` is 0 for a prefix operator."""

    oid: int
    name: str
    schema_id: int
    left: int
    right: int
    owner: int = 10
    comment: str | None = None


class Cast(msgspec.Struct, frozen=True):
    """A user-defined cast. It calls a function, in whose descriptor it is stored, or converts through text."""

    oid: int
    source: int
    target: int
    context: str
    """pg_cast.castcontext: 'i', 'a' or 'e'."""
    method: str
    """pg_cast.castmethod: 'f', 'i' or 'b'."""
    comment: Annotated[str | None, Declared(ClusterVersion.V0_7, copied=True, is_ignorable=True)] = None


class Aggregate(msgspec.Struct, frozen=True):
    """The definition of a user-defined aggregate: its state and its functions."""

    transition: int
    """The transition function, which computes the next state from the state and a row's arguments."""
    state_type: int
    initial: str | None = None
    """The initial state as text, or None for NULL."""
    final: int = 0
    """The final function, which computes the result from the last state. If 0, the last state is the result."""
    final_extra: bool = False
    """Whether the final function also receives a NULL for each argument, which only conveys the argument types."""
