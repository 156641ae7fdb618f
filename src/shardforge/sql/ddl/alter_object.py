"""Implements ALTER ... RENAME TO, SET SCHEMA and OWNER TO for all kinds of objects.

Stored definitions refer to other objects by id, so a rename changes only the renamed object. The exception is a table's
own expressions, which refer to its columns by name and must be rewritten when a column is renamed.

Source: PostgreSQL 15, src/backend/commands/{alter,tablecmds}.c.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Domain, Sequence, Table, View, fields_of
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.databases import rename_database
from shardforge.sql.ddl.extensions.altering import move_extension
from shardforge.sql.ddl.indexes.create_index import rename_index
from shardforge.sql.ddl.indexes.statistics import rewrite_statistics_expressions
from shardforge.sql.ddl.named_objects import KINDS as NAMED
from shardforge.sql.ddl.named_objects import move_object, name_parts, own_object, rename_object
from shardforge.sql.ddl.names import (
    WORDS,
    checked_name,
    database_named,
    find,
    is_of_kind,
    range_name,
    schema_of,
    shown,
    sql_words,
    strings,
    system_catalog_error,
    wrong_kind_error,
)
from shardforge.sql.ddl.privileges.large_objects import own_large_object
from shardforge.sql.ddl.privileges.policies import rename_policy
from shardforge.sql.ddl.privileges.roles import rename_role
from shardforge.sql.ddl.replication.dependents import rewrite_row_filters
from shardforge.sql.ddl.routines.functions import move_routine, own_routine, rename_routine
from shardforge.sql.ddl.routines.operators import move_operator, own_operator
from shardforge.sql.ddl.routines.triggers import rename_trigger
from shardforge.sql.ddl.schema_ddl import rename_schema
from shardforge.sql.ddl.tables import not_null
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.inherited_changes import descendants_to_rename
from shardforge.sql.ddl.tables.table_texts import retexted
from shardforge.sql.ddl.usertypes.attribute_changes import values_follow
from shardforge.sql.ddl.usertypes.common import move_type, rename_type, set_type_owner
from shardforge.sql.ddl.usertypes.composite_types import rename_attribute
from shardforge.sql.ddl.usertypes.domains import rename_domain_constraint
from shardforge.sql.ddl.views.rules import rename_rule
from shardforge.sql.stored.not_nulls import not_null_named

Stored = Table | View | Sequence
ALTERED_KINDS: Final[dict[str, tuple[type, ...]]] = {
    "OBJECT_TABLE": (
        Table,
        View,
        Sequence,
        IndexRelation,
    ),  # PostgreSQL lets ALTER TABLE name any of them
    "OBJECT_VIEW": (View,),
    "OBJECT_MATVIEW": (Table,),
    "OBJECT_SEQUENCE": (Sequence,),
    "OBJECT_FOREIGN_TABLE": (),  # foreign tables cannot exist, but IF EXISTS may name one
    "OBJECT_INDEX": (IndexRelation, Table, View, Sequence),
}
_TYPES: Final[dict[str, type[Domain] | None]] = {"OBJECT_TYPE": None, "OBJECT_DOMAIN": Domain}
_ROUTINES = ("OBJECT_FUNCTION", "OBJECT_PROCEDURE", "OBJECT_ROUTINE", "OBJECT_AGGREGATE")


def find_altered(ddl: Ddl, node: Node, kind: str) -> Stored | IndexRelation | None:
    """Resolve the target relation of an ALTER. With IF EXISTS, a missing one yields a notice and None."""
    found = find(ddl, node["relation"])
    if found is None:
        text = f'relation "{shown(*range_name(ddl, node["relation"]))}" does not exist'
        ddl.skip_missing(text, "42P01", missing_ok=bool(node.get("missing_ok")))
        return None
    if not isinstance(found, (Table, View, Sequence, IndexRelation)):
        raise system_catalog_error(found)
    if not isinstance(found, ALTERED_KINDS[kind]) or (kind == "OBJECT_MATVIEW" and not is_of_kind(found, kind)):
        raise wrong_kind_error(found, WORDS[kind])
    return found


async def rename(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... RENAME for any kind of object."""
    kind, name = node["renameType"], checked_name(node["newname"])
    if kind == "OBJECT_COLUMN":
        await _rename_column(ddl, node, name)
    elif kind == "OBJECT_ATTRIBUTE":
        await rename_attribute(ddl, node, name, _rename_with_descendants)
    elif kind == "OBJECT_TABCONSTRAINT":
        await _rename_constraint(ddl, node, name)
    elif kind == "OBJECT_DOMCONSTRAINT":
        await rename_domain_constraint(ddl, strings(node["object"]["List"]["items"]), node["subname"], name)
    elif kind == "OBJECT_SCHEMA":
        await rename_schema(ddl, node["subname"], name)
    elif kind == "OBJECT_DATABASE":
        await rename_database(ddl, node["subname"], name)
    elif kind == "OBJECT_ROLE":
        await rename_role(ddl, node["subname"], name)
    elif kind in _TYPES:
        await rename_type(ddl, strings(node["object"]["List"]["items"]), name, _TYPES[kind])
    elif kind == "OBJECT_TRIGGER":
        await rename_trigger(ddl, node, name)
    elif kind == "OBJECT_POLICY":
        await rename_policy(ddl, node, name)
    elif kind == "OBJECT_RULE":
        await rename_rule(ddl, node, name)
    elif kind in _ROUTINES:
        await rename_routine(ddl, node["object"]["ObjectWithArgs"], kind, name)
    elif kind in NAMED:
        await rename_object(ddl, name_parts(node["object"]), NAMED[kind], name)
    elif kind in ALTERED_KINDS:
        found = find_altered(ddl, node, kind)
        if isinstance(found, IndexRelation):
            await rename_index(ddl, found, name)
        elif found is not None:
            await _rename_relation(ddl, found, name)
    else:
        raise unsupported(f"ALTER {sql_words(kind)} RENAME")
    return command_name({"RenameStmt": node})


