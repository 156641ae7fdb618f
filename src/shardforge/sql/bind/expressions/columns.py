"""Binds column references: resolves names to columns, whole rows, fields and routine variables.

Source: PostgreSQL 15, src/backend/parser/parse_expr.c (transformColumnRef), parse_relation.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.definitions import Definition, NewDefinition, definition_of
from shardforge.sql.bind.dispatch import bind, bind_instead, binds, location_of
from shardforge.sql.bind.expressions.calls import call_on_row
from shardforge.sql.bind.expressions.casts import named_field, type_name
from shardforge.sql.bind.expressions.rows import known_fields, relation_fields
from shardforge.sql.bind.expressions.subscripts import subscript
from shardforge.sql.bind.meanings import Referent, Resolutions
from shardforge.sql.bind.missing import missing_column, missing_relation
from shardforge.sql.bind.query.from_items import JoinItem, RangeItem, VirtualItem
from shardforge.sql.bind.scope import NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tables import SYSTEM_COLUMNS, RowItem
from shardforge.sql.bind.tree import (
    Case,
    ColumnRef,
    Const,
    Expression,
    NullTest,
    RowExpr,
    RowFact,
)
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.expressions.former import STORED_FIELD, stored_field
from shardforge.sql.catalog.inheritance import OWNER_COLUMN
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type
from shardforge.sql.types.tid import Tid


def names_of(fields: list[Node]) -> list[str]:
    """The names of a ColumnRef's fields; '*' for a star."""
    return [f["String"].get("sval", "") if "String" in f else "*" for f in fields]


@binds("ColumnRef")
def _bind_column_ref(scope: Scope, node: Node) -> Expression:
    fields = node["fields"]
    location = node.get("location", 0)
    meanings = scope.shared.env.meanings
    if meanings is not None and (referent := _referent(scope, names_of(fields), location)) is not None:
        meanings.referents[id(node)] = referent
        if referent.column is not None:
            _record_columns(scope, meanings, node, [(referent.visible, referent.column)])
    if len(fields) == 1:
        first = fields[0]
        if "String" not in first:
            raise _star_misplaced(scope, location)
        return _bind_unqualified(scope, first["String"].get("sval", ""), location)
    names = names_of(fields)
    if names[-1] == "*":
        found, _ = resolve_qualifier(scope, names, location)
        if found is None:
            variable = _column_or_variable(scope, names[:-1], None, location)
            if variable is not None:
                return variable
            raise missing_relation(scope, names[-2], location)
        return whole_row(scope, *found, location)
    return _bind_qualified(scope, names, location)


def _referent(scope: Scope, names: list[str], location: int) -> Referent | None:
    """The FROM item and column that a dotted name refers to. None for a variable or an unknown name."""
    if len(names) > 1:
        row, name = resolve_qualifier(scope, names, location)
        if row is None:
            return None
        column = next((c for c in row[1].columns if c.name == name and not c.hidden), None)
        return Referent(row[1], row[1].item.scalar if name == "*" else column)
    found = _visible_column(scope, names[0], location)
    if found is not None:
        return Referent(found[1], found[2])
    if names[0] in SYSTEM_COLUMNS and (tables := _stored_items(scope)):
        return Referent(tables[0][1], None)
    row = find_relation(scope, None, names[0], location)
    return None if row is None else Referent(row[1], row[1].item.scalar)


def _record_columns(
    scope: Scope, meanings: Resolutions, node: Node, columns: list[tuple[NamespaceEntry, RangeColumn]]
) -> None:
    """For a new definition, record the columns that a name or `*` refers to, and their qualified names."""
    definition = definition_of(node)
    if isinstance(definition, NewDefinition):
        for _, column in columns:
            column.record_use(definition)
        names = [_qualified_name(scope, visible, column) for visible, column in each(columns)]
        if all(names):
            meanings.qualified[id(node)] = names


def _qualified_name(scope: Scope, visible: NamespaceEntry, column: RangeColumn) -> list[str]:
    """An unambiguous name for this column, qualified if possible. Empty if there is none."""
    for names in ([visible.alias or column.item.alias or "", column.name], [column.name]):
        with suppress(QueryError):  # the name is ambiguous
            found = _referent(scope, names, 0)
            namesakes = [] if found is None else [one for one in found.visible.columns if one.name == column.name]
            if namesakes in ([column], [column.source]):
                return names
    return []


