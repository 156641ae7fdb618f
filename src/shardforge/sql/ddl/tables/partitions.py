"""Implements PARTITION BY and FOR VALUES, and propagates a partitioned table's definitions to its partitions.

Each partition is a separate table with its own copy of the parent's columns, checks, indexes, foreign keys and row
triggers. Each copy identifies the parent's definition that it came from. `pass_on` brings the copies up to date after
the parent changes.

Source: PostgreSQL 15, src/backend/parser/parse_utilcmd.c (transformPartitionBound), src/backend/commands/tablecmds.c,
src/backend/partitioning/partbounds.c (check_new_partition_bound).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from shardforge.encoding.keys import can_be_key
from shardforge.errors import QueryError, unsupported
from shardforge.ids import TableId
from shardforge.sql.bind import bind_default
from shardforge.sql.bind.partitions import attnums_in, partitions_of
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bulk.formulas import Belongs, Level, Row
from shardforge.sql.catalog.collations import is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import Check, Column, Table, Trigger
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.object_names import own_class
from shardforge.sql.catalog.partitioning import (
    ABOVE_ALL,
    HASH,
    LIST,
    RANGE,
    PartitionBound,
    PartitionColumn,
    Partitioning,
    bound_encoder,
    overlapping,
)
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import (
    build_index,
    evaluator,
    keep_referenced,
    verify_check,
    verify_foreign_key,
    verify_rows,
)
from shardforge.sql.ddl.backfill.proofs import stays_in_bounds
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment
from shardforge.sql.ddl.indexes.create_index import index_part
from shardforge.sql.ddl.indexes.exclusions import build_exclusion
from shardforge.sql.ddl.names import lookup_name, schema_of, strings
from shardforge.sql.ddl.operator_classes.hash_keys import with_hash_class
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_constraints import add_key, drop_key
from shardforge.sql.ddl.tables.alter_options import replicated_partition_error
from shardforge.sql.ddl.tables.constant_keys import is_constant
from shardforge.sql.ddl.tables.definition import CheckDefinition, ColumnDefinition, Definition
from shardforge.sql.ddl.tables.like import key_like
from shardforge.sql.ddl.tables.partition_keys import check_indexes, check_referable, columns_in
from shardforge.sql.ddl.tables.text_orders import renewed, with_current_key_metadata
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.stored.chosen_names import index_names, object_names
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.collation.orders import recorded, without_digest
from shardforge.sql.types.registry import format_type, output_function
from shardforge.sql.virtual.indexes import is_valid

_STRATEGIES: Final = {
    "PARTITION_STRATEGY_LIST": LIST,
    "PARTITION_STRATEGY_RANGE": RANGE,
    "PARTITION_STRATEGY_HASH": HASH,
}
_STRATEGY_NAMES: Final = {LIST: "list", RANGE: "range", HASH: "hash"}


async def read_partitioning(ddl: Ddl, table: Table, node: Node) -> Partitioning:
    """Parse and validate a PARTITION BY clause against the table's columns. Raises: 42703, 42P17."""
    strategy = _STRATEGIES[node["strategy"]]
    elements = [item["PartitionElem"] for item in node["partParams"]]
    if strategy == LIST and len(elements) > 1:
        raise QueryError('cannot use "list" partition strategy with more than one column', "42P17")
    columns: list[PartitionColumn] = []
    for element in elements:
        name = element.get("name")
        if name in build.SYSTEM_COLUMNS:
            raise QueryError(f'cannot use system column "{name}" in partition key', "42P17")
        if name is not None and build.column_named(table, name) is None:
            raise QueryError(f'column "{name}" named in partition key does not exist', "42703")
        if name is not None:
            _check_computed_from(table, {build.existing_column(table, name).id})
        if "sval" in element.get("expr", {}).get("A_Const", {}):
            raise QueryError(f"partition key column {len(columns) + 1} has pseudo-type unknown", "42P16")
        class_name = strings(element.get("opclass", [])) if strategy == HASH else []
        own = own_class(ddl.catalog, "hash", class_name, ddl.search_path)
        if own is not None:
            lookup_name(ddl, class_name)
        indexed = element if own is None else {**element, "opclass": []}
        part = index_part(ddl, table, indexed, "btree", partition_column=len(columns) + 1)
        if strategy != HASH and not can_be_key(part.type_oid):
            raise unsupported(f"partitioning by a column of type {format_type(part.type_oid)}")
        if part.expression is not None:
            part = replace(part, expression=expressions.partition_key(ddl, table, part.expression))
        column = PartitionColumn(part.column_id, part.expression, part.type_oid, part.operator_class, part.collation)
        if is_nondeterministic(collation := part.collation or collation_below(table, part)):
            order, digest = without_digest(recorded(order_of(collation)))
            column = replace(column, order=order, digest=digest)
        elif strategy == RANGE:
            column = replace(column, order=part.order, digest=part.digest)
        columns.append(column if own is None else await with_hash_class(ddl, column, own))
        if part.expression is not None and is_constant(ddl, expressions.bind(ddl, table, part.expression)):
            raise QueryError("cannot use constant expression as partition key", "42P17")
        _check_computed_from(table, columns_in(ddl, table, columns[-1]))
        if own is not None and part.expression is not None and collation != part.collation:
            raise unsupported("a user-defined operator class on an expression over a column with a collation")
    if any(one.own_class for one in columns) and any(one.order for one in columns):
        raise unsupported("a partition key with a nondeterministic collation and a user-defined operator class")
    return with_current_key_metadata(ddl, table, Partitioning(strategy, tuple(columns)))


