"""Implements the SQL functions that a subscriber uses to list the tables of publications."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.replication.publishing import (
    Published,
    identity_index,
    is_publishable,
    lineage,
    sent_columns,
    tables_of,
)
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.indexes import vector


class PublishedTables:
    """The publication lookups of `CatalogFunctions`."""

    snapshot: CatalogSnapshot

    def relation_is_publishable(self, oid: int) -> bool | None:
        """Whether a relation can be published, or None if there is no such relation."""
        found = self.snapshot.relation_by_id(oid)
        return None if found is None else is_publishable(found)

    def replica_identity_index(self, oid: int) -> int | None:
        """Return the index that a subscriber uses to identify a table's rows."""
        table = self.snapshot.table_by_id(oid)
        index = None if table is None else identity_index(table)
        return None if index is None else index.id

    def publication_tables(self, name: str) -> list[tuple[int, Array | None, str | None]]:
        """The tables of a publication, with their column lists and row filters. Raises: 42704."""
        return [self._row_of(one) for one in self._published_by(name)]

    def tables_of_publications(self, names: Array) -> list[tuple[int, int, Array | None, str | None]]:
        """Like `publication_tables`, for several publications. Omits partitions that are published via an ancestor."""
        found = [one for name in each(names.elements) for one in self._published_by(name)]
        shown = {one.shown.id for one in found}
        return [
            (one.publication.id, *self._row_of(one))
            for one in each(found)
            if not any(above.id in shown for above in lineage(self.snapshot, one.shown) if above is not one.shown)
        ]

    def _published_by(self, name: str) -> list[Published]:
        publication = self.snapshot.objects.named(Publication, 0, name)
        if publication is None:
            raise QueryError(f'publication "{name}" does not exist', "42704")
        return tables_of(self.snapshot, publication)

    def _row_of(self, published: Published) -> tuple[int, Array | None, str | None]:
        """Build a result row: the table, its columns and its row filter.

        From PostgreSQL 16 the columns are always listed, because a subscriber would otherwise expect generated columns
        too.
        """
        _, table, listed = published
        columns = [] if listed is None else list(listed.columns)
        if self.snapshot.database.postgresql_version >= 16:
            columns = [column.id for column in sent_columns(table, listed)]
        return table.id, vector(columns) if columns else None, None if listed is None else listed.condition