def _star_misplaced(scope: Scope, location: int | None) -> QueryError:
    return scope.shared.error('row expansion via "*" is not supported here', "0A000", location)


def _bind_unqualified(scope: Scope, name: str, location: int) -> Expression:
    if scope.clause in _COLUMN_REF_ERRORS:
        raise scope.shared.error(_COLUMN_REF_ERRORS[scope.clause], "0A000", location)
    found = _column_or_variable(scope, [name], find_column(scope, name, location), location)
    if found is not None:
        return found
    row = find_relation(scope, None, name, location)
    if row is not None:
        item_scope, visible = row
        return whole_row(scope, item_scope, visible, location)
    raise missing_column(scope, name, location)


def _column_or_variable(scope: Scope, names: list[str], column: Expression | None, location: int) -> Expression | None:
    """In a routine's body, choose between `column`, which the name may have resolved to, and a variable of that name.

    Raises: 42702 if both exist and neither is preferred.
    """
    variables = scope.shared.variables
    if variables is None or (column is not None and variables.preferred == "column"):
        return column
    if scope.shared.definition.routine and len(names) > 1:
        is_parameter = len(names) == 2 and variables.is_labelled_input(names)
        row = None if is_parameter else _column_or_variable(scope, names[:-1], None, location)
        if row is not None and is_row_type(row.type):
            return select_field(scope, row, names[-1], location)
    variable = variables.find(names, scope.shared.catalog)
    if variable is not None and column is not None and not variables.preferred:
        raise scope.shared.error(
            f'column reference "{".".join(names)}" is ambiguous',
            "42702",
            location,
            detail="It could refer to either a PL/pgSQL variable or a table column.",
        )
    return column if variable is None else scope.shared.note_variable(variable)


_COLUMN_REF_ERRORS = {
    "default": "cannot use column reference in DEFAULT expression",
    "parameter": "cannot use column references here",
}


def find_column(scope: Scope, name: str, location: int | None) -> Expression | None:
    """Resolve an unqualified column name. None if there is no such column. Raises: 42702."""
    found = _visible_column(scope, name, location)
    if found is not None:
        return scope.use(found[2], found[0], location)
    if name in SYSTEM_COLUMNS:
        return _system_column(scope, name, location)
    return None


def _visible_column(scope: Scope, name: str, location: int | None) -> tuple[Scope, NamespaceEntry, RangeColumn] | None:
    for level in scope.levels():
        found = None
        for visible in level.namespace:
            if not visible.unqualified or (visible.lateral_only and not level.lateral_active):
                continue
            for column in visible.columns:
                if column.name == name and not column.hidden:
                    if found is not None:
                        raise scope.shared.error(f'column reference "{name}" is ambiguous', "42702", location)
                    _check_lateral(scope, visible, location)
                    found = level, visible, column
        if found is not None:
            return found
    return None


def _stored_items(scope: Scope) -> list[tuple[Scope, NamespaceEntry]]:
    """The items whose system columns an unqualified name can refer to, innermost first."""
    return [
        (level, visible)
        for level in scope.levels()
        for visible in level.namespace
        if visible.unqualified and visible.relation and _is_stored(visible.item)
    ]


def _system_column(scope: Scope, name: str, location: int | None) -> Expression | None:
    tables = _stored_items(scope)
    if not tables:
        return None
    level, visible = tables[0]
    if len([v for item_scope, v in tables if item_scope is level]) > 1:
        raise scope.shared.error(f'column reference "{name}" is ambiguous', "42702", location)
    return _item_system_column(scope, level, visible.item, name, location)


def _is_stored(item: RangeItem) -> bool:
    """Whether the item is a table or catalog table. Only those have system columns."""
    return item.table is not None or isinstance(item, VirtualItem)