def _check_computed_from(table: Table, used: set[int]) -> None:
    """Raise 42P17 if a partition key uses a generated column, which is computed only after the row is routed."""
    for column in table.columns:
        if column.id in used and column.generated is not None:
            detail = f'Column "{column.name}" is a generated column.'
            raise QueryError("cannot use generated column in partition key", "42P17", detail=detail)


# ---- bounds --------------------------------------------------------------------------------------


async def read_bound(ddl: Ddl, parent: Table, name: str, node: Node) -> PartitionBound:
    """Parse a partition's FOR VALUES and check it against its siblings. Raises: 42P16; 42P17 for an overlap."""
    partitioning = parent.partitioning
    if partitioning is None:
        raise QueryError(f'"{parent.name}" is not partitioned', "42P17")
    bound = await bound_of(ddl, parent, name, node)
    siblings = partitions_of(ddl.catalog, parent)
    clash = overlapping(partitioning, bound, ((part.name, part.bound) for part in siblings if part.bound))
    if clash is not None and bound.default:
        raise QueryError(f'partition "{name}" conflicts with existing default partition "{clash}"', "42P17")
    if clash is not None:
        raise QueryError(f'partition "{name}" would overlap partition "{clash}"', "42P17")
    for part in siblings:
        if part.bound is not None and part.bound.default:  # the default partition loses the new partition's values
            await lock_with_partitions(ddl, part)
    return bound


async def bound_of(ddl: Ddl, parent: Table, name: str, node: Node) -> PartitionBound:
    """Parse a partition's FOR VALUES without checking it against its siblings. Raises: 42P16, 42P17, 42804."""
    assert parent.partitioning is not None, "checked by the caller"
    strategy = parent.partitioning.strategy
    if node.get("is_default"):
        if strategy == HASH:
            raise QueryError("a hash-partitioned table may not have a default partition", "42P16")
        return PartitionBound(parent.id, "DEFAULT", default=True)
    if node["strategy"] != strategy:
        raise QueryError(f"invalid bound specification for a {_STRATEGY_NAMES[strategy]} partition", "42P16")
    if strategy == HASH:
        return _hash_bound(parent, node)
    if strategy == RANGE:
        return await _range_bound(ddl, parent, name, node)
    [column] = parent.partitioning.columns
    encode = bound_encoder([column])
    values = [await _value(ddl, parent, column, datum) for datum in node["listdatums"]]
    texts = dict.fromkeys(_format_bound_value(value, column.type_oid) for value in values)
    keys = tuple(dict.fromkeys(encode([value]) for value in values))
    return PartitionBound(parent.id, f"FOR VALUES IN ({', '.join(texts)})", keys=keys)


async def lock_with_partitions(ddl: Ddl, table: Table) -> Table:
    """Lock a table and all its partitions exclusively, and return its latest descriptor."""
    locked = await ddl.lock_exclusively(table)
    for partition in partitions_of(ddl.catalog, locked):
        await lock_with_partitions(ddl, partition)
    return locked


