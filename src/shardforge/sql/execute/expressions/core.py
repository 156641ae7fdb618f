"""The dispatch of the expression compiler, and its leaves. See the package's docstring."""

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
_WITHOUT_WORK: Final = frozenset((tree.Const, tree.Param, tree.ColumnRef, tree.Relabel))
_KEPT_WHOLE: Final[Layout] = {}
"""The layout within a part that no row decides. Its own parts need not be kept."""
_AMID_ROWS: Final[Layout] = {}
"""The layout within an expression that has no columns of its own, but differs from call to call."""


def compiles[C: Compiler](kind: type) -> Callable[[C], C]:
    """Register the decorated function as the compiler of one kind of expression."""

    def register(compiler: C) -> C:
        _COMPILERS[kind] = compiler
        return compiler

    return register


def compile_expression(expression: Expression, layout: Layout) -> Function:
    """`expression` as a function of a row and a context. The parts that no row decides are computed once for a run.

    A whole expression without a row, such as a key to look up or a cell of VALUES, is seldom asked for twice, and is
    not kept.
    """
    yield_point()
    compiler = _COMPILERS.get(type(expression))
    if compiler is None:
        raise unsupported(f"an expression of kind {type(expression).__name__}")
    if layout is _KEPT_WHOLE or type(expression) in _WITHOUT_WORK:
        return compiler(expression, layout)
    depends = dependence(expression)
    if depends is Dependence.ROW:
        return compiler(expression, layout or _AMID_ROWS)
    function = compiler(expression, _KEPT_WHOLE)
    return once_for_run(function, depends) if layout or layout is _AMID_ROWS else function


def once_for_run(function: Function, depends: Dependence) -> Function:
    """A function that reads no row, called again only when what it depends on has changed."""
    return common_forms.kept(function) if depends is Dependence.PARAMETERS else common_forms.kept_in_session(function)


def compile_optional(expression: Expression | None, layout: Layout) -> Function | None:
    """The same, or None for no expression."""
    return None if expression is None else compile_expression(expression, layout)


def layout_of(columns: tuple[ColumnId, ...]) -> dict[ColumnId, int]:
    """Where each of a node's columns is in its rows."""
    return {column: offset for offset, column in enumerate(columns)}


def offset_of(expression: Expression, layout: Layout) -> int | None:
    """Where the value of an expression lies in the row, if the expression is just one of the row's columns."""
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
    shared = expression.shared
    return lambda row, ctx: ctx.subqueries[column].value(ticket(row, ctx), ctx, shared)


@compiles(tree.Placeholder)
def _placeholder(expression: tree.Placeholder, layout: Layout) -> Function:
    return lambda row, ctx: row[0]


@compiles(tree.Relabel)
def _relabel(expression: tree.Relabel, layout: Layout) -> Function:
    return compile_expression(expression.arg, layout)
