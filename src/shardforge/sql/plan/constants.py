"""Reproduces the errors that PostgreSQL raises during constant folding: `WHERE 1/0 = 1` fails even on an empty table.

PostgreSQL evaluates constant expressions before a statement runs. It short-circuits CASE, COALESCE, AND and OR as soon
as a constant decides them, so an error in a later argument is not raised. An error that follows a condition on columns
is raised. This module reports only errors that PostgreSQL certainly raises. If it is unknown whether PostgreSQL folds
an expression (a long text, for example), the arguments after it are not examined.

PostgreSQL also treats a parameter as a constant, because it replans for each value. Here the plan is reused, so
`GivenConstants` evaluates the expressions that depend only on parameters before each execution.

Source: PostgreSQL 15, eval_const_expressions_mutator in src/backend/optimizer/util/clauses.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from functools import cache
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.functions.registry import implementation
from shardforge.sql.types import oids
from shardforge.sql.types.registry import coercion

_VARIES: Final = object()
"""Marks a value that is not constant: it depends on a column, or must be computed during execution."""
_MAYBE_FOLDED: Final = object()
"""Marks a value that PostgreSQL may or may not fold to a constant."""

_SMALL: Final = frozenset(
    (
        oids.BOOL,
        oids.INT2,
        oids.INT4,
        oids.INT8,
        oids.FLOAT4,
        oids.FLOAT8,
        oids.NUMERIC,
        oids.DATE,
        oids.TIME,
        oids.TIMESTAMP,
        oids.TIMESTAMPTZ,
        oids.INTERVAL,
    )
)
"""Types whose functions, except `_SLOW`, are cheap. That matters because they are called again during execution."""
_SLOW: Final = frozenset(("numeric_fac", "numeric_power"))
_COMPARISONS: Final = frozenset(("texteq", "textne", "text_lt", "text_le", "text_gt", "text_ge"))


def _function(call: tree.Call) -> Callable[..., Any] | None:
    """Return the implementation of a call if it is cheap and depends only on its arguments, otherwise None."""
    if call.volatile != "i" or call.retset or call.spread or call.proc >= FIRST_USER_OID or call.type not in _SMALL:
        return None
    return _cheap_function(call.variant or call.proc, tuple(arg.type for arg in call.args), call.type)


@cache
def _cheap_function(proc: int, types: tuple[int, ...], result: int) -> Callable[..., Any] | None:
    row = pgdata.proc_by_oid(proc)
    assert row is not None, "the binder took the function from pg_proc"
    if row.prosrc in _SLOW or not (row.prosrc in _COMPARISONS or _SMALL.issuperset(types)):
        return None
    found = implementation(row, types, result)
    return None if found is None or found.needs_context else found.call


def constant_calls(bound: tree.BoundStatement) -> list[tree.Call]:
    """Find the outermost calls on only parameters and constants. Their values are known before execution."""
    found: list[tree.Call] = []
    if any(_is_over_param(node) for node in walk.nodes(bound) if type(node) is tree.Call):
        _is_constant(bound, found)
    return found


def _is_over_param(call: tree.Call) -> bool:
    """Whether a call may be constant and has a parameter argument.

    This is a quick precheck: every call that `constant_calls` finds is, or contains, such a call.
    """
    kinds = set(map(type, call.args))
    return tree.Param in kinds and kinds <= {tree.Param, tree.Const, tree.Call} and _function(call) is not None


def _is_constant(part: Any, found: list[tree.Call]) -> bool:
    """Return whether all of `part` is constant. If it is not, append the constant calls inside it to `found`."""
    if isinstance(part, (tree.Const, tree.Param)):
        return True
    kind: Any = type(part)
    names = walk.branches(kind)
    if names is None and kind is not tuple:
        return False
    yield_point()
    if isinstance(part, tree.Call):
        inner: Any = part.args
    else:
        inner = part if names is None else [getattr(part, name) for name in names]
    constant = [
        item for chunk in parts(inner) for item in chunk if type(item) not in walk.ENDS and _is_constant(item, found)
    ]
    if not constant and inner:
        return False
    if (
        isinstance(part, tree.Call)
        and part.strict
        and any(type(a) is tree.Const and a.value is None for a in part.args)
    ):
        return False  # `with_constants` folds it to NULL
    if isinstance(part, tree.Call) and len(constant) == len(part.args) and _function(part) is not None:
        return True
    found += [call for chunk in parts(constant) for call in chunk if type(call) is tree.Call and _has_param(call)]
    return False


def _has_param(part: Any) -> bool:
    """Whether a constant call, or an argument of one, has a parameter."""
    return type(part) is tree.Param or (type(part) is tree.Call and any(map(_has_param, part.args)))


def with_constants[B: tree.BoundStatement](bound: B) -> tuple[B, DatabaseError | None, GivenConstants | None]:
    """Fold a statement's constants as PostgreSQL does.

    Returns the folded statement, the error that it raises before execution (if any), and the check to run once its
    parameters are known (if any). A strict function with a constant NULL argument is folded to NULL, so its other
    arguments, which might fail, are not evaluated.
    """
    planning = _Planning(bound)
    try:
        planning.look()
    except DatabaseError as error:
        return bound, copy(error), None  # the copy has no traceback, which would keep the session and catalog alive
    if planning.nulls:
        bound = walk.replaced(bound, planning.nulls)
    return bound, None, (GivenConstants(bound) or None) if planning.computes_params or planning.nulls else None


def constant_of(expression: Expression, params: Sequence[Any] | None = None) -> tree.Const | None:
    """Fold an expression to a constant, for `params` or else for all parameters. None if it varies, or fails."""
    try:
        value = _Planning(expression, params).value(expression)
    except DatabaseError:
        return None
    return tree.Const(value, expression.type, expression.typmod) if _state(value) is None else None


def with_values(expression: Expression, params: Sequence[Any]) -> Expression:
    """Replace the parameters by constants, and fold the immutable calls on them. Returns the same object if none."""

    def folded(part: Any) -> Expression | None:
        return (
            constant_of(part, params) if isinstance(part, tree.Param | tree.Call) and _has_only_params(part) else None
        )

    result: Expression = walk.rewrite(expression, folded)
    return result


def _has_only_params(part: Expression) -> bool:
    return walk.has(part, tree.Param) and not walk.references(part)


def fails_when_folded(expressions: tuple[Expression, ...]) -> bool:
    """Whether a constant subexpression raises an error, which may fail a statement before it runs."""
    try:
        _Planning(expressions).look()
    except DatabaseError:
        return True
    return False


class GivenConstants:
    """The expressions of a statement that become constant once its parameters are known."""

    def __init__(self, bound: tree.BoundStatement) -> None:
        self._bound = bound
        self._calls = [_compile_call(call) for chunk in parts(constant_calls(bound)) for call in chunk]

    def __bool__(self) -> bool:
        return bool(self._calls)

    def check(self, params: Sequence[Any]) -> None:
        """Raise the error, if any, that PostgreSQL raises for these parameters before it reads any rows."""
        try:
            for chunk in parts(self._calls):
                for compute in chunk:
                    compute(params)
        except DatabaseError:
            _Planning(self._bound, params).look()  # raises unless a CASE or an AND skips the failing call


def _compile_call(part: Any) -> Callable[[Sequence[Any]], Any]:
    """Compile a constant call, or an argument of one, into a function of the parameters."""
    if isinstance(part, tree.Const):
        value = part.value
        return lambda params: value
    if isinstance(part, tree.Param):
        index = part.index
        return lambda params: params[index]
    function = _function(part)
    assert function is not None, "`constant_calls` returns only calls that can be folded"
    args, strict = [_compile_call(arg) for arg in part.args], part.strict

    def compute(params: Sequence[Any]) -> Any:
        values = [arg(params) for arg in args]
        return None if strict and None in values else function(*values)

    return compute


class _Planning:
    """Simulates PostgreSQL's constant folding for one statement, or for some expressions."""

    def __init__(self, bound: object, params: Sequence[Any] | None = None) -> None:
        self._bound = bound
        self._params = params
        self.computes_params = False
        """Whether `constant_calls` may find anything in the statement."""
        self._needed: set[ColumnId] = set()
        """The columns that are used. The expressions of other columns are not evaluated."""
        self._sources: dict[ColumnId, Expression | None] = {}
        """The expression that defines each column, or None for a table column."""
        self._ctes: set[int] = set()
        self.nulls: dict[int, Expression] = {}
        """NULL constants that replace strict calls with a NULL and some non-constant argument, by the call's id()."""
        for node in walk.nodes(bound):
            self._note(node)

    def _note(self, node: Any) -> None:
        match node:
            case tree.ColumnRef(column=column):
                self._needed.add(column)
            case tree.OutputColumn() | tree.Param() | tree.Const():
                pass
            case tree.Call():
                self.computes_params = self.computes_params or _is_over_param(node)
            case tree.Scan(columns=columns) | tree.VirtualScan(columns=columns):
                self._sources.update((column, None) for column, _ in columns)
            case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
                # A pass-through column keeps its id, and is defined further down.
                self._sources.update(pair for pair in outputs if getattr(pair[1], "column", None) != pair[0])
            case tree.SetOperation(left_columns=left, right_columns=right):
                self._needed.update(left, right)
            case tree.Distinct(input=inner):
                self._needed.update(walk.columns_of(inner))
            case tree.CteScan(name=name, columns=columns):
                self._ctes.add(name)
                self._needed.update(column for _, column in columns)
            case tree.Subquery(kind=kind, query=query) if kind != "exists":
                self._needed.update(output.column for output in query.outputs)
            case tree.Insert(source_columns=columns):
                self._needed.update(columns)

    def look(self) -> None:
        """Evaluate the constant expressions, and propagate any error."""
        bound = self._bound
        if isinstance(bound, tree.Query):
            self._needed.update(output.column for output in bound.outputs)
        self._part(bound)

    def _part(self, part: Any) -> None:
        """Evaluate the constant expressions within any part of the statement."""
        yield_point()
        if isinstance(part, walk.EXPRESSIONS):
            self.value(part)
            return
        if type(part) is tuple:
            for item in part:
                if type(item) is not tree.Const:
                    self._part(item)
            return
        match part:
            case tree.Query(root=root):
                self._part(root)
            case tree.Project(input=inner, outputs=outputs) | tree.ProjectSet(input=inner, outputs=outputs):
                self._columns(outputs)
                self._part(inner)
            case tree.Aggregate(input=inner, keys=keys, calls=calls):
                self._part(keys)
                self._columns(calls)
                self._part(inner)
            case tree.With(ctes=ctes, body=body):
                self._part(body)
                for cte in ctes:
                    if cte.name in self._ctes or not isinstance(cte.query, tree.Relation):
                        self._part(cte.recursive[:2] if cte.recursive else cte.query)
            case tree.Insert(source=source, defaults=defaults, conflict=conflict):
                self._part((source, defaults, part.returning_expressions))
                if conflict is not None:
                    self._part((conflict.assignments or (), conflict.where))
            case tree.Update(source=source, assignments=assignments):
                self._part((source, assignments, part.returning_expressions))
            case tree.Delete(source=source):
                self._part((source, part.returning_expressions))
            case _:
                kind: Any = type(part)
                for name in walk.branches(kind) or ():
                    self._part(getattr(part, name))

    def _columns(self, outputs: tuple[tuple[ColumnId, Any], ...]) -> None:
        for column, expression in outputs:
            if column in self._needed:
                self.value(expression)

    # ---- expressions -----------------------------------------------------------------------------

    def value(self, expression: Any) -> Any:
        """Return an expression's constant value, _VARIES or _MAYBE_FOLDED. Propagates any error from evaluating it."""
        yield_point()
        match expression:
            case tree.Const(value=value):
                return value
            case tree.ColumnRef(column=column):
                return self._column(column)
            case tree.Param(index=index):
                return _MAYBE_FOLDED if self._params is None else self._params[index]
            case tree.Placeholder():
                return _MAYBE_FOLDED
            case tree.Relabel(arg=arg):
                return self.value(arg)
            case tree.Call():
                return self._call(expression)
            case tree.LengthCoercion(arg=arg):
                return self._cut(expression, self.value(arg))
            case tree.BoolOp(op="not", args=(arg,)):
                value = self.value(arg)
                return value if value in (None, _VARIES, _MAYBE_FOLDED) else not value
            case tree.BoolOp(op=op, args=args):
                return self._decided(args, decides=op == "or")
            case tree.Case():
                return self._case(expression)
            case tree.Coalesce(args=args):
                return self._coalesce(args)
            case tree.NullTest(arg=arg, negated=negated, row=False):
                value = self.value(arg)
                return value if value in (_VARIES, _MAYBE_FOLDED) else (value is None) != negated
            case tree.Subquery(kind=kind, query=query):
                self._part(query.root if kind == "exists" else query)
                return _VARIES
        return self._other(expression)

    def _column(self, column: ColumnId) -> Any:
        """Return _VARIES for a table column, and _MAYBE_FOLDED for any other column.

        PostgreSQL may pull a subquery up, which makes its constants visible to the outer query.
        """
        while column in self._sources:
            source = self._sources[column]
            if source is None:
                return _VARIES
            if not isinstance(source, tree.ColumnRef):
                return _MAYBE_FOLDED
            column = source.column
        return _MAYBE_FOLDED

    def _call(self, call: tree.Call) -> Any:
        values = [self.value(arg) for arg in call.args]
        if call.strict and not call.retset and any(value is None for value in values):
            if any(map(_state, values)):
                self.nulls[id(call)] = tree.Const(None, call.type, call.typmod)
            return None
        if _VARIES in map(_state, values) or call.volatile != "i":
            return _VARIES
        function = None if _MAYBE_FOLDED in map(_state, values) else _function(call)
        return _MAYBE_FOLDED if function is None else function(*values)

    def _cut(self, expression: tree.LengthCoercion, value: Any) -> Any:
        if value is None or _state(value) is not None:
            return value
        apply = coercion(expression.type, expression.typmod, expression.explicit)
        return value if apply is None else apply(value)

    def _decided(self, args: tuple[Expression, ...], *, decides: bool) -> Any:
        """Fold AND or OR. `decides` is the value that determines the result regardless of the other arguments."""
        found: Any = not decides
        for arg in args:
            value = self.value(arg)
            if value is decides or value is _MAYBE_FOLDED:
                return value
            if value is _VARIES or (value is None and found is not _VARIES):
                found = value
        return found

    def _case(self, case: tree.Case) -> Any:
        varies = False
        for condition, result in case.whens:
            value = self.value(condition)
            if value is _MAYBE_FOLDED:
                return _MAYBE_FOLDED
            if value is None or value is False:
                continue
            outcome = self.value(result)
            if value is True:
                return _VARIES if varies else outcome
            varies = True
        outcome = None if case.otherwise is None else self.value(case.otherwise)
        return _VARIES if varies else outcome

    def _coalesce(self, args: tuple[Expression, ...]) -> Any:
        varies = False
        for arg in args:
            value = self.value(arg)
            if value is _MAYBE_FOLDED:
                return _MAYBE_FOLDED
            if value is _VARIES:
                varies = True
            elif value is not None:
                return _VARIES if varies else value
        return _VARIES if varies else None

    def _other(self, expression: Any) -> Any:
        """Evaluate the subexpressions of an expression that is not itself folded here."""
        found = []
        for name in walk.field_names(type(expression)) or ():
            inner = getattr(expression, name)
            for item in inner if type(inner) is tuple else (inner,):
                if type(item) is tree.Const:
                    continue
                if isinstance(item, walk.EXPRESSIONS):
                    found.append(self.value(item))
                elif type(item) is tuple:
                    self._part(item)
        return _VARIES if _VARIES in map(_state, found) else _MAYBE_FOLDED


def _state(value: Any) -> Any:
    """Return _VARIES or _MAYBE_FOLDED unchanged, and None for a constant."""
    return value if value is _VARIES or value is _MAYBE_FOLDED else None
