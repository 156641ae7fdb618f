"""Prints operators and the constructs built from them: IN, BETWEEN, row comparisons and subquery comparisons.

PostgreSQL prints what its parser expands these constructs to, so this module repeats the expansion. For example, `a
BETWEEN 1 AND 2` is printed as `((a >= 1) AND (a <= 2))`, and `a IN (1, 2)` as `(a = ANY (ARRAY[1, 2]))`.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_oper_expr, get_sublink_expr, generate_operator_name),
src/backend/parser/parse_expr.c for what each construct becomes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial, reduce
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.operators import cast_row_fields, find_operator, make_array_operator, make_operator
from shardforge.sql.bind.scope import Node
from shardforge.sql.bind.typenames import strings
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.stored.printer.scalars import Member, member_term, members
from shardforge.sql.stored.printer.selects import query_text
from shardforge.sql.stored.printer.state import Printer, prints
from shardforge.sql.stored.printer.terms import Kind, Term
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type

_BOOLEAN: Final = {"AND_EXPR": Kind.AND, "OR_EXPR": Kind.OR}


def _operator_name(p: Printer, names: Sequence[str], left: int | None, right: int, made: tuple[int | None, int]) -> str:
    """The operator's name, schema-qualified unless the bare name resolves to it for the converted operand types."""
    row = find_operator(p.writer_scope, names, left, right, None)
    with suppress(QueryError):
        if find_operator(p.reader_scope, (row.oprname,), *made, None).oid == row.oid:
            return row.oprname
    own = (operator for _, operator in p.reader.catalog.routines.operators(row.oprname) if operator.oid == row.oid)
    schema = p.reader.schema_of(row.oid, next((operator.schema_id for operator in own), 0))
    return f"OPERATOR({quote_identifier(schema)}.{row.oprname})"


class _Applied(NamedTuple):
    """A binary operator with its operands converted to its input types."""

    left: Term
    name: str
    right: Term


def _member(p: Printer, node: Node) -> Member:
    return Member(p.value(node), node)


def _resolved(p: Printer, names: Sequence[str], left: Member, right: tree.Expression) -> tuple[tree.Call, str]:
    call = make_operator(p.writer_scope, names, left.value, right, None)
    operand_types = (call.args[0].type, call.args[1].type)
    return call, _operator_name(p, names, left.value.type, right.type, operand_types)


def _operand(p: Printer, member: Member, coerced: tree.Expression) -> Term:
    return member_term(p, member) if member.node is None else p.converted(member.node, coerced)


def _applied(p: Printer, names: Sequence[str], left: Member, right: Member) -> _Applied:
    call, name = _resolved(p, names, left, right.value)
    return _Applied(_operand(p, left, call.args[0]), name, _operand(p, right, call.args[1]))


def _binary(p: Printer, names: Sequence[str], left: Member, right: Member) -> Term:
    a, name, b = _applied(p, names, left, right)
    text = f"{p.operand(a, Kind.OPERATOR, name, first=True)} {name} {p.operand(b, Kind.OPERATOR, name)}"
    return Term(p.enclosed(text), Kind.OPERATOR, name)


def _joined(p: Printer, kind: Kind, *terms: Term) -> Term:
    if len(terms) == 1:
        return terms[0]
    return Term(p.enclosed(f" {kind.name} ".join(p.operand(term, kind) for term in terms)), kind)


def _negated(p: Printer, term: Term) -> Term:
    return Term(p.enclosed(f"NOT {p.operand(term, Kind.NOT)}"), Kind.NOT)


def _tested(p: Printer, term: Term, test: str) -> Term:
    return Term(p.enclosed(f"{p.operand(term, Kind.TEST)} {test}"), Kind.TEST)


def _row_members(p: Printer, node: Node) -> list[Member] | None:
    return list(members(p, node["RowExpr"].get("args", []))) if "RowExpr" in node else None


def _compared(p: Printer, names: Sequence[str], left: Node, right: Node) -> Term:
    """`left op right`. Two row constructors are compared field by field."""
    a, b = _row_members(p, left), _row_members(p, right)
    if a is None or b is None:
        return _binary(p, names, _member(p, left), _member(p, right))
    return _compared_rows(p, names, a, b)


