"""Narrows the scan of a catalog table to the relations that a condition on one column can match.

`WHERE attrelid = 16400` needs one table's columns, and not those of thousands. Rows about anything but relations, such
as PostgreSQL's own, are searched anyway, and the condition is checked afterwards: so more may be found than needed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.snapshot import CatalogSnapshot, IndexRelation

Finder: TypeAlias = Callable[[CatalogSnapshot, Any], Iterable[int] | None]
"""The oids of relations by a value; None: it may be any."""


def _own(snapshot: CatalogSnapshot, oid: int) -> Iterable[int]:
    found = snapshot.relation_by_id(oid)
    if found is None:
        return ()
    return (found.table.id if isinstance(found, IndexRelation) else found.id,)


def _commented(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    """A comment may be one of a constraint, too."""
    return _own(snapshot, oid) or None


def _referring(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    """Tables with foreign keys to one, or to one of its indexes, and itself."""
    if not oid:  # the constraints that refer to nothing
        return None
    own = tuple(_own(snapshot, oid))
    table = snapshot.table_by_id(own[0]) if own else None
    return own if table is None else (*own, *table.referenced_by)


def _of_type(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    found = snapshot.row_type(oid) if oid >= FIRST_USER_OID else None
    if found is not None:
        return (found.id,)
    return () if oid < FIRST_USER_OID else None  # the array over one


def _with_rows_of_type(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    if not oid:  # indexes and sequences have none
        return None
    found = snapshot.row_type(oid) if oid >= FIRST_USER_OID else None
    return () if found is None else (found.id,)


def _named(snapshot: CatalogSnapshot, name: str) -> Iterable[int]:
    found = [snapshot.relation_in(schema, name) for schema in snapshot.schemas()]
    return {oid for relation in found if relation is not None for oid in _own(snapshot, relation.id)}


_NAMED: Final[dict[str, Finder]] = {"table_name": _named}
FINDERS: Final[dict[str, dict[str, Finder]]] = {
    "pg_catalog.pg_attrdef": {"adrelid": _own},
    "pg_catalog.pg_attribute": {"attrelid": _own},
    "pg_catalog.pg_class": {"oid": _own, "relname": _named, "reltype": _with_rows_of_type},
    "pg_catalog.pg_constraint": {"conrelid": _own, "confrelid": _referring, "conindid": _referring},
    "pg_catalog.pg_description": {"objoid": _commented},
    "pg_catalog.pg_index": {"indrelid": _own, "indexrelid": _own},
    "pg_catalog.pg_indexes": {"tablename": _named, "indexname": _named},
    "pg_catalog.pg_inherits": {"inhrelid": _own},
    "pg_catalog.pg_matviews": {"matviewname": _named},
    "pg_catalog.pg_partitioned_table": {"partrelid": _own},
    "pg_catalog.pg_policy": {"polrelid": _own},
    "pg_catalog.pg_rewrite": {"ev_class": _own},
    "pg_catalog.pg_sequence": {"seqrelid": _own},
    "pg_catalog.pg_stat_all_indexes": {"relid": _own, "indexrelid": _own},
    "pg_catalog.pg_stat_all_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_stat_user_indexes": {"relid": _own, "indexrelid": _own},
    "pg_catalog.pg_stat_user_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_statio_user_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_tables": {"tablename": _named},
    "pg_catalog.pg_trigger": {"tgrelid": _own},
    "pg_catalog.pg_type": {"oid": _of_type},
    "pg_catalog.pg_views": {"viewname": _named},
    "information_schema.column_privileges": _NAMED,
    "information_schema.columns": _NAMED,
    "information_schema.key_column_usage": _NAMED,
    "information_schema.role_column_grants": _NAMED,
    "information_schema.role_table_grants": _NAMED,
    "information_schema.table_constraints": _NAMED,
    "information_schema.table_privileges": _NAMED,
    "information_schema.tables": _NAMED,
    "information_schema.triggers": {"event_object_table": _named},
    "information_schema.views": _NAMED,
}
"""The finders, by catalog table and column."""

KEYS: Final = frozenset(
    {
        "conname",
        "constraint_name",
        "contypid",
        "inhparent",
        "objid",
        "oid",
        "proname",
        "refobjid",
        "table_name",
        "typname",
        "typrelid",
    }
)
"""Further columns of kept rows in which few rows share a value. A join passes its values on to these too."""


def relations_with(snapshot: CatalogSnapshot, finder: Finder, values: Iterable[Any]) -> set[int] | None:
    """The relations for any of the values; None: it may be any."""
    found: set[int] = set()
    for value in values:
        some = () if value is None else finder(snapshot, value)
        if some is None:
            return None
        found.update(some)
    return found