async def _rename_relation(ddl: Ddl, relation: Stored, name: str) -> None:
    locked: Any = await ddl.lock_exclusively(relation)
    ddl.ensure_name_unused(schema_of(ddl, locked), name)
    await ddl.revise(locked, name=name)


async def _rename_column(ddl: Ddl, node: Node, name: str) -> None:
    found = find_altered(ddl, node, node.get("relationType", "OBJECT_TABLE"))
    if found is None:
        return
    if not isinstance(found, (Table, View)):
        raise QueryError(f'cannot rename columns of relation "{found.name}"', "42809")
    if isinstance(found, Table) and found.of_type:
        raise QueryError("cannot rename column of typed table", "42809")
    await _rename_with_descendants(ddl, found, node, name)


async def _rename_with_descendants(ddl: Ddl, found: Table | View, node: Node, name: str) -> None:
    members = descendants_to_rename(ddl, found, node) if isinstance(found, Table) else []
    for relation in (found, *members):  # lock all before any change: one of them may gain a child concurrently
        await ddl.lock_exclusively(relation)
    for relation in (found, *members):
        await _rename_column_of(ddl, relation, node["subname"], name)


async def _rename_column_of(ddl: Ddl, found: Table | View, old: str, name: str) -> None:
    """Rename a column of a relation, and of its partitions."""
    relation: Any = await ddl.lock_exclusively(found)
    live = [c for c in relation.columns if not c.dropped and not c.hidden]
    column = next((c for c in live if c.name == old), None)
    if column is None:
        if old in build.SYSTEM_COLUMNS:
            raise QueryError(f'cannot rename system column "{old}"', "0A000")
        raise QueryError(f'column "{old}" does not exist', "42703")
    if name in build.SYSTEM_COLUMNS:
        raise QueryError(f'column name "{name}" conflicts with a system column name', "42701")
    if any(c.name == name for c in live):
        raise QueryError(f'column "{name}" of relation "{relation.name}" already exists', "42701")
    columns = tuple(replace(c, name=name) if c.id == column.id else c for c in relation.columns)
    changed = replace(relation, columns=columns, version=relation.version + 1)
    if isinstance(changed, Table):
        changed = retexted(ddl, relation, changed)
    async with values_follow(ddl, relation, fields_of(changed)):
        await ddl.put(changed)
    if isinstance(changed, Table):
        await rewrite_statistics_expressions(ddl, relation, changed)
        await rewrite_row_filters(ddl, relation, changed)
    for partition in partitions_of(ddl.catalog, changed) if isinstance(changed, Table) else ():
        await _rename_column_of(ddl, partition, old, name)


async def _rename_constraint(ddl: Ddl, node: Node, name: str) -> None:
    found = find_altered(ddl, node, "OBJECT_TABLE")
    if found is None:
        return
    if not isinstance(found, Table):
        raise wrong_kind_error(found, "table")
    members = descendants_to_rename(ddl, found, node)
    for relation in (found, *members):  # lock all before any change: one of them may gain a child concurrently
        await ddl.lock_exclusively(relation)
    for relation in (found, *members):
        await _rename_constraint_of(ddl, relation, node["subname"], name)


