"""Implements ALTER TABLE ... ALTER COLUMN ... TYPE for one or more columns of a statement.

All columns change together: the table is rewritten once, and every USING expression sees the old values of all columns.
Defaults, checks, indexes and foreign keys on a changed column are rebound to the new types and revalidated by the
rewrite. If the stored values need no conversion (`type_casts`), only the descriptor changes.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATPrepAlterColumnType, ATExecAlterColumnType).
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind import bind_default, tree
from shardforge.sql.bind.tables import bind_generated
from shardforge.sql.bulk.convertible import is_convertible
from shardforge.sql.catalog.collations import has_ascii_letters, is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.missing import missing_text
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import (
    Evaluate,
    checks_over,
    columns_of_index,
    evaluator,
    verify_virtual,
)
from shardforge.sql.ddl.backfill.rewrite import after_switch, rewrite_columns
from shardforge.sql.ddl.backfill.row_conversion import CopiedColumn
from shardforge.sql.ddl.backfill.verification import foreign_keys_over
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import retyped
from shardforge.sql.ddl.indexes.create_index import (
    for_class,
    naming_expression,
    require_class,
    require_keys,
    with_class,
)
from shardforge.sql.ddl.indexes.exclusions import reresolve_operators
from shardforge.sql.ddl.indexes.statistics import rewrite_statistics_expressions
from shardforge.sql.ddl.names import tree_parts
from shardforge.sql.ddl.replication.dependents import check_not_filtered
from shardforge.sql.ddl.sequence_ddl import change_sequence
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_options import sharding_for
from shardforge.sql.ddl.tables.column_storage import without_storage
from shardforge.sql.ddl.tables.definition import column_collation
from shardforge.sql.ddl.tables.in_use import check_unused_column
from shardforge.sql.ddl.tables.partition_keys import check_not_in_key
from shardforge.sql.ddl.tables.row_keys import with_row_key
from shardforge.sql.ddl.tables.text_orders import check_nondeterministic, renewed, with_text_order
from shardforge.sql.ddl.tables.type_casts import TEXTS, casts_of, gives_equal_value, keeps_stored_form
from shardforge.sql.ddl.types import column_type
from shardforge.sql.ddl.usertypes.attribute_changes import check_not_member, refuse_stored
from shardforge.sql.objects.addresses import column_address
from shardforge.sql.parse import parse_expression
from shardforge.sql.pgdata import CORE
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.stored.expressions import columns_of, columns_read, is_volatile
from shardforge.sql.stored.layouts import shard_key_text
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import format_type, input_function


class Retyped(NamedTuple):
    """A column before and after the change, and the expression that computes its new value from an old row."""

    old: Column
    new: Column
    value: tree.Expression
    kept: bool
    """Whether the stored values remain valid without conversion."""
    assigned: bool
    """Whether the conversion is a single cast to the new type."""
    equal: bool = False
    """Whether each new value equals the old one, and compares with others as the old one did."""


async def alter_types(ddl: Ddl, table: Table, commands: list[Node]) -> Table:
    """Change the types of columns. The table is rewritten unless all stored values remain valid."""
    columns: dict[int, Retyped] = {}
    for command in commands:
        found = _plan_type_change(ddl, table, command)
        if found.old.id in columns:
            raise QueryError(f'cannot alter type of column "{found.old.name}" twice', "0A000")
        columns[found.old.id] = found
    for column in columns.values():
        _check_not_generated_from(ddl, table, column.old)
        _check_unused(ddl, table, column.old)
    refuse_stored(ddl, table)
    new = table
    for column in columns.values():
        new = without_storage(build.replace_column(new, column.new), column.new.id)
        _check_default(ddl, column.new)
    rewritten = {i: column for i, column in columns.items() if not column.kept}
    new = with_text_order(ddl, table, _rebind_dependents(ddl, table, new, set(columns), rewrites=bool(rewritten)))
    if rewritten:  # the rewrite regenerates all keys
        new = _with_new_keys(ddl, new, set(rewritten))
    # Readers take a value's type from its row's layout, so the kept columns get their new types in all layouts.
    kept = {i: column.new.type_oid for i, column in columns.items() if column.kept}
    layouts = tuple(tuple((i, kept.get(i, oid)) for i, oid in layout) for layout in table.layouts)
    new = replace(new, layouts=(*layouts[:-1], build.row_layout(new)))
    _check_foreign_keys(ddl, new, set(columns))
    if not rewritten:
        await ddl.lock_exclusively(table)
        new = await ddl.revise(new)
    else:
        key_columns = {*table.sharding.shard_key, *(part.column_id for part in table.indexes[0].columns)}
        gets_row_id = len(new.columns) > len(table.columns)
        if gets_row_id or any(i in key_columns and is_volatile(column.value) for i, column in rewritten.items()):
            # An online rewrite recomputes a row's new key to apply concurrent changes. That is impossible if the key is
            # a newly allocated row number or comes from a volatile expression.
            await ddl.lock_exclusively(table)
        values = {i: _evaluator(ddl, table, column) for i, column in rewritten.items()}
        equal = [i for i, column in rewritten.items() if column.equal]
        new = await rewrite_columns(ddl, replace(table, layouts=layouts), new, values, equal)
    await after_switch(ddl, new, partial(_update_dependents, ddl, table, new, list(columns.values())))
    return new


async def _update_dependents(ddl: Ddl, table: Table, new: Table, columns: list[Retyped]) -> None:
    """Finish a type change with the steps that need the exclusive lock, or that would block writers themselves."""
    await rewrite_statistics_expressions(ddl, table, new)
    for column in columns:
        # Check again: a dependent definition may have been added before the exclusive lock was taken.
        _check_unused(ddl, table, column.old)
        if column.new.virtual:
            await verify_virtual(ddl, new, column.new)
        if column.new.identity and column.new.type_oid != column.old.type_oid:
            await _retype_sequence(ddl, new, column.new)


def drops_read_by_using(commands: list[Node]) -> list[Node]:
    """The DROP COLUMN commands whose columns a USING in the same statement may read. They run after the type change."""
    retyped = [command for command in commands if command["subtype"] == "AT_AlterColumnType"]
    using = [command["def"]["ColumnDef"].get("raw_default") for command in retyped]
    fields = (field for kind, part in tree_parts(using) if kind == "ColumnRef" for field in part["fields"])
    read = {field["String"]["sval"] for field in fields if "String" in field}
    return [command for command in commands if command["subtype"] == "AT_DropColumn" and command["name"] in read]


def _evaluator(ddl: Ddl, table: Table, column: Retyped) -> Evaluate:
    value = evaluator(ddl, table, column.value)
    return CopiedColumn(value) if column.assigned and is_convertible(column.old, column.new) else value


def _plan_type_change(ddl: Ddl, table: Table, command: Node) -> Retyped:
    column = build.existing_column(table, command["name"])
    check_not_in_key(ddl, table, column, "alter")
    node = command["def"]["ColumnDef"]
    type_oid, typmod, domain = column_type(ddl, node["typeName"], column.name)
    if column.generated is not None and "raw_default" in node:
        raise QueryError(
            "cannot specify USING when altering type of generated column",
            "42611",
            detail=f'Column "{column.name}" is a generated column.',
        )
    collation = column_collation(ddl, node, type_oid, domain)
    changed = replace(column, type_oid=type_oid, typmod=typmod, domain=domain, collation=collation)
    check_not_member(ddl, table, (changed,))
    if column.id in table.sharding.shard_key:  # raises the errors of declaring the column as a shard key
        sharding_for(ddl, build.replace_column(table, changed), {"shard_key": shard_key_text([column.name])})
    if column.identity and type_oid not in (20, 21, 23):  # bigint, smallint, integer
        raise QueryError("identity column type must be smallint, integer, or bigint", "22023")
    if column.virtual:
        expressions.check_virtual_type(changed)
        bind_generated(changed, table, expressions.environment(ddl))
        return Retyped(column, changed, tree.Const(None, type_oid), type_oid == column.type_oid, assigned=False)
    value = _conversion(ddl, table, changed, node)
    casts = casts_of(ddl, column, node)
    if casts is None:
        return Retyped(column, changed, value, kept=False, assigned=False)
    assigned = all(after == (type_oid, typmod, domain) for _, after in casts)
    # Under a deterministic collation, strings are equal only if their bytes are.
    same_equality = column.collation == collation or not any(map(is_nondeterministic, (column.collation, collation)))
    equal = same_equality and all(gives_equal_value(*cast) for cast in casts)
    kept = all(keeps_stored_form(ddl, *cast) for cast in casts) and _computes_alike(ddl, table, column, changed)
    if kept and column.missing is not None:
        missing = input_function(column.type_oid, STORED_TEXT)(column.missing)
        changed = replace(changed, missing=missing_text(type_oid, missing))
    return Retyped(column, changed, value, kept, assigned, equal)


def _check_unused(ddl: Ddl, table: Table, column: Column) -> None:
    """Raises: 0A000 if a definition depends on the column."""
    check_not_filtered(ddl, table, column)
    check_unused_column(ddl, column_address(table, column), column.name)


def _check_not_generated_from(ddl: Ddl, table: Table, column: Column) -> None:
    for other in build.visible_columns(table):
        if other.generated is not None and column.id in columns_of(expressions.bind(ddl, table, other.generated)):
            raise QueryError(
                "cannot alter type of a column used by a generated column",
                "0A000",
                detail=f'Column "{column.name}" is used by generated column "{other.name}".',
            )


def _conversion(ddl: Ddl, table: Table, column: Column, node: Node) -> tree.Expression:
    """Build a column's new value: the USING expression or the old value, with an assignment cast to the new type."""
    using = node.get("raw_default")
    display = format_type(column.type_oid)
    quoted = quote_identifier(column.name)
    bound = expressions.assigned(ddl, table, column, parse_expression(quoted) if using is None else using)
    if bound is not None:
        return expressions.of_domain(ddl, bound, column.domain)
    if using is not None:
        raise QueryError(
            f'result of USING clause for column "{column.name}" cannot be cast automatically to type {display}',
            "42804",
            hint="You might need to add an explicit cast.",
        )
    target = format_type(column.type_oid, column.typmod)
    raise QueryError(
        f'column "{column.name}" cannot be cast automatically to type {display}',
        "42804",
        hint=f'You might need to specify "USING {quoted}::{target}".',
    )


