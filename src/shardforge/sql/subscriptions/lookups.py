"""Chooses the indexes for finding a row that the source identifies by all its values (REPLICA IDENTITY FULL).

Such an update or delete names no key, so `targets` would otherwise have to scan the local table for each one. Any local
index can narrow the search if its leading columns or expressions can be computed from the replicated columns.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.replication.publishing import identity_index
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.stored.expressions import columns_read
from shardforge.sql.stored.shown import Reader


class Term(NamedTuple):
    """A column or an expression of an index."""

    text: str
    type_oid: int
    place: int | None
    """The column's position among the replicated columns, or None for an expression."""


class Lookup(NamedTuple):
    """The leading terms of an index whose values can be computed from the replicated columns."""

    terms: list[Term]
    predicate: str
    is_unique: bool

    @property
    def is_computed(self) -> bool:
        """Whether a query is needed to compute a row's terms, or to test the index's predicate."""
        return bool(self.predicate) or any(term.place is None for term in self.terms)


def key_positions(table: Table, sent: Sequence[int]) -> list[int]:
    """Return the positions in `sent` of a unique key's columns, or [] if no key is replicated in full."""
    usable = {column.id for column in table.columns if column.not_null}.intersection(sent)
    for index in filter(None, (identity_index(table), *[one for one in table.indexes if one.name])):
        wanted = {part.column_id for part in index.columns}
        if (index.unique or index.primary) and index.predicate is None and _can_find_rows(index) and wanted <= usable:
            return [position for position, attnum in enumerate(sent) if attnum in wanted]
    return []


def lookups(reader: Reader, table: Table, sent: Sequence[int]) -> list[Lookup]:
    """Return the usable indexes of a table: unique ones first, then those that need no query."""
    return sorted(_lookups(Definitions(reader), table, sent), key=lambda one: (not one.is_unique, one.is_computed))


def _lookups(shown: Definitions, table: Table, sent: Sequence[int]) -> Iterator[Lookup]:
    def is_known(expression: str) -> bool:
        return columns_read(table, expression) <= set(sent)

    types = {column.id: column.type_oid for column in table.columns}
    for index in filter(_can_find_rows, table.indexes):
        terms = []
        for part in index.columns:
            if part.expression is None and part.column_id in sent:
                terms.append(Term(shown.index_column(table, part), types[part.column_id], sent.index(part.column_id)))
            elif part.expression is not None and is_known(part.expression):
                terms.append(Term(shown.index_column(table, part), part.type_oid, None))
            else:
                break
        if terms and (index.predicate is None or is_known(index.predicate)):
            predicate = "" if index.predicate is None else f"({shown.expression(table, index.predicate)})"
            yield Lookup(terms, predicate, index.admits_once and len(terms) == len(index.columns))


def _can_find_rows(index: Index) -> bool:
    return index.state == "public" and index.method in ("btree", "hash")
