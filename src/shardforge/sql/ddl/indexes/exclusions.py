"""Creates and validates EXCLUDE constraints, each of which is an index with one operator per column.

The row comparison itself is in `execute.constraints.exclusions`.

Source: PostgreSQL 15, src/backend/commands/indexcmds.c (ComputeIndexAttrs), src/backend/executor/execIndexing.c.
"""

from __future__ import annotations

from collections.abc import MutableMapping, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind.expressions.resolution import resolve_operator
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace, equality_positions, guard_of
from shardforge.sql.catalog.operator_classes import class_of, registered_class
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import build_index, index_error_viewer, index_writer, scan_rows
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.create_index import check_method, included, index_part
from shardforge.sql.ddl.names import schema_of
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import ExclusionDefinition
from shardforge.sql.ddl.tables.partition_keys import check_unique
from shardforge.sql.ddl.tables.storage_options import kept, read_options
from shardforge.sql.ddl.tables.text_orders import check_nondeterministic, renewed
from shardforge.sql.execute.constraints.details import conflict_detail
from shardforge.sql.execute.constraints.exclusions import Comparison
from shardforge.sql.opclasses.registry import class_of_type
from shardforge.sql.pgdata import CORE, OperatorRow, extension_of, operator_by_oid
from shardforge.sql.stored.chosen_names import index_names
from shardforge.sql.types.registry import format_type
from shardforge.sql.virtual.operator_classes import families


async def with_exclusion(ddl: Ddl, table: Table, definition: ExclusionDefinition) -> Table:
    """Return the table with the constraint's index added. Raises: 42710, 42P07, 42809, and CREATE INDEX errors."""
    method = definition.method
    elements = [element for element, _ in definition.elements]
    check_method(ddl, {"accessMethod": method, "indexParams": elements, "indexIncludingParams": definition.include})
    parts = tuple(index_part(ddl, table, element, method, may_cast=True) for element in elements)
    operators = tuple(
        _operator(ddl, table, part, names, method) for part, (_, names) in zip(parts, definition.elements, strict=True)
    )
    schema = schema_of(ddl, table)
    taken = [index.name for index in table.indexes] + [table.name]
    if definition.name is not None:
        if definition.name in table.constraint_names():
            raise build.duplicate_constraint(definition.name, table.name)
        if definition.name in taken or ddl.catalog.relation_in(schema, definition.name) is not None:
            raise QueryError(f'relation "{definition.name}" already exists', "42P07")
    include = tuple(included(table, item["IndexElem"]) for item in definition.include)
    oid = TableId(await ddl.new_oid())
    index = Index(
        id=oid,
        name=definition.name or ddl.free_name(schema, index_names(ddl.catalog, table, parts, "excl", include), taken),
        number=oid,
        columns=parts,
        predicate=None if definition.predicate is None else expressions.predicate(ddl, table, definition.predicate),
        constraint=True,
        constraint_oid=await ddl.new_oid(),
        include=include,
        method=method,
        options=kept(read_options(definition.options, index=True)),
        deferrable=definition.deferrable,
        initially_deferred=definition.initially_deferred,
        exclusion=operators,
    )
    check_nondeterministic(ddl, table, index)
    check_unique(table, index)
    return build.with_index(table, renewed(ddl, table, index))


def reresolve_operators(ddl: Ddl, old: Table, before: Index, new: Table, after: Index) -> tuple[int, ...]:
    """Resolve an index's exclusion operators by name again after its column types changed. Raises: 42883, 42809."""
    operators = []
    rows = filter(None, map(operator_by_oid, before.exclusion))
    for row, old_part, part in zip(rows, before.columns, after.columns, strict=False):
        # An operator that was chosen instead of the column type's own keeps its schema.
        is_qualified = not extension_of(row.oid) and _declared_type(ddl, old, old_part) != old_part.type_oid
        names = ["pg_catalog", row.oprname] if is_qualified else [row.oprname]
        operators.append(_operator(ddl, new, part, names, after.method))
    return tuple(operators)


