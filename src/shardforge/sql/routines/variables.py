"""Names in the body of a routine, and what they mean to the binder.

A variable is a slot of the frame, and a parameter `Param(slot)` of every expression and statement of the body. The
fields of a row variable follow from its type; those of a `record` from the value that it has at the moment.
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

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog

type Fields = tuple[tuple[str, int, int], ...]
type Shape = tuple[tuple[str, ...], tuple[int, ...], tuple[str, ...]]
"""Names, types and `Record.collations` of the fields that a record has."""
UNCOLLATED: Final[Shape] = ((), (), ("",))
"""Stands for any shape without collations, and for a record that is not assigned."""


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
    """The domain whose values it holds, which are of `type`."""
    rules: tuple[Function, Any] | None = None
    """The check of the domain's rules with its dependencies, once it has been needed."""
    default: Fragment | None = None
    cursor: CursorQuery | None = None
    collation: str = ""
    """The collation that its declaration gives it; "" for that of the routine's arguments, or else of its domain."""


@dataclass(slots=True, eq=False)
class Names:
    """The names of a block, inside those of the blocks around it."""

    parent: Names | None = None
    label: str = ""
    slots: dict[str, int] = field(default_factory=dict)
    relations: dict[str, tuple[int, int]] = field(default_factory=dict)
    """Transition tables: (slot that holds the rows, their type)."""
    inputs: frozenset[str] = frozenset()
    """The input parameters of a body in LANGUAGE sql."""

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """Whether `f.a` means the parameter `a`, even if a parameter `f` has such a field."""
        return len(names) > 1 and names[0] == self.label and names[1] in self.inputs

    def find(self, names: Sequence[str]) -> tuple[int, Sequence[str]] | None:
        """(slot, fields that follow) of a dotted name."""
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
        """The transition tables, which the outermost block has."""
        return self.relations if self.parent is None else self.parent.all_relations()


def row_fields(catalog: CatalogSnapshot, type_oid: int) -> Fields | None:
    """The fields of a row type; None for any other type."""
    relation = catalog.row_type(type_oid)
    if relation is None:
        return None
    return tuple((c.name, c.type_oid, c.typmod) for c in relation.columns if not c.dropped and not c.hidden)


class Meaning:
    """The binder's view of the names at one place of a body, with the fields that records have now."""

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
        """`columns` has those that the values of each record have come from."""
        self.preferred = preferred
        self.collation = collation
        self._names = names
        self._variables = variables
        self._records = records
        self.shapes: dict[int, Shape] = {}
        """The records that were asked for their fields: what is bound holds as long as they keep them."""
        self._columns = columns or {}
        self.origins: dict[int, Sequence[Any]] = {}
        """The same for the `columns` of the records that have a field whose domain was used."""

    def find(self, names: Sequence[str], catalog: CatalogSnapshot) -> Expression | None:
        """The variable, or the field of one, that a dotted name means. Raises: 42703 for a field that is missing."""
        found = self._names.find(names)
        if found is None:
            return None
        slot, rest = found
        variable = self._variables[slot]
        expression = self.collated(Param(slot, variable.type, variable.typmod), catalog)
        fields = self.fields(slot, catalog) if rest else None
        for name in rest:
            if fields is None:
                return None
            place = next((i for i, one in enumerate(fields) if one[0] == name), None)
            if place is None:
                raise QueryError(f'record "{variable.name}" has no field "{name}"', "42703")
            _, type_oid, typmod = fields[place]
            expression = FieldSelect(expression, place, type_oid, typmod)
            fields = row_fields(catalog, type_oid)
        return expression

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """See `Names`."""
        return self._names.is_labelled_input(names)

    def collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        """A parameter with the collation of its variable, unless that is the one of the routine's arguments."""
        if parameter.index >= len(self._variables):  # a literal that was taken out of the text
            return parameter
        variable = self._variables[parameter.index]
        collation = "" if variable.collation == (self.collation or "default") else variable.collation
        if variable.domain and not variable.collation and self.collation is None:
            domain = catalog.domain_by_id(variable.domain)
            collation = "" if domain is None else domain.collation
        return (
            Collated(parameter, collation, parameter.type, parameter.typmod, explicit=False) if collation else parameter
        )

    def domain(self, index: int) -> int:
        """The domain of the variable in a slot. A literal that was taken out of the text has none."""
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
        """The collations of the fields that a record has now; none if all have that of their type."""
        shape = self._records.get(index)
        if shape is None or not shape[2]:
            self.shapes.setdefault(index, UNCOLLATED)
            return ()
        self.shapes[index] = shape
        return shape[2]


def domain_of_column(catalog: CatalogSnapshot, column: OutputColumn | Column, *, checked: bool) -> int:
    """The domain of a table's column, or of a query's column that shows one.

    `checked`: only one whose rules the values have passed. A view's column may have a domain without that.
    """
    if isinstance(column, Column):
        return column.domain
    origin = catalog.relation_by_id(column.table) if column.table else None
    stored = origin.columns if isinstance(origin, Table) or (isinstance(origin, View) and not checked) else ()
    derived = column.checked_domain if checked else column.domain
    return next((one.domain for one in stored if one.id == column.attnum), derived)


def not_assigned(name: str) -> QueryError:
    """The error for the fields of a record that has none yet."""
    return QueryError(
        f'record "{name}" is not assigned yet',
        "55000",
        detail="The tuple structure of a not-yet-assigned record is indeterminate.",
    )
