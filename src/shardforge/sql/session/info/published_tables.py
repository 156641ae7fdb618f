"""The answers of the SQL functions by which a subscriber asks for the tables of publications."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.replication.publishing import identity_index, is_publishable, tables_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.indexes import vector


class PublishedTables:
    """A part of `CatalogFunctions`."""

    snapshot: CatalogSnapshot

    def relation_is_publishable(self, oid: int) -> bool | None:
        """Whether a publication can have a relation; None if there is no such relation."""
        found = self.snapshot.relation_by_id(oid)
        return None if found is None else is_publishable(found)

    def replica_identity_index(self, oid: int) -> int | None:
        """The index by which a subscriber finds a table's rows."""
        table = self.snapshot.table_by_id(oid)
        index = None if table is None else identity_index(table)
        return None if index is None else index.id

    def publication_tables(self, name: str) -> list[tuple[int, Array | None, str | None]]:
        """The tables of a publication, with their column lists and row filters. Raises: 42704."""
        publication = self.snapshot.objects.named(Publication, 0, name)
        if publication is None:
            raise QueryError(f'publication "{name}" does not exist', "42704")
        return [
            (table.id, vector(list(listed.columns)) if listed.columns else None, listed.condition)
            if listed is not None
            else (table.id, None, None)
            for _, table, listed in tables_of(self.snapshot, publication)
        ]
