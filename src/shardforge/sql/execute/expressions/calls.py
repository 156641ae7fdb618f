"""Compiles function and operator calls, and the comparison forms IS DISTINCT FROM, NULLIF and row comparisons."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, lru_cache, partial
from typing import Any

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.effects import IRREVERSIBLE, of_node
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.rows import output_fields
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.expressions import common_forms
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles, offset_of
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import Implementation, implementation
from shardforge.sql.functions.routines import CallSite, stored_routine, stored_set
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.values import Record

type Comparer = Callable[[EvalContext, Any, Any], Any]
_STRICT_WITH_CONTEXT: dict[int, Callable[..., Function]] = {
    1: common_forms.strict1_with_context,
    2: common_forms.strict2_with_context,
}


@cache
def implementation_of(
    proc: int, arg_types: tuple[int, ...] | None = None, result_type: int | None = None
) -> Implementation:
    """Return the Python implementation of a pg_proc oid for these actual types. Raises 0A000 if there is none."""
    if proc >= FIRST_USER_OID:
        assert arg_types is not None, "a call has its types"
        assert result_type is not None, "a call has its types"
        return stored_routine(CallSite(proc, arg_types, result_type))
    row = pgdata.proc_by_oid(proc)
    assert row is not None, "the binder took the function from pg_proc"
    found = implementation(row, arg_types, result_type)
    if found is None:
        types = ", ".join(format_type(oid) for oid in row.proargtypes)
        raise unsupported(f"function {row.proname}({types})")
    if row.prorettype == oids.RECORD and not row.proretset and (fields := output_fields(row, ())):
        names, field_types = tuple([field[0] for field in fields]), tuple([field[1] for field in fields])
        return Implementation(partial(_call_for_record, found.call, field_types, names), found.needs_context)
    return found


def _call_for_record(call: Callable[..., Any], types: tuple[int, ...], names: tuple[str, ...], *values: Any) -> Any:
    """Call a function with OUT parameters. Its result needs the fields' types when it is used as a single value."""
    result = call(*values)
    return Record(result, types, names) if type(result) is tuple else result


def _call_site(call: tree.Call) -> CallSite:
    types = tuple(map(_actual_type, call.args))
    return CallSite(call.proc, types, call.type, call.collation, call.columns, call.domain, call.column_domains)


def _actual_type(argument: tree.Expression) -> int:
    """Return the type that the function receives for an argument.

    As in PostgreSQL, a `record` parameter takes its argument's row type, including the fields' type modifiers.
    """
    return argument.arg.type if isinstance(argument, tree.Relabel) and argument.type == oids.RECORD else argument.type


def implementation_for(call: tree.Call, *, on_demand: bool = False) -> Implementation:
    """Return the Python implementation of a call. With `on_demand`, a result set is computed lazily if possible."""
    if call.proc >= FIRST_USER_OID:
        return (stored_set if on_demand else stored_routine)(_call_site(call))
    return implementation_of(call.variant or call.proc, tuple(arg.type for arg in call.args), call.type)


def comparer_of(proc: int, left: int, right: int) -> Comparer:
    """Return a comparison as a function of the context and two non-NULL values."""
    found = implementation_of(proc, (left, right), oids.BOOL)
    if found.needs_context:
        return found.call
    call = found.call
    return lambda _context, first, second: call(first, second)


def is_strict(proc: int) -> bool:
    """Whether the function returns NULL whenever any argument is NULL."""
    row = pgdata.proc_by_oid(proc)
    return row is None or row.proisstrict


@compiles(tree.Call)
def _call(expression: tree.Call, layout: Layout) -> Function:
    if expression.retset:
        raise QueryError("set-valued function called in context that cannot accept a set", "0A000")
    args = expression.args
    if expression.spread:
        return _spread_call(expression, layout)
    found = implementation_for(expression)
    call = found.call
    compiled = [compile_expression(arg, layout) for arg in args]
    if expression.proc >= FIRST_USER_OID and not expression.strict:
        site = _call_site(expression)

        def call_lazily(row: Any, ctx: Any) -> Any:
            context: EvalContext = ctx.eval
            return context.session.routines.call_lazily(site, lambda index: compiled[index](row, ctx))

        return call_lazily
    if expression.volatile == "v" and expression.proc < FIRST_USER_OID and of_node(expression) & IRREVERSIBLE:
        return _with_context(partial(_call_irreversible, found), compiled, strict=expression.strict)
    if found.needs_context:
        # User routines skip the mypyc-compiled forms: they can recurse, and each such call would use C stack space.
        if expression.strict and len(args) in _STRICT_WITH_CONTEXT and expression.proc < FIRST_USER_OID:
            return _STRICT_WITH_CONTEXT[len(args)](call, *compiled)
        return _with_context(call, compiled, strict=expression.strict)
    if not expression.strict:
        return lambda row, ctx: call(*[arg(row, ctx) for arg in compiled])
    if len(args) == 1:
        return common_forms.strict1(call, compiled[0])
    if len(args) == 2:
        return _strict2(call, args[0], args[1], compiled[0], compiled[1], layout)
    if not args:
        return lambda row, ctx: call()
    return _strict(call, compiled)


