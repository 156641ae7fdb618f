"""Binds the SET lists of UPDATE and ON CONFLICT DO UPDATE.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformUpdateTargetList), parse_target.c (transformAssignedExpr,
transformAssignmentIndirection), parse_expr.c (transformMultiAssignRef).
"""

from __future__ import annotations

from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.arrays import bind_row_items
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, bind_condition, coerce_to_target, needs_cast, type_name
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.subscripts import bind_keys, bind_steps, subscript, subscripted_type
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tables import SYSTEM_COLUMNS, assign, bind_column_default
from shardforge.sql.bind.tree import (
    ColumnId,
    ColumnRef,
    Const,
    Expression,
    FieldSelect,
    OutputColumn,
    Project,
    Query,
    RowExpr,
    Subquery,
    SubscriptAssignment,
)
from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.types import oids


def find_target_column(scope: Scope, table: Table, name: str, location: int | None) -> Column:
    """The column that a statement assigns to. Raises 42703, or 0A000 for a system column."""
    for column in table.columns:
        if column.name == name and not column.dropped and not column.hidden:
            return column
    if name in SYSTEM_COLUMNS:
        raise scope.shared.error(f'cannot assign to system column "{name}"', "0A000", location)
    raise scope.shared.error(f'column "{name}" of relation "{table.name}" does not exist', "42703", location)


def default_for_part(scope: Scope, steps: list[Node], location: int | None) -> QueryError:
    """The error for DEFAULT as the value of a part of a column."""
    part = "a subfield" if "String" in steps[0] else "an array element"
    return scope.shared.error(f"cannot set {part} to DEFAULT", "0A000", location)


def bind_set_clause(scope: Scope, table: Table, items: list[Node], alias: str) -> tuple[tuple[int, Expression], ...]:
    """(attnum, value) of each assignment; DEFAULT is the column's default, NULL when it has none."""
    assignments: dict[int, Expression] = {}
    partial: set[int] = set()
    rows = _Rows(scope)
    before, scope.clause = scope.clause, "update_source"
    for item in items:
        entry = item["ResTarget"]
        location = entry.get("location", 0)
        column = find_target_column(scope, table, entry["name"], location)
        steps = entry.get("indirection")
        value = _value(scope, entry["val"], rows, steps)
        if column.id in assignments and not (steps and column.id in partial):
            raise scope.shared.error(f'multiple assignments to same column "{column.name}"', "42601")
        if value is not None and "overriding" not in entry:  # a subscription sets identity columns too
            _check_assignable(scope, column)
        if steps:
            assert value is not None, "checked by _value"
            base = assignments.get(column.id) or _current_value(scope, table, column, alias)
            partial.add(column.id)
            assignments[column.id] = into_part(scope, column, base, steps, value, entry)
        elif value is None:
            if column.generated is None:
                default = bind_column_default(scope.shared, table, column)
                assignments[column.id] = default or Const(None, column.type_oid, column.typmod)
        else:
            assignments[column.id] = assign(scope, column, value, _value_location(entry["val"]))
    scope.clause = before
    return tuple(assignments.items())


def bind_where(scope: Scope, node: Node) -> Expression | None:
    """Bind the WHERE clause of UPDATE, DELETE or DO UPDATE. Returns None if there is none."""
    return bind_condition(scope, node["whereClause"], "where", "WHERE") if "whereClause" in node else None


def _value_location(node: Node) -> int | None:
    if "MultiAssignRef" in node:
        return None
    return location_of(node)


def _check_assignable(scope: Scope, column: Column) -> None:
    if column.generated is not None:
        raise scope.shared.error(
            f'column "{column.name}" can only be updated to DEFAULT',
            "428C9",
            detail=f'Column "{column.name}" is a generated column.',
        )
    if column.identity == "a":
        raise scope.shared.error(
            f'column "{column.name}" can only be updated to DEFAULT',
            "428C9",
            detail=f'Column "{column.name}" is an identity column defined as GENERATED ALWAYS.',
        )


