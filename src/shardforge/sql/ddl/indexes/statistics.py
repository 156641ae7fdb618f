"""Implements CREATE STATISTICS and ALTER STATISTICS.

Statistics objects are stored, shown in the catalog and dumped, but the planner does not use them. It derives the
estimates that it needs from the rows themselves.

Source: PostgreSQL 15, src/backend/commands/statscmds.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from shardforge.encoding.keys import can_be_key
from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.kinds import unsupported_for
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import altered_object, creation_place, optional_object
from shardforge.sql.ddl.names import checked_name, find, missing, schema_of, strings
from shardforge.sql.ddl.objects.lookup import composite_named
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.stored.chosen_names import object_names
from shardforge.sql.stored.expressions import columns_of
from shardforge.sql.types.registry import format_type

_KINDS: Final = {"ndistinct": "d", "dependencies": "f", "mcv": "m"}
_EXPRESSIONS_KIND: Final = "e"
_COLUMNS_MAX: Final = 8
_TARGET_MAX: Final = 10_000


async def create_statistics(ddl: Ddl, node: Node) -> str:
    """CREATE STATISTICS."""
    if len(node["relations"]) > 1 or "RangeVar" not in node["relations"][0]:
        raise QueryError("only a single relation is allowed in CREATE STATISTICS", "0A000")
    table = await _table(ddl, node["relations"][0]["RangeVar"])
    columns, texts = _parts(ddl, table, [item["StatsElem"] for item in node["exprs"]])
    names = strings(node["defnames"]) if "defnames" in node else _chosen_name(ddl, table, columns, len(texts))
    schema, name = creation_place(ddl, names)
    if ddl.catalog.objects.named(ExtendedStatistics, schema.id, name) is not None:
        message = f'statistics object "{name}" already exists'
        ddl.skip_existing(message, "42710", if_not_exists=bool(node.get("if_not_exists")))
        return "CREATE STATISTICS"
    await ddl.put(
        ExtendedStatistics(
            await ddl.new_oid(),
            checked_name(name),
            schema.id,
            table.id,
            tuple(sorted(columns)),
            tuple(texts),
            _kinds(strings(node.get("stat_types", [])), columns, texts),
            owner=ddl.owner,
        )
    )
    return "CREATE STATISTICS"


def _chosen_name(ddl: Ddl, table: Table, columns: Iterable[int], expressions: int) -> list[str]:
    """Choose the schema and name of an unnamed statistics object, as PostgreSQL 16 does."""
    names = {column.id: column.name for column in table.columns}
    labels = [names[column] for column in columns] + ["expr"] * expressions
    schema = schema_of(ddl, table)
    return [schema.name, _free_name(ddl, schema.id, object_names(table.name, "_".join(labels), "stat"))]


async def _table(ddl: Ddl, node: Node) -> Table:
    names = [node[field] for field in ("schemaname", "relname") if field in node]
    found = find(ddl, node) or composite_named(ddl, names)
    if found is None:
        raise missing(ddl, node)
    if not isinstance(found, Table):
        raise QueryError(
            f'cannot define statistics for relation "{found.name}"', "42809", detail=unsupported_for(found)
        )
    if found.temporary_session:
        raise unsupported("CREATE STATISTICS for a temporary table")
    ddl.require_owner(found)
    return await ddl.lock(found, TableLockMode.SHARE_UPDATE_EXCLUSIVE)


def _parts(ddl: Ddl, table: Table, items: list[Node]) -> tuple[list[int], list[str]]:
    """Validate the items and split them into column ids and expression texts. Raises: 42703, 42701, 0A000, 54011."""
    if len(items) > _COLUMNS_MAX:
        raise QueryError(f"cannot have more than {_COLUMNS_MAX} columns in statistics", "54011")
    columns: list[int] = []
    texts: list[str] = []
    for item in items:
        if "name" in item:
            columns.append(_column(table, item["name"]).id)
            continue
        text, found = expressions.counted(ddl, table, item["expr"])
        if isinstance(found, tree.ColumnRef):
            (column,) = columns_of(found)
            columns.append(_column(table, next(c.name for c in table.columns if c.id == column)).id)
            continue
        _check_stored(table, columns_of(found))
        if not can_be_key(found.type):
            shown = format_type(found.type)
            message = "expression cannot be used in multivariate statistics because its type"
            raise QueryError(f"{message} {shown} has no default btree operator class", "0A000")
        texts.append(text)
    representatives = [next(one for one in texts if expressions.are_alike(ddl, table, one, text)) for text in texts]
    for values, what in ((columns, "column name"), (representatives, "expression")):
        if len(set(values)) < len(values):
            raise QueryError(f"duplicate {what} in statistics definition", "42701")
    return columns, texts


def _check_stored(table: Table, used: set[int]) -> None:
    if any(column.virtual and column.id in used for column in table.columns):
        raise QueryError("statistics creation on virtual generated columns is not supported", "0A000")


def _column(table: Table, name: str) -> Column:
    column = build.column_named(table, name)
    if column is None:
        if name in build.SYSTEM_COLUMNS:
            raise QueryError("statistics creation on system columns is not supported", "0A000")
        raise QueryError(f'column "{name}" does not exist', "42703")
    _check_stored(table, {column.id})
    if not can_be_key(column.type_oid):
        why = f"its type {format_type(column.type_oid)} has no default btree operator class"
        raise QueryError(f'column "{name}" cannot be used in statistics because {why}', "0A000")
    return column


def _kinds(given: list[str], columns: list[int], texts: list[str]) -> str:
    """The letters of stxkind. Raises: 42601, 42P17, 0A000."""
    if len(texts) == 1 and not columns:
        if given:
            message = "when building statistics on a single expression, statistics kinds may not be specified"
            raise QueryError(message, "0A000")
        return _EXPRESSIONS_KIND
    for kind in given:
        if kind not in _KINDS:
            raise QueryError(f'unrecognized statistics kind "{kind}"', "42601")
    if len(columns) + len(texts) < 2:
        raise QueryError("extended statistics require at least 2 columns", "42P17")
    chosen = "".join(letter for kind, letter in _KINDS.items() if not given or kind in given)
    return chosen + (_EXPRESSIONS_KIND if texts else "")


async def set_target(ddl: Ddl, node: Node) -> str:
    """ALTER STATISTICS ... SET STATISTICS."""
    names, target = strings(node["defnames"]), node["stxstattarget"].get("Integer", {}).get("ival", 0)
    if target < -1:
        raise QueryError(f"statistics target {target} is too low", "22023")
    if target > _TARGET_MAX:
        ddl.ctx.notice("WARNING", "22023", f"lowering statistics target to {_TARGET_MAX}")
        target = _TARGET_MAX
    if not node.get("missing_ok") or optional_object(ddl, names, ExtendedStatistics, missing_ok=True) is not None:
        found = await altered_object(ddl, names, ExtendedStatistics)
        await ddl.revise(found, target=target)
    return "ALTER STATISTICS"


# ---- propagating table changes -------------------------------------------------------------------


def statistics_of(catalog: CatalogSnapshot, tables: Collection[int]) -> Iterator[ExtendedStatistics]:
    """Yield the statistics objects of the given tables in creation order."""
    yield from sorted((found for oid in set(tables) for found in catalog.objects.of_table(oid)), key=lambda one: one.id)


async def rewrite_statistics_expressions(ddl: Ddl, old: Table, new: Table) -> None:
    """Rewrite the expressions of a table's statistics objects after its columns changed from `old` to `new`."""
    for found in statistics_of(ddl.catalog, (new.id,)):
        renamed = (expressions.rewritten(ddl, old, new, text) for text in found.expressions)
        texts = tuple(expressions.counted(ddl, new, expressions.retyped(ddl, old, new, text))[0] for text in renamed)
        if texts != found.expressions:
            await ddl.revise(found, expressions=texts)


async def copy_statistics(ddl: Ddl, source: Table, table: Table, *, comments: bool) -> None:
    """Copy the statistics objects of `source`, for LIKE ... INCLUDING STATISTICS."""
    names = {column.id: column.name for column in source.columns}
    for found in list(statistics_of(ddl.catalog, (source.id,))):
        columns = [_column(table, names[oid]).id for oid in found.columns]
        await ddl.put(
            replace(
                found,
                id=await ddl.new_oid(),
                name=_chosen_name(ddl, table, columns, len(found.expressions))[-1],
                schema_id=table.schema_id,
                table=table.id,
                columns=tuple(sorted(columns)),
                owner=ddl.owner,
                version=1,
                comment=found.comment if comments else None,
            )
        )


def _free_name(ddl: Ddl, schema: int, candidates: Iterable[str]) -> str:
    return next(name for name in candidates if ddl.catalog.objects.named(ExtendedStatistics, schema, name) is None)