def _check_system_column(scope: Scope, name: str, location: int | None) -> None:
    """Reject a system column in a new expression of a table, which is computed before the row is stored."""
    clause = scope.shared.new_clause
    if clause in ("index", "index_predicate"):
        raise QueryError("index creation on system columns is not supported", "0A000")
    if clause == "statistics":
        raise QueryError("statistics creation on system columns is not supported", "0A000")
    if clause == "partition_key":
        raise QueryError("partition key expressions cannot contain system column references", "42P17")
    if clause == "generated" and name != "tableoid":
        message = f'cannot use system column "{name}" in column generation expression'
        raise scope.shared.error(message, "42P10", location)
    if clause == "check" and name != "tableoid":
        raise scope.shared.error(f'system column "{name}" reference in check constraint is invalid', "42P10", location)


def _item_system_column(scope: Scope, home: Scope, item: RangeItem, name: str, location: int | None) -> Expression:
    _check_system_column(scope, name, location)
    attnum, type_oid = SYSTEM_COLUMNS[name]
    scope.shared.names_ctid |= name == "ctid"
    if item.table is not None:
        scope.shared.env.needs.system_column(item.table.id, attnum)
    if isinstance(item, RowItem):
        return _row_system_column(scope, home, item, name, location)
    if attnum != -6 and isinstance(item, VirtualItem):
        return Const(Tid(0) if name == "ctid" else 0, type_oid)
    return scope.use(item.system_column(name, attnum, type_oid), home, location)


def _row_system_column(scope: Scope, item_scope: Scope, item: RowItem, name: str, location: int | None) -> Expression:
    """A system column of a `RowItem`: derived from its stored columns if possible, otherwise 0."""
    number, type_oid = SYSTEM_COLUMNS[name]
    assert item.table is not None, "a row at hand is a table's"
    if number in item.supplied:
        return ColumnRef(item.supplied[number], type_oid)
    if name == "tableoid":
        owner = next((column for column in item.columns if column.attnum == OWNER_COLUMN), None)
        return Const(item.table.id, type_oid) if owner is None else scope.use(owner, item_scope, location)
    if name not in ("ctid", "xmin"):
        return Const(0, type_oid)
    if not item.table.layouts:  # the table is being created
        raise scope.shared.error(f'system column "{name}" reference in check constraint is invalid', "42P10", location)
    by_number = {column.attnum: column for column in item.columns}
    virtual = {column.id for column in item.table.columns if column.virtual}
    args = tuple(
        Const(None, oid) if attnum in virtual else scope.use(by_number[attnum], item_scope, location)
        for attnum, oid in item.table.layouts[-1]
    )
    return RowFact(name, item.table, args, type_oid)


def _check_lateral(scope: Scope, visible: NamespaceEntry, location: int | None) -> None:
    if visible.lateral_only and not visible.lateral_ok:
        raise scope.shared.error(
            f'invalid reference to FROM-clause entry for table "{visible.alias}"',
            "42P10",
            location,
            detail="The combining JOIN type must be INNER or LEFT for a LATERAL reference.",
        )


def find_relation(
    scope: Scope, schema: str | None, name: str, location: int | None
) -> tuple[Scope, NamespaceEntry] | None:
    """Resolve a relation name to a FROM item. Raises: 42P09."""
    relation_id = 0
    if schema is not None:
        try:
            relation = scope.shared.definition.relation(
                scope.shared.catalog, schema, name, scope.shared.env.search_path
            )
        except QueryError:
            return None
        if relation is None:
            return None
        relation_id = relation.id
    for level in scope.levels():
        found: NamespaceEntry | None = None
        for visible in level.namespace:
            if not visible.relation or visible.alias != name:
                continue
            if visible.lateral_only and not level.lateral_active:
                continue
            if schema is not None and (visible.item.relation_id != relation_id or visible.item.aliased):
                continue
            if found is not None:
                raise scope.shared.error(f'table reference "{name}" is ambiguous', "42P09", location)
            _check_lateral(scope, visible, location)
            found = visible
        if found is not None:
            return level, found
    return None


