"""Implements CREATE INDEX and ALTER INDEX ... RENAME.

The index is built while the table is locked against writes. Its entries are written in the DDL's own transaction, or in
separate transactions if there are many (see `backfill`). For CREATE INDEX CONCURRENTLY, see `concurrently`.

Source: PostgreSQL 15, src/backend/commands/indexcmds.c (DefineIndex).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.bind.tables import collation_of_stored
from shardforge.sql.catalog.collations import collatable, is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.indexes import VECTOR_METHODS, Index, IndexColumn
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.kinds import IndexRelation, unsupported_for
from shardforge.sql.catalog.object_names import reject_user_class, require_method
from shardforge.sql.catalog.operator_classes import (
    class_input_type,
    class_named,
    class_of,
    default_class,
    index_layout,
)
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import build_index
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, find, find_table, schema_of, strings
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import check_collation
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.partition_keys import check_unique
from shardforge.sql.ddl.tables.storage_options import kept, read_class_options, read_options
from shardforge.sql.ddl.tables.text_orders import check_nondeterministic, renewed, with_order, with_text_order
from shardforge.sql.opclasses.base import UNKEYED
from shardforge.sql.parse import parse_expression
from shardforge.sql.pgdata import CORE
from shardforge.sql.stored.chosen_names import column_labels, index_names
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.versions import ClusterVersion

_SINGLE_COLUMN_METHODS: Final = ("hash", "spgist", *VECTOR_METHODS)
"""The access methods that allow only one column."""
_INEFFECTIVE_CLASSES: Final = (("gist", "gist__ltree_ops"), ("gist", "tsquery_ops"))
"""The operator classes that are accepted but do not speed up any operator."""


async def create_index(ddl: Ddl, node: Node) -> str:
    """Execute CREATE [UNIQUE] INDEX [IF NOT EXISTS], without CONCURRENTLY."""
    defined = await define_index(ddl, node, TableLockMode.SHARE)
    if defined is not None:
        before = ddl.catalog.table_by_id(defined[0].id)
        await build_index(ddl, *defined)
        if before is not None and before.partitions and node["relation"].get("inh"):
            from shardforge.sql.ddl.tables.partitions import pass_on  # that module imports this one

            await pass_on(ddl, before)
    return "CREATE INDEX"


async def define_index(ddl: Ddl, node: Node, mode: TableLockMode) -> tuple[Table, Index] | None:
    """Lock the table in `mode` and return (table with the new index, index). None if IF NOT EXISTS skips it."""
    found = find(ddl, node["relation"])
    if isinstance(found, View):
        raise QueryError(f'cannot create index on relation "{found.name}"', "42809", detail=unsupported_for(found))
    table = find_table(ddl, node["relation"])
    table = await ddl.lock(table, mode)
    await refuse_in_use(ddl, table, "CREATE INDEX", with_partitions=True)
    if node.get("accessMethod") == "rtree":
        ddl.notice('substituting access method "gist" for obsolete method "rtree"')
        node = {**node, "accessMethod": "gist"}
    check_method(ddl, node)
    options = read_options(node.get("options", []), index=True)
    schema = schema_of(ddl, table)
    if "idxname" in node:
        name = checked_name(node["idxname"])
        if ddl.catalog.relation_in(schema, name) is not None:
            message = f'relation "{name}" already exists'
            ddl.skip_existing(message, "42P07", if_not_exists=bool(node.get("if_not_exists")))
            return None
    else:
        name = ""
    method = node.get("accessMethod", "btree")
    elements = [item["IndexElem"] for item in node["indexParams"]]
    parts = tuple(
        index_part(ddl, table, one, method, may_cast=True, enforces=bool(node.get("unique"))) for one in elements
    )
    include = tuple(included(table, item["IndexElem"]) for item in node.get("indexIncludingParams", []))
    if not name:
        name = ddl.free_name(schema, index_names(ddl.catalog, table, parts, include=include))
    predicate = node.get("whereClause")
    oid = TableId(await ddl.new_oid())
    index = Index(
        id=oid,
        name=name,
        number=oid,
        columns=parts,
        unique=bool(node.get("unique")),
        predicate=None if predicate is None else expressions.predicate(ddl, table, predicate),
        include=include,
        method=method,
        options=kept(options),
        nulls_not_distinct=bool(node.get("nulls_not_distinct")),
    )
    check_nondeterministic(ddl, table, index)
    check_unique(table, index)
    table = with_text_order(ddl, table, build.with_index(table, index))
    index = renewed(ddl, table, index)
    _report_limits(ddl, index)
    return build.replace_index(table, index), index


def _report_limits(ddl: Ddl, index: Index) -> None:
    """Send a notice for each kind of query that the index would speed up in PostgreSQL but does not here."""
    for part, own in zip(index.columns, index_layout(index).classes, strict=True):
        used = class_of(index.method, part)
        if used is not None and (own is UNKEYED or (index.method, used.opcname) in _INEFFECTIVE_CLASSES):
            message = f'index "{index.name}" does not speed up the operators of class "{used.opcname}"'
            ddl.notice(message, detail="Queries with these operators scan the table.")
        elif used is not None and index.method == "btree" and not own.is_ordered:
            message = f'index "{index.name}" does not sort its rows by class "{used.opcname}"'
            ddl.notice(message, detail="It speeds up comparisons, but not ORDER BY.")
    if index.method in ("brin", "bloom") and len(index.columns) > 1:
        message = f'index "{index.name}" serves only queries with a condition on its first column'
        ddl.notice(message, detail="It is sorted by its columns in order. The other columns need separate indexes.")


def check_method(ddl: Ddl, node: Node) -> None:
    """Raise 42704 for an unknown access method, or 0A000 for a feature that it does not support."""
    method = node.get("accessMethod", "btree")
    require_method(ddl.catalog, method)
    if method != "btree" and node.get("unique"):
        raise QueryError(f'access method "{method}" does not support unique indexes', "0A000")
    if method not in ("btree", "gist", "spgist") and node.get("indexIncludingParams"):
        raise QueryError(f'access method "{method}" does not support included columns', "0A000")
    if method in _SINGLE_COLUMN_METHODS and len(node["indexParams"]) > 1:
        raise QueryError(f'access method "{method}" does not support multicolumn indexes', "0A000")


def index_part(
    ddl: Ddl,
    table: Table,
    node: Node,
    method: str,
    *,
    may_cast: bool = False,
    enforces: bool = True,
    partition_column: int = 0,
) -> IndexColumn:
    """Build an index column from an IndexElem.

    With `may_cast`, the operator class may belong to another type. `enforces` is false if the index only gives speed.
    `partition_column` is the column's number if it is part of a partition key, where its sort order determines which
    partition a row goes to.
    """
    descending = node.get("ordering") == "SORTBY_DESC"
    nulls = node.get("nulls_ordering", "SORTBY_NULLS_DEFAULT")
    nulls_first = descending if nulls == "SORTBY_NULLS_DEFAULT" else nulls == "SORTBY_NULLS_FIRST"
    expression = None
    while "CollateClause" in node.get("expr", ()):  # a top-level COLLATE applies to the index column
        clause = node["expr"]["CollateClause"]
        node = {"collation": clause["collname"], **node, "expr": clause["arg"]}
    if "name" in node:
        column = build.column_named(table, node["name"])
        if column is None:
            if node["name"] in build.SYSTEM_COLUMNS:
                raise QueryError("index creation on system columns is not supported", "0A000")
            raise QueryError(f'column "{node["name"]}" does not exist', "42703")
        expressions.refuse_virtual(table, {column.id}, "indexes")
        column_id, type_oid = column.id, column.type_oid
    else:
        kind = "partition_key" if partition_column else "index"
        column_id, expression, type_oid = expressions.index_key(ddl, table, node["expr"], kind)
    names = strings(node.get("opclass", []))
    reject_user_class(ddl.catalog, method, names, ddl.search_path)
    sources = CORE | {extension.name for extension in ddl.catalog.extensions}
    part, class_name = IndexColumn(column_id, expression, type_oid, descending, nulls_first), names[-1] if names else ""
    if may_cast:
        part = for_class(ddl, table, part, method, class_name)
    declared_type, type_oid = type_oid, part.type_oid
    if method not in ("btree", "hash"):
        _check_unordered(method, node, type_oid, sources)
    elif type_oid in (oids.RECORD, oids.RECORD_ARRAY):
        (label,) = column_labels(ddl.catalog, table, [part])
        what = f"partition key column {partition_column}" if partition_column else f'column "{label}"'
        raise QueryError(f"{what} has pseudo-type {format_type(type_oid)}", "42P16")
    else:
        require_keys(type_oid, method, enforces=enforces)
    if "collation" in node:
        requested = check_collation(ddl, {"collname": node["collation"]}, type_oid)
        part = replace(part, collation="" if requested == collation_below(table, part) else requested or "default")
    elif expression is not None and collatable(type_oid):
        own, below = collation_of_stored(expression, table, expressions.environment(ddl)), collation_below(table, part)
        default = ddl.catalog.database.text_order
        # A field selection or COLLATE clause may give the expression a collation other than that of its columns.
        if order_of(own, default) != order_of(below, default) and (partition_column or is_nondeterministic(own)):
            part = replace(part, collation=own or "default")
    if names:
        options = read_class_options(node.get("opclassopts", []))
        if ddl.store.coordinator.cluster_version >= ClusterVersion.V0_7:  # 0.6.0 accepts and discards them
            part = replace(part, class_options=kept(options))
        part = with_class(part, method, class_name, declared_type, sources)
    return with_order(ddl, table, part, method)


def for_class(ddl: Ddl, table: Table, part: IndexColumn, method: str, class_name: str) -> IndexColumn:
    """Give an index column the input type of its operator class, such as text for citext under trigrams.

    If that changes the type of a table column, it is stored as an expression (see `as_declared`).
    """
    sources = CORE | {extension.name for extension in ddl.catalog.extensions}
    taken = class_input_type(method, class_name, part.type_oid, sources)
    if taken == part.type_oid:
        return part
    if part.type_oid == oids.INT4:  # an oid is unsigned, so this cast is a real conversion here
        value = part.expression or quote_identifier(column_of(table, part.column_id).name)
        _, text, _ = expressions.index_key(ddl, table, f"({value})::{format_type(taken, -1)}")
    else:
        text = part.expression or naming_expression(ddl, table, part.column_id)
    return replace(part, column_id=0, expression=text, type_oid=taken)


def naming_expression(ddl: Ddl, table: Table, column_id: int) -> str:
    """The stored expression that only names a column."""
    return expressions.counted(ddl, table, parse_expression(quote_identifier(column_of(table, column_id).name)))[0]


def with_class(part: IndexColumn, method: str, name: str, declared_type: int, sources: frozenset[str]) -> IndexColumn:
    """Record a column's operator class, unless it is the default of its declared type. Raises: 42704, 42804."""
    named = class_named(method, name, part.type_oid, sources)
    is_default = named == default_class(method, class_input_type(method, "", declared_type, sources))
    return replace(part, operator_class="" if is_default else named.opcname)


