"""Translates the expressions of a bound query to DuckDB's SQL, or raises UnfitError if the result could differ.

The scale of each numeric is tracked, because PostgreSQL displays it: 1.50 is not shown as 1.5. A quotient's scale
depends on the values of its operands, so DuckDB cannot compute it. If a quotient is an output, DuckDB returns the
dividend and the divisor, and `answers` divides them as PostgreSQL does. If an average is compared, PostgreSQL's
rounding is reproduced with 128-bit integers (`averages`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.columnar import functions
from shardforge.sql.columnar.averages import average
from shardforge.sql.columnar.constant_arguments import MATCHES, translated
from shardforge.sql.columnar.layout import numeric_in_copy, scale_of
from shardforge.sql.columnar.values import TEXTS, Ratio, UnfitError, Value, literal, quoted
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.types import oids
from shardforge.sql.types.collation.icu import has_dotless_i
from shardforge.sql.types.datetime.timezone import session_zone
from shardforge.sql.types.registry import type_by_oid

LIST_MAX: Final = 10_000
"""The maximum number of values in a list that is written into DuckDB's SQL."""


class Scope(dict[ColumnId, Value]):
    """The columns that expressions may use. Looking up any other raises UnfitError."""

    def __init__(self) -> None:
        super().__init__()
        self.unfit: dict[ColumnId, UnfitError] = {}
        """The columns that DuckDB cannot compute, with the reason. They reject a query only if it uses them."""

    def __missing__(self, column: ColumnId) -> Value:
        raise self.unfit.get(column) or UnfitError("a column of another query")


