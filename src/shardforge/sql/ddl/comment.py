"""Implements COMMENT ON.

Source: PostgreSQL 15, src/backend/commands/comment.c.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Domain, Sequence, Table, View
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.altering import comment_on_extension
from shardforge.sql.ddl.named_objects import KINDS as NAMED
from shardforge.sql.ddl.named_objects import comment_on_object, name_parts
from shardforge.sql.ddl.names import (
    KINDS,
    WORDS,
    database_named,
    find_dotted,
    is_of_kind,
    split_name,
    sql_words,
    strings,
    wrong_kind_error,
)
from shardforge.sql.ddl.privileges.large_objects import comment_on_large_object
from shardforge.sql.ddl.privileges.policies import comment_on_policy
from shardforge.sql.ddl.privileges.roles import comment_on_role
from shardforge.sql.ddl.routines.functions import comment_on_routine
from shardforge.sql.ddl.routines.operators import comment_on_operator
from shardforge.sql.ddl.routines.triggers import comment_on_trigger
from shardforge.sql.ddl.tables.not_null import with_names
from shardforge.sql.ddl.usertypes.common import comment_on_type
from shardforge.sql.ddl.usertypes.domains import comment_on_domain_constraint
from shardforge.sql.ddl.views.rules import comment_on_rule

_LOCK: Final = TableLockMode.SHARE_UPDATE_EXCLUSIVE


def _put[K](comments: dict[K, str], key: K, text: str | None) -> dict[K, str]:
    changed = {k: v for k, v in comments.items() if k != key}
    if text is not None:
        changed[key] = text
    return changed


async def comment(ddl: Ddl, node: Node) -> str:
    """Execute COMMENT ON. An empty string removes the comment."""
    kind, target = node["objtype"], node["object"]
    text = node.get("comment") or None
    if kind in KINDS:
        await _on_relation(ddl, kind, strings(target["List"]["items"]), text)
    elif kind == "OBJECT_TYPE":
        await comment_on_type(ddl, strings(target["TypeName"]["names"]), text)
    elif kind == "OBJECT_DOMAIN":
        await comment_on_type(ddl, strings(target["TypeName"]["names"]), text, Domain)
    elif kind == "OBJECT_DOMCONSTRAINT":
        domain, constraint = target["List"]["items"]
        names = strings(domain["TypeName"]["names"])
        await comment_on_domain_constraint(ddl, names, constraint["String"]["sval"], text)
    elif kind == "OBJECT_COLUMN":
        await _on_column(ddl, strings(target["List"]["items"]), text)
    elif kind == "OBJECT_TABCONSTRAINT":
        await _on_constraint(ddl, strings(target["List"]["items"]), text)
    elif kind == "OBJECT_SCHEMA":
        schema = ddl.catalog.schema_for_lookup(target["String"]["sval"], ddl.search_path)
        await ddl.put(replace(schema, comment=text))
    elif kind == "OBJECT_DATABASE":
        await ddl.put(replace(database_named(ddl, target["String"]["sval"]), comment=text))
    elif kind == "OBJECT_ROLE":
        await comment_on_role(ddl, target["String"]["sval"], text)
    elif kind == "OBJECT_EXTENSION":
        await comment_on_extension(ddl, target["String"]["sval"], text)
    elif kind == "OBJECT_TRIGGER":
        await comment_on_trigger(ddl, strings(target["List"]["items"]), text)
    elif kind == "OBJECT_POLICY":
        await comment_on_policy(ddl, strings(target["List"]["items"]), text)
    elif kind in ("OBJECT_FUNCTION", "OBJECT_PROCEDURE", "OBJECT_ROUTINE", "OBJECT_AGGREGATE"):
        await comment_on_routine(ddl, target["ObjectWithArgs"], kind, text)
    elif kind == "OBJECT_OPERATOR":
        await comment_on_operator(ddl, target["ObjectWithArgs"], text)
    elif kind == "OBJECT_RULE":
        await comment_on_rule(ddl, strings(target["List"]["items"]), text)
    elif kind == "OBJECT_LARGEOBJECT":
        await comment_on_large_object(ddl, target, text)
    elif kind in NAMED:
        await comment_on_object(ddl, name_parts(target), NAMED[kind], text)
    else:
        raise unsupported(f"COMMENT ON {sql_words(kind)}")
    return "COMMENT"


async def _on_relation(ddl: Ddl, kind: str, names: list[str], text: str | None) -> None:
    found = find_dotted(ddl, names)
    if not is_of_kind(found, kind):
        raise wrong_kind_error(found, WORDS[kind])
    if isinstance(found, IndexRelation):
        table = await ddl.lock(found.table, _LOCK)
        indexes = tuple(replace(index, comment=text) if index.id == found.id else index for index in table.indexes)
        await ddl.put(replace(table, indexes=indexes))
    elif isinstance(found, (Table, View, Sequence)):
        await ddl.put(replace(await ddl.lock(found, _LOCK), comment=text))


async def _on_column(ddl: Ddl, names: list[str], text: str | None) -> None:
    found = find_dotted(ddl, names[:-1])
    if not isinstance(found, (Table, View)):
        raise QueryError(f'"{names[-2]}" is not a table, view, composite type or foreign table', "42809")
    column = next((c for c in found.columns if c.name == names[-1] and not c.dropped and not c.hidden), None)
    if column is None:
        raise QueryError(f'column "{names[-1]}" of relation "{found.name}" does not exist', "42703")
    found = await ddl.lock(found, _LOCK)
    await ddl.put(replace(found, column_comments=_put(found.column_comments, column.id, text)))


async def _on_constraint(ddl: Ddl, names: list[str], text: str | None) -> None:
    schema, name = split_name(ddl, names[:-1])
    table = ddl.catalog.table(schema, name, ddl.search_path)
    if names[-1] not in with_names(ddl, table).constraint_names():
        raise QueryError(f'constraint "{names[-1]}" for table "{table.name}" does not exist', "42704")
    table = with_names(ddl, await ddl.lock(table, _LOCK))
    await ddl.put(replace(table, constraint_comments=_put(table.constraint_comments, names[-1], text)))
