"""Validates statements that name a tablespace. All data is in the default tablespace, so nothing is moved.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATPrepSetTableSpace, AlterTableMoveAll).
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import sql_words

DEFAULT_TABLESPACE: Final = "pg_default"
_GLOBAL: Final = "pg_global"


def check_tablespace(name: str) -> None:
    """Raise 42704 or 22023 unless `name` is the default tablespace."""
    if name == _GLOBAL:
        raise QueryError("only shared relations can be placed in pg_global tablespace", "22023")
    if name != DEFAULT_TABLESPACE:
        raise QueryError(f'tablespace "{name}" does not exist', "42704")


async def move_all(ddl: Ddl, node: Node) -> str:
    """ALTER TABLE, INDEX or MATERIALIZED VIEW ALL IN TABLESPACE. Raises: 42704, 22023."""
    for role in node.get("roles", []):
        ddl.role(role["RoleSpec"])
    for name in (node["orig_tablespacename"], node["new_tablespacename"]):
        if name == _GLOBAL:
            raise QueryError("cannot move relations in to or out of pg_global tablespace", "22023")
        check_tablespace(name)
    return f"ALTER {sql_words(node['objtype'])}"
