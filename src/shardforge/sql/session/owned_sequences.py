"""The sequences that serial and identity columns own."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.snapshot import CatalogSnapshot, Relation
from shardforge.sql.ddl.tables.table_builder import SYSTEM_COLUMNS


def owned_sequence(snapshot: CatalogSnapshot, relation: Relation, name: str) -> Sequence | None:
    """The sequence that a column owns; views, indexes and sequences have none. Raises: 42703."""
    if not isinstance(relation, (Table, View, VirtualTable)) or name in SYSTEM_COLUMNS:
        return None
    column = next((c for c in relation.columns if c.name == name and not c.dropped), None)
    if column is None:
        raise QueryError(f'column "{name}" of relation "{relation.name}" does not exist', "42703")
    return snapshot.parts.owned_sequences.get((relation.id, column.id)) if isinstance(relation, Table) else None
