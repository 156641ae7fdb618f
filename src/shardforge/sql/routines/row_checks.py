"""Checks the field types and domains of a row that a routine assigns or returns.

If a field of a row type is declared with a domain (CREATE DOMAIN), a row that a routine builds must satisfy that
domain's constraints. `FieldDomains` compiles those checks once per type, and caches them for the session. `as_returned`
checks that a returned row has exactly the field types that the function declares.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (coerce_function_result_tuple, exec_move_row_from_fields).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import FieldSelect, OutputColumn, Param
from shardforge.sql.catalog.descriptors import Column, fields_of
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.routines.conversion import ParameterContext, converted
from shardforge.sql.routines.host import Host
from shardforge.sql.routines.variables import Fields, domain_of_column
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.values import Record


class _Rule(NamedTuple):
    """The check of one field. It takes the row as its first parameter."""

    place: int
    domain: int
    check: Function


class FieldDomains:
    """Checks the domains in the fields of row types, for one session."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._rules_by_type: dict[int, tuple[list[_Rule], Any]] = {}
        """The rules of each type, with their dependencies."""

    def rules(self, type_oid: int) -> list[_Rule]:
        """The checks of a row type. If it is a domain over a row type, they include the domain's own constraints."""
        if type_oid == oids.RECORD:
            return []
        known = self._rules_by_type.get(type_oid)
        if known is None or not self._host.holds(known[1]):
            known = self._rules_by_type[type_oid] = self._host.recorded(partial(_bind_rules, type_oid))
        return known[0]

    def check(self, row: Record, type_oid: int, columns: Sequence[OutputColumn | Column] = ()) -> None:
        """Check a row. `columns` describes it if it came from a query. Raises: 23502, 23514.

        A column that already has the field's domain is not rechecked, so that a NULL from an outer join is accepted.
        """
        for rule in self.rules(type_oid):
            column = columns[rule.place] if rule.domain and rule.place < len(columns) else None
            if column is None or domain_of_column(self._host.catalog, column, checked=True) != rule.domain:
                rule.check((), ParameterContext(self._host.context().eval, (row,)))

    def columns_of(self, row: Record, type_oid: int) -> Sequence[OutputColumn | Column]:
        """The columns that a row's values come from: those of its query, or else the fields of its type."""
        row_type = None if row.columns else self._host.catalog.row_type(type_oid)
        return row.columns if row_type is None else fields_of(row_type)

    def check_field(self, row: Record, type_oid: int, position: int, domain: int = 0) -> None:
        """Check the field at `position` after an assignment, unless the value already had its domain.

        Raises: 23502, 23514.
        """
        for rule in self.rules(type_oid):
            if rule.place == position and not (domain and domain == rule.domain):
                rule.check((), ParameterContext(self._host.context().eval, (row,)))

    def check_new_nulls(self, row: Record, before: Record, type_oid: int) -> None:
        """Check the fields of `row` that differ from `before`, for a row that a trigger built without assignments.

        The triggering statement might exempt NULLs from domain checks, so it cannot be relied on to check them.
        """
        for rule in self.rules(type_oid):
            if row[rule.place] != before[rule.place]:
                rule.check((), ParameterContext(self._host.context().eval, (row,)))


def _bind_rules(type_oid: int, environment: BindEnvironment) -> list[_Rule]:
    row, shared = environment.catalog.row_type(type_oid), Shared(environment)
    domain = environment.catalog.domain_by_id(type_oid)
    if domain is not None:
        domain_check = ordered(in_domains(shared, Param(0, domain.type_oid), type_oid), shared)
        return [_Rule(0, 0, compile_expression(domain_check, {}))]
    rules = []
    for position, field in enumerate(() if row is None else fields_of(row)):
        value = FieldSelect(Param(0, type_oid), position, field.type_oid, field.typmod)
        checked = ordered(in_domains(shared, value, field.domain), shared)
        if checked is not value:
            rules.append(_Rule(position, field.domain, compile_expression(checked, {})))
    return rules


def require_types(types: Sequence[int], fields: Fields, message: str) -> None:
    """Raises: 42804 unless a returned row has exactly the fields' types. Unlike assignment, RETURN does not cast."""
    if len(types) != len(fields):
        detail = f"Number of returned columns ({len(types)}) does not match expected column count ({len(fields)})."
        raise QueryError(message, "42804", detail=detail)
    for position, type_oid in enumerate(types):
        if type_oid != fields[position][1]:
            raise _mismatch(type_oid, fields, position, message)


def as_returned(row: Record, fields: Fields, context: EvalContext, message: str) -> Record:
    """Validate a returned row, and give it the field names. Raises: 42804.

    A row does not carry its typmods, so a mismatch is detected only if applying the field's typmod would change the
    value.
    """
    require_types(row.types, fields, message)
    values = list(row)
    for position, (_, type_oid, typmod) in enumerate(fields):
        if typmod >= 0:
            try:
                coerced = values[position] = converted(row[position], type_oid, type_oid, typmod, context)
            except DatabaseError:
                raise _mismatch(type_oid, fields, position, message) from None
            if coerced != row[position] and repr(coerced) != repr(row[position]):  # NaN is unequal to itself
                raise _mismatch(type_oid, fields, position, message)
    return Record(values, row.types, tuple([name for name, _, _ in fields]))


def _mismatch(type_oid: int, fields: Fields, position: int, message: str) -> QueryError:
    actual, expected = format_type(type_oid), format_type(*fields[position][1:])
    detail = f"Returned type {actual} does not match expected type {expected} in column {position + 1}."
    return QueryError(message, "42804", detail=detail)
