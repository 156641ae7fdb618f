"""Adapts user-defined functions for the expression evaluator. The session runs them (`sql.routines`)."""

from __future__ import annotations

from typing import Any, NamedTuple

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import Implementation


class CallSite(NamedTuple):
    """One call site of a function: its actual types, collation and column definition list.

    The fields have the same meanings as in `tree.Call`.
    """

    oid: int
    arg_types: tuple[int, ...]
    result_type: int
    collation: str = ""
    columns: tuple[tuple[str, int, int], ...] = ()
    domain: int = 0
    column_domains: tuple[int, ...] = ()


def stored_routine(use: CallSite) -> Implementation:
    """Return the implementation for a call to a user-defined function."""

    def call(context: EvalContext, *values: Any) -> Any:
        return context.session.routines.call(use, values)

    return Implementation(call, needs_context=True)


def stored_set(use: CallSite) -> Implementation:
    """Return the implementation for a set-returning call in a select list, which may not consume every row."""

    def call(context: EvalContext, *values: Any) -> Any:
        return context.session.routines.call_on_demand(use, values)

    return Implementation(call, needs_context=True)
