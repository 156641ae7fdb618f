"""Records what the names in a stored query resolved to when the query was defined. PURE.

Views, policies, rules and SQL-standard routine bodies are stored as text, together with the identity of every object
that the text references. For example, a view on `t` records the oid of `t`, so it still reads the same table after a
rename. Later DDL changes neither the text nor these bindings. `sql.bind.definitions` records and reads them.
"""

from __future__ import annotations

import enum

import msgspec


class Sort(enum.StrEnum):
    """The kinds of objects that stored text can reference."""

    RELATION = "relation"
    TYPE = "type"
    FUNCTION = "function"
    OPERATOR = "operator"
    CAST = "cast"
    COLLATION = "collation"
    CONSTRAINT = "constraint"
    CONSTANT = "constant"


class Binding(msgspec.Struct, frozen=True, omit_defaults=True):
    """One resolved name: the inputs of its lookup, and the result."""

    sort: Sort
    written: tuple[str, ...]
    """The parts of the name, or the text of a constant."""
    types: tuple[int, ...] = ()
    """The types of the arguments or operands, the source and target of a cast, or the type of a constant."""
    details: tuple[str, ...] = ()
    """The argument names and VARIADIC, or the modifier of an interval."""
    oid: int = 0
    value: str = ""
    """A constant in stored format, a collation reference, a cast's method, or the schema of a catalog table."""


class BoundRow(msgspec.Struct, frozen=True):
    """The column numbers and names of a table, view or composite type at the time of binding."""

    oid: int
    columns: tuple[tuple[int, str], ...]


class Bindings(msgspec.Struct, frozen=True):
    """All bindings of one definition."""

    names: tuple[Binding, ...]
    rows: tuple[BoundRow, ...]
    routine: str = ""
    """The name with which a routine body qualifies its parameters."""

    def oids(self, *sorts: Sort) -> set[int]:
        """The oids of the referenced objects of the given kinds."""
        return {name.oid for name in self.names if name.oid and name.sort in sorts}

    def applies_implicit_cast(self) -> bool:
        """Whether the text converts a value with a user-defined cast that it does not spell out."""
        return any(name.sort is Sort.CAST and name.details == ("IMPLICIT",) for name in self.names)


StoredBindings = Bindings | None
"""None for a definition of release 0.5.0 or earlier that is not yet converted. It is bound by name instead."""
