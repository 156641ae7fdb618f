"""Writes a bound expression as SQL text exactly as release 0.6.0 does, for use during an upgrade.

Nodes that still run 0.6.0 print and compare stored text directly, so it must match theirs. The text has PostgreSQL's
non-pretty form, with every implicit cast written out, and with oids instead of the names of user-defined objects.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_rule_expr).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, ROW_OIDS, is_composite
from shardforge.errors import unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, tree, walk
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, coerce_to_target
from shardforge.sql.bind.expressions.coercion import REG_TYPES, element_of
from shardforge.sql.bind.expressions.range_calls import is_constructor
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tree.sqljson import JsonExpression
from shardforge.sql.catalog.collations import own_oid
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column
from shardforge.sql.catalog.expressions.form import STORED_ROW
from shardforge.sql.catalog.expressions.former import stored_field
from shardforge.sql.catalog.extensions import EVERY, STORED_EXTENSION, STORED_NEWER
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.routines import STORED_ROUTINE
from shardforge.sql.functions.registry import require_on_all_nodes
from shardforge.sql.stored.constants import constant_text, format_type, quoted_value, type_or_domain
from shardforge.sql.stored.json_syntax import JsonSyntax
from shardforge.sql.stored.printer.function_calls import STANDALONE
from shardforge.sql.types.oids import ANY, RECORD
from shardforge.sql.types.registry import STORED_RANGE
from shardforge.sql.types.values import Array, Record
from shardforge.sql.types.xml import sql_name
from shardforge.versions import ClusterVersion, too_early

_CASTS: Final = (tree.Relabel, tree.IoCast, tree.ArrayCast, tree.LengthCoercion)
_BEFORE_CASE: Final = re.compile(" *\0")
"""Matches the marker before a CASE, where PostgreSQL starts a new line."""


def _operator_of(proc: int) -> str | None:
    """The operator that a function implements; None when it is only a function."""
    row = pgdata.proc_by_oid(proc)
    if row is None or row.proname == "starts_with":
        return None
    return _operators().get(proc)


@lru_cache(maxsize=1)  # filling this cache has yield points, so a simulation must be able to clear it
def _operators() -> dict[int, str]:
    return {row.oprcode: row.oprname for source in sorted(EVERY, reverse=True) for row in pgdata.operators(source)}


def _operator_text(proc: int) -> str:
    """A function's operator as stored text spells it. An extension's operator is qualified by the function's oid."""
    name = _operator_of(proc) or "="
    return f"OPERATOR({STORED_EXTENSION}{proc}.{name})" if proc in pgdata.EXTENSION_OIDS else name


def is_cast(expression: tree.Expression) -> bool:
    """Whether the expression is a cast: by function, by relabelling, through text, or to a length."""
    if isinstance(expression, _CASTS):
        return True
    if not isinstance(expression, tree.Call) or not expression.args:
        return False
    if expression.proc in (pgdata.TO_OID, pgdata.FROM_OID):
        return True
    row = pgdata.casts().get((expression.args[0].type, expression.type))
    return row is not None and row.castfunc == expression.proc and row.castfunc != 0


def cast_argument(expression: tree.Expression) -> tree.Expression:
    """The operand of a cast."""
    if isinstance(expression, tree.Call):
        return expression.args[0]
    assert isinstance(expression, _CASTS), "only casts have a cast argument"
    return expression.arg


def former_text(
    expression: tree.Expression,
    columns: Mapping[int, str] | Mapping[int, tuple[str, str]],
    *,
    whole_rows: bool = False,
) -> str:
    """The expression as SQL. `columns` maps column ids to names, or to (row, name).

    With `whole_rows`, a whole-row reference is kept, so it tracks changes to the table's columns. Otherwise it becomes
    a ROW of the current columns. Raises: 0A000 for a subquery; 55000 for what 0.6.0 cannot evaluate.
    """
    expression = walk.rewrite(expression, _as_in_0_6)
    return _BEFORE_CASE.sub("\n", _Printer(columns, whole_rows).show(expression))


def value_function(node: Node) -> str:
    """CURRENT_DATE or a similar SQL value function, as written."""
    word = str(node["op"]).removeprefix("SVFOP_").removesuffix("_N")
    return f"{word}({node.get('typmod', 0)})" if node["op"].endswith("_N") else word  # the parser omits a 0


def with_typed_fields(env: BindEnvironment, expression: tree.Expression, column: Column) -> tree.Expression:
    """Parse the literals of a ROW as the column's field types now. Later there is no session to resolve enum labels."""
    if not isinstance(expression, tree.RowExpr) or expression.type != RECORD:
        return expression
    scope = Scope(Shared(env))
    row = coerce_to_target(scope, expression, column.type_oid, -1, ASSIGNMENT)
    return tree.RowExpr(row.args, expression.names, RECORD) if isinstance(row, tree.RowExpr) else expression