def _declared_type(ddl: Ddl, table: Table, part: IndexColumn) -> int:
    """The type of an index column's values, which may differ from the input type of its class (`for_class`)."""
    return part.type_oid if part.expression is None else expressions.bind(ddl, table, part.expression).type


def _operator(ddl: Ddl, table: Table, part: IndexColumn, names: list[str], method: str) -> int:
    """Resolve and validate the exclusion operator of one column. Raises: 42883, 42809.

    Under another type's class, the column's own operator hides that of the class if the search path finds it. Thus `=`
    on citext is rejected under a class of text, instead of becoming case-sensitive.
    """
    used, declared_type = class_of(method, part), _declared_type(ddl, table, part)
    sources = CORE | {extension_of(part.type_oid), "" if used is None else used.extension}
    sources |= ddl.catalog.sources(names[-2:-1] or ddl.search_path) & {extension_of(declared_type)}
    found = resolve_operator(names[-1], declared_type, declared_type, sources)
    type_name = format_type(declared_type, None)
    if not isinstance(found, OperatorRow):
        raise QueryError(f"operator does not exist: {type_name} {names[-1]} {type_name}", "42883")
    name = f"{found.oprname}({format_type(found.oprleft, None)},{format_type(found.oprright, None)})"
    if found.oprcom != found.oid:
        detail = "Only commutative operators can be used in exclusion constraints."
        raise QueryError(f"operator {name} is not commutative", "42809", detail=detail)
    own = registered_class(method, part) or class_of_type(part.type_oid, grouped=True)
    members = ("=",) if method in ("btree", "hash") else own.exclusion_operators
    if found.oprname not in members or (declared_type != part.type_oid and found.oprleft != part.type_oid):
        assert used is not None, "an index column has a class"
        family_names = (row["opfname"] for row in families(ddl.catalog) if row["oid"] == used.opcfamily)
        family = next(family_names, used.opcname)  # an extension's family has the name of its class
        raise QueryError(
            f'operator {name} is not a member of operator family "{family}"',
            "42809",
            detail="The exclusion operator must be related to the index operator class for the constraint.",
        )
    return found.oid


async def add_exclusion(ddl: Ddl, table: Table, definition: ExclusionDefinition) -> Table:
    """Add an exclusion constraint and validate it against the existing rows."""
    table = await with_exclusion(ddl, table, definition)
    return await build_exclusion(ddl, table, table.indexes[-1])


async def build_exclusion(ddl: Ddl, table: Table, index: Index) -> Table:
    """Build the index of a new exclusion constraint and validate the rows. Raises: 23P01."""
    table = await build_index(ddl, table, index)
    await verify_exclusion(ddl, table, index)
    return table


async def verify_exclusion(ddl: Ddl, table: Table, index: Index) -> None:
    """Raise 23P01 if two rows conflict."""
    with ddl.ctx.as_owner(table):
        await _compare_rows(ddl, table, index)


async def _compare_rows(ddl: Ddl, table: Table, index: Index) -> None:
    entries = index_writer(ddl, table, index)
    comparison, guard = Comparison(entries), IndexSpace(table, guard_of(index))
    positions, context = equality_positions(index), ddl.ctx.execution
    groups: MutableMapping[bytes, list[Sequence[Any]]] = {}
    async for chunk in scan_rows(ddl, table):
        for _, row in chunk:
            values = entries.values(row, context)
            if None not in values and entries.entries(row, context):
                key = guard.unique_key([values[position] for position in positions], entries.shard(row))
                groups.setdefault(key, []).append(values)
        groups = roomy(groups)
    for rows in each(groups.values()):
        for one, other in comparison.candidates(rows, context):
            yield_point()
            if comparison.exclude(one, other, context):
                raise QueryError(
                    f'could not create exclusion constraint "{index.name}"',
                    "23P01",
                    detail=conflict_detail(index_error_viewer(ddl, table), table, index, one, other, is_build=True),
                    schema=schema_of(ddl, table).name,
                    table=table.name,
                    constraint=index.name,
                )
