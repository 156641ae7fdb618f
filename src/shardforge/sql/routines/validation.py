"""Validates a routine's body at CREATE FUNCTION, before its first call.

A PL/pgSQL body and its embedded SQL are only parsed, so its tables need not exist yet. An SQL body must bind
completely.

Source: PostgreSQL 15, plpgsql_validator, check_sql_expr (pl_gram.y), fmgr_sql_validator and check_sql_fn_retval.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from shardforge.encoding.storedtypes import multirange_of
from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment, bind_statement, bind_value
from shardforge.sql.bind.definitions import marked
from shardforge.sql.bind.expressions.coercion import Coercion, can_coerce
from shardforge.sql.bind.expressions.polymorphic import TYPES as POLYMORPHIC
from shardforge.sql.bind.expressions.user_casts import cast_in_catalog
from shardforge.sql.bind.tree import Expression, OutputColumn, Query
from shardforge.sql.catalog.descriptors import Routine, Table, View
from shardforge.sql.catalog.routines import inputs, outputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Node, Statement, checked, parse
from shardforge.sql.routines.compilation import compiled
from shardforge.sql.routines.extra_checks import Notice, extra_check
from shardforge.sql.routines.frame import Compiled
from shardforge.sql.routines.python import PYTHON, check
from shardforge.sql.routines.symbols import SYMBOL_LANGUAGES
from shardforge.sql.routines.syntax import Fragment
from shardforge.sql.routines.triggers import event_trigger_body, trigger_body
from shardforge.sql.routines.variables import VariableResolver
from shardforge.sql.stored.rules import select
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type, is_row_type, type_by_oid

_QUERIES: Final = ("SelectStmt", "InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt")


_RANGES: Final = (oids.ANYRANGE, oids.ANYMULTIRANGE)
_COMPATIBLE_RANGES: Final = (oids.ANYCOMPATIBLERANGE, oids.ANYCOMPATIBLEMULTIRANGE)
_ELEMENTS: Final = (oids.ANYELEMENT, oids.ANYARRAY, oids.ANYNONARRAY, oids.ANYENUM, *_RANGES)
_COMPATIBLES: Final = (
    oids.ANYCOMPATIBLE,
    oids.ANYCOMPATIBLEARRAY,
    oids.ANYCOMPATIBLENONARRAY,
    *_COMPATIBLE_RANGES,
)


def check_polymorphic(results: Iterable[int], types: Sequence[int]) -> None:
    """Raises: 42P13 for a polymorphic result that no argument determines."""
    for result in results:
        family = next((f for f in (_RANGES, _COMPATIBLE_RANGES, _ELEMENTS, _COMPATIBLES) if result in f), None)
        if family is None or any(oid in family for oid in types):
            continue
        *names, last = (format_type(oid) for oid in family)
        listed = f"{', '.join(names)}{',' * (len(names) > 1)} or {last}"
        raise QueryError(
            "cannot determine result data type",
            "42P13",
            detail=f"A result of type {format_type(result)} requires at least one input of type {listed}.",
        )


def _concrete_type(type_oid: int) -> int:
    """Return a concrete type to validate a polymorphic type with. Any other type is returned unchanged."""
    if type_oid in (oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY):
        return type_by_oid(oids.INT4).array
    if type_oid in (oids.ANYRANGE, oids.ANYCOMPATIBLERANGE):
        return oids.INT4RANGE
    if type_oid in (oids.ANYMULTIRANGE, oids.ANYCOMPATIBLEMULTIRANGE):
        return multirange_of(oids.INT4RANGE)
    return oids.INT4 if type_oid in POLYMORPHIC else type_oid


def validate(routine: Routine, environment: BindEnvironment, notice: Notice) -> None:
    """Raise an error if a routine's body is invalid, and emit the warnings that the settings enable."""
    types = [p.type_oid for p in inputs(routine)]
    check_polymorphic([routine.result_type, *(p.type_oid for p in outputs(routine))], types)
    if routine.language in ("sql", *SYMBOL_LANGUAGES):
        if not any(oid in POLYMORPHIC for oid in types):
            body = compiled(routine, types, routine.result_type, environment)
            try:
                _check_sql(body, environment)
            except QueryError as error:
                error.position = 0
                error.context = error.context or f'SQL function "{routine.name}"'
                raise
        return
    if routine.language == PYTHON:
        check(routine)
        return
    if routine.result_type == oids.EVENT_TRIGGER:
        if routine.parameters:
            raise QueryError("event trigger functions cannot have declared arguments", "42P13")
        body = event_trigger_body(routine, environment)
        check_returns(body)
    elif routine.result_type == oids.TRIGGER:
        if routine.parameters:
            raise QueryError(
                "trigger functions cannot have declared arguments",
                "42P13",
                hint="The arguments of the trigger can be accessed through TG_NARGS and TG_ARGV instead.",
            )
        body = trigger_body(routine, environment)
    else:
        body = compiled(routine, [_concrete_type(oid) for oid in types], routine.result_type, environment)
        check_returns(body)
    check_fragments(body)
    for name in body.shadowing:
        finding = QueryError(f'variable "{name}" shadows a previously defined variable', "42712")
        extra_check(environment.settings, notice, "shadowed_variables", finding)


