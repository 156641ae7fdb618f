"""Runs SQL functions and converts their results, with a fast path for bodies that are a single expression.

The statements of a body run in order, and the rows of the last one become the result.

PostgreSQL inlines a single-expression body, so an argument is evaluated only if the body needs it: if `pick` is a CASE,
`pick(n = 0, 0, 10 / n)` does not divide by zero. The planner here (`inlining`) does not inline every such call, for
example if an index uses the function. To get the same behaviour, those calls evaluate each argument on first use
(`Arguments`).

Source: PostgreSQL 15, src/backend/executor/functions.c; inline_function of optimizer/util/clauses.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import wait_here, yield_point
from shardforge.sql.bind import BindEnvironment, tree, walk
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.expressions.dependence import Dependence, dependence
from shardforge.sql.execute.spilling.held_rows import let_go, mapped
from shardforge.sql.functions.json import record as json_record
from shardforge.sql.plan.constants import fails_when_folded
from shardforge.sql.routines.assignment import record_of
from shardforge.sql.routines.conversion import as_row, cast, converted
from shardforge.sql.routines.fragments import ONLY_COUNTED, Rows, Value, rows_of
from shardforge.sql.routines.frame import Compiled, Frame
from shardforge.sql.routines.validation import check_columns, only_expression, returns_whole_row
from shardforge.sql.types import oids

_NOT_EVALUATED: Final = object()


class Suspended:
    """A body whose last query has side effects, and runs only as far as its rows are consumed. It must be closed."""

    def __init__(self, frame: Frame, columns: tuple[tree.OutputColumn, ...], batches: Any) -> None:
        self.frame = frame
        self._columns = columns
        self._batches = batches

    async def more(self) -> Any:
        """The next batch of values, or None at the end."""
        batch = await anext(self._batches, None)
        return None if batch is None else _results(self.frame, Rows(self._columns, batch, len(batch)))

    def close(self) -> None:
        """Close the query. This never blocks."""
        wait_here(self._batches.aclose())


async def run_sql(frame: Frame) -> Any:
    """Run a body, and return its value, or its rows if it returns a set. Raises: 42P13, 42804.

    If the rows are produced on demand, it returns a `Suspended` instead.
    """
    body = frame.body
    found = Rows((), [], 0)
    row_limit = AS_FETCHED if frame.on_demand else 0 if body.returns_set else 1
    for number, statement in enumerate(body.statements, 1):
        frame.line = number
        yield_point()
        found = await rows_of(frame, statement, ONLY_COUNTED if number < len(body.statements) else row_limit)
    if found.later is not None:
        return Suspended(frame, found.columns, found.later)
    try:
        return _results(frame, found)
    finally:
        let_go(found.rows)


def _results(frame: Frame, found: Rows) -> Any:
    """What the function returns, from the rows of its last statement."""
    body = frame.body
    if body.result == oids.VOID:
        return found.rows[0][0] if found.rows and [column.type for column in found.columns] == [oids.VOID] else None
    if found.rows and found.columns is not body.fitting:
        check_columns(body, found.columns, frame.host.catalog)
        body.fitting = found.columns
    is_whole_row = returns_whole_row(body, found.columns)
    if body.checked and found.rows:
        frame.result_domains = [column.checked_domain for column in found.columns]
    elif body.checked:  # the NULL for an empty result is not checked
        frame.result_domains = [variable.domain for variable in body.checked]
    rows = mapped(partial(_whole_row, frame, found) if is_whole_row else partial(_result, frame, found), found.rows)
    if body.returns_set:
        return rows
    try:
        return rows[0] if rows else None
    finally:
        let_go(rows)


def _result(frame: Frame, found: Rows, row: Sequence[Any]) -> Any:
    body = frame.body
    if body.fields:
        record = as_row(record_of(found.columns, row), body.fields, frame.context)
        frame.host.routines.field_domains.check(record, body.result, found.columns)
        return record
    if body.result == oids.RECORD:
        return record_of(found.columns, row)
    return converted(row[0], found.columns[0].type, body.result, -1, frame.context)


def _whole_row(frame: Frame, found: Rows, row: Sequence[Any]) -> Any:
    """Convert a row that the last statement returns as one column. Fields are cast only for a named type."""
    body, value = frame.body, row[0]
    if value is None or not body.fields:
        return value
    if body.result == oids.RECORD or len(value) != len(body.fields):
        json_record.check_columns(value, tuple(type_oid for _, type_oid, _ in body.fields))
    record = as_row(value, body.fields, frame.context)
    if found.columns[0].type != body.result:
        frame.host.routines.field_domains.check(record, body.result)
    return record


def result_expression(body: Compiled, environment: BindEnvironment) -> tree.Expression | None:
    """The result of a body that is one expression, over the parameters of a call; None for any other body."""
    if body.language != "sql" or body.fields or body.checked or body.result in (oids.RECORD, oids.VOID):
        return None
    bound = only_expression(body, environment)
    if bound is None or not uses_only_inputs(body, bound):
        return None
    try:
        check_columns(body, (tree.OutputColumn(tree.ColumnId(0), "", bound.type),), environment.catalog)
        return cast(Scope(Shared(environment)), bound, body.result, -1)
    except QueryError:  # the call itself will report the error
        return None


def uses_only_inputs(body: Compiled, bound: object) -> bool:
    """Whether a bound body uses only input parameters, which a call supplies."""
    count = 0 if body.routine is None else len(inputs(body.routine))
    return all(node.index < count for node in walk.nodes(bound) if isinstance(node, tree.Param))


def compile_as_expression(body: Compiled, environment: BindEnvironment) -> None:
    """Set `body.expression` if the body is a single expression. It is evaluated over a call's arguments."""
    bound = result_expression(body, environment)
    if bound is None or body.routine is None:
        return
    calls = [node for node in walk.nodes(bound) if isinstance(node, tree.Call)]
    # A body that calls itself or a non-immutable routine needs a real call, to choose the callee's snapshot: a
    # non-volatile function passes on its caller's, and a volatile one takes its own.
    if any(call.proc == body.routine.id or (call.proc >= FIRST_USER_OID and call.volatile != "i") for call in calls):
        return
    try:
        function = compile_expression(bound, {})
    except QueryError:  # the call itself will report the error
        return
    body.expression = Value(function, body.result, {}, environment.needs.listed())
    body.only_computes = dependence(bound) is not Dependence.ROW and not fails_when_folded((bound,))


class Arguments(Sequence[Any]):
    """The arguments of a call, each evaluated on first access."""

    def __init__(self, compute: Callable[[int], Any], count: int) -> None:
        self._compute = compute
        self._values = [_NOT_EVALUATED] * count

    def __len__(self) -> int:
        return len(self._values)

    def __getitem__(self, place: Any) -> Any:
        if self._values[place] is _NOT_EVALUATED:
            self._values[place] = self._compute(place)
        return self._values[place]
