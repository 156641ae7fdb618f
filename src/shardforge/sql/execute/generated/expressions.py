"""Translates SQL expressions to Python source, for generated functions with the variables `row`, `params` and `ctx`.

The most common forms are inlined. Any other subexpression becomes a call of its `compile_expression` function.

Invariant: values, errors and evaluation order are the same as with `compile_expression`.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.expressions import Function, Layout, compile_expression
from shardforge.sql.execute.expressions.calls import implementation_for
from shardforge.sql.execute.generated.source import Source
from shardforge.sql.execute.rows import row_function
from shardforge.sql.types.registry import coercion

PARTS_MAX: Final = 100
"""The maximum number of inlined subexpressions, and of values in an inlined row."""
DEPTH_MAX: Final = 10
"""The maximum nesting depth. Python's parser rejects deeply nested parentheses."""
OPERANDS_MAX: Final = 6

_SMALL: Final = 2**30 - 1
"""Values up to this size overflow neither integer nor bigint, and Python compares them fastest."""
_ARITHMETIC: Final = re.compile(r"int(?:4|8|[248][248])(pl|mi|mul|div|mod)")
_SIGNS: Final = {"pl": "+", "mi": "-", "mul": "*", "div": "//", "mod": "%"}
_COMPARISONS: Final[dict[object, str]] = {
    operator.eq: "==",
    operator.ne: "!=",
    operator.lt: "<",
    operator.le: "<=",
    operator.gt: ">",
    operator.ge: ">=",
}


class ExpressionWriter:
    """Generates the source of expressions over a `row` with the given layout."""

    def __init__(self, source: Source, layout: Layout) -> None:
        self._source = source
        self._layout = layout
        self._parts = 0
        self._depth = 0

    def row(self, expressions: Sequence[Expression]) -> str:
        """Return the source of a tuple of the expressions' values."""
        if len(expressions) > PARTS_MAX:
            return f"{self._source.name_of(row_function(expressions, self._layout))}(row, ctx)"
        return f"({''.join(f'{self.value(expression)}, ' for expression in expressions)})"

    def value(self, expression: Expression) -> str:
        """Return the source of an expression. It needs no additional parentheses."""
        text = self._leaf(expression)
        if text is None and self._parts < PARTS_MAX and self._depth < DEPTH_MAX:
            self._parts += 1
            self._depth += 1
            text = self._function(expression) or self._logic(expression)
            self._depth -= 1
        return text or f"{self._source.name_of(compile_expression(expression, self._layout))}(row, ctx)"

    def _leaf(self, expression: Expression) -> str | None:
        match expression:
            case tree.Const():
                return self._source.name_of(expression.value)
            case tree.Param():
                return f"params[{expression.index:d}]"
            case tree.ColumnRef() if expression.column in self._layout:
                return f"row[{self._layout[expression.column]:d}]"
        return None

    def _function(self, expression: Expression) -> str | None:
        match expression:
            case tree.Relabel():
                return self.value(expression.arg)
            case tree.FieldSelect(offset=offset):
                return self._strict([expression.arg], lambda record: f"{record}[{offset:d}]")
            case tree.LengthCoercion():
                apply = coercion(expression.type, expression.typmod, expression.explicit)
                if apply is not None:
                    return self._strict([expression.arg], lambda value: self._called(apply, value))
            case tree.Call(strict=True, retset=False, spread=False) as call:
                if call.proc < FIRST_USER_OID and len(call.args) <= OPERANDS_MAX:
                    return self._strict(call.args, lambda *values: self._built_in(call, values))
        return None

    def _logic(self, expression: Expression) -> str | None:
        match expression:
            case tree.NullTest(row=False):
                return f"({self.value(expression.arg)} is {'not ' if expression.negated else ''}None)"
            case tree.BoolOp(op="not"):
                return self._strict(expression.args, lambda value: f"not {value}")
            case tree.BoolOp(args=(left, right)):
                decisive, first, second = expression.op == "or", self._source.variable(), self._source.variable()
                decided = f"({first} := {self.value(left)}) is {decisive}"
                decided += f" or ({second} := {self.value(right)}) is {decisive}"
                return f"({decisive} if {decided} else None if {first} is None else {second})"
            case tree.Coalesce(args=(left, right)):
                first = self._source.variable()
                return f"({first} if ({first} := {self.value(left)}) is not None else {self.value(right)})"
            case tree.Case(subject=None) if len(expression.whens) <= OPERANDS_MAX:
                arms = "".join(f"{self.value(then)} if {self.value(when)} else " for when, then in expression.whens)
                return f"({arms}{'None' if expression.otherwise is None else self.value(expression.otherwise)})"
        return None

    def _strict(self, operands: Sequence[Expression], result: Callable[..., str]) -> str:
        """Return source that is NULL if any operand is NULL, and otherwise `result` applied to the operands' names."""
        names, computed_tests, leaf_tests = [], list[str](), list[str]()
        for operand in operands:
            if isinstance(operand, tree.Const) and operand.value is not None:
                names.append(self.value(operand))
                continue
            names.append(self._source.variable())
            tests = leaf_tests if isinstance(operand, tree.Param | tree.ColumnRef) else computed_tests
            tests.append(f"(({names[-1]} := {self.value(operand)}) is None)")
        # `|` does not short-circuit, so an operand that can raise an error is evaluated even if another one is NULL.
        is_null = " or ".join([" | ".join(computed_tests), *leaf_tests] if computed_tests else leaf_tests)
        return f"(None if {is_null} else {result(*names)})" if is_null else f"({result(*names)})"

    def _built_in(self, call: tree.Call, values: Sequence[str]) -> str:
        found, proc = implementation_for(call), pgdata.proc_by_oid(call.proc)
        if found.needs_context:
            return self._called(found.call, "ctx.eval", *values)
        if found.call in _COMPARISONS:
            return f"{values[0]} {_COMPARISONS[found.call]} {values[1]}"
        general = self._called(found.call, *values)
        arithmetic = None if proc is None else _ARITHMETIC.fullmatch(proc.prosrc)
        if arithmetic is None:
            return general
        direct = f"{values[0]} {_SIGNS[arithmetic[1]]} {values[1]}"
        if arithmetic[1] in ("div", "mod"):  # Python rounds negative quotients differently
            return f"{direct} if {values[0]} >= 0 and {values[1]} > 0 else {general}"
        result = self._source.variable()
        return f"{result} if ({result} := {direct}) <= {_SMALL} and {result} >= -{_SMALL} else {general}"

    def _called(self, function: Callable[..., Any], *values: str) -> str:
        return f"{self._source.name_of(function)}({', '.join(values)})"


def function_of_parameters(expression: Expression) -> Function:
    """Compile an expression without columns into a function of (params, ctx). `ctx` must have the same parameters."""
    source = Source("def run(params, ctx):")
    source.add("row = ()", f"return {ExpressionWriter(source, {}).value(expression)}")
    return source.function()