async def _rename_constraint_of(ddl: Ddl, found: Table, old: str, name: str) -> None:
    """Rename a table's constraint. CHECK and NOT NULL constraints are also renamed in its partitions."""
    table = not_null.with_names(ddl, await ddl.lock_exclusively(found))
    names = table.constraint_names()
    if old not in names:
        raise QueryError(f'constraint "{old}" for table "{table.name}" does not exist', "42704")
    if name in names:
        raise build.duplicate_constraint(name, table.name)
    for index in table.indexes:
        if index.constraint and index.name == old:
            ddl.ensure_name_unused(schema_of(ddl, table), name)
    await ddl.put(
        replace(
            not_null.renamed(table, old, name),
            version=table.version + 1,
            indexes=tuple(replace(i, name=name) if i.constraint and i.name == old else i for i in table.indexes),
            checks=tuple(replace(c, name=name) if c.name == old else c for c in table.checks),
            foreign_keys=tuple(replace(k, name=name) if k.name == old else k for k in table.foreign_keys),
            constraint_comments={
                (name if key == old else key): text for key, text in table.constraint_comments.items()
            },
        )
    )
    if any(check.name == old for check in table.checks) or not_null_named(ddl.catalog, table, old):
        for partition in partitions_of(ddl.catalog, table):
            if old in partition.constraint_names():
                await _rename_constraint_of(ddl, partition, old, name)


async def alter_schema(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... SET SCHEMA. Owned sequences move with their table."""
    kind = node["objectType"]
    if kind in _TYPES:
        await move_type(ddl, strings(node["object"]["List"]["items"]), node["newschema"], _TYPES[kind])
    elif kind == "OBJECT_EXTENSION":
        await move_extension(ddl, node["object"]["String"]["sval"], node["newschema"])
    elif kind in _ROUTINES:
        await move_routine(ddl, node["object"]["ObjectWithArgs"], kind, node["newschema"])
    elif kind in NAMED:
        await move_object(ddl, name_parts(node["object"]), NAMED[kind], node["newschema"])
    elif kind == "OBJECT_OPERATOR":
        await move_operator(ddl, node["object"]["ObjectWithArgs"], node["newschema"])
    elif kind not in ALTERED_KINDS:
        raise unsupported(f"ALTER {sql_words(kind)} SET SCHEMA")
    elif (found := find_altered(ddl, node, kind)) is not None:
        await _move_relation(ddl, found, node["newschema"])
    return f"ALTER {sql_words(kind)}"


async def _move_relation(ddl: Ddl, found: Stored | IndexRelation, schema_name: str) -> None:
    if isinstance(found, IndexRelation):
        raise wrong_kind_error(found, "table, view, or sequence")
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    relation: Any = await ddl.lock_exclusively(found)
    if isinstance(relation, Sequence) and relation.owned_by is not None:
        table = ddl.existing_table(relation.owned_by[0])  # an owned sequence is dropped with its table
        raise QueryError(
            "cannot move an owned sequence into another schema",
            "0A000",
            detail=f'Sequence "{relation.name}" is linked to table "{table.name}".',
        )
    if bool(schema.temporary_session) != bool(relation.temporary_session):
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    if schema.id == relation.schema_id:
        return
    moved = [relation, *ddl.catalog.sequences_of(relation)]
    names = [r.name for r in moved]
    if isinstance(relation, Table):
        names += [index.name for index in build.public_indexes(relation)]
    for name in names:
        if ddl.catalog.relation_in(schema, name) is not None:
            raise QueryError(f'relation "{name}" already exists in schema "{schema.name}"', "42P07")
    await ddl.put(*(replace(r, schema_id=schema.id, version=r.version + 1) for r in moved))


async def alter_owner(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... OWNER TO for any object except a relation.

    For a relation, the parser produces an ALTER TABLE statement instead.
    """
    kind, owner = node["objectType"], ddl.role(node["newowner"])
    name = node["object"].get("String", {}).get("sval", "")
    if kind == "OBJECT_SCHEMA":
        schema = ddl.catalog.schema_for_lookup(name, ddl.search_path)
        if schema.name in SYSTEM_SCHEMAS and owner.id != schema.owner:
            raise unsupported("ALTER SCHEMA ... OWNER TO for a system schema")
        await ddl.put(replace(schema, owner=owner.id))
    elif kind == "OBJECT_DATABASE":
        await ddl.put(replace(database_named(ddl, name), owner=owner.id))
    elif kind in _TYPES:
        await set_type_owner(ddl, strings(node["object"]["List"]["items"]), owner.id, _TYPES[kind])
    elif kind in _ROUTINES:
        await own_routine(ddl, node["object"]["ObjectWithArgs"], kind, owner.id)
    elif kind == "OBJECT_LARGEOBJECT":
        await own_large_object(ddl, node["object"], owner.id)
    elif kind in NAMED:
        await own_object(ddl, name_parts(node["object"]), NAMED[kind], owner.id)
    elif kind == "OBJECT_OPERATOR":
        await own_operator(ddl, node["object"]["ObjectWithArgs"], owner.id)
    else:
        raise unsupported(f"ALTER {sql_words(kind)} OWNER TO")
    return f"ALTER {sql_words(kind)}"
