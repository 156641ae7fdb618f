"""Implements CREATE PUBLICATION and ALTER PUBLICATION.

Source: PostgreSQL 15, src/backend/commands/publicationcmds.c.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.inheritance import children_of
from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.catalog.kinds import Relation, unsupported_for
from shardforge.sql.catalog.replication.descriptors import ACTIONS, Publication, PublishedSchema, PublishedTable
from shardforge.sql.catalog.replication.publishing import is_publishable
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import altered_object
from shardforge.sql.ddl.names import find_existing, strings
from shardforge.sql.ddl.replication.options import Options
from shardforge.sql.ddl.replication.row_filters import row_filter
from shardforge.sql.ddl.tables import table_builder as build

_VIA_ROOT: Final = "publish_via_partition_root"
_NOT_WITH_SCHEMAS: Final = "Column lists cannot be specified in publications containing FOR TABLES IN SCHEMA elements."


class _Named(NamedTuple):
    """The tables that a statement names, each with its parse node, and the schemas."""

    tables: list[tuple[Table, Node]]
    schemas: list[Schema]


async def create_publication(ddl: Ddl, node: Node) -> str:
    """CREATE PUBLICATION."""
    name, everything = node["pubname"], bool(node.get("for_all_tables"))
    if ddl.ctx.access is not None:
        ddl.ctx.access.require(ddl.catalog.database, "C")
    if everything:
        _require_superuser(ddl, "create FOR ALL TABLES publication")
    if ddl.catalog.objects.named(Publication, 0, name) is not None:
        raise QueryError(f'publication "{name}" already exists', "42710")
    publication = _with_options(Publication(await ddl.new_oid(), name, all_tables=everything, owner=ddl.owner), node)
    named = await _named(ddl, node.get("pubobjects", []), "create FOR TABLES IN SCHEMA publication")
    await ddl.put(await _with_objects(ddl, publication, named))
    return "CREATE PUBLICATION"


async def alter_publication(ddl: Ddl, node: Node) -> str:
    """ALTER PUBLICATION: its options, or ADD, SET and DROP of tables and schemas."""
    found = await altered_object(ddl, [node["pubname"]], Publication)
    ddl.require_owner(found)
    if "options" in node:
        changed = _with_options(found, node)
        _check_partitioned(ddl, changed)
    else:
        action = node["action"]
        named = await _named(ddl, node["pubobjects"], None if action == "AP_DropObjects" else "add or set schemas")
        if found.all_tables:
            what = "Schemas" if named.schemas else "Tables"
            detail = f"{what} cannot be added to or dropped from FOR ALL TABLES publications."
            raise QueryError(f'publication "{found.name}" is defined as FOR ALL TABLES', "55000", detail=detail)
        if action == "AP_DropObjects":
            changed = _without_objects(found, named)
        else:
            emptied = replace(found, tables=(), schemas=())
            changed = await _with_objects(ddl, emptied if action == "AP_SetObjects" else found, named)
    await ddl.put(replace(changed, version=found.version + 1))
    return "ALTER PUBLICATION"


def _require_superuser(ddl: Ddl, what: str) -> None:
    if ddl.ctx.access is not None:
        raise QueryError(f"must be superuser to {what}", "42501")


def _with_options(publication: Publication, node: Node) -> Publication:
    options = Options(node.get("options", []), ("publish", _VIA_ROOT, "publish_generated_columns"), "publication")
    if options.text("publish_generated_columns", "none").lower() != "none":
        raise unsupported("publishing generated columns")
    words = [word.strip(BLANKS).lower() for word in options.text("publish", ",".join(publication.actions)).split(",")]
    for word in filter(None, words):
        if word not in ACTIONS:
            raise QueryError(f'unrecognized value for publication option "publish": "{word}"', "42601")
    actions = tuple(action for action in ACTIONS if action in words)
    return replace(publication, actions=actions, via_root=options.flag(_VIA_ROOT, default=publication.via_root))


def _check_partitioned(ddl: Ddl, publication: Publication) -> None:
    """Reject a column list or row filter on a partitioned table unless its rows are published via the root."""
    for entry in () if publication.via_root else publication.tables:
        table = ddl.catalog.table_by_id(entry.table)
        if table is not None and table.partitioning is not None and (entry.condition or entry.columns):
            what = "WHERE clause" if entry.condition else "column list"
            raise QueryError(
                f'cannot set parameter "{_VIA_ROOT}" to false for publication "{publication.name}"',
                "22023",
                detail=f'The publication contains a {what} for partitioned table "{table.name}",'
                f' which is not allowed when "{_VIA_ROOT}" is false.',
            )


# ---- resolving tables and schemas ----------------------------------------------------------------


async def _named(ddl: Ddl, items: Iterable[Node], for_superusers: str | None) -> _Named:
    """Resolve and lock the tables and schemas that a statement lists.

    If `for_superusers` is not None, only a superuser may list a schema, and the string names the action in the error.
    """
    tables: dict[int, tuple[Table, Node]] = {}
    schemas: dict[int, Schema] = {}
    for item in (item["PublicationObjSpec"] for item in items):
        if "pubtable" not in item:
            schema = _schema(ddl, item.get("name"))
            if for_superusers:
                _require_superuser(ddl, for_superusers)
            schemas[schema.id] = await ddl.hold(schema, TableLockMode.ACCESS_SHARE)
            continue
        table_spec = item["pubtable"]
        pending = [_table(ddl, table_spec["relation"])]
        while pending:
            table = await ddl.lock(pending.pop(0), TableLockMode.SHARE_UPDATE_EXCLUSIVE)
            for field, words in (("whereClause", "WHERE clauses"), ("columns", "column lists")):
                if table.id in tables and (field in table_spec or field in tables[table.id][1]):
                    raise QueryError(f'conflicting or redundant {words} for table "{table.name}"', "42710")
            tables[table.id] = table, table_spec
            if table_spec["relation"].get("inh"):
                pending += [child for child in children_of(ddl.catalog, table) if is_publishable(child)]
    return _Named(list(tables.values()), list(schemas.values()))


def _schema(ddl: Ddl, name: str | None) -> Schema:
    if name is None:
        current = ddl.catalog.current_schemas(ddl.search_path, implicit=False)
        if not current:
            raise QueryError("no schema has been selected for CURRENT_SCHEMA", "3F000")
        name = current[0]
    schema = ddl.catalog.schema_for_lookup(name, ddl.search_path)
    if schema.name in SYSTEM_SCHEMAS or schema.temporary_session:
        system = "This operation is not supported for system schemas."
        detail = "Temporary schemas cannot be replicated." if schema.temporary_session else system
        raise QueryError(f'cannot add schema "{schema.name}" to publication', "22023", detail=detail)
    return schema


def _table(ddl: Ddl, node: Node) -> Table:
    found = find_existing(ddl, node)
    if not isinstance(found, Table) or not is_publishable(found):
        detail = _why_unpublishable(found)
        raise QueryError(f'cannot add relation "{found.name}" to publication', "22023", detail=detail)
    return found


def _why_unpublishable(found: Relation) -> str:
    if not isinstance(found, Table) or found.query is not None:
        return unsupported_for(found)
    kind = "temporary" if found.temporary_session else "unlogged" if found.unlogged else "system"
    return f"This operation is not supported for {kind} tables."


# ---- adding and dropping -------------------------------------------------------------------------


async def _with_objects(ddl: Ddl, publication: Publication, named: _Named) -> Publication:
    tables, schemas = list(publication.tables), list(publication.schemas)
    for schema in named.schemas:
        if any(entry.columns for entry in publication.tables):
            detail = (
                "Schemas cannot be added if any tables that specify a column list are already part of the publication."
            )
            raise QueryError(f'cannot add schema to publication "{publication.name}"', "22023", detail=detail)
        if any(entry.schema == schema.id for entry in schemas):
            raise QueryError(f'schema "{schema.name}" is already member of publication "{publication.name}"', "42710")
        schemas.append(PublishedSchema(await ddl.new_oid(), schema.id))
    for table, table_spec in named.tables:
        ddl.require_owner(table)
        entry = await _entry(ddl, replace(publication, schemas=tuple(schemas)), table, table_spec)
        if any(other.table == table.id for other in tables):
            raise QueryError(f'relation "{table.name}" is already member of publication "{publication.name}"', "42710")
        tables.append(entry)
    return replace(publication, tables=tuple(tables), schemas=tuple(schemas))


async def _entry(ddl: Ddl, publication: Publication, table: Table, table_spec: Node) -> PublishedTable:
    entry = PublishedTable(await ddl.new_oid(), table.id)
    sent_by_partition = table.partitioning is not None and not publication.via_root
    if "whereClause" in table_spec:
        if sent_by_partition:
            detail = f"WHERE clause cannot be used for a partitioned table when {_VIA_ROOT} is false."
            raise QueryError(f'cannot use publication WHERE clause for relation "{table.name}"', "22023", detail=detail)
        condition, used = row_filter(ddl, table, table_spec["whereClause"])
        entry = replace(entry, condition=condition, condition_columns=used)
    if "columns" not in table_spec:
        return entry
    if sent_by_partition or publication.schemas:
        name = ".".join(ddl.catalog.qualified_name(table))
        partitioned = f"Column lists cannot be specified for partitioned tables when {_VIA_ROOT} is false."
        message = f'cannot use column list for relation "{name}" in publication "{publication.name}"'
        raise QueryError(message, "22023", detail=_NOT_WITH_SCHEMAS if publication.schemas else partitioned)
    return replace(entry, columns=_column_list(table, strings(table_spec["columns"])))


def _column_list(table: Table, names: list[str]) -> tuple[int, ...]:
    found: set[int] = set()
    for name in names:
        column = build.column_named(table, name)
        if column is None and name not in build.SYSTEM_COLUMNS:
            raise QueryError(f'column "{name}" of relation "{table.name}" does not exist', "42703")
        if column is None or column.generated:
            kind = "system" if column is None else "generated"
            raise QueryError(f'cannot use {kind} column "{name}" in publication column list', "42P10")
        if column.id in found:
            raise QueryError(f'duplicate column "{name}" in publication column list', "42710")
        found.add(column.id)
    return tuple(sorted(found))


def _without_objects(publication: Publication, named: _Named) -> Publication:
    tables = {entry.table: entry for entry in publication.tables}
    schemas = {entry.schema: entry for entry in publication.schemas}
    for table, table_spec in named.tables:
        if "columns" in table_spec:
            raise QueryError("column list must not be specified in ALTER PUBLICATION ... DROP", "42601")
        if tables.pop(table.id, None) is None:
            raise QueryError(f'relation "{table.name}" is not part of the publication', "42704")
        if "whereClause" in table_spec:
            raise QueryError("cannot use a WHERE clause when removing a table from a publication", "42601")
    for schema in named.schemas:
        if schemas.pop(schema.id, None) is None:
            raise QueryError(f'tables from schema "{schema.name}" are not part of the publication', "42704")
    return replace(publication, tables=tuple(tables.values()), schemas=tuple(schemas.values()))