def _hash_bound(parent: Table, node: Node) -> PartitionBound:
    modulus, remainder = node.get("modulus", 0), node.get("remainder", 0)
    if modulus <= 0:
        raise QueryError("modulus for hash partition must be an integer value greater than zero", "42P16")
    if remainder < 0:
        raise QueryError("remainder for hash partition must be an integer value greater than or equal to zero", "42P16")
    if remainder >= modulus:
        raise QueryError("remainder for hash partition must be less than modulus", "42P16")
    text = f"FOR VALUES WITH (modulus {modulus}, remainder {remainder})"
    return PartitionBound(parent.id, text, modulus=modulus, remainder=remainder)


async def _range_bound(ddl: Ddl, parent: Table, name: str, node: Node) -> PartitionBound:
    assert parent.partitioning is not None, "checked by the caller"
    for word, datums in (("FROM", node["lowerdatums"]), ("TO", node["upperdatums"])):
        if len(datums) != len(parent.partitioning.columns):
            raise QueryError(f"{word} must specify exactly one value per partitioning column", "42P16")
    lower, lower_text = await _range_endpoint(ddl, parent, node["lowerdatums"])
    upper, upper_text = await _range_endpoint(ddl, parent, node["upperdatums"])
    if lower >= upper:
        raise QueryError(
            f'empty range bound specified for partition "{name}"',
            "42P17",
            detail=f"Specified lower bound {lower_text} is greater than or equal to upper bound {upper_text}.",
        )
    text = f"FOR VALUES FROM {lower_text} TO {upper_text}"
    return PartitionBound(parent.id, text, lower=lower, upper=upper)


async def _range_endpoint(ddl: Ddl, parent: Table, datums: list[Node]) -> tuple[bytes, str]:
    """Return the encoded key and the text of one end of a range bound."""
    assert parent.partitioning is not None, "checked by the caller"
    columns = parent.partitioning.columns
    key, texts, infinity = b"", [], ""
    for column, datum in zip(columns, datums, strict=True):
        keyword = _infinity_keyword(datum)
        if infinity and keyword != infinity:
            raise QueryError(f"every bound following {infinity} must also be {infinity}", "42804")
        if keyword:
            key += ABOVE_ALL if keyword == "MAXVALUE" and not infinity else b""
            infinity = keyword
            texts.append(keyword)
            continue
        value = await _value(ddl, parent, column, datum)
        if value is None:
            raise QueryError("cannot specify NULL in range bound", "42P17")
        key += bound_encoder([column])([value])
        texts.append(_format_bound_value(value, column.type_oid))
    return key, f"({', '.join(texts)})"


def _infinity_keyword(datum: Node) -> str:
    """Return MINVALUE or MAXVALUE, or '' for an ordinary value."""
    fields = datum.get("ColumnRef", {}).get("fields", [])
    name = fields[0]["String"]["sval"] if len(fields) == 1 and "String" in fields[0] else ""
    return name.upper() if name in ("minvalue", "maxvalue") else ""


async def _value(ddl: Ddl, parent: Table, part: PartitionColumn, datum: Node) -> Any:
    column = next((column for column in parent.columns if column.id == part.column_id), None)
    if column is None:
        column = Column(0, sql_of(part.expression or ""), part.type_oid)
    bound = bind_default(datum, replace(column, typmod=-1), environment(ddl))
    return evaluator(ddl, parent, bound)(())


def _format_bound_value(value: Any, type_oid: int) -> str:
    """Format a bound's value as pg_get_expr does.

    A non-negative integer (oid 23), or a non-negative numeric (oid 1700) with a decimal point, needs no quotes.
    """
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return "true" if value else "false"
    text = output_function(type_oid, STORED_TEXT)(value)
    bare = (type_oid == 23 and value >= 0) or (type_oid == 1700 and text[0].isdigit() and "." in text)
    return text if bare else "'" + text.replace("'", "''") + "'"


