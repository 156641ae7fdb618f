"""Determines the tables of a publication, and the name, column list and row filter used for their changes. PURE.

Source: PostgreSQL 15, chapter 31.1 to 31.4; src/backend/catalog/pg_publication.c.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedTable
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS, CatalogSnapshot


class Published(NamedTuple):
    """How one publication sends the changes of one table."""

    publication: Publication
    shown: Table
    """The table itself, or the ancestor that it is sent as."""
    listed: PublishedTable | None
    """The column list and row filter, over the columns of `shown`."""


class Refusal(NamedTuple):
    """The reason why updates or deletes on a table are rejected."""

    message: str
    sqlstate: str
    detail: str = ""
    hint: str = ""

    def error(self) -> QueryError:
        """The error to raise."""
        return QueryError(self.message, self.sqlstate, detail=self.detail, hint=self.hint)


def publications(catalog: CatalogSnapshot) -> list[Publication]:
    """All publications of the database, oldest first."""
    return catalog.objects.of_kind(Publication)


def is_publishable(found: object) -> bool:
    """Whether a relation is a permanent, logged user table."""
    return (
        isinstance(found, Table)
        and not (found.temporary_session or found.unlogged or found.query is not None or found.is_view)
        and found.schema_id not in SYSTEM_SCHEMAS.values()
    )


def sent_columns(table: Table, listed: PublishedTable | None = None) -> list[Column]:
    """The columns whose values are sent."""
    column_list = () if listed is None else listed.columns
    return [
        column
        for column in table.columns
        if not (column.dropped or column.hidden or column.generated) and (not column_list or column.id in column_list)
    ]


def identity_index(table: Table) -> Index | None:
    """The replica identity index, or None if there is none or the identity is FULL."""
    if table.replica_identity == "i":
        return next((index for index in table.indexes if index.replica_identity), None)
    keys = (index for index in table.indexes if index.is_primary_key and not index.deferrable)
    return next(keys, None) if table.replica_identity == "d" else None


def identity_names(table: Table) -> set[str]:
    """The names of the columns by which a subscriber finds a row."""
    if table.replica_identity == "f":
        return {column.name for column in table.columns if not (column.dropped or column.hidden)}
    index = identity_index(table)
    return set() if index is None else _names(table, tuple(part.column_id for part in index.columns))


class Coverage:
    """Determines which tables one publication includes."""

    def __init__(self, publication: Publication) -> None:
        self._publication = publication
        self._listed = {entry.table: entry for entry in publication.tables}
        self._schemas = {entry.schema for entry in publication.schemas}

    def of(self, catalog: CatalogSnapshot, table: Table) -> Published | None:
        """How the publication sends a table's changes; None if it does not."""
        if not is_publishable(table):
            return None
        publication, listed, schemas = self._publication, self._listed, self._schemas
        included = [
            one
            for one in lineage(catalog, table)
            if publication.all_tables or one.id in listed or one.schema_id in schemas
        ]
        if not included:
            return None
        sent_as = included[-1] if publication.via_root else table
        return Published(publication, sent_as, None if sent_as.schema_id in schemas else listed.get(sent_as.id))

    def candidates(self, catalog: CatalogSnapshot) -> set[int]:
        """The oids of a superset of the relations that the publication includes."""
        if self._publication.all_tables:
            return set(catalog.relations_by_id.unordered())
        inside = [found.id for schema in self._schemas for found in catalog.relations_of_schema(schema)]
        return with_partitions(catalog, [*self._listed, *inside])


def with_partitions(catalog: CatalogSnapshot, oids: Iterable[int]) -> set[int]:
    """These oids, and those of the partitions of their tables at every level."""
    found, pending = set[int](), list(oids)
    while pending:
        oid = pending.pop()
        if oid not in found and (table := catalog.table_by_id(oid)) is not None:
            pending += table.partitions
        found.add(oid)
    return found


def published(catalog: CatalogSnapshot, publication: Publication, table: Table) -> Published | None:
    """How a publication sends a table's changes; None if it does not."""
    return Coverage(publication).of(catalog, table)


def tables_of(catalog: CatalogSnapshot, publication: Publication) -> list[Published]:
    """The tables that a subscriber must have, without duplicates."""
    found: dict[int, Published] = {}
    coverage = Coverage(publication)
    for table in map(catalog.table_by_id, sorted(coverage.candidates(catalog))):
        if table is not None and (table.partitioning is None or publication.via_root):
            one = coverage.of(catalog, table)
            if one is not None:
                found[one.shown.id] = one
    return list(found.values())


def refusals(catalog: CatalogSnapshot, table: Table) -> dict[str, Refusal]:
    """The actions on a table that subscribers could not replicate, each with the reason."""
    found: dict[str, Refusal] = {}
    for publication in publications(catalog) if table.partitioning is None else ():
        one = published(catalog, publication, table)
        for action in ("update", "delete") if one is not None else ():
            if one is not None and action in publication.actions and (refusal := _refusal(table, one, action)):
                found.setdefault(action, refusal)
    return found


def _refusal(table: Table, entry: Published, action: str) -> Refusal | None:
    identity, full = identity_names(table), table.replica_identity == "f"
    what = f'cannot {"update" if action == "update" else "delete from"} table "{table.name}"'
    if entry.listed is not None:
        if not _names(entry.shown, entry.listed.condition_columns) <= identity:
            detail = "Column used in the publication WHERE expression is not part of the replica identity."
            return Refusal(what, "42P10", detail)
        if entry.listed.columns and (full or not identity <= _names(entry.shown, entry.listed.columns)):
            return Refusal(what, "42P10", "Column list used by the publication does not cover the replica identity.")
    if identity or full:
        return None
    doing = "updating" if action == "update" else "deleting from"
    return Refusal(
        f"{what} because it does not have a replica identity and publishes {action}s",
        "55000",
        hint=f"To enable {doing} the table, set REPLICA IDENTITY using ALTER TABLE.",
    )


def _names(table: Table, attnums: tuple[int, ...]) -> set[str]:
    return {column.name for column in table.columns if column.id in attnums}


def lineage(catalog: CatalogSnapshot, table: Table | None) -> Iterator[Table]:
    """A table, followed by its partitioned ancestors from the parent up."""
    while table is not None:
        yield table
        table = None if table.bound is None else catalog.table_by_id(table.bound.parent)
