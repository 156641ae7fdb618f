"""Compiles an expression into a function `f(row, ctx)`, by dispatching on its node type.

The other modules of the package register their compilers with `compiles`, and this one compiles the leaf nodes. A
*layout* maps each column id to its position in `row`. See the package docstring.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.expressions import common_forms
from shardforge.sql.execute.expressions.dependence import Dependence, dependence
from shardforge.sql.plan.lazy import LazyColumn

type Layout = Mapping[ColumnId, int]
type Function = Callable[[Any, Any], Any]
type Compiler = Callable[[Any, Layout], Function]

_COMPILERS: dict[type, Compiler] = {}
_TRIVIAL_NODES: Final = frozenset((tree.Const, tree.Param, tree.ColumnRef, tree.Relabel))
_INSIDE_CACHED: Final[Layout] = {}
"""A marker passed as the layout inside a cached subexpression, so that its parts are not cached again."""
_INSIDE_VARYING: Final[Layout] = {}
"""A marker that replaces an empty layout inside an expression that varies between calls, as with an outer column.

An empty layout would otherwise turn off the caching of its row-independent parts.
"""


def compiles[C: Compiler](kind: type) -> Callable[[C], C]:
    """Register the decorated function as the compiler of one kind of expression."""

    def register(compiler: C) -> C:
        _COMPILERS[kind] = compiler
        return compiler

    return register


def compile_expression(expression: Expression, layout: Layout) -> Function:
    """Compile `expression` into a function of a row and a context.

    Subexpressions that do not depend on the row are evaluated once per run, and cached. The exception is a whole
    expression with an empty layout, such as a lookup key or a VALUES cell, which is rarely evaluated twice.
    """
    yield_point()
    compiler = _COMPILERS.get(type(expression))
    if compiler is None:
        raise unsupported(f"an expression of kind {type(expression).__name__}")
    if layout is _INSIDE_CACHED or type(expression) in _TRIVIAL_NODES:
        return compiler(expression, layout)
    depends = dependence(expression)
    if depends is Dependence.ROW:
        return compiler(expression, layout or _INSIDE_VARYING)
    function = compiler(expression, _INSIDE_CACHED)
    return cached_per_run(function, depends) if layout or layout is _INSIDE_VARYING else function


def cached_per_run(function: Function, depends: Dependence) -> Function:
    """Wrap a row-independent function so that it is reevaluated only when something that it depends on changes."""
    return common_forms.kept(function) if depends is Dependence.PARAMETERS else common_forms.kept_in_session(function)


def compile_optional(expression: Expression | None, layout: Layout) -> Function | None:
    """Like `compile_expression`, but return None if there is no expression."""
    return None if expression is None else compile_expression(expression, layout)


def layout_of(columns: tuple[ColumnId, ...]) -> dict[ColumnId, int]:
    """Map each of a node's columns to its position in the node's rows."""
    return {column: offset for offset, column in enumerate(columns)}


def offset_of(expression: Expression, layout: Layout) -> int | None:
    """Return the expression's position in the row if it is a plain column reference, or else None."""
    while isinstance(expression, tree.Relabel):
        expression = expression.arg
    return layout.get(expression.column) if isinstance(expression, tree.ColumnRef) else None


@compiles(tree.Const)
def _const(expression: tree.Const, layout: Layout) -> Function:
    return common_forms.constant(expression.value)


@compiles(tree.Param)
def _param(expression: tree.Param, layout: Layout) -> Function:
    return common_forms.parameter(expression.index)


@compiles(tree.ColumnRef)
def _column(expression: tree.ColumnRef, layout: Layout) -> Function:
    column = expression.column
    offset = layout.get(column)
    return common_forms.outer_column(column) if offset is None else common_forms.column(offset)


@compiles(LazyColumn)
def _lazy_column(expression: LazyColumn, layout: Layout) -> Function:
    column, ticket = expression.ref.column, _column(expression.ref, layout)
    if args := [compile_expression(arg, layout) for arg in expression.args]:
        return lambda row, ctx: ctx.subqueries[column].call(tuple([arg(row, ctx) for arg in args]), ctx)
    shared = expression.shared
    return lambda row, ctx: ctx.subqueries[column].value(ticket(row, ctx), ctx, shared)


@compiles(tree.Placeholder)
def _placeholder(expression: tree.Placeholder, layout: Layout) -> Function:
    return lambda row, ctx: row[0]


@compiles(tree.Relabel)
def _relabel(expression: tree.Relabel, layout: Layout) -> Function:
    return compile_expression(expression.arg, layout)
