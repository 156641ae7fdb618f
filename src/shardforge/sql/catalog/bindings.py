"""What the names in a stored query meant when it was made. PURE.

A view, a policy, a rule and an SQL-standard body keep their text, and beside it the identity of all that it names.
No later DDL changes either of them. `sql.bind.definitions` records and reads these bindings.
"""

from __future__ import annotations

import enum

import msgspec


class Sort(enum.StrEnum):
    """The kinds of things that a text names."""

    RELATION = "relation"
    TYPE = "type"
    FUNCTION = "function"
    OPERATOR = "operator"
    CAST = "cast"
    COLLATION = "collation"
    CONSTRAINT = "constraint"
    CONSTANT = "constant"


class Binding(msgspec.Struct, frozen=True, omit_defaults=True):
    """A name with all that its look-up depends on, and the result."""

    sort: Sort
    written: tuple[str, ...]
    """The parts of the name, or the text of a constant."""
    types: tuple[int, ...] = ()
    """The types of the arguments or operands, the two ends of a cast, or the type of a constant."""
    details: tuple[str, ...] = ()
    """The names of arguments and VARIADIC, or the modifier of an interval."""
    oid: int = 0
    value: str = ""
    """A constant in the stored formats, a collation's reference, a cast's method, or the schema of a catalog table."""


class BoundRow(msgspec.Struct, frozen=True):
    """The number and the name of each column that a table, a view or a composite type had."""

    oid: int
    columns: tuple[tuple[int, str], ...]


class Bindings(msgspec.Struct, frozen=True):
    """All names of one definition."""

    names: tuple[Binding, ...]
    rows: tuple[BoundRow, ...]
    routine: str = ""
    """The name by which a body qualifies its parameters."""

    def oids(self, *sorts: Sort) -> set[int]:
        """The objects of these kinds that the text names."""
        return {name.oid for name in self.names if name.oid and name.sort in sorts}


StoredBindings = Bindings | None
"""A definition of release 0.5.0 or earlier has None until it is converted, and is bound by its names."""
