"""Binds functions in FROM, including ROWS FROM, WITH ORDINALITY, column definition lists, JSON_TABLE and XMLTABLE.

Source: PostgreSQL 15, src/backend/parser/parse_clause.c (transformRangeFunction), parse_relation.c
(addRangeTableEntryForFunction).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.sql import pgdata
from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.bind.expressions.domain_nulls import EVERYWHERE, passing_nulls
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.expressions.literals import collation_of
from shardforge.sql.bind.expressions.rows import output_fields, relation_fields
from shardforge.sql.bind.known_columns import name_columns
from shardforge.sql.bind.names import column_name
from shardforge.sql.bind.query.from_items import FunctionItem, RangeItem
from shardforge.sql.bind.query.xml_table import bind_xml_table
from shardforge.sql.bind.routines import proc_row
from shardforge.sql.bind.scope import Fields, Node, RangeColumn, Scope
from shardforge.sql.bind.sqljson.table import bind_json_table
from shardforge.sql.bind.tree import (
    Call,
    ColumnId,
    Expression,
    FieldChecks,
    FieldSelect,
    FunctionScan,
    Param,
    Placeholder,
    XmlColumn,
    XmlTable,
)
from shardforge.sql.bind.tree.sqljson import JsonColumn
from shardforge.sql.bind.typenames import strings, type_of_node, written_type
from shardforge.sql.bind.walk import field_names, has_set
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, fields_of
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

_COLUMNS_MAX = 1664


def bind_range_function(scope: Scope, node: Node) -> RangeItem:
    """Bind a RangeFunction node: a function call or a ROWS FROM list in FROM."""
    pairs = [expanded for item in node["functions"] for expanded in _expanded(item["List"]["items"])]
    alias_node = node.get("alias")
    alias = None if alias_node is None else alias_node["aliasname"]
    clause, lateral = scope.clause, scope.lateral_active
    scope.clause, scope.lateral_active = "from_function", True
    had_sets = scope.has_srf
    try:
        bound = [bind(scope, function) for function, _ in pairs]
    finally:
        scope.clause, scope.lateral_active, scope.has_srf = clause, lateral, had_sets
    for expression, (function, _) in zip(bound, pairs, strict=True):
        _check_top_level(scope, expression, location_of(function))
    outer_definitions = node.get("coldeflist", [])
    if not scope.shared.is_stored:  # release 0.6.0 stored lists that PostgreSQL rejects
        _check_definitions(scope, node, [definitions for _, definitions in pairs])
    first_name = column_name(pairs[0][0])
    item = FunctionItem(alias or first_name, lambda: scan)
    item.aliased = alias is not None
    item.lateral = True
    columns: list[RangeColumn] = []
    groups: list[tuple[ColumnId, ...]] = []
    called: list[Expression] = []
    item.places = []
    for expression, (function, definitions) in zip(bound, pairs, strict=True):
        column_defs = definitions or outer_definitions
        fields = _fields(scope, expression, function, column_defs, alias if len(pairs) == 1 else None)
        called.append(_apply_column_definitions(scope, expression, fields, column_defs) if column_defs else expression)
        group = []
        for name, type_oid, typmod in fields:
            column = RangeColumn(name, type_oid, typmod, item, 0, len(columns) + 1, scope.shared.new_column())
            columns.append(column)
            assert column.id is not None
            group.append(column.id)
        for definition, column_id, (_, type_oid, _) in zip(column_defs, group, fields, strict=False):
            _collate(scope, column_id, type_oid, definition["ColumnDef"])
        groups.append(tuple(group))
        function_columns, row = columns[len(columns) - len(group) :], scope.shared.catalog.row_type(expression.type)
        item.places += function_columns if row is None else name_columns(scope.shared.definition, row, function_columns)
        if row is not None and len(pairs) == 1 and not node.get("ordinality"):
            item.row_type = row.type_oid
    if len(columns) == 1 and not node.get("ordinality") and not _is_row(scope, bound[0]):
        item.scalar = columns[0]
    ordinality: ColumnId | None = None
    if node.get("ordinality"):
        ordinality = scope.shared.new_column()
        columns.append(RangeColumn("ordinality", oids.INT8, -1, item, 0, len(columns) + 1, ordinality))
        item.places.append(columns[-1])
    item.columns = columns
    scope.register(columns)
    scan = FunctionScan(tuple(called), tuple(groups), ordinality)
    return item


def _check_definitions(scope: Scope, node: Node, own_lists: list[list[Node]]) -> None:
    """Check the column definition lists of the alias and of each function. Raises: 42601, 42701, 42P16."""
    shared, outer = scope.shared, node.get("coldeflist", [])
    location = outer[0]["ColumnDef"].get("location") if outer else None
    if outer and any(own_lists):
        raise shared.error("multiple column definition lists are not allowed for the same function", "42601", location)
    if outer and len(own_lists) > 1:
        if node.get("is_rowsfrom"):
            message = "ROWS FROM() with multiple functions cannot have a column definition list"
            hint = "Put a separate column definition list for each function inside ROWS FROM()."
        else:
            message = "UNNEST() with multiple arguments cannot have a column definition list"
            hint = "Use separate UNNEST() calls inside ROWS FROM(), and attach a column definition list to each one."
        raise shared.error(message, "42601", location, hint=hint)
    if outer and node.get("ordinality"):
        message = "WITH ORDINALITY cannot be used with a column definition list"
        raise shared.error(message, "42601", location, hint="Put the column definition list inside ROWS FROM().")
    for definitions in (outer, *own_lists):
        names: set[str] = set()
        for column in (one["ColumnDef"] for one in definitions):
            name, type_oid = column["colname"], written_type(shared, column["typeName"]).oid
            if name in names:
                raise shared.error(f'column name "{name}" specified more than once', "42701")
            if category(type_oid) in ("P", "X") and type_oid not in (oids.RECORD, oids.RECORD_ARRAY):
                raise shared.error(f'column "{name}" has pseudo-type {format_type(type_oid)}', "42P16")
            names.add(name)


def _apply_column_definitions(scope: Scope, record: Expression, fields: Fields, definitions: list[Node]) -> Expression:
    """Annotate a `record` expression with the fields and domains that a column definition list declares.

    A NULL is exempt from a domain's constraints if it already has that domain (`domain_nulls`). For a user-defined
    function's result, only the body knows whether it does. So the checks added here pass NULLs, and the body checks
    them.
    """
    is_own = isinstance(record, Call) and record.proc >= FIRST_USER_OID
    domains = tuple(written_type(scope.shared, one["ColumnDef"]["typeName"]).domain for one in definitions)
    checks: list[Expression] = []
    for position, (domain, (_, type_oid, typmod)) in enumerate(zip(domains, fields, strict=True)):
        value = FieldSelect(Placeholder(oids.RECORD), position, type_oid, typmod)
        if (checked := in_domains(scope.shared, value, domain)) is not value:
            checks.append(passing_nulls(checked, EVERYWHERE, value) if is_own else checked)
    if isinstance(record, Call):
        record = replace(record, columns=tuple(fields), column_domains=domains if is_own and any(domains) else ())
        if not checks:
            return record
    return FieldChecks(record, tuple(type_oid for _, type_oid, _ in fields), tuple(checks), oids.RECORD)


def bind_table_construct(scope: Scope, kind: str, node: Node) -> RangeItem:
    """JSON_TABLE or XMLTABLE, by the kind of its node."""
    before = scope.clause, scope.lateral_active, scope.has_srf
    scope.clause, scope.lateral_active = "from_function", True
    try:
        table = bind_json_table(scope, node) if kind == "JsonTable" else bind_xml_table(scope, node)
    finally:
        scope.clause, scope.lateral_active, scope.has_srf = before
    name = "xmltable" if isinstance(table, XmlTable) else "json_table"
    columns: Sequence[XmlColumn | JsonColumn] = (
        table.columns if isinstance(table, XmlTable) else table.rows.all_columns()
    )
    shared, location = scope.shared, node.get("location", 0)
    if has_set(table):
        raise shared.error("set-valued function called in context that cannot accept a set", "0A000", location)
    if len(columns) > _COLUMNS_MAX:
        raise shared.error(f"functions in FROM can return at most {_COLUMNS_MAX} columns", "54011", location)
    if shared.env.meanings is not None:
        shared.env.meanings.values[id(node)] = table
    ids = tuple(shared.new_column() for _ in columns)
    item = FunctionItem(node.get("alias", {}).get("aliasname", name), lambda: FunctionScan((table,), (ids,)))
    item.aliased, item.lateral = "alias" in node, True
    item.columns = [
        RangeColumn(column.name, column.type, column.typmod, item, 0, position + 1, ids[position])
        for position, column in enumerate(columns)
    ]
    scope.register(item.columns)
    return item


def _collate(scope: Scope, column: ColumnId, type_oid: int, definition: Node) -> None:
    """Record the domain and collation of a column in a column definition list. Raises: 42804, 42704."""
    shared, clause = scope.shared, definition.get("collClause")
    domain = shared.listed_domains[column] = written_type(shared, definition["typeName"]).domain
    name = shared.domain_collation(domain)
    if clause is not None:
        location = clause.get("location", 0)
        if not collatable(type_oid):
            raise shared.error(f"collations are not supported by type {format_type(type_oid)}", "42804", location)
        name = collation_of(shared, clause, location)
    if name:
        shared.collate(column, name)


def _expanded(items: list[Node]) -> list[tuple[Node, list[Node]]]:
    """Return (function, column definitions) pairs. A multi-argument unnest expands to one unnest per array."""
    function = items[0]
    definitions = items[1].get("List", {}).get("items", []) if len(items) > 1 else []
    call = function.get("FuncCall")
    if (
        call is not None
        and strings(call["funcname"])[-1] == "unnest"
        and len(call.get("args", [])) > 1
        and not definitions
    ):
        return [({"FuncCall": {**call, "args": [arg]}}, []) for arg in call["args"]]
    return [(function, definitions)]


def _check_top_level(scope: Scope, expression: Expression, location: int | None) -> None:
    if any(has_set(getattr(expression, name)) for name in field_names(type(expression)) or ()):
        raise scope.shared.error("set-returning functions must appear at top level of FROM", "0A000", location)


def _is_row(scope: Scope, expression: Expression) -> bool:
    return expression.type == oids.RECORD or relation_fields(scope.shared, expression.type) is not None


def _fields(scope: Scope, expression: Expression, function: Node, definitions: list[Node], alias: str | None) -> Fields:
    row = proc_row(scope.shared, expression.proc) if isinstance(expression, Call) else None
    location = location_of(function)
    known = output_fields(row, expression.args) if isinstance(expression, Call) else ()
    if definitions:
        if expression.type != oids.RECORD:
            raise scope.shared.error(
                'a column definition list is only allowed for functions returning "record"',
                "42601",
                location,
            )
        if known:
            raise scope.shared.error(
                "a column definition list is redundant for a function with OUT parameters",
                "42601",
                location,
            )
        return tuple(
            (d["ColumnDef"]["colname"], *type_of_node(scope.shared, d["ColumnDef"]["typeName"])) for d in definitions
        )
    if known:
        return known
    fields = relation_fields(scope.shared, expression.type)
    if fields is not None:
        return fields
    if expression.type == oids.RECORD:
        raise scope.shared.error(
            'a column definition list is required for functions returning "record"',
            "42601",
            location,
        )
    return ((_scalar_name(row, function, alias), expression.type, expression.typmod),)


def _scalar_name(row: pgdata.ProcRow | None, function: Node, alias: str | None) -> str:
    if row is not None and row.proargmodes:
        outs = [name for name, mode in zip(row.proargnames, row.proargmodes, strict=False) if mode in ("o", "b", "t")]
        if len(outs) == 1 and outs[0]:
            return outs[0]
    return alias or column_name(function)


def bind_transition_table(scope: Scope, name: str, alias: str) -> RangeItem | None:
    """Bind a transition table, whose rows are held in a routine's variable. None if there is none of this name."""
    variables = scope.shared.variables
    found = None if variables is None else variables.relation(name)
    if found is None:
        return None
    slot, row_type = found
    row = scope.shared.catalog.row_type(row_type)
    item = FunctionItem(alias, lambda: scan)
    columns = [
        RangeColumn(c.name, c.type_oid, c.typmod, item, 0, position, scope.shared.new_column(), collation=c.collation)
        for position, c in enumerate(() if row is None else fields_of(row), 1)
    ]
    ids = tuple(column.id for column in columns if column.id is not None)
    item.columns = columns
    scope.register(columns)
    scan = FunctionScan((Param(slot, oids.RECORD_ARRAY),), (ids,))
    return item
