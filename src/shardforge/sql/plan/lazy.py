"""Defines lazily evaluated subquery values, and finds the parts of an expression that short-circuiting may skip.

The planner moves each subquery out of its expression into an `Apply` node below. But in `CASE WHEN a THEN (SELECT ...)
END`, the subquery must not run, and possibly fail, for rows where `a` is false. A `LazyColumn` therefore replaces it in
the expression, and runs it on demand.

A *guard* of a subexpression is a condition that must hold for it to be evaluated, such as `a` above.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.tree.sqljson import JsonBehavior, JsonVariable
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.types import oids

type Guards = tuple[Expression, ...]
"""Conditions that hold whenever a part of an expression is evaluated. A part that is always evaluated has none."""

UNTOLD: Final = tree.Const(True, oids.BOOL)
"""The guard of a part that may be skipped for a reason that no condition expresses."""
_GUARDS_MAX: Final = 8
"""Only the innermost guards are kept, because a CASE may have thousands of branches."""


@dataclass(frozen=True, slots=True)
class LazyColumn:
    """A subquery's value. The subquery runs only when this is evaluated. `ref` is the column of its lazy `Apply`."""

    ref: tree.ColumnRef
    type: int
    typmod: int = -1
    calls: tuple[tree.Call, ...] = ()
    """The volatile functions that the subquery calls or can observe, without their arguments.

    Listing them here makes the enclosing expression count as volatile.
    """
    repeatable: bool = True
    """Whether running the subquery is unobservable, except through its errors and the time that it takes."""
    shared: bool = False
    """Whether the subquery occurs in several expressions of a row. It still runs only once per row."""
    args: tuple[Expression, ...] = ()
    """The values for the `arguments` of a `Parameter`, if no single row below holds all that the subquery needs."""
    is_parameter: bool = False
    """Whether it is an uncorrelated subquery of a WHERE, which may run before any row is read."""


def is_delicate(value: Any) -> bool:
    """Whether it matters how often and for which rows a value is evaluated, because it may be slow or have effects."""
    return any(
        isinstance(node, LazyColumn)
        or (isinstance(node, tree.Call) and (node.proc >= FIRST_USER_OID or node.volatile == "v"))
        for node in walk.nodes(value)
    )


def may_run_early(value: Any) -> bool:
    """Whether the subqueries in a value may run before any row reaches them, in order to narrow a scan."""
    return all(node.repeatable for node in walk.nodes(value) if isinstance(node, LazyColumn))


def leaves(value: Any, guards: Guards = ()) -> Iterator[tuple[Any, Guards]]:
    """Yield the columns and subqueries of expressions with their guards, in evaluation order. Skips subquery bodies."""
    yield_point()
    if isinstance(value, tree.ColumnRef | LazyColumn):
        yield value, guards
    elif isinstance(value, tree.Subquery):
        yield from leaves(value.test, guards)
        yield value, guards
    else:
        for part, added in _parts(value):
            yield from leaves(part, (*guards, *added)[-_GUARDS_MAX:])


def _parts(value: Any) -> Iterator[tuple[Any, Guards]]:
    """Yield a node's direct children, each with the guards that the node adds."""
    match value:
        case tree.Const():
            pass
        case tuple():
            yield from ((item, ()) for item in value)
        case tree.Case(whens=whens, otherwise=otherwise, subject=subject):
            yield subject, ()
            failed: Guards = ()
            for when, then in whens:
                yield from ((when, failed), (then, (*failed, when)))
                failed = (*failed, tree.BooleanTest(when, "true", negated=True))[-_GUARDS_MAX:]
            yield otherwise, failed
        case tree.Coalesce(args=args) | tree.BoolOp(args=args):
            undecided: Guards = ()
            for arg in args:
                yield arg, undecided
                undecided = (*undecided, _continue_condition(value, arg))[-_GUARDS_MAX:]
        case JsonBehavior(value=arg) | JsonVariable(arg=arg):
            yield arg, (UNTOLD,)
        case tree.XmlColumn(path=path, default=default):
            yield (path, default), (UNTOLD,)
        case tree.RowCompare(left=left, right=right):
            yield from (((left[0], right[0]), ()), ((left[1:], right[1:]), (UNTOLD,)))
        case tree.Call(proc=proc, strict=False, args=args) if proc >= FIRST_USER_OID:
            yield args, (UNTOLD,)  # a single-expression body evaluates only the arguments that it needs
        case tree.AggregateCall(filter=wanted) | tree.WindowCall(filter=wanted) if wanted is not None:
            yield wanted, ()
            yield from ((field, (wanted,)) for field in _fields(value) if field is not wanted)
        case _ if isinstance(value, (*walk.EXPRESSIONS, tree.Frame)):
            yield _fields(value), ()


def _continue_condition(node: tree.Coalesce | tree.BoolOp, arg: Expression) -> Expression:
    """The condition under which the argument after this one is evaluated."""
    if isinstance(node, tree.Coalesce):
        return tree.NullTest(arg, negated=False)
    return tree.BooleanTest(arg, "true" if node.op == "or" else "false", negated=True)


def _fields(node: Any) -> tuple[Any, ...]:
    values = (getattr(node, name) for name in walk.field_names(type(node)) or ())
    return tuple(value for value in values if isinstance(value, (tuple, LazyColumn, *walk.EXPRESSIONS)))