def _computes_alike(ddl: Ddl, table: Table, old: Column, new: Column) -> bool:
    """Whether keys, CHECKs and index expressions are certain to give the same results for the same stored values."""
    if old.type_oid != new.type_oid and {old.type_oid, new.type_oid} != TEXTS:
        texts = [text for index in table.indexes for text in index.texts]
        if checks_over(table, {old.id}) or any(old.id in columns_read(table, text) for text in texts):
            return False
    return _collates_alike(ddl, table, old.collation, new.collation)


def _collates_alike(ddl: Ddl, table: Table, old: str, new: str) -> bool:
    """Whether a column's new collation leaves the table's keys and the results of its expressions unchanged."""
    default = ddl.catalog.database.text_order
    if order_of(old, default) != order_of(new, default):
        return False
    has_expressions = bool(table.checks) or any(index.texts for index in table.indexes)
    return not has_expressions or has_ascii_letters(old) == has_ascii_letters(new)


async def _retype_sequence(ddl: Ddl, table: Table, column: Column) -> None:
    """Change the type of an identity column's sequence to match the column."""
    sequence = ddl.catalog.parts.owned_sequences[table.id, column.id]
    type_name = {"TypeName": {"typeOid": column.type_oid}}
    await change_sequence(ddl, sequence, [{"DefElem": {"defname": "as", "arg": type_name}}])