def check_fragments(body: Compiled) -> None:
    """Parse the SQL embedded in a PL/pgSQL body."""
    for fragment in body.fragments:
        try:
            parse(fragment.text if fragment.is_statement else f"SELECT {fragment.text}")
        except QueryError as error:
            error.position = 0
            error.context = f"PL/pgSQL function {body.name} line {fragment.line}"
            raise


def check_returns(body: Compiled) -> None:
    """Check that each RETURN has a value if and only if one is required. Raises: 42601, 42804."""
    routine_kind, is_procedure = "", body.routine is not None and body.routine.kind == "p"
    if body.returns_set:
        routine_kind = "function returning set"
    elif is_procedure:
        routine_kind = "a procedure"
    elif body.result == oids.VOID:
        routine_kind = "function returning void"
    elif body.outputs:
        routine_kind = "function with OUT parameters"
    for statement in body.returns:
        if statement.value is None and not routine_kind:
            raise QueryError('missing expression at or near ";"', "42601")
        if statement.value is not None and routine_kind:
            hint = "Use RETURN NEXT or RETURN QUERY." if body.returns_set else ""
            state = "42601" if is_procedure else "42804"
            raise QueryError(f"RETURN cannot have a parameter in {routine_kind}", state, hint=hint)


def inlined(routine: Routine, environment: BindEnvironment) -> Expression | None:
    """The expression that PostgreSQL's planner would inline for a call; None if it would not inline it."""
    types = [p.type_oid for p in inputs(routine)]
    if routine.language != "sql" or any(oid in POLYMORPHIC for oid in types):
        return None
    return only_expression(compiled(routine, types, routine.result_type, environment), environment)


def only_expression(body: Compiled, environment: BindEnvironment) -> Expression | None:
    """Bind and return an SQL body that is a single expression.

    Returns None for any other body, and for a function with SECURITY DEFINER or SET clauses.
    """
    statement = None if body.returns_set else _only_select(body)
    query = {} if statement is None else statement.node["SelectStmt"]
    if statement is None or len(query.get("targetList", ())) != 1 or query.keys() - {"targetList", "limitOption", "op"}:
        return None
    _declare(body, body.statements[0], environment)
    try:
        marked(checked(statement).node, body.statements[0].definition)
        found = bind_value(query["targetList"][0]["ResTarget"]["val"], environment)
    except QueryError:  # the call itself will report the error
        return None
    return None if found is None else found.expression


def only_query(body: Compiled, environment: BindEnvironment) -> Query | None:
    """Like `only_expression`, for a body that is a single SELECT."""
    statement = _only_select(body)
    if statement is None or "intoClause" in statement.node["SelectStmt"]:
        return None
    _declare(body, body.statements[0], environment)
    try:
        bound = bind_statement(marked(checked(statement).node, body.statements[0].definition), environment)
    except QueryError:  # the call itself will report the error
        return None
    assert isinstance(bound, Query), "it is a SELECT"
    return bound


