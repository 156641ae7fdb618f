"""Checks CREATE on a schema before a statement runs, also where it would store no new descriptor.

`ownership` checks each descriptor that is created, moved or renamed. That cannot cover an index, which is a part of its
table's descriptor: whether a new index needs the privilege depends on the statement. CREATE INDEX and ADD UNIQUE do,
whereas REINDEX, ALTER COLUMN TYPE, ATTACH PARTITION, RENAME CONSTRAINT and USING INDEX do not.

Source: PostgreSQL 15, src/backend/commands/{indexcmds,tablecmds}.c and src/backend/catalog/namespace.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Schema, Sequence, Table, View
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import begins_with_temporary, find, split_name, strings
from shardforge.sql.ddl.privileges.ownership import check_create_in_schema

_RELATIONS: Final = frozenset({"OBJECT_TABLE", "OBJECT_INDEX", "OBJECT_VIEW", "OBJECT_MATVIEW", "OBJECT_SEQUENCE"})
_WITH_INDEX: Final = frozenset({"CONSTR_PRIMARY", "CONSTR_UNIQUE", "CONSTR_EXCLUSION"})
_NEW_RELATIONS: Final = {
    "CompositeTypeStmt": "typevar",
    "CreateSeqStmt": "sequence",
    "CreateStmt": "relation",
    "ViewStmt": "view",
}
_NEW_OBJECTS: Final = {
    "CreateDomainStmt": "domainname",
    "CreateEnumStmt": "typeName",
    "CreateFunctionStmt": "funcname",
    "CreateRangeStmt": "typeName",
    "CreateStatsStmt": "defnames",
    "DefineStmt": "defnames",
}
"""The parse node field that names each statement's new object.

The privilege is needed even if the object exists, so also for OR REPLACE and IF NOT EXISTS.
"""


def check(ddl: Ddl, access: Access, name: str, node: Node) -> None:
    """Raise 42501 if a statement needs CREATE on the schema of the object that it names, and the user lacks it."""
    if name == "CreateStatsStmt" and not node.get("if_not_exists"):
        return  # ownership of the table is checked first, and the new descriptor afterwards
    schema = None
    if name in _NEW_OBJECTS and _NEW_OBJECTS[name] in node:
        schema = _target(ddl, split_name(ddl, strings(node[_NEW_OBJECTS[name]]))[0])
    elif name in _NEW_RELATIONS:
        schema = _target_of_existing(ddl, node[_NEW_RELATIONS[name]])
    elif name == "AlterObjectSchemaStmt":  # the object may be there already
        if "relation" not in node or find(ddl, node["relation"]) is not None:
            schema = _target(ddl, node["newschema"])
    elif name in ("IndexStmt", "AlterTableStmt") or (name == "RenameStmt" and node["renameType"] in _RELATIONS):
        found = find(ddl, node["relation"])
        if isinstance(found, Table | View | Sequence | IndexRelation) and (
            name == "RenameStmt" or (isinstance(found, Table) and _defines_index(found, name, node))
        ):
            schema = ddl.catalog.schema_by_id(found.schema_id)
    if schema is not None:
        check_create_in_schema(access, ddl.catalog, schema.id)


def check_partitions(ddl: Ddl, access: Access, name: str, node: Node) -> None:
    """Raise 42501 if a statement has defined an index in a partition's schema, on which the user lacks CREATE.

    This runs after the statement, because a partition needs no new index if it has a matching one.
    """
    for old in ddl.former.values() if name in ("IndexStmt", "AlterTableStmt") else ():
        if isinstance(old, Table) and old.bound is not None and _defines_index(old, name, node):
            new, known = ddl.catalog.table_by_id(old.id), {index.id for index in old.indexes}
            if new is not None and any(index.parent and index.id not in known for index in new.indexes):
                check_create_in_schema(access, ddl.catalog, new.schema_id)


def _target(ddl: Ddl, schema_name: str | None) -> Schema | None:
    """The schema for a new object, or None if there is none, which the statement itself reports."""
    try:
        return ddl.catalog.schema_by_name(schema_name) if schema_name else ddl.catalog.creation_schema(ddl.search_path)
    except QueryError:
        return None


def _target_of_existing(ddl: Ddl, relation: Node) -> Schema | None:
    """The schema for a new relation, if its name is taken there. Otherwise a view may still become temporary."""
    schema_name = relation.get("schemaname")
    if relation.get("relpersistence") == "t" or (schema_name is None and begins_with_temporary(ddl)):
        return None
    schema = _target(ddl, schema_name)
    return schema if schema is not None and ddl.catalog.relation_in(schema, relation["relname"]) is not None else None


def _defines_index(table: Table, name: str, node: Node) -> bool:
    """Whether a statement is CREATE INDEX, or an ALTER TABLE that adds a constraint with a new index."""
    if name != "AlterTableStmt":
        return name == "IndexStmt"
    constraints = (one["Constraint"] for item in node["cmds"] for one in _added(table, item["AlterTableCmd"]))
    return any(one["contype"] in _WITH_INDEX and "indexname" not in one for one in constraints)


def _added(table: Table, command: Node) -> list[Node]:
    """The constraints that one command of ALTER TABLE adds."""
    if command["subtype"] == "AT_AddConstraint":
        return [command["def"]]
    if command["subtype"] != "AT_AddColumn":
        return []
    column = command["def"]["ColumnDef"]
    exists = any(one.name == column["colname"] and not one.dropped for one in table.columns)
    return [] if exists and command.get("missing_ok") else list(column.get("constraints", ()))