# ---- rebinding dependent definitions -------------------------------------------------------------


def _check_default(ddl: Ddl, column: Column) -> None:
    if column.default is None or column.generated is not None:
        return
    try:
        bind_default(column.default, column, expressions.environment(ddl))
    except QueryError:
        raise QueryError(
            f'default for column "{column.name}" cannot be cast automatically to type {format_type(column.type_oid)}',
            "42804",
        ) from None


def _rebind_dependents(ddl: Ddl, old: Table, new: Table, changed: set[int], *, rewrites: bool) -> Table:
    """Rebind the table's checks and indexes to the new types. Raises the same errors as creating them would."""
    indexes = tuple(
        index if changed.isdisjoint(columns_of_index(old, index)) else _rebound_index(ddl, old, new, index, rewrites)
        for index in new.indexes
    )
    checks = tuple(
        replace(check, expression=expressions.check(ddl, new, retyped(ddl, old, new, check.expression))[0])
        for check in new.checks
    )
    return replace(new, indexes=indexes, checks=checks)


def _rebound_index(ddl: Ddl, old: Table, new: Table, before: Index, rewrites: bool) -> Index:
    index = replace(
        before,
        predicate=None
        if before.predicate is None
        else expressions.predicate(ddl, new, retyped(ddl, old, new, before.predicate)),
        columns=tuple(_rebound_part(ddl, old, new, before, part, rewrites) for part in before.columns),
    )
    return replace(index, exclusion=reresolve_operators(ddl, old, before, new, index))


