"""Narrows the scan of a catalog table to the relations that its conditions can match.

The rows of pg_catalog and information_schema are generated from the catalog snapshot, which is slow with many tables.
But `WHERE attrelid = 16400` needs the columns of only one table, and `WHERE table_schema = 'a'` those of one schema.
This module lists the columns that allow such narrowing, each with a *finder*: a function that maps the column's value
to the relations whose rows must be generated.

Rows that do not describe such relations, for example those of PostgreSQL's built-in objects, are always scanned. The
conditions are rechecked afterwards, so the narrowing may return more relations than necessary.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.snapshot import PG_CATALOG, CatalogSnapshot

type Finder = Callable[[CatalogSnapshot, Any], Iterable[int] | None]
"""Maps a column value to the oids of the relations that can match it. Returns None if any relation can."""


def _own(snapshot: CatalogSnapshot, oid: int) -> Iterable[int]:
    found = snapshot.relation_by_id(oid)
    if found is None:
        return ()
    return (found.table.id if isinstance(found, IndexRelation) else found.id,)


def _by_commented_oid(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    """Like `_own`, but the oid may also belong to another commented object, such as a constraint."""
    return _own(snapshot, oid) or None


def _by_referenced_oid(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    """Find the table that has this oid, or an index with this oid, and the tables whose foreign keys reference it."""
    if not oid:  # matches all constraints that reference nothing
        return None
    relations = tuple(_own(snapshot, oid))
    table = snapshot.table_by_id(relations[0]) if relations else None
    return relations if table is None else (*relations, *table.referenced_by)


def _by_type_oid(snapshot: CatalogSnapshot, oid: int) -> Iterable[int]:
    """Find the relation whose row type, or array of that row type, has this oid."""
    found = snapshot.parts.row_types.get(oid) if oid >= FIRST_USER_OID else None
    return () if found is None else (found.id,)


def _by_domain_oid(_snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    """Match no relation for a nonzero domain oid, because a relation's constraints have the domain oid 0."""
    return () if oid else None


def _by_reltype(snapshot: CatalogSnapshot, oid: int) -> Iterable[int] | None:
    if not oid:  # indexes and sequences have no row type
        return None
    found = snapshot.row_type(oid) if oid >= FIRST_USER_OID else None
    return () if found is None else (found.id,)


def _named(snapshot: CatalogSnapshot, name: str, schemas: Iterable[int] | None = None) -> Iterable[int]:
    searched = snapshot.schemas() if schemas is None else filter(None, map(snapshot.schema_by_id, schemas))
    found = [snapshot.relation_in(schema, name) for schema in searched]
    return {oid for relation in found if relation is not None for oid in _own(snapshot, relation.id)}


def _by_schema(_snapshot: CatalogSnapshot, _value: object) -> Iterable[int]:
    """Match no relation. The rows describe schemas or their types or routines, narrowed by `VirtualContext.wanted`."""
    return ()


_BY_PREFIX: Final = {
    "table": """column_column_usage column_domain_usage column_privileges column_udt_usage columns role_column_grants
        role_table_grants table_privileges tables view_routine_usage views""",
    "object": "data_type_privileges element_types role_usage_grants usage_privileges",
    "sequence": "sequences",
    "udt": "role_udt_grants udt_privileges",
    "view": "view_column_usage view_table_usage",
}
"""The views of information_schema, grouped by the prefix of the columns that name a row's relation and its schema."""
_ROUTINE_VIEWS: Final = """
    role_routine_grants routine_column_usage routine_privileges routine_sequence_usage routine_table_usage routines
"""
_BY_TABLE_NAME: Final[dict[str, Finder]] = {"table_name": _named}
FINDERS: Final[dict[str, dict[str, Finder]]] = {
    "pg_catalog.pg_attrdef": {"adrelid": _own},
    "pg_catalog.pg_attribute": {"attrelid": _own},
    "pg_catalog.pg_class": {"oid": _own, "relname": _named, "reltype": _by_reltype},
    "pg_catalog.pg_constraint": {
        "conrelid": _own,
        "confrelid": _by_referenced_oid,
        "conindid": _by_referenced_oid,
        "contypid": _by_domain_oid,
    },
    "pg_catalog.pg_description": {"objoid": _by_commented_oid},
    "pg_catalog.pg_index": {"indrelid": _own, "indexrelid": _own},
    "pg_catalog.pg_indexes": {"tablename": _named, "indexname": _named},
    "pg_catalog.pg_inherits": {"inhrelid": _own},
    "pg_catalog.pg_matviews": {"matviewname": _named},
    "pg_catalog.pg_namespace": {"oid": _by_schema, "nspname": _by_schema},
    "pg_catalog.pg_partitioned_table": {"partrelid": _own},
    "pg_catalog.pg_policies": {"tablename": _named},
    "pg_catalog.pg_policy": {"polrelid": _own},
    "pg_catalog.pg_rewrite": {"ev_class": _own},
    "pg_catalog.pg_rules": {"tablename": _named},
    "pg_catalog.pg_sequence": {"seqrelid": _own},
    "pg_catalog.pg_sequences": {"sequencename": _named},
    "pg_catalog.pg_stat_all_indexes": {"relid": _own, "indexrelid": _own},
    "pg_catalog.pg_stat_all_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_stat_user_indexes": {"relid": _own, "indexrelid": _own},
    "pg_catalog.pg_stat_user_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_statio_user_tables": {"relid": _own, "relname": _named},
    "pg_catalog.pg_stats": {"tablename": _named},
    "pg_catalog.pg_tables": {"tablename": _named},
    "pg_catalog.pg_trigger": {"tgrelid": _own},
    "pg_catalog.pg_type": {"oid": _by_type_oid},
    "pg_catalog.pg_views": {"viewname": _named},
    **{
        f"information_schema.{view}": {f"{prefix}_name": _named}
        for prefix, views in _BY_PREFIX.items()
        for view in views.split()
    },
    **{
        f"information_schema.{view}": dict.fromkeys(("routine_schema", "specific_schema"), _by_schema)
        for view in _ROUTINE_VIEWS.split()
    },
    "information_schema.domain_constraints": dict.fromkeys(("constraint_schema", "domain_schema"), _by_schema),
    "information_schema.domains": {"domain_schema": _by_schema},
    "information_schema.key_column_usage": _BY_TABLE_NAME,
    "information_schema.parameters": {"specific_schema": _by_schema},
    "information_schema.schemata": {"schema_name": _by_schema},
    "information_schema.table_constraints": _BY_TABLE_NAME,
    "information_schema.triggered_update_columns": {"event_object_table": _named},
    "information_schema.triggers": {"event_object_table": _named},
    "information_schema.user_defined_types": {"user_defined_type_schema": _by_schema},
}
"""The finders, by catalog table and column."""