def _compared_rows(p: Printer, names: Sequence[str], a: list[Member], b: list[Member]) -> Term:
    if names[-1] in ("=", "<>") or len(a) == 1:
        pairs = [_binary(p, names, x, y) for x, y in zip(a, b, strict=True)]
        return _joined(p, Kind.AND if names[-1] == "=" else Kind.OR, *pairs)
    calls, operators = zip(*(_resolved(p, names, x, y.value) for x, y in zip(a, b, strict=True)), strict=True)
    rows = [
        ", ".join(member_term(p, member, call.args[side]).text for member, call in zip(row, calls, strict=True))
        for side, row in enumerate((a, b))
    ]
    return Term(f"(ROW({rows[0]}) {operators[0]} ROW({rows[1]}))", Kind.OPEN)


def _plain(p: Printer, node: Node) -> Term:
    names, right = strings(node["name"]), node["rexpr"]
    if "lexpr" not in node:
        value = p.value(right)
        [coerced] = make_operator(p.writer_scope, names, None, value, None).args
        name = _operator_name(p, names, None, value.type, (None, coerced.type))
        return Term(p.enclosed(f"{name} {p.operand(p.converted(right, coerced), Kind.OPERATOR)}"), Kind.OPERATOR)
    return _comparison(p, names, node["lexpr"], right, p.value({"A_Expr": node}))


def _comparison(p: Printer, names: Sequence[str], left: Node, right: Node, bound: tree.Expression) -> Term:
    """`left op right`, which can also compare a row constructor with a subquery's row."""
    if "RowExpr" in left and "SubLink" in right and isinstance(bound, tree.Subquery):
        row, name = _subquery_left_side(p, names, left, bound)
        return Term(f"({row} {name} ({query_text(p, right['SubLink']['subselect'], named=False)}))", Kind.TEST)
    return _compared(p, names, left, right)


def _array_comparison(
    p: Printer,
    names: Sequence[str],
    left: Node,
    array: tree.Expression,
    word: str,
    text: Callable[[tree.Expression], Term],
) -> Term:
    """`left op ANY (array)`; `text` prints the array in the type that the operator takes."""
    value = p.value(left)
    array_op = make_array_operator(p.writer_scope, names, value, array, word == "ANY", None)
    element = element_of(array.type) or oids.UNKNOWN
    name = _operator_name(p, names, value.type, element, (array_op.left.type, element_of(array_op.array.type)))
    a, b = (p.operand(term, Kind.OPEN) for term in (p.converted(left, array_op.left), text(array_op.array)))
    return Term(p.enclosed(f"{a} {name} {word} ({b})"), Kind.OPEN)


def _any_or_all(word: str, p: Printer, node: Node) -> Term:
    right = node["rexpr"]

    def array(coerced: tree.Expression) -> Term:
        term = p.converted(right, coerced)
        inner = right
        while "TypeCast" in inner:
            inner = inner["TypeCast"]["arg"]
        if "SubLink" in inner and term.kind is Kind.TEST:  # without a cast, it would parse as ANY (subquery)
            return Term(f"{p.operand(term, Kind.OPEN)}::{p.reader.type_name(coerced.type)}", Kind.CLOSED)
        return term

    return _array_comparison(p, strings(node["name"]), node["lexpr"], p.value(right), word, array)


