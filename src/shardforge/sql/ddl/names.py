"""Resolves the names in DDL parse nodes to schemas and relations, raising PostgreSQL's errors.

Source: PostgreSQL 15, src/backend/catalog/namespace.c, indexcmds.c (makeObjectName, ChooseRelationName).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Database, Schema, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import BY_SYNTAX, IndexRelation, Relation, StoredRelation, declared_kind
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS, TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.stored.chosen_names import NAME_MAX


def sql_words(kind: str) -> str:
    """Convert the parser's `OBJECT_...` constant to SQL keywords."""
    known = BY_SYNTAX.get(kind)
    return kind.removeprefix("OBJECT_").replace("_", " ") if known is None else known.keywords or known.word.upper()


def is_of_kind(found: Relation, kind: str) -> bool:
    """Whether a relation is of the kind that a DROP or COMMENT specifies."""
    return not isinstance(found, VirtualTable) and declared_kind(found).syntax == kind


def strings(items: Iterable[Node]) -> list[str]:
    """The values of a list of String nodes."""
    return [item["String"].get("sval", "") for item in items]


def tree_parts(node: Any) -> Iterator[tuple[str, Any]]:
    """Yield the kind and the fields of every node of a parse tree, or of a list of trees, parents first."""
    for kind, part in node.items() if isinstance(node, dict) else (("", item) for item in node):
        if isinstance(part, dict | list):
            yield kind, part
            yield from tree_parts(part)


def split_name(ddl: Ddl, names: Sequence[str]) -> tuple[str | None, str]:
    """Split a dotted name into (schema or None, name). It may be qualified with the current database."""
    if len(names) == 1:
        return None, names[0]
    if len(names) == 3:
        if names[0] != ddl.catalog.database.name:
            dotted = ".".join(names)
            raise QueryError(f"cross-database references are not implemented: {dotted}", "0A000")
        return names[1], names[2]
    if len(names) > 3:
        raise QueryError(f"improper relation name (too many dotted names): {'.'.join(names)}", "42601")
    return names[0], names[1]


def require_schema_usage(ddl: Ddl, schema_name: str | None) -> None:
    """Raise 42501 unless the user may look up objects in a schema. The search path has only such schemas."""
    schema = None if schema_name is None else ddl.catalog.schema_by_name(schema_name)
    if ddl.ctx.access is not None and schema is not None and schema.name not in ddl.search_path:
        ddl.ctx.access.require(schema, "U")


def lookup_name(ddl: Ddl, names: Sequence[str]) -> tuple[str | None, str]:
    """Like `split_name`, for an existing object. Unlike creating an object, finding it requires USAGE on its schema."""
    schema, name = split_name(ddl, names)
    require_schema_usage(ddl, schema)
    return schema, name


def range_name(ddl: Ddl, node: Node) -> tuple[str | None, str]:
    """Split a RangeVar into (schema or None, name)."""
    catalog = node.get("catalogname")
    if catalog is not None and catalog != ddl.catalog.database.name:
        dotted = f"{catalog}.{node['schemaname']}.{node['relname']}"
        raise QueryError(f'cross-database references are not implemented: "{dotted}"', "0A000")
    return node.get("schemaname"), node["relname"]


def range_var(catalog: CatalogSnapshot, table: Table) -> Node:
    """Build a RangeVar for a table and its descendants. The user did not name the table, and so needs no USAGE."""
    schema, name = catalog.qualified_name(table)
    return {"schemaname": schema, "relname": name, "inh": True, "generated": True}


def shown(schema: str | None, name: str) -> str:
    """Format a name for an error message."""
    return name if schema is None else f"{schema}.{name}"


def position_of(node: Node) -> int:
    """The 1-based position of a node in the statement, or 0 if the node has no location."""
    return int(node["location"]) + 1 if "location" in node else 0


def find(ddl: Ddl, node: Node) -> Relation | None:
    """Resolve a RangeVar to a relation. Returns None if the relation or its schema is missing. Raises: 42501."""
    schema, name = range_name(ddl, node)
    if schema is not None and not ddl.catalog.has_schema(schema, ddl.search_path):
        return None
    if "generated" not in node:
        require_schema_usage(ddl, schema)
    return ddl.catalog.relation(schema, name, ddl.search_path)


def missing(ddl: Ddl, node: Node, word: str = "relation") -> QueryError:
    """Build the error for a RangeVar that does not resolve."""
    schema, name = range_name(ddl, node)
    if schema is not None and not ddl.catalog.has_schema(schema, ddl.search_path):
        return QueryError(f'schema "{schema}" does not exist', "3F000")
    return QueryError(f'{word} "{shown(schema, name)}" does not exist', "42P01")


def find_unless_skipped(ddl: Ddl, node: Node, *, missing_ok: bool) -> Relation | None:
    """Resolve the RangeVar of an ALTER. With IF EXISTS, a missing relation or schema yields a notice and None."""
    found = find(ddl, node) if missing_ok else find_existing(ddl, node)
    if found is None:
        ddl.notice(f'relation "{node["relname"]}" does not exist, skipping')
    return found


def find_existing(ddl: Ddl, node: Node) -> Relation:
    """Resolve a RangeVar. Raises: 42P01 if there is no such relation."""
    found = find(ddl, node)
    if found is None:
        raise missing(ddl, node)
    return found


def find_user_relation(ddl: Ddl, node: Node) -> StoredRelation | IndexRelation:
    """Resolve a RangeVar. Raises: 42P01 if there is no such relation, 42501 for a system catalog."""
    found = find_existing(ddl, node)
    if isinstance(found, VirtualTable):
        raise system_catalog_error(found)
    return found