class Scalars:
    """Translates expressions. `columns` holds the translations of the columns in scope."""

    def __init__(self, run: Run, subquery: Callable[[tree.Subquery], Value], *, wide: bool = False) -> None:
        """If `wide`, all numeric arithmetic uses 38 digits."""
        self._wide = wide
        self.columns = Scope()
        self.computes = False
        """Whether the SQL calls a function that may raise an error in DuckDB."""
        self._run = run
        self._constants: dict[int, tree.Const | None] = {}
        """The value of each constant expression, or None for a non-constant one, by id()."""
        self._subquery = subquery

    def shown(self, expression: Expression) -> Value:
        """Translate an expression that is an output of the query or of a subquery."""
        return self._value(expression)

    def compared(self, expression: Expression) -> Value:
        """Translate an expression that is compared, or used in a further computation."""
        value = self._value(expression)
        return value if value.ratio is None else average(value.ratio)

    def condition(self, expression: Expression | None) -> str:
        """Translate a condition."""
        return "true" if expression is None else self.compared(expression).sql

    def _value(self, expression: Expression) -> Value:
        yield_point()
        known = self.constant(expression)
        if known is not None:
            return literal(known.value, known.type)
        match expression:
            case tree.ColumnRef(column=column):
                return self.columns[column]
            case tree.Relabel(arg=arg, type=type_oid):
                if type_oid not in TEXTS or arg.type not in TEXTS:
                    raise UnfitError("a cast without a function")
                return self._value(arg)
            case tree.BoolOp(op="not", args=(arg,)):
                return Value(f"(NOT {self.compared(arg).sql})")
            case tree.BoolOp(op=op, args=args):
                return Value("(" + f" {op.upper()} ".join(self.compared(arg).sql for arg in args) + ")")
            case tree.NullTest(arg=arg, negated=negated, row=False):
                value = self._value(arg)
                if value.ratio is not None and value.ratio.kind != "average":
                    raise UnfitError("a quotient that is compared")  # its divisor may be NULL, or 0
                tested = value.sql if value.ratio is None else value.ratio.dividend.sql
                return Value(f"({tested} IS {'NOT ' if negated else ''}NULL)")
            case tree.Case(whens=whens, otherwise=otherwise, type=type_oid):
                return self._case(whens, otherwise, type_oid)
            case tree.Coalesce(args=args, type=type_oid):
                return self._case([(tree.NullTest(arg, negated=True), arg) for arg in args], None, type_oid)
            case tree.ScalarArrayOp(proc=proc, use_or=True) if proc in functions.equalities():
                return self._in_list(expression.left, expression.array, "IN")
            case tree.ScalarArrayOp(proc=proc, use_or=False) if proc in functions.inequalities():
                return self._in_list(expression.left, expression.array, "NOT IN")
            case tree.MinMax(greatest=greatest, args=args, type=type_oid, order=""):
                return self._extreme("greatest" if greatest else "least", args, type_oid)
            case tree.NullIf(proc=proc, left=left, right=right) if proc in functions.equalities():
                value = self.compared(left)
                test = f"{value.sql} = {self.compared(right).sql}"
                return value._replace(sql=f"CASE WHEN {test} THEN NULL ELSE {value.sql} END")
            case tree.DistinctTest(proc=proc, left=left, right=right, negated=negated) if (
                proc in functions.equalities()
            ):
                words = f"IS {'NOT ' if negated else ''}DISTINCT FROM"
                return Value(f"({self.compared(left).sql} {words} {self.compared(right).sql})")
            case tree.BooleanTest(arg=arg, test=test, negated=negated):
                word = "NULL" if test == "unknown" else test.upper()
                return Value(f"({self.compared(arg).sql} IS {'NOT ' if negated else ''}{word})")
            case tree.LengthCoercion() | tree.IoCast():
                return self._cast(expression)
            case tree.CollationKey(arg=arg, order=order) if arg.type in (*TEXTS, oids.BPCHAR):
                return Value(f"sort_key({self.compared(arg).sql}, {quoted(order)})")
            case tree.CollatedCall(name="lower" | "upper" as name, args=(arg,), order=str(order)) if not has_dotless_i(
                order
            ):
                self.computes = True
                return Value(f"{name}(plain({self.compared(arg).sql}))")
            case tree.Subquery():
                return self._subquery(expression)
            case tree.Call():
                return self._call(expression)
        raise UnfitError(type(expression).__name__)

    def _cast(self, cast: tree.LengthCoercion | tree.IoCast) -> Value:
        """Translate a cast to numeric(p, s), or a cast to text from a type with only one output format."""
        value, type_oid = self.compared(cast.arg), cast.arg.type
        self.computes = True
        if isinstance(cast, tree.LengthCoercion) and type_oid == oids.NUMERIC:
            kind = numeric_in_copy(cast.typmod)
            if kind is not None:
                return Value(f"({value.sql})::{kind}", scale_of(cast.typmod))
        if isinstance(cast, tree.IoCast) and cast.type in TEXTS and not value.compared:
            if type_oid in functions.INTEGERS:
                return Value(f"({value.sql})::VARCHAR")
            if type_oid == oids.NUMERIC and value.scale_sql is None:
                return Value(f"({value.sql})::DECIMAL(38,{value.scale})::VARCHAR")
        raise UnfitError(f"a cast to {type_by_oid(cast.type).display}")

    def _extreme(self, function: str, args: Sequence[Expression], type_oid: int) -> Value:
        """Translate GREATEST or LEAST. Among equal numbers, the first determines the scale."""
        values = with_common_scale([self.compared(arg) for arg in args])
        sql = f"{function}({', '.join(value.sql for value in values)})"
        compared = any(value.compared for value in values)
        scales = [value.scale or 0 for value in values]
        if type_oid != oids.NUMERIC or (len(set(scales)) == 1 and not any(value.scale_sql for value in values)):
            return Value(sql, values[0].scale, compared=compared)
        tests = " ".join(f"WHEN {sql} = {value.sql} THEN {value.shown_scale}" for value in values)
        return Value(sql, max(scales), f"CASE {tests} END", compared)

    def _in_list(self, left: Expression, array: Expression, word: str) -> Value:
        match array:
            case tree.Relabel(arg=inner) | tree.ArrayCast(arg=inner, element=tree.Relabel(arg=tree.Placeholder())):
                array = inner  # varchar as text
        known = self.constant(array)
        if known is not None and known.value is not None and element_of(known.type):
            if len(known.value.elements) > LIST_MAX:
                raise UnfitError("a list with too many values")
            items = [literal(one, element_of(known.type)) for chunk in parts(known.value.elements) for one in chunk]
        elif isinstance(array, tree.ArrayExpr) and not array.nested:
            if len(array.elements) > LIST_MAX:
                raise UnfitError("a list with too many values")
            items = [self.compared(element) for element in array.elements]
        else:
            raise UnfitError("an array")
        if not items:
            raise UnfitError("an empty array")
        return Value(f"({self.compared(left).sql} {word} ({', '.join(item.sql for item in items)}))")

    def _case(
        self, whens: Sequence[tuple[Expression, Expression]], otherwise: Expression | None, type_oid: int
    ) -> Value:
        tests = [self.condition(test) for test, _ in whens]
        outcomes = [result for _, result in whens] + ([] if otherwise is None else [otherwise])
        results = with_common_scale([self.compared(result) for result in outcomes])
        pairs = list(zip(tests, results, strict=False))
        last = None if otherwise is None else results[-1]

        def written(part: Callable[[Value], str]) -> str:
            tests = " ".join(f"WHEN {test} THEN {part(result)}" for test, result in pairs)
            return f"CASE {tests}{'' if last is None else f' ELSE {part(last)}'} END"

        compared = any(result.compared for result in results)
        sql = written(lambda result: result.sql)
        if type_oid != oids.NUMERIC:
            return Value(sql, compared=compared)
        scales = [result.scale or 0 for result in results]
        scale_sql = None
        if len(set(scales)) > 1 or any(result.scale_sql for result in results):
            scale_sql = written(lambda result: result.shown_scale)
        return Value(sql, max(scales), scale_sql, compared)

    # ---- functions -------------------------------------------------------------------------------

    def _call(self, call: tree.Call) -> Value:
        if call.retset or call.volatile == "v":
            raise UnfitError(f"function {call.name}")
        self.computes = True
        proc, args = call.proc, call.args
        name = functions.numeric_functions().get(proc)
        if name == functions.DIVIDE:
            return self._quotient(args[0], args[1])
        if name is not None:
            return _numeric_arithmetic(name, self._numeric(args[0]), self._numeric(args[1]))
        template = functions.templates().get(proc)
        if template is not None:
            return Value(template.format(*(self.compared(arg).sql for arg in args)))
        if proc in functions.integer_casts():
            digits = functions.integer_casts()[proc]
            return Value(f"{self.compared(args[0]).sql}::DECIMAL({digits},0)", 0)
        name = ""
        match call.args:
            case (tree.Call(proc=cast, args=(moment,)), wanted) if (
                functions.names().get(proc) == "timestamptz_to_char" and functions.names()[cast] == "date_timestamptz"
            ):  # the conversions to and from the session's time zone cancel out
                name, args = "date_to_char", (moment, wanted)
        padded = proc in functions.likes() or functions.names().get(proc) in MATCHES
        constants = [self.constant(arg) for arg in args]
        value = translated(
            proc,
            [None if found is None else found.value for found in constants],
            lambda place: self._padded(args[place]) if padded else self.compared(args[place]),
            session_zone(self._run.eval.settings.timezone),
            name,
        )
        if value is None:
            raise UnfitError(f"function {call.name}")
        return value

    def _numeric(self, expression: Expression) -> Value:
        """Translate a numeric operand, widening it to 38 digits if `wide` is set.

        Otherwise DuckDB computes with 18 digits whenever both operands fit, even if the result needs more.
        """
        value = self.compared(expression)
        return value._replace(sql=f"({value.sql})::DECIMAL(38,{value.scale})") if self._wide else value

    def _padded(self, expression: Expression) -> Value:
        """Translate a text, restoring the blank padding of char(n), which the copy omits."""
        value = self.compared(expression)
        if expression.type != oids.BPCHAR:
            return value
        if expression.typmod < 0:
            raise UnfitError("a char(n) whose length is not known")
        return Value(f"rpad({value.sql}, {expression.typmod - 4}, ' ')")

    def constant(self, expression: Expression) -> tree.Const | None:
        """The expression's value, if it is the same for all rows."""
        match expression:
            case tree.Const():
                return expression
            case tree.Param(index=index, type=type_oid):
                return tree.Const(self._run.params[index], type_oid)
            case tree.Call(retset=False, volatile="i" | "s", args=args):
                parts = args
            case tree.Relabel(arg=arg) | tree.IoCast(arg=arg) | tree.LengthCoercion(arg=arg):
                parts = (arg,)
            case _:
                return None
        if id(expression) not in self._constants:
            is_constant = all(self.constant(part) is not None for part in parts)
            try:
                value = compile_expression(expression, {})((), self._run) if is_constant else None
            except QueryError:
                raise UnfitError("a constant that cannot be computed") from None  # no row may reach it
            self._constants[id(expression)] = tree.Const(value, expression.type) if is_constant else None
        return self._constants[id(expression)]

    def _quotient(self, dividend: Expression, divisor: Expression) -> Value:
        parts = self._value(dividend), self._value(divisor)
        if any(part.ratio is not None or part.compared for part in parts):
            raise UnfitError("a quotient of a quotient")
        return Value("", ratio=Ratio(*parts))


def with_common_scale(values: Sequence[Value]) -> list[Value]:
    """Cast alternative values to a common scale. DuckDB would round them to the scale of the widest one."""
    scales = {value.scale for value in values if value.scale is not None}
    if len(scales) < 2:
        return list(values)
    return [value._replace(sql=f"({value.sql})::DECIMAL(38,{max(scales)})") for value in values]


def _numeric_arithmetic(name: str, left: Value, right: Value) -> Value:
    """Translate a sum, difference or product of numerics."""
    assert left.scale is not None, "a numeric has a scale"
    assert right.scale is not None, "a numeric has a scale"
    compared = left.compared or right.compared
    varies = left.scale_sql is not None or right.scale_sql is not None
    if name == functions.MULTIPLY:
        scale_sql = f"({left.shown_scale} + {right.shown_scale})" if varies else None
        return Value(f"({left.sql} * {right.sql})", left.scale + right.scale, scale_sql, compared)
    scale_sql = f"greatest({left.shown_scale}, {right.shown_scale})" if varies else None
    sign = "+" if name == functions.ADD else "-"
    return Value(f"({left.sql} {sign} {right.sql})", max(left.scale, right.scale), scale_sql, compared)