def require_keys(type_oid: int, method: str, *, enforces: bool) -> None:
    """Raise 42704 or 0A000 if a btree or hash index cannot have a column of this type.

    An index that only gives speed accepts every type that PostgreSQL accepts, even if its values have no keys here.
    """
    if enforces or default_class(method, type_oid) is None:
        build.require_order(type_oid, method)


def _check_unordered(method: str, node: Node, type_oid: int, sources: frozenset[str]) -> None:
    """Raise 42704 if the method has no operator class for the type, or 0A000 for ordering options, which it lacks."""
    if node.get("ordering", "SORTBY_DEFAULT") != "SORTBY_DEFAULT":
        raise QueryError(f'access method "{method}" does not support ASC/DESC options', "0A000")
    if node.get("nulls_ordering", "SORTBY_NULLS_DEFAULT") != "SORTBY_NULLS_DEFAULT":
        raise QueryError(f'access method "{method}" does not support NULLS FIRST/LAST options', "0A000")
    if "opclass" not in node:
        require_class(method, type_oid, sources)


def require_class(method: str, type_oid: int, sources: frozenset[str]) -> None:
    """Raise 42704 if the method has no default operator class for the type."""
    if default_class(method, type_oid, sources) is None:
        raise QueryError(
            f'data type {format_type(type_oid, None)} has no default operator class for access method "{method}"',
            "42704",
            hint="You must specify an operator class for the index or define a default operator class for the"
            " data type.",
        )