def _value(scope: Scope, node: Node, rows: _Rows, steps: list[Node] | None) -> Expression | None:
    """The value assigned; None for DEFAULT."""
    reference = node.get("MultiAssignRef")
    if reference is not None:
        node_or_value = rows.part(reference)
        if not isinstance(node_or_value, dict):
            found: Expression = node_or_value
            return found
        node = node_or_value
    if "SetToDefault" in node:
        if steps:
            raise default_for_part(scope, steps, node["SetToDefault"].get("location", 0))
        return None
    return bind(scope, node)


class _Rows:
    """Sources of multiple assignments: (a, b) = ROW(...) or (SELECT ...)."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._subquery: tuple[Subquery, tuple[OutputColumn, ...]] | None = None
        self._items: list[Any] = []
        """The items of the latest ROW(...): parse nodes, and the columns that `t.*` expands to."""

    def part(self, node: Node) -> Any:
        """The node or expression for one column of a multiple assignment."""
        source = node["source"]
        number, count = node.get("colno", 1), node.get("ncolumns", 1)
        row = source.get("RowExpr")
        if row is not None:
            if number == 1:
                self._items = self._spread(row.get("args", []))
            items = self._items
            if len(items) != count:
                raise self._scope.shared.error(
                    "number of columns does not match number of values",
                    "42601",
                    location_of(source),
                )
            return items[number - 1]
        link = source.get("SubLink")
        if link is None or link.get("subLinkType") != "EXPR_SUBLINK":
            raise self._scope.shared.error(
                "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression",
                "0A000",
                location_of(source),
            )
        if number == 1:
            self._subquery = self._bind(link, count)
        assert self._subquery is not None, "the first column binds it"
        subquery, outputs = self._subquery
        output = outputs[number - 1]
        return FieldSelect(subquery, number - 1, output.type, output.typmod)

    def _spread(self, items: list[Node]) -> list[Any]:
        found: list[Any] = []
        for item in items:
            found += [item] if "SetToDefault" in item else bind_row_items(self._scope, [item])
        return found

    def _bind(self, link: Node, count: int) -> tuple[Subquery, tuple[OutputColumn, ...]]:
        """Bind the subquery, wrapping its output columns in a single row value."""
        from shardforge.sql.bind.query.select import bind_query

        scope = self._scope
        child = Scope(scope.shared, scope)
        query = bind_query(child, link["subselect"]["SelectStmt"])
        if len(query.outputs) != count:
            raise scope.shared.error(
                "number of columns does not match number of values",
                "42601",
                link.get("location", 0),
            )
        column: ColumnId = scope.shared.new_column()
        row = RowExpr(
            tuple(ColumnRef(o.column, o.type, o.typmod) for o in query.outputs),
            tuple(o.name for o in query.outputs),
        )
        whole = Query(Project(query.root, ((column, row),)), (OutputColumn(column, "row", oids.RECORD),))
        return Subquery("scalar", whole, oids.RECORD, None, tuple(child.outer)), query.outputs


def _current_value(scope: Scope, table: Table, column: Column, alias: str) -> Expression:
    """The column's value before the assignment."""
    for visible in scope.namespace:
        if visible.item.relation_id == table.id and visible.alias == alias:
            for own in visible.columns:
                if own.attnum == column.id:
                    with scope.shared.env.needs.none():  # the UPDATE privilege is enough
                        return scope.use(own, scope, None)
    raise AssertionError("the table that is changed is in the namespace")


def part_type(scope: Scope, column: Column, steps: list[Node], location: int | None) -> int:
    """The type of what is assigned to a part of a column. Raises: 42804, 42703."""
    if "String" in steps[0]:
        field = _field(scope, column, steps[0], location)[1]
        return part_type(scope, field, steps[1:], location) if steps[1:] else field.type_oid
    subscripts, rest = _split(steps)
    if rest:
        return part_type(scope, _element(scope, column, subscripts, location), rest, location)
    if column.type_oid == oids.JSONB:
        return oids.JSONB
    element = subscripted_type(scope, column.type_oid, location)
    if not any(step["A_Indices"].get("is_slice") for step in steps):
        return element
    if not element_of(column.type_oid):
        raise scope.shared.error("updates on slices of fixed-length arrays not implemented", "0A000", location)
    return column.type_oid


