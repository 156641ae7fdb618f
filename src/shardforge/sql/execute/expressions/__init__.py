"""Expressions as Python functions: `compile_expression(expression, layout)` gives `f(row, ctx)`.

`row` is a tuple; `layout` says where in it each column id is. A column that is not in the layout belongs to an
enclosing query and is read from `ctx.outer`. `ctx` also has `params` and `eval` (the EvalContext): an `ExecContext`
or a `Run`. NULL is None. Expressions are compiled once a plan; what is common (column, constant, parameter, strict
function of one or two arguments) has a function of its own, because a call costs more than most expressions do.
What no row decides is computed once for a `Run` (`dependence`).
Subqueries are not here: the planner replaces them by columns. A lazy column asks its `Apply` for the value.

Invariant: all arguments are evaluated before a strict function is skipped for a NULL, as in PostgreSQL; CASE, COALESCE,
AND and OR evaluate only what they need.
"""

from shardforge.sql.execute.expressions import (
    array_assignment,
    calls,
    collation,
    counterpart,
    domains,
    logic,
    membership,
    partitions,
    prefixes,
    row_facts,
    shapes,
    sqljson,
    stored,
    values,
    xml,
)
from shardforge.sql.execute.expressions.core import (
    Function,
    Layout,
    compile_expression,
    compile_optional,
    layout_of,
)
from shardforge.sql.execute.expressions.logic import compile_condition

__all__ = [
    "Function",
    "Layout",
    "array_assignment",
    "calls",
    "collation",
    "compile_condition",
    "compile_expression",
    "compile_optional",
    "counterpart",
    "domains",
    "layout_of",
    "logic",
    "membership",
    "partitions",
    "prefixes",
    "row_facts",
    "shapes",
    "sqljson",
    "stored",
    "values",
    "xml",
]
