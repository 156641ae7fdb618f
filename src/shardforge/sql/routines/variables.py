"""Defines the variables and scopes of a routine's body, and resolves their names for the binder.

Each variable has a slot, its index in the values of a call. The SQL in the body is bound with the variable as the
parameter `Param(slot)`. The fields of a row variable come from its type, and those of a `record` from its current
value.

The shape of a `record` is the names, types and collations of its current fields, and an assignment can change it. For
example, `r.x` can be an integer in one loop iteration and text in the next. `VariableResolver` therefore notes each
shape that the binder relied on. `fragments` compares these with the current values before it reuses a plan, and binds
the SQL again if they differ.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_comp.c (plpgsql_ns_lookup, resolve_column_ref).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from shardforge.errors import QueryError
from shardforge.sql.bind.tree import Collated, Expression, FieldSelect, OutputColumn, Param
from shardforge.sql.catalog.descriptors import Column, Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids

if TYPE_CHECKING:
    from shardforge.sql.execute.expressions import Function
    from shardforge.sql.routines.syntax import Fragment

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

type Fields = tuple[tuple[str, int, int], ...]
type Shape = tuple[tuple[str, ...], tuple[int, ...], tuple[str, ...]]
"""Names, types and `Record.collations` of the fields that a record has."""
UNCOLLATED: Final[Shape] = ((), (), ("",))
"""The shape to note if a plan assumes only that a record's fields have no collations of their own.

It matches every such record, whatever its fields, and also a record that is not assigned yet.
"""


@dataclass(slots=True, eq=False)
class CursorQuery:
    """The query of a bound cursor, and the slots of its arguments."""

    query: Fragment
    names: tuple[str, ...]
    slots: tuple[int, ...]
    scroll: bool | None


@dataclass(slots=True, eq=False)
class Variable:
    """A parameter or variable of a body."""

    name: str
    type: int
    typmod: int = -1
    constant: bool = False
    not_null: bool = False
    domain: int = 0
    """Its domain, or 0. `type` is then the base type."""
    rules: tuple[Function, Any] | None = None
    """The compiled domain check and its dependencies, cached on first use."""
    default: Fragment | None = None
    cursor: CursorQuery | None = None
    collation: str = ""
    """Its declared collation; "" to use that of the routine's arguments, or else of its domain."""
    system_columns: tuple[tuple[str, int], ...] = ()
    """For OLD and NEW of a trigger: the name and the slot of each system column that the body names."""


@dataclass(slots=True, eq=False)
class Names:
    """The scope of a block, nested in the scopes of its enclosing blocks."""

    parent: Names | None = None
    label: str = ""
    slots: dict[str, int] = field(default_factory=dict)
    relations: dict[str, tuple[int, int]] = field(default_factory=dict)
    """Transition tables: (slot that holds the rows, their type)."""
    inputs: frozenset[str] = frozenset()
    """The input parameters of a body in LANGUAGE sql."""

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """Whether `f.a` names input parameter `a` of the SQL function `f`.

        That reading takes precedence over field `a` of a parameter that is also named `f`.
        """
        return len(names) > 1 and names[0] == self.label and names[1] in self.inputs

    def find(self, names: Sequence[str]) -> tuple[int, Sequence[str]] | None:
        """Resolve a dotted name to (the variable's slot, the field names after it), or None."""
        scope: Names | None = self
        while scope is not None:
            slot = scope.slots.get(names[0])
            is_labelled = len(names) > 1 and scope.label == names[0] and names[1] in scope.slots
            if is_labelled and (slot is None or scope.is_labelled_input(names)):
                return scope.slots[names[1]], names[2:]
            if slot is not None:
                return slot, names[1:]
            scope = scope.parent
        return None

    def all_relations(self) -> dict[str, tuple[int, int]]:
        """The transition tables, which belong to the outermost block."""
        return self.relations if self.parent is None else self.parent.all_relations()


def row_fields(catalog: CatalogSnapshot, type_oid: int) -> Fields | None:
    """The fields of a row type; None for any other type."""
    relation = catalog.row_type(type_oid)
    if relation is None:
        return None
    return tuple((c.name, c.type_oid, c.typmod) for c in relation.columns if not c.dropped and not c.hidden)


