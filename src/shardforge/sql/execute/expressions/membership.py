"""Compiles IN lists, and ANY and ALL comparisons with an array.

Equality uses a hash set, which the array caches, so that a scan needs one lookup per row. Other comparisons test the
elements one by one.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from shardforge import limits
from shardforge.scheduler.yielding import each, parts
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.calls import implementation_of, is_strict
from shardforge.sql.execute.expressions.core import Function, Layout, cached_per_run, compile_expression, compiles
from shardforge.sql.execute.expressions.dependence import Dependence, dependence
from shardforge.sql.functions.registry import Implementation
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_array, sort_key, type_by_oid
from shardforge.sql.types.values import Array, keys_of

Key = Callable[[Any], Any] | None
FEW = limits.declare(__name__, "FEW", 8, small=1)
"""Up to this many elements, comparing them one by one is faster than building a set."""


@compiles(tree.ScalarArrayOp)
def _scalar_array_op(expression: tree.ScalarArrayOp, layout: Layout) -> Function:
    array = expression.array
    element_type = element_type_of(array.type)
    found = implementation_of(expression.proc, (expression.left.type, element_type), 16)
    left = compile_expression(expression.left, layout)
    by_set = _is_membership(expression, found, element_type)
    key = None if not by_set or found.call in (operator.eq, operator.ne) else sort_key(element_type)
    # Anonymous records are always compared one by one, because only that detects mismatched field types.
    depends = Dependence.ROW if element_type == oids.RECORD else dependence(array)
    if isinstance(array, tree.ArrayExpr) and not array.nested and array.elements:
        elements = array.elements
        if all(isinstance(element, tree.Const) for element in elements):
            constants = [element.value for element in elements if isinstance(element, tree.Const)]
            if by_set:
                return _member(left, constants, key, use_or=expression.use_or)
            return _any_of(found, left, lambda row, ctx: constants, expression)
        if depends is Dependence.ROW:
            functions = [compile_expression(element, layout) for element in elements]
            return _any_of(found, left, lambda row, ctx: [f(row, ctx) for f in functions], expression)
        items = _row_independent_items(elements)
        if not by_set:
            return _any_of(found, left, cached_per_run(items, depends), expression)
        test = cached_per_run(lambda row, ctx: _member(left, items(row, ctx), key, use_or=expression.use_or), depends)
        return lambda row, ctx: test(row, ctx)(row, ctx)
    array_of_row = compile_expression(array, layout)
    if by_set:
        return _array_member(found, left, array_of_row, key, expression, few=FEW if depends is Dependence.ROW else 0)
    return _any_of(found, left, lambda row, ctx: _elements(array_of_row(row, ctx)), expression)


@compiles(tree.ArrayTest)
def _array_test(expression: tree.ArrayTest, layout: Layout) -> Function:
    left, array_of_row = compile_expression(expression.left, layout), compile_expression(expression.array, layout)
    test, use_or = compile_expression(expression.test, {}), expression.use_or

    def array_test(row: Any, ctx: Any) -> Any:
        value, array = left(row, ctx), array_of_row(row, ctx)
        if array is None:
            return None
        result: bool | None = not use_or
        for item in each(array.elements):
            outcome = test(((value, item),), ctx)
            if outcome is None:
                result = None
            elif outcome == use_or:
                return use_or
        return result

    return array_test


def _row_independent_items(elements: tuple[tree.Expression, ...]) -> Function:
    """Compile a list whose values do not depend on the row."""
    functions = [compile_expression(element, {}) for element in elements]
    return lambda row, ctx: [function(row, ctx) for some in parts(functions) for function in some]


def _elements(value: Any) -> Any:
    return value.elements if isinstance(value, Array) else value


def element_type_of(array_type: int) -> int:
    """The element type of an array type."""
    return type_by_oid(array_type).element if is_array(array_type) else array_type


def _is_membership(expression: tree.ScalarArrayOp, found: Implementation, element_type: int) -> bool:
    """Whether the expression is a membership test: = ANY or <> ALL, with a hashable equality operator."""
    if found.call is (operator.eq if expression.use_or else operator.ne):
        return True
    return expression.left.type == element_type and expression.proc in _hashed(use_or=expression.use_or)


@cache
def _hashed(*, use_or: bool) -> frozenset[int]:
    """Return the functions of all hashable = operators, or for ALL those of their <> negators."""
    equalities = [operator for operator in pgdata.operators() if operator.oprcanhash and operator.oprname == "="]
    if use_or:
        return frozenset(equality.oprcode for equality in equalities)
    opposites = [pgdata.operator_by_oid(equality.oprnegate) for equality in equalities]
    return frozenset(opposite.oprcode for opposite in opposites if opposite is not None)


def _member(left: Function, constants: list[Any], key: Key, *, use_or: bool) -> Function:
    """Compile IN or NOT IN over constants. The result is NULL if there is no match and the list has a NULL."""
    members = keys_of(constants, key)
    otherwise = None if None in members else not use_or

    def member(row: Any, ctx: Any) -> Any:
        value = left(row, ctx)
        if value is None:
            return None
        return use_or if value in members else otherwise

    def keyed_member(row: Any, ctx: Any) -> Any:
        value = left(row, ctx)
        if value is None:
            return None
        return use_or if key is not None and key(value) in members else otherwise

    return member if key is None else keyed_member


def _array_member(
    found: Implementation, left: Function, array_of_row: Function, key: Key, expression: tree.ScalarArrayOp, *, few: int
) -> Function:
    """Like `_member`, for an array that can differ per row. Up to `few` elements are compared one by one."""
    use_or, compare = expression.use_or, _comparison(found, expression)

    def member(row: Any, ctx: Any) -> Any:
        value = left(row, ctx)
        array = array_of_row(row, ctx)
        if value is None or not isinstance(array, Array) or len(array.elements) <= few:
            return compare(ctx, value, _elements(array))
        members = array.members(key)
        if (value if key is None else key(value)) in members:
            return use_or
        return None if None in members else not use_or

    return member


def _any_of(found: Implementation, left: Function, items: Function, expression: tree.ScalarArrayOp) -> Function:
    """Return a function that tests the left side against any item (`use_or`) or all items."""
    compare = _comparison(found, expression)
    return lambda row, ctx: compare(ctx, left(row, ctx), items(row, ctx))


def _comparison(found: Implementation, expression: tree.ScalarArrayOp) -> Callable[[Any, Any, Any], Any]:
    """Return a function of (ctx, value, elements) that tests any element (`use_or`) or all elements."""
    use_or = expression.use_or
    strict = is_strict(expression.proc)
    plain, contextual = found.call, found.needs_context

    def compare(ctx: Any, value: Any, elements: Any) -> Any:
        if elements is None:
            return None
        if not elements:
            return not use_or
        if value is None and strict:
            return None
        call = partial(plain, ctx.eval) if contextual else plain
        result: bool | None = not use_or
        for part in parts(elements):
            for item in part:
                outcome = None if item is None and strict else call(value, item)
                if outcome is None:
                    result = None
                elif bool(outcome) is use_or:
                    return use_or
        return result

    return compare