def column_of(scope: Scope, home: Scope, visible: NamespaceEntry, name: str, location: int | None) -> Expression | None:
    """A named column of one FROM item."""
    found: RangeColumn | None = None
    for column in visible.columns:
        if column.name == name and not column.hidden:
            if found is not None:
                raise scope.shared.error(f'column reference "{name}" is ambiguous', "42702", location)
            found = column
    if found is not None:
        return scope.use(found, home, location)
    if name in SYSTEM_COLUMNS and _is_stored(visible.item):
        return scope.if_present(visible, home, _item_system_column(scope, home, visible.item, name, location))
    return None


def _bind_qualified(scope: Scope, names: list[str], location: int) -> Expression:
    if scope.clause in _COLUMN_REF_ERRORS:
        raise scope.shared.error(_COLUMN_REF_ERRORS[scope.clause], "0A000", location)
    found, column = resolve_qualifier(scope, names, location)
    expression = None if found is None else column_of(scope, *found, column, location)
    expression = _column_or_variable(scope, names, expression, location)
    if expression is not None:
        return expression
    if found is not None:
        row_type = found[1].item.row_type
        computed = call_on_row(scope, whole_row(scope, *found, location), column, location) if row_type else None
        if computed is not None:
            return computed
        raise missing_column(scope, column, location, qualifier=found[1].alias or names[-2])
    raise missing_relation(scope, names[-2], location)


def resolve_qualifier(scope: Scope, names: list[str], location: int) -> tuple[tuple[Scope, NamespaceEntry] | None, str]:
    """Resolve all but the last of `names` to a FROM item. Returns that item and the last name."""
    *qualifier, column = names
    if len(qualifier) == 3:
        if qualifier[0] != scope.shared.catalog.database.name and not scope.shared.is_stored:
            raise scope.shared.error(
                f"cross-database references are not implemented: {'.'.join(names)}",
                "0A000",
                location,
            )
        qualifier = qualifier[1:]
    if len(qualifier) > 2:
        raise scope.shared.error(
            f"improper qualified name (too many dotted names): {'.'.join(names)}", "42601", location
        )
    schema = qualifier[0] if len(qualifier) == 2 else None
    return find_relation(scope, schema, qualifier[-1], location), column


def select_field(scope: Scope, base: Expression, name: str, location: int | None) -> Expression:
    """Bind `(base).name` as a field selection, or else as the call `name(base)`."""
    stored = STORED_FIELD.fullmatch(name)
    shape = known_fields(scope.shared, base)
    if shape is not None:
        for offset, (field_name, type_oid, typmod) in enumerate(shape):
            if field_name == name or (stored is not None and name == stored_field(base.type, offset, type_oid, typmod)):
                return named_field(scope.shared, base, offset, type_oid, typmod)
    if base.type == oids.RECORD:
        raise scope.shared.error(f'could not identify column "{name}" in record data type', "42703", location)
    if shape is None:
        raise scope.shared.error(
            f"column notation .{name} applied to type {type_name(scope, base.type)}, which is not a composite type",
            "42809",
            location,
        )
    computed = call_on_row(scope, base, name, location)
    if computed is None:
        message = f'column "{name}" not found in data type {type_name(scope, base.type)}'
        raise scope.shared.error(message, "42703", location)
    return computed


def whole_row(scope: Scope, item_scope: Scope, visible: NamespaceEntry, location: int | None) -> Expression:
    """A FROM item's row as one value; NULL where an outer join found no row."""
    item = visible.item
    if item.scalar is not None:
        return scope.use(item.scalar, item_scope, location)
    row_type = visible.row_type or item.row_type
    columns = [c for c in visible.columns if not c.hidden and (c.name or row_type)]
    # A table's row keeps the field names of its type, regardless of column aliases.
    own = relation_fields(scope.shared, row_type) if row_type else None
    row = RowExpr(
        tuple(scope.use(column, item_scope, location) for column in columns),
        tuple(field[0] for field in own) if own and len(own) == len(columns) else tuple(c.name for c in columns),
        row_type or oids.RECORD,
        whole=True,
    )
    if not item.nullable:
        return scope.if_present(visible, item_scope, row)
    if isinstance(item, JoinItem):
        raise scope.shared.unsupported("a whole-row reference to a join on the nullable side of another", location)
    key = scope.use(item.presence(), item_scope, location)
    scope.shared.outer_joined_rows[id(row)] = row
    return Case(((NullTest(key, negated=True), row),), None, row.type)