def without_implicit(expression: tree.Expression, node: Node) -> tree.Expression:
    """Strip top-level casts that the user did not write. The assignment adds them back."""
    if "TypeCast" not in node and "FuncCall" not in node and not isinstance(expression, tree.Const):
        while is_cast(expression):
            expression = cast_argument(expression)
    return expression


class _Printer:
    def __init__(self, columns: Mapping[int, str] | Mapping[int, tuple[str, str]], whole_rows: bool) -> None:
        self._columns = columns
        self._whole_rows = whole_rows
        self._depth = 0
        """The number of CASE expressions around the current one."""

    def show(self, e: tree.Expression) -> str:
        match e:
            case tree.Const(value=Array(dims=(_,), lower=(1,)) | Record()) if (
                e.type in COMPOSITE_OIDS
            ):  # as one literal, its enum labels and oids would be hidden
                return self.show(_as_constructor(e.value, e.type))
            case tree.Const():
                return constant_text(e.value, e.type, e.typmod)
            case tree.ColumnRef():
                name = self._columns[e.column]
                return quote_identifier(name) if isinstance(name, str) else quote_qualified(*name)
            case tree.Call():
                return self._call(e)
            case tree.FieldChecks() | tree.ArrayCast(element=tree.FieldChecks()):
                return self.show(e.arg)
            case tree.DomainCast(domain=domain) | tree.ArrayCast(element=tree.DomainCast(domain=domain)):
                return f"({self.show(e.arg)})::{type_or_domain(e.type, -1, domain + isinstance(e, tree.ArrayCast))}"
            case tree.Relabel() | tree.IoCast() | tree.ArrayCast() | tree.LengthCoercion():
                return self._cast(e)
            case tree.Placeholder():
                return "VALUE"  # only a domain's check has one here
            case tree.BoolOp():
                return self._boolean(e)
            case tree.NullTest():
                return f"({self.show(e.arg)} IS {'NOT ' if e.negated else ''}NULL)"
            case tree.BooleanTest():
                test = f"IS {'NOT ' if e.negated else ''}{e.test.upper()}"
                return f"({self.show(e.arg)} {test})"
            case tree.DistinctTest():
                left, right = self.show(e.left), self.show(e.right)
                text = f"({left} IS DISTINCT FROM {right})"
                return f"(NOT {text})" if e.negated else text
            case tree.Case():
                return self._case(e)
            case tree.Coalesce():
                return f"COALESCE({', '.join(map(self._branch, e.args))})"
            case tree.MinMax():
                return f"{'GREATEST' if e.greatest else 'LEAST'}({self._list(e.args)})"
            case tree.NullIf():
                return f"NULLIF({self.show(e.left)}, {self.show(e.right)})"
            case tree.ArrayExpr():
                text = f"ARRAY[{self._list(e.elements)}]"
                return text if e.elements else f"{text}::{format_type(e.type, -1)}"
            case tree.RowExpr():
                return self._row(e)
            case tree.FieldSelect():
                return self._field(e)
            case tree.Subscript():
                return self._subscript(e)
            case tree.ScalarArrayOp():
                operator = _operator_text(e.proc)
                word = "ANY" if e.use_or else "ALL"
                left, right = self.show(e.left), self.show(e.array)
                return f"({left} {operator} {word} ({right}))"
            case tree.Collated(collation=name):
                collation = quote_qualified("pg_catalog" if own_oid(name) else None, name)
                return f"({self.show(e.arg)} COLLATE {collation})"
            case tree.RowCompare() if not any(_is_bytewise(less) for less, _ in e.procs):
                return f"({self._fields(e.left)} {e.op} {self._fields(e.right)})"
            case _:
                return self._xml_or_json(e)

    def _xml_or_json(self, e: tree.Expression) -> str:
        match e:
            case tree.XmlValue():
                return self._xml(e)
            case _ if isinstance(e, JsonExpression):
                return JsonSyntax(self.show, type_or_domain).text(e)
            case _:
                raise unsupported("this kind of expression in a stored definition")

    def _list(self, items: tuple[tree.Expression, ...]) -> str:
        return ", ".join(self.show(item) for item in items)

    def _stays_whole(self, e: tree.Expression) -> bool:
        return self._whole_rows and isinstance(e, tree.RowExpr) and e.whole

    def _row(self, e: tree.RowExpr) -> str:
        if self._stays_whole(e):
            names = [self._columns[arg.column] for arg in e.args[:1] if isinstance(arg, tree.ColumnRef)]
            return f"{names[0][0] if names and isinstance(names[0], tuple) else STORED_ROW}.*"
        return self._fields(e.args) + (f"::{format_type(e.type)}" if is_composite(e.type) and not e.whole else "")

    def _fields(self, items: tuple[tree.Expression, ...]) -> str:
        """Print a ROW. A whole-row item is wrapped in COALESCE, because a bare `t.*` would expand to its columns."""
        texts = (f"COALESCE({self.show(item)})" if self._stays_whole(item) else self.show(item) for item in items)
        return f"ROW({', '.join(texts)})"

    def _call(self, e: tree.Call) -> str:
        if is_cast(e):
            return self._cast(e)
        operator = _operator_of(e.proc)
        if operator is not None and len(e.args) == 2:
            left, right = self.show(e.args[0]), self.show(e.args[1])
            return f"({left} {_operator_text(e.proc)} {right})"
        if operator is not None and len(e.args) == 1:
            operand = self.show(e.args[0])
            if operator == "-" and operand.replace(".", "").isdigit():  # the sign would become part of the literal
                operand = f"'{operand}'::{format_type(e.args[0].type)}"
            return f"({_operator_text(e.proc)} {operand})"
        special = _SQL_SYNTAX.get(e.name)
        if special is not None and e.proc < FIRST_USER_OID:
            return special(self, e)
        row = pgdata.proc_by_oid(e.proc)
        if row is not None:
            require_on_all_nodes(row, ClusterVersion.V0_6)
        name = quote_identifier(e.name or (row.proname if row is not None else ""))
        if e.proc in pgdata.EXTENSION_OIDS:
            name = f"{STORED_EXTENSION}{e.proc}"
        elif pgdata.is_newer(e.proc):
            name = f"{STORED_NEWER}{e.proc}"
        elif is_constructor(e.proc, e.type):
            name = f"{STORED_RANGE}{e.type}"
        elif e.proc >= FIRST_USER_OID:
            name = f"{STORED_ROUTINE}{e.proc}_{e.type}"
        arguments = [self.show(item) for item in e.args]
        if e.spread or e.variadic:
            arguments[-1] = f"VARIADIC {arguments[-1]}"
        elif row is not None and row.provariadic not in (0, ANY) and arguments:
            arguments[-1] = self._variadic(e, row)
        return f"{name}({', '.join(arguments)})"

    def _variadic(self, e: tree.Call, row: pgdata.ProcRow) -> str:
        last = e.args[-1]
        if len(e.args) == len(row.proargtypes) and isinstance(last, tree.ArrayExpr):
            return self._list(last.elements)
        return f"VARIADIC {self.show(last)}"

    def _cast(self, e: tree.Expression) -> str:
        arg = cast_argument(e)
        is_typed_row = isinstance(arg, tree.RowExpr) and is_composite(arg.type) and not arg.whole
        if e.type == RECORD and (is_typed_row or self._stays_whole(arg)):  # every row is a record
            return self.show(arg)
        typmod = e.typmod
        if isinstance(e, tree.LengthCoercion) and is_cast(arg) and arg.type == e.type:
            arg = cast_argument(arg)  # the cast and its length are one cast in SQL
        target = format_type(e.type, typmod)
        if isinstance(arg, tree.Const) and arg.type == e.type and arg.typmod < 0:
            return f"{quoted_value(arg.value, arg.type)}::{target}"
        return f"({self.show(arg)})::{target}"

    def _field(self, e: tree.FieldSelect) -> str:
        if isinstance(e.arg, tree.RowExpr) and e.arg.type == RECORD:
            return f"({self.show(e.arg)}).f{e.offset + 1}"
        if not is_composite(e.arg.type):
            raise unsupported("selecting a field of a record in a stored expression")
        row, name = self.show(e.arg), stored_field(e.arg.type, e.offset, e.type, e.typmod)
        return f"{row if isinstance(e.arg, tree.FieldSelect) else f'({row})'}.{quote_identifier(name)}"

    def _xml(self, e: tree.XmlValue) -> str:
        args = [self.show(arg) for arg in e.args]
        if e.kind == "is document":
            return f"({args[0]} IS DOCUMENT)"
        if e.kind == "document":
            return f"(XMLSERIALIZE(DOCUMENT {args[0]} AS text))::xml"
        if e.kind.startswith("parse"):
            return f"XMLPARSE({'CONTENT' if e.kind == 'parse' else 'DOCUMENT'} {args[0]} STRIP WHITESPACE)"
        if e.kind == "root":
            return f"XMLROOT({args[0]}, VERSION {args[1]}{STANDALONE[int(args[2])]})"
        pairs = zip(e.named, e.names, strict=True)
        named = [f"{self.show(value)} AS {quote_identifier(sql_name(name))}" for value, name in pairs]
        if named and e.kind == "element":
            named = [f"XMLATTRIBUTES({', '.join(named)})"]
        name_clause = [f"NAME {quote_identifier(sql_name(e.name))}"] if e.name else []
        return f"XML{e.kind.upper()}({', '.join([*name_clause, *named, *args])})"

    def _boolean(self, e: tree.BoolOp) -> str:
        if e.op == "not":
            return f"(NOT {self.show(e.args[0])})"
        word = f" {e.op.upper()} "
        return f"({word.join(map(self.show, e.args))})"

    def _branch(self, e: tree.Expression) -> str:
        """One alternative result.

        A NULL next to a whole row is left untyped, so that it also fits a partition's row.
        """
        is_null = isinstance(e, tree.Const) and e.value is None
        return "NULL" if is_null and self._whole_rows and e.type in ROW_OIDS else self.show(e)

    def _case(self, e: tree.Case) -> str:
        margin = "    " * self._depth
        self._depth += 1
        lines, tests = [f"\0{margin}CASE"], [test for test, _ in e.whens]
        compared = [test.args[1] for test in tests if isinstance(test, tree.Call) and test.proc < FIRST_USER_OID]
        if e.subject is not None and walk.is_volatile(e.subject) and len(compared) == len(tests):  # evaluate it once
            lines, tests = [f"{lines[0]} {self.show(e.subject)}"], compared
        pairs = zip(tests, e.whens, strict=True)
        lines += [f"{margin}    WHEN {self.show(test)} THEN {self._branch(result)}" for test, (_, result) in pairs]
        other = self._branch(tree.Const(None, e.type) if e.otherwise is None else e.otherwise)
        lines += [f"{margin}    ELSE {other}", f"{margin}END"]
        self._depth -= 1
        return "\n".join(lines)

    def _subscript(self, e: tree.Subscript) -> str:
        text = self.show(e.arg)
        if not isinstance(e.arg, tree.ColumnRef):
            text = f"({text})"
        for lower, upper in e.subscripts:
            high = "" if upper is None else self.show(upper)
            if e.is_slice:
                text += f"[{'' if lower is None else self.show(lower)}:{high}]"
            else:
                text += f"[{high}]"
        return text


