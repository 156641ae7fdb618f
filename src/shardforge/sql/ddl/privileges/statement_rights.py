"""Checks a statement's privileges on the relations that it names, before it locks or rewrites anything.

Source: PostgreSQL 15, src/backend/commands/{tablecmds,vacuum,trigger}.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.grants import MAINTAIN_SINCE
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.privileges import Access, Need
from shardforge.sql.catalog.roles import CHECKPOINT
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find
from shardforge.sql.ddl.privileges import schema_rights

_OWNERS: Final = {
    "AlterPolicyStmt": "table",
    "AlterTableStmt": "relation",
    "AlterSeqStmt": "sequence",
    "AlterObjectSchemaStmt": "relation",
    "CreatePolicyStmt": "table",
    "IndexStmt": "relation",
    "RenameStmt": "relation",
    "RuleStmt": "relation",
}
"""The statements that require ownership of a relation, each with the parse node field that names it."""


def check(ddl: Ddl, access: Access, name: str, node: Node) -> None:
    """Raise 42501 unless the user has the privileges needed to start a statement."""
    if name == "RenameStmt" and node["renameType"] == "OBJECT_SCHEMA":
        schema = ddl.catalog.schema_by_name(node["subname"])
        if schema is not None:
            access.require_owner(schema)
    elif name in _OWNERS:
        relation = node.get(_OWNERS[name])
        if relation is not None:
            _require_owner(access, find(ddl, relation))
    elif name in ("ClusterStmt", "ReindexStmt") and "relation" in node:
        _require_maintain(access, find(ddl, node["relation"]))
    elif name == "CreateTrigStmt":
        _require_rights(ddl, access, node["relation"], "t")
    elif name == "TruncateStmt":
        for item in node["relations"]:
            _require_rights(ddl, access, item["RangeVar"], "D")
    elif name == "CheckPointStmt" and CHECKPOINT not in access.roles:
        raise QueryError("must be superuser or have privileges of pg_checkpoint to do CHECKPOINT", "42501")
    schema_rights.check(ddl, access, name, node)


def _require_owner(access: Access, found: object) -> None:
    if isinstance(found, IndexRelation):
        if not access.owns(found.table):
            raise QueryError(f"must be owner of index {found.name}", "42501")
    elif isinstance(found, (Table, View, Sequence)):
        access.require_owner(found)


def _require_maintain(access: Access, found: object) -> None:
    if isinstance(found, IndexRelation):
        access.require_maintain(found.table, found.name)
    elif isinstance(found, (Table, View, Sequence)):
        access.require_maintain(found)


def _require_rights(ddl: Ddl, access: Access, node: Node, rights: str) -> None:
    found = find(ddl, node)
    if isinstance(found, (Table, View, Sequence)):
        access.require(found, rights)


def maintainable(ddl: Ddl, tables: list[Table], word: str) -> Iterator[Table]:
    """Yield the tables that the user may VACUUM or ANALYZE, and send a warning for each of the others."""
    access = ddl.ctx.access
    for table in tables:
        if access is None or access.maintains(table) or access.owns(access.catalog.database):
            yield table
        elif access.catalog.database.postgresql_version >= MAINTAIN_SINCE:
            ddl.ctx.notice("WARNING", "01000", f'permission denied to {word.lower()} "{table.name}", skipping it')
        else:
            message = f'skipping "{table.name}" --- only table or database owner can {word.lower()} it'
            ddl.ctx.notice("WARNING", "01000", message)


def require_references(ddl: Ddl, target: Table, columns: tuple[int, ...]) -> None:
    """Raise 42501 unless the user may create a foreign key to these columns."""
    if ddl.ctx.access is not None:
        ddl.ctx.access.check((Need("r", target.id, "x", frozenset(columns)),))