def find_dotted(ddl: Ddl, names: Sequence[str]) -> Relation:
    """Resolve the dotted name of a relation. Raises: 42P01."""
    schema, name = lookup_name(ddl, names)
    found = ddl.catalog.relation(schema, name, ddl.search_path)
    if found is None:
        raise QueryError(f'relation "{shown(schema, name)}" does not exist', "42P01")
    return found


def find_table(ddl: Ddl, node: Node) -> Table:
    """Resolve a RangeVar to a table. Raises: 42P01, 42809, 42501."""
    found = find_user_relation(ddl, node)
    if not isinstance(found, Table):
        raise QueryError(f'"{found.name}" is not a table', "42809")
    return found


def system_catalog_error(relation: Relation) -> QueryError:
    """The error for an attempt to change a catalog table."""
    return QueryError(f'permission denied: "{relation.name}" is a system catalog', "42501")


def schema_of(ddl: Ddl, relation: StoredRelation | IndexRelation) -> Schema:
    """The schema that holds the relation."""
    schema = ddl.catalog.schema_by_id(relation.schema_id)
    assert schema is not None, "a relation's schema exists while the relation does"
    return schema


def database_named(ddl: Ddl, name: str) -> Database:
    """Look up a database by name. Raises: 3D000."""
    found = ddl.catalog.database_named(name)
    if found is None:
        raise QueryError(f'database "{name}" does not exist', "3D000")
    return found


async def creation_schema(ddl: Ddl, node: Node) -> Schema:
    """The schema for the new object that a RangeVar names. Creates the session's temporary schema if needed."""
    name, _ = range_name(ddl, node)
    temporary = node.get("relpersistence") == "t"
    if temporary and name is not None and name != "pg_temp":
        raise QueryError("cannot create temporary relation in non-temporary schema", "42P16")
    if name is None and begins_with_temporary(ddl):
        name = "pg_temp"
    if name == "pg_temp" and node.get("relpersistence") == "u":
        raise QueryError("only temporary relations may be created in temporary schemas", "42P16")
    if temporary or name == "pg_temp":
        return await temporary_schema(ddl)
    if name is None:
        try:
            return ddl.catalog.creation_schema(ddl.search_path)
        except QueryError as error:
            error.position = position_of(node)
            raise
    return schema_for_new(ddl, name, node["relname"])


def begins_with_temporary(ddl: Ddl) -> bool:
    """Whether search_path lists `pg_temp` before every existing schema."""
    listed = (name for name in ddl.search_path if not name.startswith(TEMPORARY_PREFIX))
    return next((name for name in listed if name == "pg_temp" or ddl.catalog.schema_by_name(name)), "") == "pg_temp"


def schema_for_new(ddl: Ddl, schema_name: str | None, name: str) -> Schema:
    """The schema in which to create an object. Raises: 42501 for a system schema; 3F000."""
    if schema_name is None:
        schema = ddl.catalog.creation_schema(ddl.search_path)
    else:
        schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.name in SYSTEM_SCHEMAS:
        raise QueryError(
            f'permission denied to create "{shown(schema_name, name)}"',
            "42501",
            detail="System catalog modifications are currently disallowed.",
        )
    return schema


async def schema_or_temporary(ddl: Ddl, schema_name: str | None, name: str) -> Schema:
    """Like `schema_for_new`, for routines and types, which may also be created in `pg_temp`."""
    if schema_name == "pg_temp":
        return await temporary_schema(ddl)
    return schema_for_new(ddl, schema_name, name)


async def temporary_schema(ddl: Ddl) -> Schema:
    """Return the session's temporary schema, creating it on first use."""
    if ddl.ctx.restricted:  # it could shadow a table that the session's user relies on
        raise QueryError("cannot create temporary table within security-restricted operation", "42501")
    name = f"{TEMPORARY_PREFIX}{ddl.ctx.session_id}"
    schema = ddl.catalog.schema_by_name(name)
    if schema is None:
        schema = Schema(
            id=await ddl.new_oid(),
            name=name,
            database_id=ddl.database_id,
            temporary_session=ddl.ctx.session_id,
            temporary_start=ddl.store.peers.membership.incarnation,
        )
        await ddl.put(schema)
    return schema


def checked_name(name: str) -> str:
    """Truncate `name` to PostgreSQL's limit of 63 bytes, as the parser does for identifiers."""
    encoded = name.encode()
    assert encoded, "the parser accepts no empty identifier"
    return encoded[:NAME_MAX].decode(errors="ignore")


def wrong_kind_error(found: Relation | Index, expected: str) -> QueryError:
    """Build the error for a relation that is not of the kind that the statement specifies."""
    article = "an" if expected == "index" else "a"
    return QueryError(f'"{found.name}" is not {article} {expected}', "42809")


def duplicate_catalog_row(table: str, constraint: str, key: str) -> QueryError:
    """Build the 23505 error that PostgreSQL raises from a catalog's unique index. `key` is `(columns)=(values)`."""
    return QueryError(
        f'duplicate key value violates unique constraint "{constraint}"',
        "23505",
        detail=f"Key {key} already exists.",
        schema="pg_catalog",
        table=table,
        constraint=constraint,
    )


def is_on(option: Node) -> bool:
    """Whether a parenthesized option, such as those of VACUUM and REINDEX, is enabled."""
    value = option.get("arg", {})
    text = value.get("String", {}).get("sval", "true")
    return text.lower() not in ("false", "off") and value.get("Integer") not in ({}, {"ival": 0})