def _only_select(body: Compiled) -> Statement | None:
    routine = body.routine
    if routine is None or routine.security_definer or routine.settings or len(body.statements) != 1:
        return None
    statement = parse(body.statements[0].text)[0]
    return statement if "SelectStmt" in statement.node else None


def _declare(body: Compiled, fragment: Fragment, environment: BindEnvironment) -> None:
    environment.parameter_types = [variable.type for variable in body.variables]
    environment.variables = VariableResolver(
        fragment.names, body.variables, {}, preferred="column", collation=body.collation
    )


def _answer(node: Node, environment: BindEnvironment) -> Node | None:
    """The statement to bind for its result columns, or None if it returns nothing.

    If the target has rules, this is a SELECT that is equivalent to its RETURNING clause.
    """
    kind, inner = next(iter(node.items()))
    if kind == "SelectStmt":
        return node
    relation = inner["relation"]
    found = environment.catalog.relation(relation.get("schemaname"), relation["relname"], environment.search_path)
    if not isinstance(found, Table | View) or not found.rules:
        return node
    returning = inner.get("returningClause")
    return None if returning is None else {"SelectStmt": select(returning["exprs"], [{"RangeVar": relation}])}


def _check_sql(body: Compiled, environment: BindEnvironment) -> None:
    last: tuple[OutputColumn, ...] | None = None
    environment = replace(environment, validates=True)
    for fragment in body.statements:
        statement = parse(fragment.text)[0]
        node, last = statement.node, None
        if next(iter(node)) not in _QUERIES or "intoClause" in node.get("SelectStmt", {}):
            continue
        result_statement = _answer(checked(statement).node, environment)
        if result_statement is None:
            continue
        _declare(body, fragment, environment)
        bound = bind_statement(result_statement, environment)
        if len(environment.parameter_types) > len(body.variables):
            raise QueryError(f"there is no parameter ${len(environment.parameter_types)}", "42P02")
        last = bound.outputs if isinstance(bound, Query) else bound.returning
    if body.result == oids.VOID:
        return
    if last is None:
        raise mismatch(body, "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING.")
    check_columns(body, last, environment.catalog)


def returns_whole_row(body: Compiled, columns: Sequence[OutputColumn]) -> bool:
    """Whether the only column of a last statement is the function's result row, and not its first field."""
    if len(columns) != 1 or (body.routine is not None and body.routine.kind == "p"):
        return False
    if body.result == oids.RECORD:
        return columns[0].type == oids.RECORD or is_row_type(columns[0].type)
    return bool(body.fields) and columns[0].type in (body.result, oids.RECORD)


def check_columns(body: Compiled, last: Sequence[OutputColumn], catalog: CatalogSnapshot) -> None:
    """Check that the last statement of an SQL body returns columns that match its result. Raises: 42P13."""
    if (body.result == oids.RECORD and not body.fields) or returns_whole_row(body, last):
        return
    expected = [field[1] for field in body.fields] or [body.result]
    if len(last) != len(expected):
        few = "too few" if len(last) < len(expected) else "too many"
        detail = "Final statement must return exactly one column."
        raise mismatch(body, f"Final statement returns {few} columns." if body.fields else detail)
    casts = partial(cast_in_catalog, catalog)
    for position, (column, type_oid) in enumerate(zip(last, expected, strict=True), 1):
        if type_oid not in POLYMORPHIC and not can_coerce(column.type, type_oid, casts, Coercion.ASSIGNMENT):
            detail = f"Actual return type is {format_type(column.type)}."
            if body.fields:
                detail = (
                    f"Final statement returns {format_type(column.type)} instead of {format_type(type_oid)}"
                    f" at column {position}."
                )
            raise mismatch(body, detail)


def mismatch(body: Compiled, detail: str) -> QueryError:
    """Error 42P13, for a last statement that does not match the result type."""
    return QueryError(
        f"return type mismatch in function declared to return {format_type(body.result)}", "42P13", detail=detail
    )
