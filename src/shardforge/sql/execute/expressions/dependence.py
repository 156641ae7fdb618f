"""Determines what an expression's value depends on, and therefore how often a run must evaluate it.

In `WHERE day > now() - $1`, the right side is the same for every row. Such a subexpression is evaluated when it is
first needed, and cached in `Run.computed`. It is not evaluated in advance, so a branch that no row takes raises no
error. User-defined functions are called every time, whatever their declared volatility, because they can send notices.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from enum import IntEnum
from functools import cache
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from shardforge.scheduler.yielding import each
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.functions.registry import context_family
from shardforge.sql.types.registry import type_by_oid


class Dependence(IntEnum):
    """Levels of dependence. Each level includes the lower ones."""

    PARAMETERS = 0
    SESSION = 1
    """Settings, timestamps and the catalog. These can change during a run: in a function, or between two FETCHes."""
    ROW = 2
    """A column, including one of an enclosing query, or anything else that is not known to be constant."""


DEPTH_MAX: Final = 16
"""Expressions nested deeper count as row-dependent. The compiler asks at every level, so this keeps its cost linear."""
_SESSION_STABLE_FAMILIES: Final = ("arrays.", "datetime.", "json.build", "numbers.", "strings.", "textsearch.")
"""The stable functions of these families read only the context that `Dependence.SESSION` covers."""
_SESSION_STABLE_FUNCTIONS: Final = ("current_setting", "current_user", "session_user")

_OPERANDS: Final[dict[type, Callable[[Any], Collection[Any]]]] = {
    **dict.fromkeys(
        (tree.Call, tree.CollatedCall, tree.BoolOp, tree.Coalesce, tree.MinMax, tree.RowExpr), attrgetter("args")
    ),
    **dict.fromkeys((tree.DistinctTest, tree.NullIf), attrgetter("left", "right")),
    **dict.fromkeys(
        (
            tree.ArrayCast,
            tree.BooleanTest,
            tree.CollationKey,
            tree.FieldSelect,
            tree.IoCast,
            tree.LengthCoercion,
            tree.NullTest,
            tree.Relabel,
        ),
        lambda node: (node.arg,),
    ),
    tree.ArrayExpr: attrgetter("elements"),
    tree.ScalarArrayOp: attrgetter("left", "array"),
    tree.Case: lambda node: (node.subject, *chain.from_iterable(node.whens), node.otherwise),
    tree.Subscript: lambda node: (node.arg, *chain.from_iterable(node.subscripts)),
}
_CONSTANT_LEAVES: Final = frozenset[type]((tree.Const, tree.Param, type(None)))
_CONSTANT_LEAVES_IN_CAST: Final = _CONSTANT_LEAVES | {tree.Placeholder}


def dependence(expression: Any, depth: int = 0, constant_leaves: frozenset[type] = _CONSTANT_LEAVES) -> Dependence:
    """Return what an expression depends on. `constant_leaves` lists the leaf types that do not depend on the row."""
    kind = type(expression)
    operands = _OPERANDS.get(kind)
    if operands is None or depth > DEPTH_MAX:
        return Dependence.PARAMETERS if kind in constant_leaves else Dependence.ROW
    found = Dependence.PARAMETERS
    for operand in each(operands(expression)):
        if type(operand) not in constant_leaves:
            found = max(found, dependence(operand, depth + 1, constant_leaves))
            if found is Dependence.ROW:
                return found
    match expression:
        case tree.Call() | tree.DistinctTest() | tree.NullIf() | tree.ScalarArrayOp():
            return max(found, _of_function(expression.proc) if expression.proc < FIRST_USER_OID else Dependence.ROW)
        case tree.ArrayCast():
            return max(found, dependence(expression.element, depth + 1, _CONSTANT_LEAVES_IN_CAST))
        case tree.IoCast():
            return max(_text_io_dependence(expression.arg.type), _text_io_dependence(expression.type))
    return found


@cache
def _of_function(oid: int) -> Dependence:
    proc = pgdata.proc_by_oid(oid)
    if proc is None or proc.provolatile == "v" or proc.proretset:
        return Dependence.ROW
    family = context_family(proc)
    if family is None:
        return Dependence.PARAMETERS
    is_session_stable = family.startswith(_SESSION_STABLE_FAMILIES) or proc.proname in _SESSION_STABLE_FUNCTIONS
    return Dependence.SESSION if is_session_stable else Dependence.ROW


def _text_io_dependence(oid: int) -> Dependence:
    """Return what a type's text conversion depends on. Types that look up names, as regclass and enums do, give ROW."""
    has_names = oid >= FIRST_USER_OID or type_by_oid(oid).name.startswith(("reg", "_reg"))
    return Dependence.ROW if has_names else Dependence.SESSION
