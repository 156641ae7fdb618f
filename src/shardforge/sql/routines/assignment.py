"""Implements PL/pgSQL assignment to variables, row fields and array elements, and from query rows (INTO).

Each assignment converts the value to the target's type, and checks NOT NULL and the constraints of the target's domain
(CREATE DOMAIN). A `Frame` holds the variables of one call, and a slot is a variable's index in it. A `domain` argument
is the oid of the domain that the source value already has, or 0. It matters because, as in PostgreSQL, a NULL that
already has the target's domain is not checked.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (exec_assign_value, exec_move_row).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.expressions.coercion import part_of
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.expressions.declared_domains import DomainCollation
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.bind.tree import ColumnId, Expression, OutputColumn, Param, SubscriptAssignment
from shardforge.sql.catalog.descriptors import fields_of
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.routines.conversion import ParameterContext, as_row, converted, shown
from shardforge.sql.routines.extra_checks import extra_check, is_on
from shardforge.sql.routines.fragments import Rows, domain_of, value_of, with_collations
from shardforge.sql.routines.frame import Frame
from shardforge.sql.routines.syntax import Dynamic, Fragment, Into, Target
from shardforge.sql.routines.variables import Variable, domain_of_column, not_assigned, row_fields
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record


def store(
    frame: Frame, slot: int, value: Any, type_oid: int, columns: Sequence[OutputColumn] | None = (), domain: int = 0
) -> None:
    """Convert a value of any type and store it in a variable. Raises: 22004, and any error of the cast.

    If the value is a query's row, `columns` describes it, and is None if the query returned no row. `domain` is the
    domain that the value already has.
    """
    variable = frame.body.variables[slot]
    if variable.type == type_oid and variable.typmod < 0:
        result = value
    elif isinstance(value, Record) or variable.type == oids.RECORD:
        result = _row(frame, slot, value, type_oid, columns)
    else:
        result = _converted(frame, value, type_oid, variable.type, variable.typmod)
    if result is None and variable.not_null:
        raise QueryError(f'null value cannot be assigned to variable "{variable.name}" declared NOT NULL', "22004")
    frame.values[slot] = in_domain(frame, variable, result, domain) if variable.domain else result


def in_domain(frame: Frame, variable: Variable, value: Any, domain: int = 0) -> Any:
    """Check a value against the variable's domain, and return it. Raises: 23502, 23514.

    `domain` is the domain that the value already has. If that is the variable's own domain, a NULL is not checked.
    Neither is an array of the domain (an odd `domain`), because it can contain such NULLs.
    """
    if domain == variable.domain and (value is None or domain % 2):
        return value
    rules = variable.rules
    if rules is None or not frame.host.holds(rules[1]):
        rules = variable.rules = frame.host.recorded(partial(_domain_rules, variable))
    return rules[0]((), ParameterContext(frame.context, (value,)))


def with_checked_fields(frame: Frame, value: Any, type_oid: int, columns: Sequence[OutputColumn] = ()) -> Any:
    """Check the fields of a returned record against their domains (`Compiled.checked_fields`). Raises: 23502, 23514.

    `columns` describes the record if it is a query's row. A record with the wrong field types is returned unchecked,
    for the caller to report.
    """
    fields = frame.body.checked_fields
    if not (fields and isinstance(value, Record) and value.types == tuple([one.type for one in fields])):
        return value
    sources = columns or frame.host.routines.field_domains.columns_of(value, type_oid)
    for position, variable in enumerate(fields):
        if variable.domain:
            domain = domain_of_column(frame.host.catalog, sources[position], checked=True) if sources else 0
            in_domain(frame, variable, value[position], domain)
    return value


def _domain_rules(variable: Variable, environment: BindEnvironment) -> Function:
    shared = Shared(environment)
    bound = ordered(in_domains(shared, Param(0, variable.type, variable.typmod), variable.domain), shared)
    return compile_expression(bound, {})


def _converted(frame: Frame, value: Any, source: int, target: int, typmod: int) -> Any:
    result = converted(value, source, target, typmod, frame.context)
    if source != target and isinstance(result, Record):
        frame.host.routines.field_domains.check(result, target)
    return result


def _row(frame: Frame, slot: int, value: Any, type_oid: int, columns: Sequence[OutputColumn] | None) -> Record | None:
    variable = frame.body.variables[slot]
    if value is not None and not isinstance(value, Record):
        raise QueryError("cannot assign non-composite value to a record variable", "42804")
    if value is None:
        return None
    if variable.type == oids.RECORD:
        row_type = frame.host.catalog.row_type(type_oid)
        declared = () if row_type is None else fields_of(row_type)
        return value.with_values(value, declared) if len(declared) == len(value) else value
    fields = row_fields(frame.host.catalog, variable.type)
    if fields is None:
        raise QueryError(f'cannot assign composite value to variable "{variable.name}"', "42804")
    row = as_row(value, fields, frame.context)
    if columns is not None:
        domains = frame.host.routines.field_domains
        domains.check(row, variable.type, columns or domains.columns_of(value, type_oid))
    return row


async def assign(frame: Frame, target: Target, fragment: Fragment) -> None:
    """Execute `target := expression`."""
    variable = frame.body.variables[target.slot]
    if target.subscripts:
        await _assign_elements(frame, target, fragment)
    elif target.fields:
        value, type_oid = await value_of(frame, fragment)
        put(frame, target, value, type_oid, domain_of(fragment))
    else:
        value, type_oid = await value_of(frame, fragment, (variable.type, variable.typmod))
        if type_oid == variable.type and value is not None and not variable.domain:
            frame.values[target.slot] = value
        else:
            store(frame, target.slot, value, type_oid, domain=domain_of(fragment))


def put(frame: Frame, target: Target, value: Any, type_oid: int, domain: int = 0) -> None:
    """Assign a value to a variable or to one of its fields. `domain` is the domain that the value already has."""
    if not target.fields:
        store(frame, target.slot, value, type_oid, domain=domain)
        return
    variable = frame.body.variables[target.slot]
    before: Record | None = frame.values[target.slot]
    updated = _changed(frame, variable.name, before, variable.type, target.fields, value, type_oid, domain)
    frame.values[target.slot] = in_domain(frame, variable, updated) if variable.domain else updated


def _row_for_access(frame: Frame, name: str, value: Record | None, type_oid: int) -> Record:
    """The row for a field access. NULL expands to a row of NULLs of its type. Raises: 55000."""
    if value is not None:
        return value
    known = row_fields(frame.host.catalog, type_oid) if type_oid != oids.RECORD else None
    if known is None:
        raise not_assigned(name)
    return as_row(None, known, frame.context)


def _place(record: Record, name: str, field: str) -> int:
    if field not in record.names:
        if field in SYSTEM_COLUMNS:
            raise QueryError(f'cannot assign to system column "{field}"', "0A000")
        raise QueryError(f'record "{name}" has no field "{field}"', "42703")
    return record.names.index(field)


def _changed(
    frame: Frame,
    name: str,
    row: Record | None,
    row_type: int,
    path: Sequence[str],
    value: Any,
    type_oid: int,
    domain: int,
) -> Record:
    """A copy of the row with the field at `path` changed. The field can be in a nested row."""
    record = _row_for_access(frame, name, row, row_type)
    place = _place(record, name, path[0])
    field_type = record.types[place]
    field_values, columns = list(record), list(record.columns)
    fields = row_fields(frame.host.catalog, row_type) if row_type != oids.RECORD else None
    typmod: int = fields[place][2] if fields is not None else columns[place].typmod if columns else -1
    if len(path) > 1:
        field_values[place] = _changed(frame, path[0], record[place], field_type, path[1:], value, type_oid, domain)
    else:
        field_values[place] = converted(value, type_oid, field_type, typmod, frame.context)
    if columns:  # the new value is not checked against a domain
        columns[place] = OutputColumn(ColumnId(0), path[0], field_type, typmod)
    changed = record.with_values(field_values, columns)
    frame.host.routines.field_domains.check_field(
        changed, row_type, place, domain if value is None and len(path) == 1 else 0
    )
    return changed


def _field(frame: Frame, target: Target) -> tuple[Any, int]:
    """(value, type) of the field that a target names."""
    variable = frame.body.variables[target.slot]
    name, value, type_oid = variable.name, frame.values[target.slot], variable.type
    for field in target.fields:
        record = _row_for_access(frame, name, value, type_oid)
        position = _place(record, name, field)
        name, value, type_oid = field, record[position], record.types[position]
    return value, type_oid


async def _assign_elements(frame: Frame, target: Target, fragment: Fragment) -> None:
    """Execute `array[i] := value`, where the array can be a field of a row."""
    before, array_type = _field(frame, target)
    element = oids.JSONB if array_type == oids.JSONB else part_of(array_type)
    if not element:
        raise QueryError("cannot subscript a value that is not an array", "42804")
    wanted = array_type if target.is_slice else element
    value, type_oid = await value_of(frame, fragment, (wanted, -1))
    params = [before, _converted(frame, value, type_oid, wanted, -1)]
    places: list[tuple[Expression | None, Expression | None]] = []
    for bounds in target.subscripts:
        pair: list[Expression | None] = []
        for bound in bounds:
            if bound is None:
                pair.append(None)
                continue
            index, index_type = await value_of(frame, bound, (0 if array_type == oids.JSONB else oids.INT4, -1))
            pair.append(Param(len(params), index_type))
            params.append(index)
        places.append((pair[0], pair[1]))
    assignment = SubscriptAssignment(Param(0, array_type), tuple(places), target.is_slice, Param(1, wanted), array_type)
    updated = compile_expression(assignment, {})((), ParameterContext(frame.context, params))
    put(frame, Target(target.slot, target.fields), updated, array_type)


def record_of(columns: Sequence[OutputColumn], row: Sequence[Any]) -> Record:
    """A result row as a record."""
    record = Record(row, tuple([column.type for column in columns]), tuple([column.name for column in columns]))
    record.columns = columns
    for column in columns:
        if column.collation:
            record.collations = tuple([_field_collation(one) for one in columns])
            break
    return record


def _field_collation(column: OutputColumn) -> str:
    return DomainCollation(column.collation) if column.domain and column.collation else column.collation or ""


def put_row(frame: Frame, into: Into, columns: Sequence[OutputColumn], row: Sequence[Any] | None) -> None:
    """Assign a result row to the targets of INTO or of a loop. None assigns NULLs."""
    targets = into.targets
    if len(targets) == 1 and not targets[0].fields:
        variable = frame.body.variables[targets[0].slot]
        fields = None if variable.type == oids.RECORD else row_fields(frame.host.catalog, variable.type)
        if variable.type == oids.RECORD or fields is not None:
            record = record_of(columns, [None] * len(columns) if row is None else row)
            if len(columns) == 1 and isinstance(record[0], Record) and variable.type == columns[0].type:
                store(frame, targets[0].slot, with_collations(record[0], columns[0].field_collations), variable.type)
                return
            if fields is not None and row is not None and len(fields) != len(row):
                _report_count_mismatch(frame)
            store(frame, targets[0].slot, record, oids.RECORD, None if row is None else columns)
            return
    if row is not None and len(row) != len(targets):
        _report_count_mismatch(frame)
    for position, target in enumerate(targets):
        if row is None or position >= len(row):
            put(frame, target, None, oids.UNKNOWN)
        else:
            put(frame, target, row[position], columns[position].type, columns[position].checked_domain)


def _report_count_mismatch(frame: Frame) -> None:
    error = QueryError("number of source and target fields in assignment does not match", "42804")
    extra_check(frame.host.settings, frame.host.notice, "strict_multi_assignment", error)


def rows_for(frame: Frame, into: Into) -> int:
    """The number of rows that INTO fetches: two only if a second row must be reported."""
    return 2 if into.strict or is_on(frame.host.settings, "too_many_rows") else 1


def put_into(frame: Frame, into: Into, source: Fragment | Dynamic, found: Rows, *, changes: bool) -> None:
    """Assign a statement's row to INTO. Raises: P0002 or P0003 under STRICT, P0003 if DML returns several rows."""
    if not found.rows and into.strict:
        raise QueryError("query returned no rows", "P0002", detail=_parameters_detail(frame, source, found))
    if len(found.rows) > 1:
        error = QueryError(
            "query returned more than one row",
            "P0003",
            detail=_parameters_detail(frame, source, found),
            hint="Make sure the query returns a single row, or use LIMIT 1.",
        )
        if into.strict or changes:
            raise error
        extra_check(frame.host.settings, frame.host.notice, "too_many_rows", error)
    put_row(frame, into, found.columns, found.rows[0] if found.rows else None)