_WITH_SCHEMANAME: Final = """
    pg_indexes pg_matviews pg_policies pg_rules pg_sequences pg_stat_all_indexes pg_stat_all_tables pg_stat_user_indexes
    pg_stat_user_tables pg_statio_all_indexes pg_statio_all_sequences pg_statio_all_tables pg_statio_user_indexes
    pg_statio_user_sequences pg_statio_user_tables pg_stats pg_tables pg_views
"""
SCHEMA_COLUMNS: Final[dict[str, tuple[str, ...]]] = {
    **{f"pg_catalog.{name}": ("schemaname",) for name in _WITH_SCHEMANAME.split()},
    **{
        f"information_schema.{view}": (f"{prefix}_schema",)
        for prefix, views in _BY_PREFIX.items()
        for view in views.split()
    },
    "pg_catalog.pg_class": ("relnamespace",),
    "pg_catalog.pg_constraint": ("connamespace",),
    "pg_catalog.pg_type": ("typnamespace",),
    "information_schema.check_constraint_routine_usage": ("constraint_schema",),
    "information_schema.check_constraints": ("constraint_schema",),
    "information_schema.constraint_column_usage": ("constraint_schema",),
    "information_schema.constraint_table_usage": ("constraint_schema",),
    "information_schema.key_column_usage": ("constraint_schema", "table_schema"),
    "information_schema.referential_constraints": ("constraint_schema",),
    "information_schema.table_constraints": ("constraint_schema", "table_schema"),
    "information_schema.triggered_update_columns": ("trigger_schema", "event_object_schema"),
    "information_schema.triggers": ("trigger_schema", "event_object_schema"),
}
"""The columns that hold the schema name or schema oid of the relation that a row describes."""

VISIBLE: Final[dict[str, Finder]] = {"pg_table_is_visible": _own, "pg_type_is_visible": _by_type_oid}
"""Functions that are true only for relations in the search path.

Such a call narrows a scan to those schemas if its argument is a column that has the finder listed here.
"""

KEYS: Final = frozenset(
    {
        "conname",
        "constraint_name",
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
"""Other selective columns of cached catalog rows. A join also passes its key values down to these columns."""


def lists_schemas(finder: Finder | None) -> bool:
    """Whether a finder's column names the schema that a row describes."""
    return finder is _by_schema


def schemas_with(snapshot: CatalogSnapshot, values: Iterable[Any]) -> set[int]:
    """The oids of the schemas with any of these names or oids."""
    found = (snapshot.schema_by_name(one) if isinstance(one, str) else snapshot.schema_by_id(one) for one in values)
    return {schema.id for schema in found if schema is not None}


def searched_schemas(snapshot: CatalogSnapshot, search_path: Sequence[str]) -> set[int]:
    """The oids of the schemas whose relations may be visible."""
    return {PG_CATALOG, *schemas_with(snapshot, search_path)}


def relations_with(
    snapshot: CatalogSnapshot, finder: Finder, values: Iterable[Any], schemas: Collection[int] | None
) -> set[int] | None:
    """Return the relations that can match any of the values, or None if they cannot be narrowed.

    Relations outside `schemas` may be omitted.
    """
    found: set[int] = set()
    for value in values:
        if value is None:
            continue
        matching = _named(snapshot, value, schemas) if finder is _named else finder(snapshot, value)
        if matching is None:
            return None
        found.update(matching)
    return found
