"""Formats expressions for EXPLAIN. The text is only meant to be read, and is never parsed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.bind.tree.sqljson import JsonExpression
from shardforge.sql.plan.counterpart import Counterpart
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Implied
from shardforge.sql.plan.paths.array_bounds import ArrayBound
from shardforge.sql.plan.paths.prefixes import PrefixBound
from shardforge.sql.stored.constants import constant_text
from shardforge.sql.stored.json_syntax import JsonSyntax
from shardforge.sql.types.collation.orders import label
from shardforge.sql.types.oids import REGCONFIG, REGDICTIONARY
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.textsearch_names import name_of


@cache
def _operator_names() -> dict[int, str]:
    return {row.oprcode: row.oprname for row in reversed(list(pgdata.operators()))}


class Namer:
    """Formats expressions with column names.

    Constants are printed as question marks unless `shows_constants` is set. So are parameters whose `values` are given.
    """

    def __init__(self, names: Mapping[ColumnId, str], values: Sequence[Any] | None, *, shows_constants: bool) -> None:
        self._names = names
        self._values = values
        self._shows_constants = shows_constants

    def conjunction(self, conditions: Sequence[Any]) -> str:
        """Format conditions joined by AND."""
        shown = [self.of(condition) for condition in conditions]
        return shown[0] if len(shown) == 1 else f"({' AND '.join(shown)})"

    def of(self, expression: Any) -> str:
        """Format one expression."""
        yield_point()
        match expression:
            case tree.Const(value=value, type=oid):
                return _constant(value, oid) if self._shows_constants else "?"
            case tree.Param(index=index, type=oid):
                return f"${index + 1}" if self._values is None else self.of(tree.Const(self._values[index], oid))
            case tree.ColumnRef(column=column):
                return self._names.get(column, f"column{column}")
            case LazyColumn(ref=ref):
                return self.of(ref)
            case tree.Relabel(arg=arg) | tree.LengthCoercion(arg=arg) | Counterpart(arg=arg) | Implied(condition=arg):
                return self.of(arg)
            case tree.CollationKey(arg=arg, order=order):
                return f'({self.of(arg)} COLLATE "{label(order)}")'
            case tree.CollatedCall(name=name, args=args):
                return f"{name}({', '.join(map(self.of, args))})"
            case tree.IoCast(arg=arg, type=oid) | tree.ArrayCast(arg=arg, type=oid):
                return f"({self.of(arg)})::{format_type(oid)}"
            case tree.BoolOp(op="not", args=(arg,)):
                return f"(NOT {self.of(arg)})"
            case tree.BoolOp(op=op, args=args):
                return "(" + f" {op.upper()} ".join(map(self.of, args)) + ")"
            case tree.NullTest(arg=arg, negated=negated):
                return f"({self.of(arg)} IS {'NOT ' if negated else ''}NULL)"
            case tree.BooleanTest(arg=arg, test=test, negated=negated):
                return f"({self.of(arg)} IS {'NOT ' if negated else ''}{test.upper()})"
            case tree.Call(proc=proc, args=args, name=name):
                return self._call(proc, args, name)
            case tree.ScalarArrayOp() | tree.ArrayTest():
                return self._over_array(expression)
            case tree.ArrayExpr(elements=elements):
                return f"ARRAY[{', '.join(map(self.of, elements))}]"
            case tree.Coalesce(args=args):
                return f"COALESCE({', '.join(map(self.of, args))})"
            case tree.RowExpr(args=args):
                return f"ROW({', '.join(map(self.of, args))})"
            case tree.FieldSelect(arg=arg, offset=offset):
                return f"({self.of(arg)}).f{offset + 1}"
            case tree.RowCompare(op=op, left=lefts, right=rights):
                return f"(ROW({', '.join(map(self.of, lefts))}) {op} ROW({', '.join(map(self.of, rights))}))"
            case tree.DistinctTest(left=left, right=right, negated=negated):
                return f"({self.of(left)} IS {'NOT ' if negated else ''}DISTINCT FROM {self.of(right)})"
            case PrefixBound(arg=arg) | ArrayBound(arg=arg):
                return f"{'prefix' if isinstance(expression, PrefixBound) else 'bound'}({self.of(arg)})"
            case _ if isinstance(expression, JsonExpression) and self._shows_constants:  # it may contain a JSON path
                return JsonSyntax(self.of, lambda oid, typmod, _domain: format_type(oid, typmod)).text(expression)
            case tree.Case():
                return "CASE ... END"
        return f"<{type(expression).__name__}>"

    def _over_array(self, comparison: tree.ScalarArrayOp | tree.ArrayTest) -> str:
        """Format ANY or ALL. A user-defined operator is shown as its function, as it is elsewhere."""
        left, array = self.of(comparison.left), f"{'ANY' if comparison.use_or else 'ALL'} ({self.of(comparison.array)})"
        if isinstance(comparison, tree.ArrayTest):
            return f"{getattr(comparison.test, 'name', 'operator')}({left}, {array})"
        return f"({left} {_operator_names().get(comparison.proc, '=')} {array})"

    def _call(self, proc: int, args: Sequence[Any], name: str) -> str:
        proc = pgdata.without_ctype(proc)
        operator = _operator_names().get(proc)
        if operator is not None and len(args) == 2:
            return f"({self.of(args[0])} {operator} {self.of(args[1])})"
        if not name:
            row = pgdata.proc_by_oid(proc)
            name = "?" if row is None else row.proname
        return f"{name}({', '.join(map(self.of, args))})"


def _constant(value: Any, oid: int) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float) and oid in (20, 21, 23, 700, 701):
        return str(value)
    if isinstance(value, str):
        quoted = value.replace("'", "''")
        return f"'{quoted}'::{format_type(oid)}"
    if oid in (REGCONFIG, REGDICTIONARY):
        return f"'{name_of(value)}'::{format_type(oid)}"
    return constant_text(value, oid, -1)
