"""Implements CREATE VIEW. The query is bound once, to determine its columns and resolve its names.

Source: PostgreSQL 15, src/backend/commands/view.c.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.bind import tree
from shardforge.sql.bind.definitions import relations_read
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.query.from_clause import bind_view
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.descriptors import Column, Schema, View
from shardforge.sql.catalog.typenames import declared_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment
from shardforge.sql.ddl.extensions.guards import check_reusable
from shardforge.sql.ddl.names import checked_name, creation_schema, strings, temporary_schema
from shardforge.sql.ddl.tables.definition import output_collation
from shardforge.sql.ddl.usertypes.attribute_changes import check_not_member, values_follow
from shardforge.sql.ddl.views.options import read_view_options, with_options
from shardforge.sql.ddl.views.query import stored_query

_CHECKS: Final = {"LOCAL_CHECK_OPTION": "local", "CASCADED_CHECK_OPTION": "cascaded"}


async def create_view(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] [TEMP] VIEW."""
    relation = node["view"]
    name = checked_name(relation["relname"])
    schema = await creation_schema(ddl, relation)
    query, bound = stored_query(ddl, node["query"])
    if relation.get("relpersistence") == "u":
        raise QueryError("views cannot be unlogged because they do not have storage", "42601")
    if not schema.temporary_session and uses_temporary(ddl, query):
        if "schemaname" in relation:
            raise QueryError("cannot create temporary relation in non-temporary schema", "42P16")
        ddl.notice(f'view "{name}" will be a temporary view')
        schema = await temporary_schema(ddl)
    columns = _columns(bound, strings(node.get("aliases", [])))
    row_type = await ddl.new_row_type()
    view = replace(
        query,
        id=TableId(await ddl.new_oid()),
        name=name,
        schema_id=schema.id,
        columns=columns,
        owner=ddl.owner,
        type_oid=row_type,
        array_type_oid=row_type + 1,
        temporary_session=schema.temporary_session,
    )
    options = read_view_options(node.get("options", []))
    clause = _CHECKS.get(node.get("withCheckOption", ""))
    if clause is not None:
        options["check_option"] = clause
    await _put(ddl, schema, with_options(ddl, view, options), replace_ok=bool(node.get("replace")))
    return "CREATE VIEW"


def uses_temporary(ddl: Ddl, query: View) -> bool:
    """Whether a query reads a temporary relation."""
    return any(getattr(ddl.catalog.relation_by_id(oid), "temporary_session", 0) for oid in relations_read(query))


def _columns(bound: tree.Query, aliases: list[str]) -> tuple[Column, ...]:
    outputs = bound.outputs
    if len(aliases) > len(outputs):
        raise QueryError("CREATE VIEW specifies more column names than columns", "42601")
    columns: list[Column] = []
    for position, output in enumerate(outputs):
        name = aliases[position] if position < len(aliases) else output.name
        if any(column.name == name for column in columns):
            raise QueryError(f'column "{name}" specified more than once', "42701")
        type_oid = 25 if output.type == 705 else output.type  # type unknown becomes text
        if type_oid == 2249:
            raise QueryError(f'column "{name}" has pseudo-type record', "42P16")
        collation = output_collation(output)
        columns.append(Column(position + 1, name, type_oid, output.typmod, collation=collation, domain=output.domain))
    return tuple(columns)


async def _put(ddl: Ddl, schema: Schema, view: View, *, replace_ok: bool) -> None:
    old = ddl.catalog.relation_in(schema, view.name)
    if old is None:
        ddl.ensure_no_type(schema, view.name)
        await ddl.put(view)
        return
    if not replace_ok:
        raise QueryError(f'relation "{view.name}" already exists', "42P07")
    if not isinstance(old, View):
        raise QueryError(f'"{view.name}" is not a view', "42809")
    old = await ddl.lock_exclusively(old)
    check_reusable(ddl, old)
    _check_replacement(ddl, old, view)
    if old.id in _transitive_relations(ddl, view):
        raise QueryError(f'infinite recursion detected in rules for relation "{view.name}"', "42P17")
    check_not_member(ddl, old, view.columns)
    view = replace(
        view,
        id=old.id,
        type_oid=old.type_oid,
        array_type_oid=old.array_type_oid,
        owner=old.owner,
        comment=old.comment,
        implied_comments=old.implied_comments,
        column_comments=old.column_comments,
        acl=old.acl,
        column_acls=old.column_acls,
        columns=_with_defaults(view.columns, old.columns),
        triggers=old.triggers,
        rules=old.rules,
        extension=old.extension,
        version=old.version + 1,
    )
    async with values_follow(ddl, old, view.columns) if len(view.columns) > len(old.columns) else nullcontext():
        await ddl.put(view)


def _with_defaults(columns: tuple[Column, ...], old: tuple[Column, ...]) -> tuple[Column, ...]:
    """Carry the old column defaults over to a view whose query is being replaced."""
    known = {column.id: column.default for column in old}
    return tuple(replace(column, default=known.get(column.id)) for column in columns)


def _transitive_relations(ddl: Ddl, view: View) -> set[int]:
    seen: set[int] = set()
    stack = list(relations_read(view))
    while stack:
        oid = stack.pop()
        if oid not in seen:
            seen.add(oid)
            found: Any = ddl.catalog.relation_by_id(oid)
            if isinstance(found, View):
                stack.extend(relations_read(found))
    return seen


def _effective_collation(ddl: Ddl, view: View, column: Column) -> str | None:
    """The collation of a view's column, derived from the query if an older release did not record one."""
    if column.collation:
        return column.collation
    shared = Shared(environment(ddl).for_definition())
    return ordered(bind_view(Scope(shared), view), shared).outputs[column.id - 1].collation


def _check_replacement(ddl: Ddl, old: View, new: View) -> None:
    """Check that a replacement keeps the view's columns, and only appends new ones. Raises: 42P16."""
    if len(new.columns) < len(old.columns):
        raise QueryError("cannot drop columns from view", "42P16")
    for before, after in zip(old.columns, new.columns, strict=False):
        if before.name != after.name:
            raise QueryError(
                f'cannot change name of view column "{before.name}" to "{after.name}"',
                "42P16",
                hint="Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.",
            )
        domain = after.domain if before.domain and after.domain else before.domain  # older views record no domains
        if (before.type_oid, before.typmod, before.domain) != (after.type_oid, after.typmod, domain):
            old_type, new_type = (
                declared_name(c.domain or c.type_oid, c.typmod, ddl.catalog, ddl.search_path) for c in (before, after)
            )
            raise QueryError(
                f'cannot change data type of view column "{before.name}" from {old_type} to {new_type}',
                "42P16",
            )
        if before.collation != after.collation and _effective_collation(ddl, old, before) != after.collation:
            change = f'from "{before.collation or "default"}" to "{after.collation or "default"}"'
            raise QueryError(f'cannot change collation of view column "{before.name}" {change}', "42P16")