class VariableResolver:
    """Resolves variable names for the binder at one point in a body, using the records' current fields."""

    def __init__(
        self,
        names: Names,
        variables: Sequence[Variable],
        records: Mapping[int, Shape],
        *,
        preferred: str = "",
        collation: str | None = None,
        columns: Mapping[int, Sequence[Any]] | None = None,
    ) -> None:
        """`columns` maps each record's slot to the columns that its values came from."""
        self.preferred = preferred
        self.collation = collation
        self._names = names
        self._variables = variables
        self._records = records
        self.shapes: dict[int, Shape] = {}
        """By slot, the shape of each record whose fields were used.

        The bound result is valid while these are unchanged.
        """
        self._columns = columns or {}
        self.origins: dict[int, Sequence[Any]] = {}
        """By slot, the source columns of each record whose field domains were used. These must also stay unchanged."""
        self.used: set[tuple[int, ...]] = set()
        """The variables and fields that were resolved, each as a slot followed by field positions."""

    def find(self, names: Sequence[str], catalog: CatalogSnapshot) -> Expression | None:
        """Resolve a dotted name to a variable or one of its fields. Raises: 42703 for a missing field."""
        found = self._names.find(names)
        if found is None:
            return None
        slot, rest = found
        for name, hidden in self._variables[slot].system_columns:
            # A view can have a column with the name of a system column.
            if len(rest) == 1 and rest[0] == name and all(one[0] != name for one in self.fields(slot, catalog) or ()):
                slot, rest = hidden, ()
        variable = self._variables[slot]
        expression = self._collated(Param(slot, variable.type, variable.typmod), catalog)
        path = [slot]
        fields = self.fields(slot, catalog) if rest else None
        for name in rest:
            if fields is None:
                return None
            position = next((i for i, one in enumerate(fields) if one[0] == name), None)
            if position is None:
                raise QueryError(f'record "{variable.name}" has no field "{name}"', "42703")
            _, type_oid, typmod = fields[position]
            expression = FieldSelect(expression, position, type_oid, typmod)
            fields = row_fields(catalog, type_oid)
            path.append(position)
        self.used.add(tuple(path))
        return expression

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """Whether `f.a` names input parameter `a` of the SQL function `f`. See `Names.is_labelled_input`."""
        return self._names.is_labelled_input(names)

    def collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        """Apply the variable's collation to a parameter, if it differs from that of the routine's arguments."""
        # Not a variable, but a literal that became a parameter for plan sharing.
        if parameter.index >= len(self._variables):
            return parameter
        self.used.add((parameter.index,))
        return self._collated(parameter, catalog)

    def _collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        variable = self._variables[parameter.index]
        collation = "" if variable.collation == (self.collation or "default") else variable.collation
        if variable.domain and not variable.collation and self.collation is None:
            domain = catalog.domain_by_id(variable.domain)
            collation = "" if domain is None else domain.collation
        return (
            Collated(parameter, collation, parameter.type, parameter.typmod, explicit=False) if collation else parameter
        )

    def domain(self, index: int) -> int:
        """The domain of the variable in a slot, or 0.

        An index beyond the variables is a literal that became a parameter for plan sharing, and has no domain.
        """
        return self._variables[index].domain if index < len(self._variables) else 0

    def field_domain(self, index: int, offset: int, catalog: CatalogSnapshot, *, checked: bool) -> int:
        """The domain that a field of the record in a slot has now; 0 for none."""
        columns = self._columns.get(index, ())
        domain = domain_of_column(catalog, columns[offset], checked=checked) if offset < len(columns) else 0
        if domain:
            self.shapes[index], self.origins[index] = self._records[index], columns
        return domain

    def relation(self, name: str) -> tuple[int, int] | None:
        """The slot that holds the rows of a transition table, and the type of those rows."""
        return self._names.all_relations().get(name)

    def fields(self, index: int, catalog: CatalogSnapshot) -> Fields | None:
        """The fields of the variable in a slot: those of its row type, or those that a record has now."""
        variable = self._variables[index]
        if variable.type != oids.RECORD:
            return row_fields(catalog, variable.type)
        shape = self._records.get(index)
        if shape is None:
            raise not_assigned(variable.name)
        self.shapes[index] = shape
        return tuple((name, type_oid, -1) for name, type_oid in zip(*shape[:2], strict=True))

    def field_collations(self, index: int) -> tuple[str, ...]:
        """The current field collations of a record. Empty if all fields have their type's collation."""
        shape = self._records.get(index)
        if shape is None or not shape[2]:
            self.shapes.setdefault(index, UNCOLLATED)
            return ()
        self.shapes[index] = shape
        return shape[2]


def domain_of_column(catalog: CatalogSnapshot, column: OutputColumn | Column, *, checked: bool) -> int:
    """The domain of a table's column, or of a query's output column; 0 for none.

    With `checked`, a domain is returned only if the values have passed its constraints. A view's column can declare a
    domain although its values were never checked.
    """
    if isinstance(column, Column):
        return column.domain
    origin = catalog.relation_by_id(column.table) if column.table else None
    stored = origin.columns if isinstance(origin, Table) or (isinstance(origin, View) and not checked) else ()
    derived = column.checked_domain if checked else column.domain
    return next((one.domain for one in stored if one.id == column.attnum), derived)


def not_assigned(name: str) -> QueryError:
    """The error for accessing a field of an unassigned record."""
    return QueryError(
        f'record "{name}" is not assigned yet',
        "55000",
        detail="The tuple structure of a not-yet-assigned record is indeterminate.",
    )