def _split(steps: list[Node]) -> tuple[list[Node], list[Node]]:
    """Split `steps` into the leading subscripts and the rest, which starts at the first field."""
    count = next((position for position, step in enumerate(steps) if "A_Indices" not in step), len(steps))
    return steps[:count], steps[count:]


def _element(scope: Scope, column: Column, subscripts: list[Node], location: int | None) -> Column:
    """A pseudo-column that represents what the subscripts select."""
    return Column(column.id, column.name, part_type(scope, column, subscripts, location), column.typmod)


def _field(scope: Scope, column: Column, step: Node, location: int | None) -> tuple[int, Column]:
    """The (position, field) that a step selects in a composite column. Raises: 42804, 42703."""
    name = step["String"].get("sval", "")
    row = scope.shared.catalog.row_type(column.type_oid)
    type_text = type_name(scope, column.type_oid)
    what = f'cannot assign to field "{name}" of column "{column.name}" because'
    if row is None:
        raise scope.shared.error(f"{what} its type {type_text} is not a composite type", "42804", location)
    for position, field in enumerate(fields_of(row)):
        if field.name == name:
            return position, field
    raise scope.shared.error(f"{what} there is no such column in data type {type_text}", "42703", location)


def _into_field(
    scope: Scope, column: Column, base: Expression, steps: list[Node], value: Expression, entry: Node
) -> Expression:
    """The row with one field changed."""
    location = entry.get("location", 0)
    position, field = _field(scope, column, steps[0], location)
    row = scope.shared.catalog.row_type(column.type_oid)
    assert row is not None, "it has the field"
    args: list[Expression] = [FieldSelect(base, n, c.type_oid, c.typmod) for n, c in enumerate(fields_of(row))]
    if steps[1:]:
        args[position] = into_part(scope, field, args[position], steps[1:], value, entry)
    else:
        value_location = _value_location(entry.get("val", {}))
        coerced = coerce_to_target(scope, value, field.type_oid, field.typmod, ASSIGNMENT, value_location)
        if coerced is None:
            expected_type, actual_type = type_name(scope, field.type_oid), type_name(scope, value.type)
            message = f'subfield "{field.name}" is of type {expected_type} but expression is of type {actual_type}'
            raise needs_cast(scope, message, location)
        args[position] = coerced
    return RowExpr(tuple(args), tuple(c.name for c in fields_of(row)), column.type_oid)


def into_part(
    scope: Scope, column: Column, base: Expression, steps: list[Node], value: Expression, entry: Node
) -> Expression:
    """`base` with `value` assigned to a part of it; `entry` is the ResTarget."""
    location = entry.get("location", 0)
    if "String" in steps[0]:
        return _into_field(scope, column, base, steps, value, entry)
    steps, rest = _split(steps)
    if rest:
        element = subscript(scope, base, [step["A_Indices"] for step in steps], location)
        value = into_part(scope, _element(scope, column, steps, location), element, rest, value, entry)
    wanted = part_type(scope, column, steps, location)
    coerced = coerce_to_target(scope, value, wanted, column.typmod, ASSIGNMENT, _value_location(entry.get("val", {})))
    if coerced is None:
        required = f'subscripted assignment to "{column.name}" requires type {type_name(scope, wanted)}'
        raise needs_cast(scope, f"{required} but expression is of type {type_name(scope, value.type)}", location)
    indices = [step["A_Indices"] for step in steps]
    is_slice = any(step.get("is_slice") for step in indices)
    if column.type_oid == oids.JSONB:
        return SubscriptAssignment(base, bind_keys(scope, indices), False, coerced, oids.JSONB)
    return SubscriptAssignment(base, bind_steps(scope, indices), is_slice, coerced, column.type_oid, column.typmod)