def _rebound_part(ddl: Ddl, old: Table, new: Table, index: Index, before: IndexColumn, rewrites: bool) -> IndexColumn:
    if before.expression is None:
        after = replace(before, type_oid=column_of(new, before.column_id).type_oid)
    else:
        column_id, text, type_oid = expressions.index_key(ddl, new, retyped(ddl, old, new, before.expression))
        if column_id and not rewrites:  # the entries of a plain column may be placed differently
            column_id, text = 0, naming_expression(ddl, new, column_id)
        after = replace(before, column_id=column_id, expression=text, type_oid=type_oid)
    method, declared_type = index.method, after.type_oid
    sources, is_sorted = CORE | {found.name for found in ddl.catalog.extensions}, method in ("btree", "hash")
    if (index.exclusion or not index.constraint) and (after.operator_class or not is_sorted):
        after = for_class(ddl, new, after, method, after.operator_class)
    if declared_type != before.type_oid or before.expression is not None:
        if is_sorted:
            require_keys(after.type_oid, method, enforces=index.primary or index.constraint or index.unique)
        elif not after.operator_class:
            require_class(method, after.type_oid, sources)
        if after.operator_class:
            after = with_class(after, method, after.operator_class, declared_type, sources)
    if before.class_options and class_of(method, after) != class_of(method, before):
        after = replace(after, class_options=())
    old_collation = before.collation or collation_below(old, before)
    if before.collation and old_collation == (collation_below(new, after) or "default"):
        after = replace(after, collation="")
    return after


def _with_new_keys(ddl: Ddl, table: Table, changed: set[int]) -> Table:
    """Give the table's indexes the current key encodings. Raises: 0A000 if an index cannot use its collation.

    A primary key that now needs sort keys becomes a secondary index, and the table gets a hidden row id.
    """
    table = replace(table, indexes=tuple(renewed(ddl, table, index) for index in table.indexes))
    for index in table.indexes:
        if not changed.isdisjoint(columns_of_index(table, index)):
            check_nondeterministic(ddl, table, index)
            _check_pattern_classes(index)
    return with_row_key(ddl, table) if any(part.sort_keys for part in table.indexes[0].columns) else table


def _check_pattern_classes(index: Index) -> None:
    for part in index.columns:
        if part.sort_keys and part.operator_class.endswith("_pattern_ops"):
            message = f'nondeterministic collations are not supported for operator class "{part.operator_class}"'
            raise QueryError(message, "0A000")


def _check_foreign_keys(ddl: Ddl, new: Table, attnums: set[int]) -> None:
    """Raise 42804 if the columns of a foreign key from or to these columns are no longer comparable."""
    for source, key in foreign_keys_over(ddl, new, attnums):
        if not key.parent:  # skip partitions: they may not be converted yet, and the parent has the same key
            build.check_key_columns(ddl, source, key, new if key.target == new.id else ddl.existing_table(key.target))
