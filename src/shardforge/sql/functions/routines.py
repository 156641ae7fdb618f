"""Functions that users have written, as the evaluator calls them: the session runs them (`sql.routines`)."""

from __future__ import annotations

from typing import Any, NamedTuple

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import Implementation


class Use(NamedTuple):
    """A function with what one call says about it: the actual types, the collation, and a column definition list.

    The fields have the meanings of those of `tree.Call`.
    """

    oid: int
    arg_types: tuple[int, ...]
    result_type: int
    collation: str = ""
    columns: tuple[tuple[str, int, int], ...] = ()
    domain: int = 0
    column_domains: tuple[int, ...] = ()


def stored_routine(use: Use) -> Implementation:
    """The function for such a call."""

    def call(context: EvalContext, *values: Any) -> Any:
        return context.session.routines.call(use, values)

    return Implementation(call, needs_context=True)


def stored_set(use: Use) -> Implementation:
    """The function for such a call in a select list, which may leave some of its rows."""

    def call(context: EvalContext, *values: Any) -> Any:
        return context.session.routines.call_on_demand(use, values)

    return Implementation(call, needs_context=True)
