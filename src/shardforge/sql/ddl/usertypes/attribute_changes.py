"""Updates the objects that use a row type when its fields change.

The row type may be a composite type or that of a table or view. DDL wraps its change of the fields in `values_follow`.
Each stored value records its own fields, so tables that contain such values are rewritten under exclusive locks. Their
defaults, checks and index expressions are adapted to the new fields. The change is rejected if one of these expressions
references a dropped field.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (find_composite_type_dependencies).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace as replace_fields
from typing import Any

from msgspec.structs import replace

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import Column, CompositeType, Domain, Routine, RowType, Table, View, fields_of
from shardforge.sql.catalog.expressions.contexts import expressions_of
from shardforge.sql.catalog.expressions.form import has_bindings, unpacked
from shardforge.sql.catalog.expressions.uses import row_types_of, types_named, types_of, types_of_domain
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import Evaluate, Row, evaluator
from shardforge.sql.ddl.backfill.rewrite import rewrite_columns
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.statistics import statistics_of
from shardforge.sql.ddl.tables.table_texts import retexted
from shardforge.sql.ddl.types import require_storable
from shardforge.sql.ddl.usertypes.common import composites_over
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.objects.graph import referrers, tables_referring
from shardforge.sql.types.record import changed_records
from shardforge.sql.types.values import Record


class _Attributes:
    """Maps values and expressions of a type from its old attributes to its new ones."""

    def __init__(self, row_type: RowType, columns: tuple[Column, ...]) -> None:
        self._oid = row_type.type_oid
        self._before = fields_of(row_type)
        before = {column.id: position for position, column in enumerate(self._before)}
        self._sources = [before.get(column.id) for column in columns]
        """For each new attribute, its position in an old value, or None if it was added."""
        self._types = tuple(column.type_oid for column in columns)
        self._names = tuple(column.name for column in columns)

    def record(self, value: Record, oid: int) -> Record:
        """Convert a value to the new attributes if it is of this type."""
        if oid != self._oid:
            return value
        return Record([None if place is None else value[place] for place in self._sources], self._types, self._names)

    def node(self, node: Any) -> tree.Expression | None:
        """Adapt an expression node that builds or reads such a value. Raises: 0A000 if it reads a dropped attribute."""
        if isinstance(node, tree.FieldChecks) or isinstance(getattr(node, "element", None), tree.FieldChecks):
            unchecked: tree.Expression = walk.rewrite(node.arg, self.node)  # rebinding the text adds the checks again
            return unchecked
        if isinstance(node, tree.RowExpr) and node.type == self._oid and not node.whole:
            args = tuple(
                tree.Const(None, oid) if place is None else walk.rewrite(node.args[place], self.node)
                for place, oid in zip(self._sources, self._types, strict=True)
            )
            return tree.RowExpr(args, self._names, node.type)
        if isinstance(node, tree.FieldSelect) and node.arg.type == self._oid:
            if node.offset not in self._sources:
                name = self._before[node.offset].name
                raise unsupported(
                    f'dropping attribute "{name}" while a constraint, index or generated column references it',
                    hint="Drop that object first.",
                )
            return replace_fields(node, arg=walk.rewrite(node.arg, self.node), offset=self._sources.index(node.offset))
        return None


def _containing_types(ddl: Ddl, row_type: RowType) -> set[int]:
    return {row_type.type_oid} | composites_over(ddl, {row_type.type_oid})


def _kind_name(row_type: RowType) -> str:
    return "type" if isinstance(row_type, CompositeType) else "table"


def _columns(table: Table, type_oids: set[int]) -> list[Column]:
    return [column for column in table.columns if not column.dropped and column.type_oid & ~1 in type_oids]


def refuse_stored(ddl: Ddl, row_type: RowType) -> None:
    """Raise 0A000 if any table stores values of the type."""
    type_oids = _containing_types(ddl, row_type)
    what = "it" if isinstance(row_type, CompositeType) else "its row type"
    for table in tables_referring(ddl.catalog, type_oids):
        used = [f"{table.name}.{column.name}" for column in _columns(table, type_oids)]
        used += [f"{index.name}.row" for index in table.indexes if _has_key_of(index, type_oids)]
        if used:
            message = f'cannot alter {_kind_name(row_type)} "{row_type.name}" because column "{used[0]}" uses {what}'
            raise QueryError(message, "0A000")


def _has_key_of(index: Index, type_oids: set[int]) -> bool:
    return any(part.type_oid & ~1 in type_oids for part in index.columns)


def check_not_member(ddl: Ddl, row_type: RowType, columns: Sequence[Column]) -> None:
    """Raises: 42P16 when a row type with these fields would contain itself."""
    rows = {column.type_oid & ~1 for column in columns if column.type_oid in RECORD_OIDS}
    if rows and not rows.isdisjoint(_containing_types(ddl, row_type)):
        raise QueryError(f"composite type {row_type.name} cannot be made a member of itself", "42P16")


@asynccontextmanager
async def values_follow(ddl: Ddl, row_type: RowType, columns: tuple[Column, ...]) -> AsyncIterator[None]:
    """Wrap a change to the fields of a locked type, table or view, and convert its stored values afterwards.

    A field with a new id is NULL in existing values.
    """
    type_oids = _containing_types(ddl, row_type)
    types = types_of if isinstance(row_type, CompositeType) else row_types_of
    named = referrers(ddl.catalog, type_oids)
    candidates = [table for table in named if isinstance(table, Table)]
    users = [table for table in candidates if table.id != row_type.id and types(table) & type_oids]
    attributes = _Attributes(row_type, columns)
    tables = [await ddl.lock_exclusively(table) for table in sorted(users, key=lambda table: table.id)]
    for what in _unrewritable_users(ddl, row_type, type_oids, tables):
        hint = "Drop it and create it again afterwards."
        raise unsupported(f'altering {_kind_name(row_type)} "{row_type.name}" while {what} may reference it', hint=hint)
    changed = [_with_expressions(ddl, table, table, attributes) for table in tables]
    routines = [
        await _with_defaults(ddl, routine, attributes)
        for routine in referrers(ddl.catalog, type_oids)
        if isinstance(routine, Routine) and any(map(_may_have_rows, expressions_of(routine)))
    ]
    yield
    with ddl.permitted():  # other roles may own the tables and routines
        for routine in routines:
            await ddl.revise(routine)
        for old, new in zip(tables, changed, strict=True):
            values = {column.id: _value(ddl, old, column, attributes) for column in _columns(old, type_oids)}
            if values:
                require_storable(ddl, row_type.type_oid)
            if (values or any(_has_key_of(index, type_oids) for index in old.indexes)) and old.partitioning is None:
                await rewrite_columns(ddl, old, new, values)
            elif new != old:
                await ddl.put(replace(new, version=old.version + 1))


def _value(ddl: Ddl, table: Table, column: Column, attributes: _Attributes) -> Evaluate:
    """Return a function that converts a column's value to the new attributes and rechecks its domain."""
    position = stored_positions(table)[column.id]

    def changed(row: Row) -> Any:
        return changed_records(row[position], column.type_oid, attributes.record)

    if not column.domain:
        return changed
    own = tree.ColumnRef(tree.ColumnId(column.id), column.type_oid)
    checked = evaluator(ddl, table, expressions.of_domain(ddl, own, column.domain))

    def in_domain(row: Row) -> Any:
        with ddl.ctx.as_owner(table):
            return checked((*row[:position], changed(row), *row[position + 1 :]))

    return in_domain