def _in_list(p: Printer, node: Node) -> Term:
    """An IN list. Members of one type become an array, unless they reference a column of their query."""
    names, left, items = strings(node["name"]), node["lexpr"], node["rexpr"]["List"]["items"]
    bound = p.value({"A_Expr": node})
    first = bound.args[0] if isinstance(bound, tree.BoolOp) else bound
    terms: list[Term] = []
    if isinstance(first, tree.ScalarArrayOp | tree.ArrayTest):
        marks = p.meanings.listed.get(id(node), [True] * len(items))  # the binder skips some constants
        marked = list(zip(items, marks, strict=True))
        listed = [item for item, is_listed in marked if is_listed]
        items = [item for item, is_listed in marked if not is_listed]
        array = next(part for part in walk.nodes(first.array) if isinstance(part, tree.ArrayExpr))
        texts = [p.converted(item, coerced).text for item, coerced in zip(listed, array.elements, strict=True)]
        written = Term(f"ARRAY[{', '.join(texts)}]", Kind.CLOSED)

        def converted(coerced: tree.Expression) -> Term:
            return written if coerced.type == array.type else p.cast(written, array.type, coerced.type)

        terms.append(_array_comparison(p, names, left, array, "ALL" if names[-1] == "<>" else "ANY", converted))
    terms += [_compared_member(p, names, left, item) for item in items]
    return reduce(partial(_joined, p, Kind.AND if names[-1] == "<>" else Kind.OR), terms)


def _compared_member(p: Printer, names: Sequence[str], left: Node, item: Node) -> Term:
    """The comparison with a member of an IN list. There, a row constructor under a cast is compared field by field."""
    row = _row_members(p, left)
    fields = None if row is None or "TypeCast" not in item else cast_row_fields(p.writer_scope, item, p.value(item))
    if row is None or fields is None:
        return _compared(p, names, left, item)
    given = members(p, item["TypeCast"]["arg"]["RowExpr"].get("args", []))
    return _compared_rows(p, names, row, [_cast_field(p, *pair) for pair in zip(given, fields, strict=True)])


def _cast_field(p: Printer, member: Member, field: tree.Expression) -> Member:
    """A field of a row constructor, with the cast that the cast of the whole row applies to it."""
    is_literal = member.value.type == oids.UNKNOWN
    term, source = member_term(p, member, shown=False), field.type if is_literal else member.value.type
    if source != field.type or field.typmod not in (-1, member.value.typmod):
        term = p.cast(term, source, field.type, field.typmod)
    return Member(field, None, term)


def _distinct(p: Printer, node: Node, *, negated: bool) -> Term:
    left, right = node["lexpr"], node["rexpr"]
    for null, other in ((right, left), (left, right)):
        if null.get("A_Const", {}).get("isnull"):
            oid = p.value(other).type
            if oid == oids.RECORD or is_row_type(oid):  # IS NULL would test the fields
                return _tested(p, p.term(other), f"IS {'NOT ' * negated}DISTINCT FROM NULL")
            return _tested(p, p.term(other), "IS NULL" if negated else "IS NOT NULL")
    a, b = _row_members(p, left), _row_members(p, right)
    pairs = [(_member(p, left), _member(p, right))] if a is None or b is None else list(zip(a, b, strict=True))
    applied = [_applied(p, ("=",), x, y) for x, y in pairs]
    terms = [_tested(p, one.left, f"IS DISTINCT FROM {p.operand(one.right, Kind.TEST)}") for one in applied]
    term = reduce(partial(_joined, p, Kind.OR), terms) if terms else Term("false", Kind.CONSTANT, "false")
    return _negated(p, term) if negated else term


def _nullif(p: Printer, node: Node) -> Term:
    left, _, right = _applied(p, ("=",), _member(p, node["lexpr"]), _member(p, node["rexpr"]))
    return Term(f"NULLIF({left.text}, {right.text})", Kind.CLOSED)


def _between(p: Printer, node: Node, *, negated: bool, symmetric: bool) -> Term:
    value, (low, high) = node["lexpr"], node["rexpr"]["List"]["items"]
    below, above, inner, outer = ("<", ">", Kind.OR, Kind.AND) if negated else (">=", "<=", Kind.AND, Kind.OR)
    bound = p.value({"A_Expr": node})
    assert isinstance(bound, tree.BoolOp), "that is what BETWEEN becomes"
    ranges = []
    for ends, within in zip(((low, high), (high, low)), bound.args if symmetric else (bound,), strict=False):
        assert isinstance(within, tree.BoolOp), "it has a comparison for each end"
        sides = zip((below, above), ends, within.args, strict=True)
        ranges.append(_joined(p, inner, *(_comparison(p, (name,), value, end, test) for name, end, test in sides)))
    return _joined(p, outer, *ranges)