def _call_irreversible(function: Implementation, context: EvalContext, *values: Any) -> Any:
    context.session.note_irreversible()
    return function.call(context, *values) if function.needs_context else function.call(*values)


def _spread_call(expression: tree.Call, layout: Layout) -> Function:
    """Compile a call of a VARIADIC "any" function whose last arguments are the elements of an array."""
    types = tuple(arg.type for arg in expression.args)
    compiled = [compile_expression(arg, layout) for arg in expression.args]
    # format() treats a NULL array as empty. The other functions return NULL for it.
    is_format = expression.name == "format"

    @lru_cache(maxsize=16)
    def of(count: int) -> Implementation:
        return implementation_of(expression.proc, (*types[:-1], *[element_of(types[-1])] * count), expression.type)

    def spread(row: Any, ctx: Any) -> Any:
        *values, array = [arg(row, ctx) for arg in compiled]
        if array is None and not is_format:
            return None
        elements = () if array is None else array.elements
        found = of(len(elements))
        return found.call(ctx.eval, *values, *elements) if found.needs_context else found.call(*values, *elements)

    return spread


def _with_context(call: Callable[..., Any], args: list[Function], *, strict: bool) -> Function:
    if not args:
        return lambda row, ctx: call(ctx.eval)

    def contextual(row: Any, ctx: Any) -> Any:
        values = [arg(row, ctx) for arg in args]
        if strict and None in values:
            return None
        return call(ctx.eval, *values)

    return contextual


def _strict(call: Callable[..., Any], args: list[Function]) -> Function:
    def strict(row: Any, ctx: Any) -> Any:
        values = [arg(row, ctx) for arg in args]
        for value in values:
            if value is None:
                return None
        return call(*values)

    return strict


def _strict2(
    call: Callable[..., Any],
    left_expression: Expression,
    right_expression: Expression,
    left: Function,
    right: Function,
    layout: Layout,
) -> Function:
    """Compile a strict function of two arguments, with specializations for the most common argument forms."""
    offset = offset_of(left_expression, layout)
    if offset is not None:
        other = offset_of(right_expression, layout)
        if other is not None:
            return common_forms.of_columns(call, offset, other)
        if isinstance(right_expression, tree.Const) and right_expression.value is not None:
            return common_forms.of_column_and_constant(call, offset, right_expression.value)
        if isinstance(right_expression, tree.Param):
            return common_forms.of_column_and_parameter(call, offset, right_expression.index)
    return common_forms.strict2(call, left, right)


# ---------------------------------------------------------------- forms built on comparisons


@compiles(tree.DistinctTest)
def _distinct_test(expression: tree.DistinctTest, layout: Layout) -> Function:
    equal = comparer_of(expression.proc, expression.left.type, expression.right.type)
    left = compile_expression(expression.left, layout)
    right = compile_expression(expression.right, layout)
    negated = expression.negated

    def distinct(row: Any, ctx: Any) -> bool:
        first = left(row, ctx)
        second = right(row, ctx)
        if first is None or second is None:
            return ((first is None) != (second is None)) is not negated
        return bool(equal(ctx.eval, first, second)) is negated

    return distinct


@compiles(tree.NullIf)
def _null_if(expression: tree.NullIf, layout: Layout) -> Function:
    equal = comparer_of(expression.proc, expression.left.type, expression.right.type)
    left = compile_expression(expression.left, layout)
    right = compile_expression(expression.right, layout)

    def null_if(row: Any, ctx: Any) -> Any:
        first = left(row, ctx)
        second = right(row, ctx)
        if first is not None and second is not None and equal(ctx.eval, first, second):
            return None
        return first

    return null_if


def _tid_less(_context: Any, first: Any, second: Any) -> bool:
    """Compare ctids that break ties in a row comparison. SQL's `<` on ctids is refused, as it implies block order."""
    return bool(first < second)


@compiles(tree.RowCompare)
def _row_compare(expression: tree.RowCompare, layout: Layout) -> Function:
    pairs = []
    for left, right, (less, equal) in zip(expression.left, expression.right, expression.procs, strict=True):
        pairs.append(
            (
                compile_expression(left, layout),
                compile_expression(right, layout),
                _tid_less if left.type == oids.TID else comparer_of(less, left.type, right.type),
                comparer_of(equal, left.type, right.type),
            )
        )
    wants_less = expression.op in ("<", "<=")
    on_equal = expression.op in ("<=", ">=")

    def compare(row: Any, ctx: Any) -> Any:
        for left, right, less, equal in pairs:
            first = left(row, ctx)
            second = right(row, ctx)
            if first is None or second is None:
                return None
            if not equal(ctx.eval, first, second):
                return bool(less(ctx.eval, first, second)) is wants_less
        return on_equal

    return compare
