"""Finds the NOT NULL constraints that pg_constraint lists, with their oids.

They are listed only in a database that reports PostgreSQL 18.
"""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.parts import column_oid
from shardforge.sql.catalog.snapshot import PG_TOAST, CatalogSnapshot
from shardforge.sql.stored.not_nulls import NotNullConstraint, names_all_not_nulls, not_nulls


def listed_not_nulls(catalog: CatalogSnapshot, table: Table) -> dict[int, NotNullConstraint]:
    """The constraints of a table, by their oids."""
    if not names_all_not_nulls(catalog) or table.schema_id == PG_TOAST:
        return {}
    return {column_oid(table.id, one.column.id): one for one in not_nulls(catalog, table)}


def not_null_by_oid(catalog: CatalogSnapshot, oid: int) -> tuple[Table, NotNullConstraint] | None:
    """Look up a NOT NULL constraint by oid, together with its table."""
    table = catalog.parts.not_nulls.get(oid)
    found = None if table is None else listed_not_nulls(catalog, table).get(oid)
    return None if table is None or found is None else (table, found)