def included(table: Table, node: Node) -> int:
    """Resolve an IndexElem of an INCLUDE clause to a column id."""
    if "name" not in node:
        raise QueryError("expressions are not supported in included columns", "0A000")
    for given, what in (
        ("collation" in node, "a collation"),
        ("opclass" in node, "an operator class"),
        (node.get("ordering", "SORTBY_DEFAULT") != "SORTBY_DEFAULT", "ASC/DESC options"),
        (node.get("nulls_ordering", "SORTBY_NULLS_DEFAULT") != "SORTBY_NULLS_DEFAULT", "NULLS FIRST/LAST options"),
    ):
        if given:
            raise QueryError(f"including column does not support {what}", "42P17")
    column = build.column_named(table, node["name"])
    if column is None:
        raise QueryError(f'column "{node["name"]}" does not exist', "42703")
    expressions.refuse_virtual(table, {column.id}, "indexes")
    return column.id


async def rename_index(ddl: Ddl, found: IndexRelation, name: str) -> None:
    """Rename an index. This also renames its constraint, because both are stored as one object."""
    table = await ddl.lock(found.table, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    ddl.ensure_name_unused(schema_of(ddl, table), name)
    if found.index.constraint and name in table.constraint_names():
        raise build.duplicate_constraint(name, table.name)
    indexes = tuple(replace(index, name=name) if index.id == found.index.id else index for index in table.indexes)
    await ddl.revise(table, indexes=indexes)