def _as_in_0_6(e: Any) -> tree.Expression | None:
    """The closest expression that release 0.6.0 can store (docs/internals/definitions.md#earlier-releases)."""
    simpler: tree.Expression
    match e:
        case tree.FieldSelect(arg=tree.RowExpr(args=fields, whole=False)) if e.arg.type in ROW_OIDS:
            simpler = fields[e.offset]
        case tree.RowExpr(whole=False) if e.type in ROW_OIDS:
            simpler = replace(e, type=RECORD)
        case tree.Const(value=Array(dims=(_,), lower=(1,))) if element_of(e.type) in REG_TYPES:
            return _as_constructor(e.value, e.type)
        case tree.ArrayTest():
            raise too_early("a user-defined operator with ANY or ALL in a stored expression", ClusterVersion.V0_7)
        case _:
            return None
    rewritten: tree.Expression = walk.rewrite(simpler, _as_in_0_6)
    return rewritten


def _as_constructor(value: Array | Record, oid: int) -> tree.Expression:
    if isinstance(value, Record):
        return tree.RowExpr(tuple(map(tree.Const, value, value.types)), value.names, oid)
    return tree.ArrayExpr(tuple(tree.Const(element, element_of(oid)) for element in value.elements), oid)


def _extract(printer: _Printer, e: tree.Call) -> str:
    field, source = e.args
    if not isinstance(field, tree.Const):
        return f"extract({printer._list(e.args)})"
    return f"EXTRACT({field.value} FROM {printer.show(source)})"