async def check_rows(
    ddl: Ddl, table: Table, message: str, *, key_of: Table | None = None, added: Table | None = None
) -> None:
    """Raise 23514 if a partition has a row outside its bounds. `message` is formatted with the partition's name.

    With `key_of`, only that table's partition key is evaluated, not those of the other levels. `added` is the
    new partition that makes the check necessary. Rows are then not read if their table's constraints prove them valid.
    """
    for partition in partitions_of(ddl.catalog, table):
        await check_rows(ddl, partition, message, key_of=key_of, added=added)
    if table.partitioning is not None:
        return
    layout = {ColumnId(attnum): offset for attnum, offset in stored_positions(table).items()}
    within = ChangePlanner(ddl.catalog).within(table)
    if added is not None and stays_in_bounds(ddl, table, within, ddl.existing_table(added.id)):
        return
    if key_of is not None:
        within = tuple(member for member in within if member.name in key_of.partitions)
    levels = [(member, [compile_expression(value, layout) for value in member.key]) for member in within]
    context, schema = ddl.ctx.execution, schema_of(ddl, table).name

    async def test(rows: Sequence[Row]) -> None:
        for row in rows:
            for member, key in levels:
                if member.map.find([value(row, context) for value in key]) != member.name:
                    raise QueryError(message.format(table.name), "23514", schema=schema, table=table.name)

    await verify_rows(ddl, table, Belongs([_level(ddl, member.name, member.key) for member in within]), test)


def _level(ddl: Ddl, oid: int, key: Sequence[Expression]) -> Level:
    """The bounds that decide whether a row belongs in a partition. Only a default partition needs its siblings'."""
    partition = ddl.existing_table(oid)
    assert partition.bound is not None, "it is a partition"
    parent = ddl.existing_table(partition.bound.parent)
    assert parent.partitioning is not None, "it has a partition"
    deciding = partitions_of(ddl.catalog, parent) if partition.bound.default else [partition]
    return Level(parent.partitioning, [(one.id, one.bound) for one in deciding if one.bound is not None], oid, key)


def lineage(ddl: Ddl, table: Table) -> set[int]:
    """The oids of the table and its partitioned ancestors."""
    found: set[int] = {table.id}
    while table.bound is not None:
        parent = ddl.existing_table(table.bound.parent)  # a partition's parent always exists
        found.add(parent.id)
        table = parent
    return found


# ---- new partitions ------------------------------------------------------------------------------


def inherited(parent: Table, into: Definition) -> None:
    """Add the parent's columns, checks and keys to the definition of a new partition."""
    for column in build.visible_columns(parent):
        into.columns.append(ColumnDefinition.inherited(column, parent))
    into.checks += [
        CheckDefinition(check.name, None, text=check.expression, inherited=True, enforced=check.enforced)
        for check in parent.checks
    ]
    into.keys += [key_like(parent, index) for index in parent.indexes if index.constraint and not index.exclusion]


async def join(ddl: Ddl, parent: Table, partition: Table, bound: PartitionBound, *, empty: bool) -> None:
    """Make an existing table a partition of `parent`, and give it the parent's definitions."""
    if partition.replicated:
        raise replicated_partition_error()
    if partition.partitioning is not None and any(
        ddl.existing_table(oid).referenced_by for oid in lineage(ddl, parent)
    ):
        check_referable(ddl, partition)
    await ddl.revise(partition, bound=bound)
    current = ddl.existing_table(parent.id)
    await ddl.revise(current, partitions=(*current.partitions, partition.id))
    await _sync_partition(ddl, ddl.existing_table(parent.id), ddl.existing_table(partition.id), None, empty=empty)
    siblings = partitions_of(ddl.catalog, ddl.existing_table(parent.id))
    default = next((part for part in siblings if part.bound and part.bound.default), None)
    if default is not None and not bound.default:
        message = 'updated partition constraint for default partition "{}" would be violated by some row'
        await check_rows(ddl, ddl.existing_table(default.id), message, added=partition)


# ---- propagating changes to partitions -----------------------------------------------------------


async def pass_on(ddl: Ddl, before: Table) -> None:
    """Propagate to the partitions the definitions that their parent has added and dropped since `before`."""
    table = ddl.catalog.table_by_id(before.id)
    if table is None or table.partitioning is None:
        return
    check_indexes(table)
    mode = ddl.strongest_lock(table)
    with ddl.permitted():
        for partition in partitions_of(ddl.catalog, table):
            await _sync_partition(ddl, table, await ddl.lock(partition, mode), before, empty=False)


