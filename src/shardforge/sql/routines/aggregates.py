"""Evaluates user-defined aggregates (CREATE AGGREGATE).

The executor's aggregation step only collects the argument values of each group's rows. `fold` then applies the
transition function to each row in turn, and the final function to the resulting state. For a window whose frame only
grows (`GrowingFrame`), such as a running total, it resumes from the state that an earlier frame reached.

Source: PostgreSQL 15, src/backend/executor/nodeAgg.c (advance_transition_function, finalize_aggregate).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.expressions.declared_domains import declared_domain
from shardforge.sql.bind.expressions.polymorphic import enforce
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import Call, Collated, Param
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.functions.aggregates.window import GrowingFrame
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.routines.conversion import ParameterContext
from shardforge.sql.types.registry import input_function

type Computing = Callable[[Sequence[Any]], Any]
"""Computes a function's result from its argument values."""


class Caller(NamedTuple):
    """The session that computes an aggregate."""

    evaluation: EvalContext
    catalog: CatalogSnapshot
    computing: Callable[[CallSite], Computing | None]
    """Returns a direct evaluator for a call, if the function is a single SQL expression that accesses no data.

    Otherwise it returns None. The evaluator avoids looking the function up again for each row.
    """


def row_of(catalog: CatalogSnapshot, oid: int) -> pgdata.ProcRow:
    """A function's row of pg_proc."""
    known = catalog.routines.get(oid)
    found = pgdata.proc_by_oid(oid) if known is None else known.row
    assert found is not None, "an aggregate's functions cannot be dropped before it"
    return found


def _call(row: pgdata.ProcRow, types: Sequence[int], result: int, declared: Sequence[int], element: int) -> Call:
    """Build a call of a transition or final function with arguments of these `types`.

    `declared` has the types that the aggregate declares for those arguments. `element` is the SQL domain that
    `anyelement` resolves to, or 0.
    """
    args = tuple(Param(index, oid) for index, oid in enumerate(types))
    pairs = zip(row.proargtypes, declared, strict=False)
    agrees = all(declared_domain(own, element) in (0, declared_domain(given, element)) for own, given in pairs)
    call = Call(row.oid, args, result, volatile=row.provolatile, strict=row.proisstrict, name=row.proname)
    return replace(call, domain=element) if element and agrees else call


class _Step:
    """An aggregate's transition or final function, compiled for specific argument types and a collation."""

    def __init__(self, call: Call, collation: str, caller: Caller) -> None:
        shared = Shared(BindEnvironment(caller.catalog))
        shared.by_language = bool(collation)
        for arg in call.args:
            shared.meet_type(arg.type)
        if collation:
            args = (
                Collated(arg, collation, arg.type, explicit=False) if collatable(arg.type) else arg for arg in call.args
            )
            call = replace(call, args=tuple(args))
        made = ordered(call, shared)
        self._function: Function = compile_expression(made, {})
        self._evaluation, self._strict = caller.evaluation, call.strict
        self._computing: Computing | None = None
        if call.proc >= FIRST_USER_OID and all(isinstance(arg, Param) for arg in made.args):
            use = CallSite(
                call.proc, tuple(arg.type for arg in made.args), call.type, made.collation, domain=call.domain
            )
            self._computing = caller.computing(use)

    def __call__(self, *values: Any) -> Any:
        if self._computing is None:
            return self._function((), ParameterContext(self._evaluation, values))
        return None if self._strict and None in values else self._computing(values)


def fold(caller: Caller, routine: Routine, use: CallSite, rows: Sequence[Sequence[Any]] | GrowingFrame) -> Any:
    """Compute the aggregate over `rows`. Its functions compare strings by the collation of its arguments."""
    frame = rows if isinstance(rows, GrowingFrame) else GrowingFrame(None, rows)
    frame.result = frame.result or (_value_of(caller, routine, use, frame),)
    return frame.result[0]


def _value_of(caller: Caller, routine: Routine, use: CallSite, last: GrowingFrame) -> Any:
    aggregate, types = routine.aggregate, use.arg_types
    assert aggregate is not None, "asked of aggregates"
    declared = [parameter.type_oid for parameter in inputs(routine)]
    _, state_type = enforce(types, declared, aggregate.state_type)
    transition = row_of(caller.catalog, aggregate.transition)
    declared.insert(0, aggregate.state_type)
    step = _Step(_call(transition, (state_type, *types), state_type, declared, use.domain), use.collation, caller)
    progress, frames = last.unfolded()
    state, has_state = progress or (None, aggregate.initial is not None or not transition.proisstrict)
    if progress is None and aggregate.initial is not None:
        state = input_function(state_type, caller.evaluation.settings)(aggregate.initial)
    for frame in each(frames):
        for values in frame.rows:
            if transition.proisstrict and None in values:
                continue
            if has_state:
                state = step(state, *values)
            else:  # the first value becomes the initial state
                [state, *_], has_state = values, True
            yield_point()
        frame.settle((state, has_state))
    if not aggregate.final:
        return state
    extra = types if aggregate.final_extra else ()
    call = _call(row_of(caller.catalog, aggregate.final), (state_type, *extra), use.result_type, declared, use.domain)
    final = _Step(call, use.collation, caller)
    return final(state, *(None for _ in extra))
