"""Compiles three-valued logic, NULL and Boolean tests, and conditional expressions."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from shardforge.errors import QueryError, Reaction
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.expressions import common_forms, keyed
from shardforge.sql.execute.expressions.core import (
    Function,
    Layout,
    compile_expression,
    compile_optional,
    compiles,
)
from shardforge.sql.plan.logical import Implied
from shardforge.sql.types.collation.values import comparable

_SUBJECT: Final = ColumnId(-3)


def compile_condition(condition: Expression, layout: Layout) -> Function:
    """Compile a condition for which false and NULL are equivalent. Unlike AND, it stops at the first NULL."""
    tests = [compile_expression(part, layout) for part in walk.conjuncts(condition)]
    if len(tests) == 1:
        return tests[0]
    return common_forms.all_true(tests)


@compiles(tree.BoolOp)
def _bool_op(expression: tree.BoolOp, layout: Layout) -> Function:
    find = keyed.first_true(expression.args, layout) if expression.op == "or" else None
    if find is not None:
        return lambda row, ctx: None if (index := find(row, ctx)) == keyed.UNKNOWN else index >= 0
    args = [compile_expression(arg, layout) for arg in expression.args]
    if expression.op == "not":
        return common_forms.negation(args[0])
    if len(args) == 2:
        return (common_forms.both if expression.op == "and" else common_forms.either)(*args)
    return (_and if expression.op == "and" else _or)(tuple(args))


def _and(args: tuple[Function, ...]) -> Function:
    def every(row: Any, ctx: Any) -> Any:
        result: bool | None = True
        for arg in args:
            value = arg(row, ctx)
            if value is None:
                result = None
            elif not value:
                return False
        return result

    return every


def _or(args: tuple[Function, ...]) -> Function:
    def some(row: Any, ctx: Any) -> Any:
        result: bool | None = False
        for arg in args:
            value = arg(row, ctx)
            if value:
                return True
            if value is None:
                result = None
        return result

    return some


@compiles(Implied)
def _implied(expression: Implied, layout: Layout) -> Function:
    if not expression.is_tested:
        return common_forms.constant(True)
    test = compile_condition(expression.condition, layout)

    def may_pass(row: Any, ctx: Any) -> Any:
        try:
            return test(row, ctx)
        except QueryError as error:
            if error.reaction is not Reaction.FIX_STATEMENT:
                raise
            return True  # the original condition raises the error, if the row reaches it

    return may_pass


# ---------------------------------------------------------------- tests


@compiles(tree.NullTest)
def _null_test(expression: tree.NullTest, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    negated = expression.negated
    if expression.row:

        def row_test(row: Any, ctx: Any) -> bool:
            value = arg(row, ctx)
            if value is None:
                return not negated
            return all((item is not None) is negated for item in value)

        return row_test
    if negated:
        return lambda row, ctx: arg(row, ctx) is not None
    return lambda row, ctx: arg(row, ctx) is None


@compiles(tree.BooleanTest)
def _boolean_test(expression: tree.BooleanTest, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    wanted = {"true": True, "false": False, "unknown": None}[expression.test]
    if expression.negated:
        return lambda row, ctx: arg(row, ctx) is not wanted
    return lambda row, ctx: arg(row, ctx) is wanted


# ---------------------------------------------------------------- conditional


@compiles(tree.Case)
def _case(expression: tree.Case, layout: Layout) -> Function:
    if expression.subject is not None:
        return _simple_case(expression, expression.subject, layout)
    find = keyed.first_true([when for when, _ in expression.whens], layout)
    if find is not None:
        return _keyed_case(expression, find, layout)
    whens = [(compile_expression(when, layout), compile_expression(then, layout)) for when, then in expression.whens]
    otherwise = compile_optional(expression.otherwise, layout)

    def case(row: Any, ctx: Any) -> Any:
        for when, then in whens:
            if when(row, ctx):
                return then(row, ctx)
        return None if otherwise is None else otherwise(row, ctx)

    return case


def _keyed_case(expression: tree.Case, find: Function, layout: Layout) -> Function:
    """Compile a CASE whose arm is found by one lookup. `find` returns the arm's index, or a negative number."""
    results = [compile_expression(then, layout) for _, then in expression.whens]
    otherwise = compile_optional(expression.otherwise, layout) or common_forms.constant(None)
    return lambda row, ctx: (results[index] if (index := find(row, ctx)) >= 0 else otherwise)(row, ctx)


def _simple_case(expression: tree.Case, subject: Expression, layout: Layout) -> Function:
    """Evaluate the subject first, and append its value to the row, where the conditions read it."""

    def over_value(when: Expression) -> Any:
        first = next((node for node in walk.nodes(when) if node == subject), None)
        if first is None:  # a comparison with NULL was folded to a constant
            return when
        return walk.replaced(when, {id(first): tree.ColumnRef(_SUBJECT, subject.type, subject.typmod)})

    value = compile_expression(subject, layout)
    whens = tuple((over_value(when), then) for when, then in expression.whens)
    case = _case(replace(expression, whens=whens, subject=None), {**layout, _SUBJECT: -1})
    return lambda row, ctx: case((*row, value(row, ctx)), ctx)


@compiles(tree.Coalesce)
def _coalesce(expression: tree.Coalesce, layout: Layout) -> Function:
    args = [compile_expression(arg, layout) for arg in expression.args]

    def coalesce(row: Any, ctx: Any) -> Any:
        for arg in args:
            value = arg(row, ctx)
            if value is not None:
                return value
        return None

    return coalesce


@compiles(tree.MinMax)
def _min_max(expression: tree.MinMax, layout: Layout) -> Function:
    args = [compile_expression(arg, layout) for arg in expression.args]
    pick = max if expression.greatest else min
    key = comparable(expression.order, expression.type)

    def min_max(row: Any, ctx: Any) -> Any:
        values = [value for arg in args if (value := arg(row, ctx)) is not None]
        return pick(values, key=key) if values else None

    return min_max