_KINDS: Final[dict[str, Callable[[Printer, Node], Term]]] = {
    **dict.fromkeys(("AEXPR_OP", "AEXPR_LIKE", "AEXPR_ILIKE", "AEXPR_SIMILAR"), _plain),
    "AEXPR_OP_ANY": partial(_any_or_all, "ANY"),
    "AEXPR_OP_ALL": partial(_any_or_all, "ALL"),
    "AEXPR_DISTINCT": partial(_distinct, negated=False),
    "AEXPR_NOT_DISTINCT": partial(_distinct, negated=True),
    "AEXPR_NULLIF": _nullif,
    "AEXPR_IN": _in_list,
    "AEXPR_BETWEEN": partial(_between, negated=False, symmetric=False),
    "AEXPR_NOT_BETWEEN": partial(_between, negated=True, symmetric=False),
    "AEXPR_BETWEEN_SYM": partial(_between, negated=False, symmetric=True),
    "AEXPR_NOT_BETWEEN_SYM": partial(_between, negated=True, symmetric=True),
}


@prints("A_Expr")
def _operation(p: Printer, node: Node) -> Term:
    return _KINDS[node.get("kind", "AEXPR_OP")](p, node)


@prints("BoolExpr")
def _logic(p: Printer, node: Node) -> Term:
    terms, kind = [p.hidden(arg) for arg in node["args"]], _BOOLEAN.get(node.get("boolop", "AND_EXPR"))
    return _negated(p, terms[0]) if kind is None else _joined(p, kind, *terms)


@prints("NullTest")
def _null_test(p: Printer, node: Node) -> Term:
    return _tested(p, p.term(node["arg"]), node.get("nulltesttype", "IS_NULL").replace("_", " "))


@prints("BooleanTest")
def _boolean_test(p: Printer, node: Node) -> Term:
    return _tested(p, p.hidden(node["arg"]), node.get("booltesttype", "IS_TRUE").replace("_", " "))


# ---- subqueries ----------------------------------------------------------------------------------


def _subquery_left_side(p: Printer, names: Sequence[str], left: Node, bound: tree.Expression) -> tuple[str, str]:
    """The text of the left operand of a comparison with a subquery, and the operator."""
    assert isinstance(bound, tree.Subquery), "that is what the comparison becomes"
    texts, operators = [], []
    for member, output in zip(_row_members(p, left) or [_member(p, left)], bound.query.outputs, strict=True):
        call, name = _resolved(p, names, member, tree.Placeholder(output.type, output.typmod))
        term = _operand(p, member, call.args[0])
        texts.append(term.text if len(bound.query.outputs) > 1 else _subquery_operand(p, term))
        operators.append(name)
    return texts[0] if len(texts) == 1 else f"({', '.join(texts)})", operators[0]


def _subquery_operand(p: Printer, term: Term) -> str:
    """Parenthesize the left operand of a subquery comparison where needed.

    PostgreSQL never adds these parentheses, even if their absence changes the meaning.
    """
    loose = term.kind in (Kind.AND, Kind.OR, Kind.NOT) or (
        term.kind is Kind.OPERATOR and term.core in ("=", "<", ">", "<=", ">=", "<>")
    )
    return p.operand(term, Kind.OPEN) if loose else term.text


@prints("SubLink")
def _subquery(p: Printer, node: Node) -> Term:
    kind = node.get("subLinkType", "EXISTS_SUBLINK").removesuffix("_SUBLINK")
    query = query_text(p, node["subselect"], named=False)
    if kind in ("EXPR", "ARRAY"):
        return Term(f"{'ARRAY' * (kind == 'ARRAY')}({query})", Kind.TEST)
    if kind == "EXISTS":
        return Term(f"(EXISTS ({query}))", Kind.TEST)
    names = strings(node["operName"]) if "operName" in node else ["="]
    left, name = _subquery_left_side(p, names, node["testexpr"], p.value({"SubLink": node}))
    return Term(f"({left} {'IN' if (name, kind) == ('=', 'ANY') else f'{name} {kind}'} ({query}))", Kind.TEST)
