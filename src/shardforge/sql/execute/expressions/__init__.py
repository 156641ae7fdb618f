"""Compiles expressions into Python functions: `compile_expression(expression, layout)` returns `f(row, ctx)`.

`row` is a tuple, and `layout` maps each column id to its position in that tuple. A column that is not in the layout
belongs to an enclosing query, and is read from `ctx.outer`. `ctx` is an `ExecContext` or a `Run`, and also provides
`params` and `eval` (the EvalContext). NULL is represented by None.

Expressions are compiled once per plan. Common forms (a column, a constant, a parameter, a strict function of one or two
arguments) get specialized functions, because a call costs more than most expressions. Subexpressions that do not depend
on the row are evaluated once per `Run` (`dependence`).

Subqueries are not compiled here, because the planner replaces them with columns. If a subquery must run only
on demand, its column is a `LazyColumn`, and reading that column runs it (`operators/apply.py`).

Invariant: as in PostgreSQL, all arguments are evaluated before a strict function is skipped because of a NULL. CASE,
COALESCE, AND and OR evaluate only the arguments that they need.
"""

from shardforge.sql.execute.expressions import (
    array_assignment,
    bounds,
    calls,
    collation,
    counterpart,
    domains,
    logic,
    membership,
    partitions,
    row_facts,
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
    "bounds",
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
    "row_facts",
    "shapes",
    "sqljson",
    "stored",
    "values",
    "xml",
]
