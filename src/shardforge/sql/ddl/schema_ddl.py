"""Implements CREATE SCHEMA.

Source: PostgreSQL 15, src/backend/commands/schemacmds.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Schema
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.guards import check_reusable
from shardforge.sql.ddl.names import checked_name

RunElement = Callable[[Ddl, Node], Awaitable[str]]
_ORDER: Final = ("CreateSeqStmt", "CreateStmt", "ViewStmt", "IndexStmt", "CreateTrigStmt", "GrantStmt")
"""The statements allowed inside CREATE SCHEMA, in the order in which they run."""


async def create_schema(ddl: Ddl, node: Node, run: RunElement) -> str:
    """Execute CREATE SCHEMA [IF NOT EXISTS] [AUTHORIZATION]. `run` executes the statements nested in it."""
    owner = ddl.owner
    name = node.get("schemaname")
    if "authrole" in node:
        role = ddl.role(node["authrole"])
        owner = role.id
        name = name or role.name
    assert name is not None, "the grammar requires a name or a role"
    name = checked_name(name)
    check_schema_name(name)
    if (known := ddl.catalog.schema_by_name(name)) is not None:
        if not node.get("if_not_exists"):
            raise QueryError(f'schema "{name}" already exists', "42P06")
        check_reusable(ddl, known)
        ddl.notice(f'schema "{name}" already exists, skipping', "42P06")
        return "CREATE SCHEMA"
    await new_schema(ddl, name, owner)
    ddl.inside = (name,)
    for element in sorted(node.get("schemaElts", []), key=lambda found: _ORDER.index(next(iter(found)))):
        await run(ddl, _with_schema(element, name))
    ddl.inside = ()
    return "CREATE SCHEMA"


async def new_schema(ddl: Ddl, name: str, owner: int) -> Schema:
    """Create an empty schema. Raises: 42939, 42501."""
    check_schema_name(name)
    schema = Schema(await ddl.new_oid(), checked_name(name), ddl.database_id, owner)
    await ddl.put(schema)
    return schema


def check_schema_name(name: str) -> None:
    """Raise 42939 for a name that is reserved for system schemas."""
    if name.startswith("pg_"):
        raise QueryError(
            f'unacceptable schema name "{name}"',
            "42939",
            detail='The prefix "pg_" is reserved for system schemas.',
        )


def _with_schema(element: Node, schema: str) -> Node:
    """Qualify the object of a nested statement with the schema that is being created."""
    ((kind, node),) = element.items()
    if kind == "GrantStmt":
        return element
    field = {"ViewStmt": "view", "CreateSeqStmt": "sequence"}.get(kind, "relation")
    named = node[field].get("schemaname", schema)
    if named != schema:
        raise QueryError(
            f"CREATE specifies a schema ({named}) different from the one being created ({schema})",
            "42P15",
        )
    return {kind: {**node, field: {**node[field], "schemaname": schema}}}
