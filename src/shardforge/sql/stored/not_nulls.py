"""Presents NOT NULL as a named constraint, as in PostgreSQL 18.

A column stores a `NotNull` only if the constraint was created with PostgreSQL 18 syntax, or in a database that reports
version 18. For any other NOT NULL, this module derives the name and origin that version 18 would have given it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.catalog.inheritance import NotNull
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.chosen_names import object_names


class NotNullConstraint(NamedTuple):
    """The NOT NULL of a column. `parents` counts the tables from which it is inherited."""

    column: Column
    name: str
    validated: bool
    no_inherit: bool
    local: bool
    parents: int

    def stored(self) -> NotNull:
        """The constraint in the form that its column stores."""
        return NotNull(self.name, self.validated, self.no_inherit, self.local)

    def definition(self) -> str:
        """The constraint as a clause."""
        text = f"NOT NULL {quote_identifier(self.column.name)}"
        return text + " NO INHERIT" * self.no_inherit + " NOT VALID" * (not self.validated)


def names_all_not_nulls(catalog: CatalogSnapshot) -> bool:
    """Whether every NOT NULL counts as a named constraint, which requires a database that reports version 18.

    It must not count in other databases, because applications written for older versions may use a derived name, such
    as `t_a_not_null`, for a CHECK constraint of their own.
    """
    return catalog.database.postgresql_version >= 18


def parents_of(catalog: CatalogSnapshot, table: Table) -> list[Table]:
    """The tables that a table inherits from, or the one that it is a partition of."""
    oids = (table.bound.parent,) if table.bound else table.inheritance.parents if table.inheritance else ()
    return [parent for parent in map(catalog.table_by_id, oids) if parent is not None]


def not_nulls(
    catalog: CatalogSnapshot, table: Table, parents: Sequence[Table] | None = None
) -> list[NotNullConstraint]:
    """A table's NOT NULL constraints, in column order. Pass `parents` for a table that is still being created."""
    inherited: dict[str, list[str]] = {}
    for parent in parents_of(catalog, table) if parents is None else parents:
        for parent_constraint in not_nulls(catalog, parent):
            if not parent_constraint.no_inherit:
                inherited.setdefault(parent_constraint.column.name, []).append(parent_constraint.name)
    taken = table.constraint_names()
    found = []
    for column in fields_of(table):
        if column.not_null:
            names = inherited.get(column.name, [])
            own = column.not_null_constraint
            if own is None:
                name = next((name for name in names if name not in taken), "") or free_name(table, column, taken)
                own = NotNull(name, local=not names)
                taken.add(name)
            local = own.local or not names
            found.append(NotNullConstraint(column, own.name, own.validated, own.no_inherit, local, len(names)))
    return found


def not_null_named(catalog: CatalogSnapshot, table: Table, name: str) -> NotNullConstraint | None:
    """Resolve a constraint name to a NOT NULL constraint, or return None."""
    found = next((one for one in not_nulls(catalog, table) if one.name == name), None)
    return found if found and (found.column.not_null_constraint or names_all_not_nulls(catalog)) else None


def free_name(table: Table, column: Column, taken: set[str]) -> str:
    """Generate an unused name for an unnamed NOT NULL."""
    return next(name for name in object_names(table.name, column.name, "not_null") if name not in taken)