async def propagate_drops(ddl: Ddl, before: Table) -> None:
    """Like `pass_on`, but propagate only what was dropped."""
    current = ddl.existing_table(before.id)
    combined = replace(
        before,
        indexes=(*before.indexes, *current.indexes),
        checks=(*before.checks, *current.checks),
        foreign_keys=(*before.foreign_keys, *current.foreign_keys),
    )
    await pass_on(ddl, combined)


async def _sync_partition(ddl: Ddl, table: Table, partition: Table, before: Table | None, *, empty: bool) -> None:
    """Update a partition's copies of its parent's checks, indexes, foreign keys and triggers.

    `before` is the parent as it was last propagated, or None if the partition has just been created or attached.
    """
    original = partition
    for index in () if before is None else before.indexes:
        if index.name and all(index.id != kept.id for kept in table.indexes):
            partition = await _without_index(ddl, partition, index)
    dropped = set() if before is None else _parts(before) - _parts(table)
    if dropped:
        keys = tuple(key for key in partition.foreign_keys if key.parent not in dropped)
        triggers = tuple(trigger for trigger in partition.triggers if trigger.parent not in dropped)
        partition = await ddl.revise(partition, foreign_keys=keys, triggers=triggers)
    propagated = set() if before is None else {*_parts(before), *(index.id for index in before.indexes)}
    for check in table.checks:
        if check.oid not in propagated:
            partition = await _with_check(ddl, partition, check, joins=before is None)
    for index in table.indexes:
        if index.name and index.id not in propagated:
            partition = await _with_index(ddl, table, partition, index, empty=empty, joins=before is None)
    for key in table.foreign_keys:
        if key.oid not in propagated:
            partition = await _with_foreign_key(ddl, table, partition, key, empty=empty)
    for trigger in table.triggers:
        if trigger.row and trigger.oid not in propagated:
            partition = await _with_trigger(ddl, table, partition, trigger)
    if partition.partitioning is not None and partition is not original:
        await pass_on(ddl, original)


def _parts(table: Table) -> set[int]:
    found = {check.oid for check in table.checks}
    return found | {key.oid for key in table.foreign_keys} | {trigger.oid for trigger in table.triggers}


async def _without_index(ddl: Ddl, partition: Table, dropped: Index) -> Table:
    child_index = next((index for index in partition.indexes if index.parent == dropped.id), None)
    return partition if child_index is None else await drop_key(ddl, partition, child_index)


async def _with_check(ddl: Ddl, partition: Table, check: Check, *, joins: bool) -> Table:
    """Give a partition a CHECK of its parent. `joins` marks a new partition, whose CHECKs were already compared."""
    if check.name in partition.constraint_names():
        if not joins:
            build.merge_check(ddl, partition, check)
        return partition
    copied = replace(check, oid=await ddl.new_oid())
    if check.validated:
        await verify_check(ddl, partition, copied)
    return await ddl.revise(partition, checks=(*partition.checks, copied))


async def _with_index(ddl: Ddl, table: Table, partition: Table, index: Index, *, empty: bool, joins: bool) -> Table:
    """Give a partition its counterpart of the parent's index, by adopting a matching index or building a new one."""
    # As in PostgreSQL, a new index on the parent may adopt a partition's invalid index, and is then invalid too.
    usable = (
        own
        for own in _matching_indexes(ddl, table, partition, index)
        if not joins or is_valid(ddl.catalog, partition, own)
    )
    own = next(usable, None)
    if own is None and index.constraint and not index.exclusion:
        partition = await add_key(ddl, partition, key_like(table, index))
        own = _matching_indexes(ddl, table, partition, index)[-1]
    if own is not None:
        indexes = tuple(replace(own, parent=index.id) if known.id == own.id else known for known in partition.indexes)
        return await ddl.revise(partition, indexes=indexes)
    oid = TableId(await ddl.new_oid())
    columns, include = _columns_for(table, partition, index)
    names = index_names(ddl.catalog, partition, columns, "excl" if index.exclusion else "idx", include)
    name = ddl.free_name(schema_of(ddl, partition), names)
    copied = replace(index, id=oid, number=oid, name=name, columns=columns, include=include, parent=index.id)
    copied = renewed(ddl, partition, replace(copied, comment=None, replica_identity=False))
    if index.exclusion:
        copied = replace(copied, constraint_oid=await ddl.new_oid())
    if empty:
        return await ddl.revise(build.with_index(partition, copied))
    return await (build_exclusion if index.exclusion else build_index)(ddl, build.with_index(partition, copied), copied)


