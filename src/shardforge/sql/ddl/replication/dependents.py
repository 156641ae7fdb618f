"""Updates publications when the objects they reference change, and rejects changes that would break replication."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedTable, Subscription
from shardforge.sql.catalog.replication.publishing import publications
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl


def naming(ddl: Ddl, table: Table) -> Iterator[tuple[Publication, PublishedTable]]:
    """The publications that list a table explicitly, each with its entry."""
    for publication in publications(ddl.catalog):
        yield from ((publication, entry) for entry in publication.tables if entry.table == table.id)


def publications_using_column(ddl: Ddl, table: Table, column: Column) -> list[Publication]:
    """The publications that use a column in a column list or a row filter."""
    return [found for found, entry in naming(ddl, table) if column.id in entry.columns + entry.condition_columns]


async def rewrite_row_filters(ddl: Ddl, old: Table, new: Table) -> None:
    """Rewrite a table's row filters after its columns changed from `old` to `new`."""
    for found, entry in naming(ddl, new):
        text = entry.condition and expressions.rewritten(ddl, old, new, entry.condition)
        if text != entry.condition:
            tables = tuple(replace(one, condition=text) if one is entry else one for one in found.tables)
            with ddl.permitted():
                await ddl.revise(found, tables=tables)


def check_not_filtered(ddl: Ddl, table: Table, column: Column) -> None:
    """Raise 0A000 if a row filter reads a column whose type is being changed."""
    for found, entry in naming(ddl, table):
        if column.id in entry.condition_columns:
            detail = f'publication of table {table.name} in publication {found.name} depends on column "{column.name}"'
            raise QueryError("cannot alter type of a column used by a publication WHERE clause", "0A000", detail=detail)


def check_no_slots(objects: Iterable[object]) -> None:
    """Raise 55006 if dropping a subscription would orphan its slot, which would fill the source's disk."""
    for found in objects:
        if isinstance(found, Subscription) and found.slot is not None:
            message = f'subscription "{found.name}" has a replication slot at its source'
            raise QueryError(message, "55006", hint="Use DROP SUBSCRIPTION first.")