def _parameters_detail(frame: Frame, source: Fragment | Dynamic, found: Rows) -> str:
    """List a statement's parameters with their values, if `print_strict_params` is on."""
    is_wanted = frame.body.prints_parameters
    if is_wanted is None:
        is_wanted = frame.host.settings.get("plpgsql.print_strict_params") == "on"
    if not is_wanted:
        return ""
    parts = []
    for name, value, type_oid in _parameters(frame, source, found):
        text = "NULL" if value is None else "'" + shown(value, type_oid, frame.context).replace("'", "''") + "'"
        parts.append(f"{name} = {text}")
    return f"parameters: {', '.join(parts)}" if parts else ""


def _parameters(frame: Frame, source: Fragment | Dynamic, found: Rows) -> Iterator[tuple[str, Any, int]]:
    """Yield the name, value and type of each parameter. Variables come before fields."""
    if isinstance(source, Dynamic):
        for number, (value, type_oid) in enumerate(found.using, 1):
            yield f"${number}", value, type_oid
        return
    for _, (slot, *positions) in sorted((len(path), path) for path in source.plan.used):
        name, value, type_oid = frame.body.variables[slot].name or f"${slot + 1}", frame.values[slot], frame.types[slot]
        for position in positions:  # a `record` variable has a value here, or the plan would not have fitted
            fields = row_fields(frame.host.catalog, type_oid)
            name, type_oid = (value.names[position], value.types[position]) if fields is None else fields[position][:2]
            value = None if value is None else value[position]
        yield name, value, type_oid