def with_own_rows(ddl: Ddl, old: Table, new: Table) -> Table:
    """After adding or dropping a column, adapt the table's expressions that build values of its own row type."""
    conditions = (types_named(trigger.condition or "") for trigger in old.triggers)
    if old.type_oid not in row_types_of(old).union(*conditions):
        return new
    return _with_expressions(ddl, old, new, _Attributes(old, fields_of(new)))


def _with_expressions(ddl: Ddl, old: Table, new: Table, attributes: _Attributes) -> Table:
    new = retexted(ddl, old, new, attributes.node)
    return replace(new, columns=tuple(_with_default(ddl, column, attributes) for column in new.columns))


def _may_have_rows(text: str) -> bool:
    stored = unpacked(text)
    return "ROW(" in text if stored is None else bool(stored.bindings.rows)


def _with_default(ddl: Ddl, column: Column, attributes: _Attributes) -> Column:
    if column.dropped or column.default is None or not _may_have_rows(column.default):
        return column
    return replace(column, default=expressions.changed_default(ddl, column, attributes.node))


async def _with_defaults(ddl: Ddl, routine: Routine, attributes: _Attributes) -> Routine:
    routine, parameters = await ddl.hold(routine, TableLockMode.ACCESS_EXCLUSIVE), []
    for one in routine.parameters:
        column = Column(0, one.name, one.type_oid, default=one.default)
        parameters.append(replace(one, default=_with_default(ddl, column, attributes).default))
    return replace(routine, parameters=tuple(parameters))


def _unrewritable_users(ddl: Ddl, row_type: RowType, type_oids: set[int], tables: list[Table]) -> Iterator[str]:
    """Describe the stored definitions that may build or read values of these types but cannot be rewritten."""
    columns = {(table.id, column.id) for table in tables for column in _columns(table, type_oids)}

    def uses(query: View | Rule) -> bool:
        is_named = not type_oids.isdisjoint(query.depends_on_types) or not columns.isdisjoint(query.depends_on_columns)
        return is_named and query.bindings is None

    def names(text: str | None) -> bool:
        return text is not None and (
            (not has_bindings(text) and "ROW(" in text) or not type_oids.isdisjoint(types_named(text))
        )

    holders = referrers(ddl.catalog, [*type_oids, *(table.id for table in tables)])
    # Queries stored by 0.5.0 do not record the attributes that they read.
    for holder in holders if isinstance(row_type, CompositeType) else ():
        if isinstance(holder, Table | View):
            query = holder if isinstance(holder, View) else holder.query
            yield from [f'view "{holder.name}"'] if query is not None and uses(query) else ()
            yield from (f'rule "{rule.name}"' for rule in holder.rules if uses(rule))
        if isinstance(holder, Table):
            yield from (f'policy "{one.name}"' for one, field in queries_of(holder) if uses(getattr(one, field)))
    for table in tables:
        yield from (f'trigger "{trigger.name}"' for trigger in table.triggers if names(trigger.condition))
    for statistics in statistics_of(ddl.catalog, [table.id for table in tables]):
        if any(map(names, statistics.expressions)):
            yield f'statistics object "{statistics.name}"'
    for domain in (one for one in holders if isinstance(one, Domain)):
        texts = (domain.default, *(check.expression for check in domain.checks))
        if types_of_domain(domain) & type_oids and any(map(names, texts)):
            yield f'domain "{domain.name}"'