def _timezone(printer: _Printer, e: tree.Call) -> str:
    if len(e.args) == 1:
        return f"({printer.show(e.args[0])} AT LOCAL)"
    zone, timestamp = e.args
    return f"({printer.show(timestamp)} AT TIME ZONE {printer.show(zone)})"


def _keyword(text: str) -> Callable[[_Printer, tree.Call], str]:
    return lambda printer, e: text if not e.args else f"{text}({printer._list(e.args)})"


_SQL_SYNTAX: Final[dict[str, Callable[[_Printer, tree.Call], str]]] = {
    "extract": _extract,
    "xmlexists": lambda printer, e: "XMLEXISTS(({}) PASSING ({}))".format(*map(printer.show, e.args)),
    "timezone": _timezone,
    **{
        word.lower(): _keyword(word)
        for word in (
            "CURRENT_DATE",
            "CURRENT_TIME",
            "CURRENT_TIMESTAMP",
            "LOCALTIME",
            "LOCALTIMESTAMP",
            "CURRENT_ROLE",
            "CURRENT_USER",
            "SESSION_USER",
            "SYSTEM_USER",
            "CURRENT_CATALOG",
        )
    },
}


def _is_bytewise(less: int) -> bool:
    """Whether a function implements `~<~`, by which release 0.6.0 cannot compare rows."""
    row = pgdata.proc_by_oid(less)
    return row is not None and row.prosrc.endswith("_pattern_lt")
