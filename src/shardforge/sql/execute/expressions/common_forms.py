"""Provides the functions for the most common expression forms, in a module that mypyc compiles.

They are lambdas because a compiled nested function forms a reference cycle, which a cached plan would keep alive.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

type _Function = Callable[[Any, Any], Any]
type _Call = Callable[..., Any]


def constant(value: Any) -> _Function:
    """A constant."""
    return lambda row, ctx: value


def parameter(index: Any) -> _Function:
    """A parameter of the statement."""
    return lambda row, ctx: ctx.params[index]


def column(offset: Any) -> _Function:
    """A column of the row."""
    return lambda row, ctx: row[offset]


def outer_column(column_id: Any) -> _Function:
    """A column of an enclosing query."""
    return lambda row, ctx: ctx.outer[column_id]


def kept(function: _Function) -> _Function:
    """Cache a function of the parameters for the duration of a `Run`. With any other `ctx`, nothing is cached."""
    return lambda row, ctx: _kept(function, ctx)


def _kept(function: _Function, ctx: Any) -> Any:
    computed: Any = getattr(ctx, "computed", None)
    if computed is None:
        return function((), ctx)
    if function not in computed:
        computed[function] = function((), ctx)
    return computed[function]


def kept_in_session(function: _Function) -> _Function:
    """Like `kept`, but invalidated when the session's settings, timestamps or catalog change."""
    return lambda row, ctx: _cached_session_value(function, ctx)


def _cached_session_value(function: _Function, ctx: Any) -> Any:
    computed: Any = getattr(ctx, "computed", None)
    if computed is None:
        return function((), ctx)
    session = ctx.eval
    state: Any = (session.settings.version, session.statement_us, session.transaction_us, session.catalog)
    cached: Any = computed.get(function)
    if cached is not None and cached[0] == state:
        return cached[1]
    value = function((), ctx)
    computed[function] = (state, value)
    return value


def strict1(call: _Call, arg: _Function) -> _Function:
    """A strict function of one argument."""
    return lambda row, ctx: None if (value := arg(row, ctx)) is None else call(value)


def strict2(call: _Call, left: _Function, right: _Function) -> _Function:
    """A strict function of two arguments. Both arguments are always evaluated."""
    return lambda row, ctx: None if ((a := left(row, ctx)) is None) | ((b := right(row, ctx)) is None) else call(a, b)


def strict1_with_context(call: _Call, arg: _Function) -> _Function:
    """Like `strict1`, for a function whose first argument is the evaluation context."""
    return lambda row, ctx: None if (value := arg(row, ctx)) is None else call(ctx.eval, value)


def strict2_with_context(call: _Call, left: _Function, right: _Function) -> _Function:
    """Like `strict2`, for a function whose first argument is the evaluation context."""
    return lambda row, ctx: (
        None if ((a := left(row, ctx)) is None) | ((b := right(row, ctx)) is None) else call(ctx.eval, a, b)
    )


def of_columns(call: _Call, left: Any, right: Any) -> _Function:
    """A strict function of two columns."""
    return lambda row, ctx: None if (a := row[left]) is None or (b := row[right]) is None else call(a, b)


def of_column_and_parameter(call: _Call, left: Any, index: Any) -> _Function:
    """A strict function of a column and a parameter."""
    return lambda row, ctx: None if (a := row[left]) is None or (b := ctx.params[index]) is None else call(a, b)


def of_column_and_constant(call: _Call, left: Any, right: Any) -> _Function:
    """A strict function of a column and a constant that is not NULL."""
    return lambda row, ctx: None if (value := row[left]) is None else call(value, right)


def negation(arg: _Function) -> _Function:
    """NOT."""
    return lambda row, ctx: None if (value := arg(row, ctx)) is None else not value


def both(left: _Function, right: _Function) -> _Function:
    """AND of two operands."""
    return lambda row, ctx: (
        False if (a := left(row, ctx)) is False or (b := right(row, ctx)) is False else None if a is None else b
    )


def all_true(tests: list[_Function]) -> _Function:
    """A condition that holds if all the tests are true."""
    return lambda row, ctx: _passes(tests, row, ctx)


def _passes(tests: list[_Function], row: Any, ctx: Any) -> bool:
    for test in tests:  # noqa: SIM110 - a generator for each row would cost more than the tests
        if not test(row, ctx):
            return False
    return True


def either(left: _Function, right: _Function) -> _Function:
    """OR of two operands."""
    return lambda row, ctx: True if (a := left(row, ctx)) or (b := right(row, ctx)) else None if a is None else b