def expand_star(scope: Scope, node: Node) -> list[tuple[str, Expression]]:
    """The columns of `*` or `qualifier.*`, with their names."""
    names, location = names_of(node["fields"]), node.get("location", 0)
    item_scope = scope
    if len(names) == 1:
        items = [visible for visible in scope.namespace if visible.unqualified]
        if not items:
            raise scope.shared.error("SELECT * with no tables specified is not valid", "42601", location)
    else:
        row, _ = resolve_qualifier(scope, names, location)
        if row is None:
            variable = _column_or_variable(scope, names[:-1], None, location)
            if variable is not None:
                return list(expand_row(scope, variable, location))
            raise missing_relation(scope, names[-2], location)
        item_scope, visible = row
        items = [visible]
    columns = [
        (visible, column) for visible in items for column in visible.columns if column.name and not column.hidden
    ]
    meanings = scope.shared.env.meanings
    if meanings is not None:
        meanings.stars[id(node)] = [Referent(*column) for column in columns]
        _record_columns(scope, meanings, node, columns)
    return [(column.name, scope.use(column, item_scope, location)) for _, column in columns]


def expand_row(scope: Scope, base: Expression, location: int | None) -> Iterator[tuple[str, Expression]]:
    """The fields of a row value: (base).*"""
    shape = known_fields(scope.shared, base)
    if shape is None:
        if base.type == oids.RECORD:
            raise scope.shared.error("record type has not been registered", "42809", location)
        raise scope.shared.error(f"type {type_name(scope, base.type)} is not composite", "42809", location)
    for offset, (name, type_oid, typmod) in enumerate(shape):
        if name:
            yield name, named_field(scope.shared, base, offset, type_oid, typmod)


def selects_system_column(definition: Definition, name: str) -> bool:
    """Whether `(t).name` means a system column. Releases up to 0.6.0 bound it to a function of that name."""
    return name in SYSTEM_COLUMNS and not definition.overloads(Sort.FUNCTION, (name,))


def _as_system_column(scope: Scope, node: Node) -> Node | None:
    """Rewrite `(t).ctid` as `t.ctid`, because the row's value lacks system columns. None for any other selection."""
    row, steps = node["arg"].get("ColumnRef"), node["indirection"]
    name = steps[0].get("String", {}).get("sval", "") if row is not None and len(steps) == 1 else ""
    if not selects_system_column(scope.shared.definition, name):
        return None
    names = names_of(row["fields"])
    is_row = names[-1] == "*" or (len(names) == 1 and names[0] not in SYSTEM_COLUMNS)
    found = _referent(scope, names, row.get("location", 0)) if is_row else None
    if found is None or found.column is not None or not _is_stored(found.visible.item):
        return None
    return {"ColumnRef": {**row, "fields": [*(field for field in row["fields"] if "String" in field), *steps]}}


@binds("A_Indirection")
def _bind_indirection(scope: Scope, node: Node) -> Expression:
    if (column := _as_system_column(scope, node)) is not None:
        return bind_instead(scope, node, column)
    base = bind(scope, node["arg"])
    location = location_of(node["arg"])
    pending: list[Node] = []
    for step in node["indirection"]:
        if "A_Indices" in step:
            pending.append(step["A_Indices"])
            continue
        if pending:
            base = subscript(scope, base, pending, location)
            pending = []
        if "A_Star" in step:
            raise _star_misplaced(scope, None)
        name = step["String"].get("sval", "")
        row = node["arg"].get("ColumnRef")
        if row is not None and isinstance(base, (RowExpr, Case)) and base.type != oids.RECORD:
            shape = known_fields(scope.shared, base) or ()
            if name not in [own for own, _, _ in shape] and call_on_row(scope, base, name, location) is None:
                qualified_name = f"{names_of(row['fields'])[-1]}.{name}"
                raise scope.shared.error(f"column {qualified_name} does not exist", "42703", location)
        base = select_field(scope, base, name, location)
    return subscript(scope, base, pending, location) if pending else base