def _columns_for(table: Table, partition: Table, index: Index) -> tuple[tuple[IndexColumn, ...], tuple[int, ...]]:
    """The key columns and included columns of a parent's index, translated to a partition's attnums."""
    ids = attnums_in(table, partition)
    columns = tuple(replace(part, column_id=ids.get(part.column_id, 0)) for part in index.columns)
    return columns, tuple(ids[attnum] for attnum in index.include)


def _matching_indexes(ddl: Ddl, table: Table, partition: Table, index: Index) -> list[Index]:
    """The partition's existing indexes that could be attached to an index of its parent."""
    return [
        own
        for own in build.public_indexes(partition)
        if not own.parent
        and (not index.constraint or (own.constraint and own.is_primary_key == index.is_primary_key))
        and same_definition(ddl, table, index, partition, own)
    ]


def same_definition(ddl: Ddl, table: Table, index: Index, partition: Table, child_index: Index) -> bool:
    """Whether a partition's index has the same definition as its parent's index, ignoring sort order."""

    def unordered(columns: tuple[IndexColumn, ...]) -> list[tuple[int, int, str, str]]:
        return [(part.column_id, part.type_oid, part.operator_class, part.collation) for part in columns]

    columns, include = _columns_for(table, partition, index)
    attributes = ("unique", "method", "deferrable", "nulls_not_distinct", "exclusion")
    alike = all(getattr(child_index, fact) == getattr(index, fact) for fact in attributes)
    texts = zip(
        (child_index.predicate, *(part.expression for part in child_index.columns)),
        (index.predicate, *(part.expression for part in columns)),
        strict=True,
    )
    alike = alike and child_index.include == include and unordered(child_index.columns) == unordered(columns)
    return alike and all(expressions.are_alike(ddl, partition, *pair) for pair in texts)


async def _with_foreign_key(ddl: Ddl, table: Table, partition: Table, key: ForeignKey, *, empty: bool) -> Table:
    ids = attnums_in(table, partition)
    columns = tuple(ids[attnum] for attnum in key.columns)
    deleted = tuple(ids[attnum] for attnum in key.delete_columns)
    expected = replace(key, columns=columns, delete_columns=deleted, parent=0)
    for own in partition.foreign_keys:
        alike = replace(own, oid=key.oid, name=key.name, validated=key.validated) == expected
        if alike and (own.validated or not own.enforced):
            keys = tuple(replace(own, parent=key.oid) if other is own else other for other in partition.foreign_keys)
            return await ddl.revise(partition, foreign_keys=keys)
    name = key.name
    if name in (taken := partition.constraint_names()):
        names = {column.id: column.name for column in partition.columns}
        choices = object_names(partition.name, "_".join(names[attnum] for attnum in columns), "fkey")
        name = next(choice for choice in choices if choice not in taken)
    copied = replace(expected, oid=await ddl.new_oid(), name=name, parent=key.oid)
    target = ddl.existing_table(key.target)  # the foreign key guarantees that it exists
    if key.validated and not empty:
        await keep_referenced(ddl, target)
        await verify_foreign_key(ddl, partition, copied, ddl.existing_table(target.id))
    partition = await ddl.revise(partition, foreign_keys=(*partition.foreign_keys, copied))
    target = ddl.existing_table(target.id)
    if partition.id not in target.referenced_by:
        await ddl.revise(target, referenced_by=(*target.referenced_by, partition.id))
    return ddl.existing_table(partition.id)


async def _with_trigger(ddl: Ddl, table: Table, partition: Table, trigger: Trigger) -> Table:
    if any(own.name == trigger.name for own in partition.triggers):
        raise QueryError(f'trigger "{trigger.name}" for relation "{partition.name}" already exists', "42710")
    ids = attnums_in(table, partition)
    columns = tuple(ids[attnum] for attnum in trigger.columns)
    copied = replace(
        trigger, oid=await ddl.new_oid(), columns=columns, parent=trigger.oid, comment=None, constraint_comment=None
    )
    return await ddl.revise(partition, triggers=(*partition.triggers, copied))
