"""Prints constants, columns, casts, and keyword constructs such as CASE, ARRAY and ROW.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_rule_expr, get_variable).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.casts import IMPLICIT, coerce_type
from shardforge.sql.bind.expressions.coercion import element_of, is_sub_array
from shardforge.sql.bind.expressions.columns import names_of, select_field
from shardforge.sql.bind.expressions.constants import by_column
from shardforge.sql.bind.expressions.operators import make_operator
from shardforge.sql.bind.expressions.rows import fields_of, known_fields
from shardforge.sql.bind.expressions.subscripts import subscript
from shardforge.sql.bind.meanings import Referent
from shardforge.sql.bind.scope import Node, RangeColumn
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.bind.typenames import written_type
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.stored.printer.function_calls import call_on_row
from shardforge.sql.stored.printer.state import HALF_STEP, Printer, prints
from shardforge.sql.stored.printer.terms import Kind, Term
from shardforge.sql.types import oids


@prints("A_Const")
def _constant(p: Printer, node: Node) -> Term:
    return p.literal(node, p.value({"A_Const": node}))


@prints("AssignedExpr")
def _assigned(p: Printer, node: Node) -> Term:
    return p.hidden(node["arg"])


@prints("SetToDefault")
def _default(p: Printer, node: Node) -> Term:
    return Term("DEFAULT", Kind.CLOSED)


@prints("SQLValueFunction")
def _value_function(p: Printer, node: Node) -> Term:
    word = node["op"].removeprefix("SVFOP_")
    return Term(f"{word[:-2]}({node.get('typmod', 0)})" if word.endswith("_N") else word, Kind.CLOSED)


@prints("CollateClause")
def _collate(p: Printer, node: Node) -> Term:
    return p.collated(p.hidden(node["arg"]), {"CollateClause": node})


@prints("TypeCast")
def _cast(p: Printer, node: Node) -> Term:
    target, typmod, domain = written_type(p.writer_scope.shared, node["typeName"])
    return _cast_to(p, node["arg"], target, typmod, domain)


def _cast_to(p: Printer, arg: Node, target: int, typmod: int, domain: int) -> Term:
    if "A_ArrayExpr" in arg and id(arg["A_ArrayExpr"]) not in p.meanings.values:
        term = _typed_array(p, arg["A_ArrayExpr"], target, typmod)
        return p.cast(term, target, target, domain=domain) if domain else term
    source = p.value(arg)
    if "CollateClause" in arg and (collatable(target) or source.type == oids.UNKNOWN):
        inner = _cast_to(p, arg["CollateClause"]["arg"], target, typmod, domain)
        return p.collated(inner, arg) if collatable(target) else inner
    if source.type == oids.UNKNOWN and "A_Const" in arg:
        term = p.literal(arg["A_Const"], coerce_type(p.writer_scope, source, target, typmod, IMPLICIT))
        if domain % 2:  # an odd oid is a domain's array type, which parses the literal directly
            return Term(f"{term.core}::{p.reader.type_name(domain)}", Kind.CLOSED, domain=domain)
        return p.cast(term, target, target, typmod, domain) if domain or typmod >= 0 else term
    term = p.term(arg)
    if "RowExpr" in arg and p.reader.catalog.row_type(target) is not None:
        term = Term(f"{term.text}::{p.reader.type_name(target)}", Kind.CLOSED)
        return p.cast(term, target, target, domain=domain) if domain else term
    same = term.domain == domain if domain or term.domain else (source.type, source.typmod) == (target, typmod)
    return term if same else p.cast(term, source.type, target, typmod, domain)


# ---- columns -------------------------------------------------------------------------------------


@prints("ColumnRef")
def _column_reference(p: Printer, node: Node) -> Term:
    names, referent = names_of(node["fields"]), p.meanings.referents.get(id(node))
    value = p.value({"ColumnRef": node})
    if referent is None:
        return _variable(p, value)
    if referent.column is not None:
        return column(p, referent)
    row = quote_identifier(p.ranges.row(referent))
    if names[-1] in SYSTEM_COLUMNS:
        return Term(f"{row}.{names[-1]}" if p.qualifies else names[-1], Kind.COLUMN, names[-1])
    whole = Term(f"{row}.*", Kind.WHOLE_ROW)
    if len(names) == 1 or names[-1] == "*":
        return whole
    return call_on_row(p, whole, value) if isinstance(value, tree.Call) else _variable(p, value)


def column(p: Printer, referent: Referent) -> Term:
    """A column of a FROM item."""
    assert referent.column is not None, "it is no whole row"
    item, name = p.ranges.column(referent)
    text = "VALUE" if p.in_domain else quote_qualified(item if item and p.qualifies else None, name)
    return Term(text, Kind.COLUMN, name, _domain_of(p, referent.column))


def _domain_of(p: Printer, found: RangeColumn) -> int:
    table = p.reader.catalog.relation_by_id(found.table) if found.table else None
    columns = table.columns if isinstance(table, Table) else ()
    return next((column.domain for column in columns if column.id == found.attnum), 0)


@prints("ParamRef")
def _parameter(p: Printer, node: Node) -> Term:
    return _variable(p, p.value({"ParamRef": node}))


def _variable(p: Printer, value: tree.Expression) -> Term:
    """A parameter of the routine, or a field of one."""
    if isinstance(value, tree.Collated):  # the collation comes from its domain
        return _variable(p, value.arg)
    if isinstance(value, tree.FieldSelect):
        fields = fields_of(p.writer_scope.shared, value.arg) or ()
        return _field(_variable(p, value.arg), fields[value.offset][0])
    assert isinstance(value, tree.Param), "a name that is no column is a variable"
    name = p.parameters[value.index]
    if not name:
        return Term(f"${value.index + 1}", Kind.CLOSED)
    needs_qualifier = any(level.entries or level.rows for level in p.ranges.levels)
    return Term(quote_qualified(p.routine if needs_qualifier else None, name), Kind.CLOSED)


def _field(row: Term, name: str) -> Term:
    if row.kind is Kind.WHOLE_ROW:
        return Term(row.text.removesuffix("*") + quote_identifier(name), Kind.COLUMN, name)
    text = row.text if row.kind in (Kind.FIELD, Kind.SUBSCRIPT) else f"({row.text})"
    return Term(f"{text}.{quote_identifier(name)}", Kind.FIELD)


@prints("A_Indirection")
def _indirection(p: Printer, node: Node) -> Term:
    return _selected(p, node["arg"], node["indirection"])[0]


def _selected(p: Printer, arg: Node, steps: Sequence[Node]) -> tuple[Term, tree.Expression]:
    """A value with fields and subscripts selected from it, and its bound form."""
    term, value = p.term(arg), p.value(arg)
    pending: list[Node] = []
    for position, step in enumerate(steps):
        if "String" in step:
            name = step["String"]["sval"]
            current_name = p.field_names(value).get(name)
            value = select_field(p.writer_scope, value, name, None)
            term = _field(term, current_name) if current_name else call_on_row(p, term, value)
            continue
        pending.append(step["A_Indices"])
        if position + 1 == len(steps) or "A_Indices" not in steps[position + 1]:
            is_name = term.kind is Kind.FIELD or (term.kind is Kind.COLUMN and not p.in_domain)
            text = term.text if is_name else f"({term.text})"
            term = Term(text + subscripts(p, pending), Kind.SUBSCRIPT)
            value = subscript(p.writer_scope, value, [_with_null_bounds(p, one) for one in pending], None)
            pending = []
    return term, value


def _with_null_bounds(p: Printer, indices: Node) -> Node:
    """Copy a subscript with its bounds replaced by NULL, for binding it when only the result type is needed."""
    null = {"A_Const": {"isnull": True}}
    return {key: null if key in ("lidx", "uidx") else value for key, value in indices.items()}


def subscripts(p: Printer, steps: Sequence[Node]) -> str:
    """`[i][j:k]`, from A_Indices."""
    is_slice = any(step.get("is_slice") for step in steps)
    text = ""
    for step in steps:
        lower, upper = (p.hidden(step[key]).text if key in step else "" for key in ("lidx", "uidx"))
        text += f"[{lower if step.get('is_slice') else 1}:{upper}]" if is_slice else f"[{upper}]"
    return text


# ---- lists in which a star expands to several values ---------------------------------------------


class Member(NamedTuple):
    """An entry of a select list, ROW or VALUES: either a `node` as written, or a `term` that a star expanded to."""

    value: tree.Expression
    node: Node | None = None
    term: Term | None = None
    name: str = ""


def members(p: Printer, items: Sequence[Node]) -> Iterator[Member]:
    """The values of a select list, of a row constructor or of a row of VALUES."""
    for item in items:
        steps = item.get("A_Indirection", {}).get("indirection", [{}])
        if id(item.get("ColumnRef")) in p.meanings.stars:
            for referent in p.meanings.stars[id(item["ColumnRef"])]:
                assert referent.column is not None, "a star stands for columns"
                value = tree.Placeholder(referent.column.type, referent.column.typmod)
                yield Member(value, None, column(p, referent), referent.column.name)
        elif "A_Star" in steps[-1]:
            row, bound = _selected(p, item["A_Indirection"]["arg"], steps[:-1])
            current_names = p.field_names(bound)
            for name, type_oid, typmod in known_fields(p.writer_scope.shared, bound) or ():
                if name:
                    yield Member(tree.Placeholder(type_oid, typmod), None, _field(row, current_names[name]), name)
        elif "SetToDefault" in item:
            yield Member(tree.Placeholder(oids.UNKNOWN), None, p.term(item))
        else:
            yield Member(p.value(item), item)


def member_term(p: Printer, member: Member, coerced: tree.Expression | None = None, *, shown: bool = True) -> Term:
    """Print a member, converted to the type of `coerced`, or else as its context requires.

    A whole row gets a cast, so that `t.*` does not expand to its columns when the text is parsed.
    """
    if member.node is None:
        assert member.term is not None, "a star stands for it"
        return member.term
    if coerced is not None:
        term = p.converted(member.node, coerced)
    else:
        term = p.shown(member.node) if shown else p.hidden(member.node)
    if term.kind is Kind.WHOLE_ROW:
        return Term(f"{term.text}::{p.reader.type_name(member.value.type)}", Kind.WHOLE_ROW)
    return term


@prints("RowExpr")
def _row(p: Printer, node: Node) -> Term:
    texts = [member_term(p, member).text for member in members(p, node.get("args", []))]
    row = p.reader.catalog.row_type(p.placed({"RowExpr": node}).type)
    if row is not None:
        texts = [text or "NULL" for _, text in by_column(p.writer_scope.shared, row, texts)]
    return Term(f"ROW({', '.join(texts)})", Kind.CLOSED)


# ---- arrays and conditionals ---------------------------------------------------------------------


@prints("A_ArrayExpr")
def _array(p: Printer, node: Node) -> Term:
    return _array_as(p, node, p.value({"A_ArrayExpr": node}).type)


def _array_as(p: Printer, node: Node, array_type: int) -> Term:
    """Print an ARRAY with a given type. Nested ARRAYs get the same type, because the binder records none for them."""
    texts = [
        _array_as(p, item["A_ArrayExpr"], array_type).text if "A_ArrayExpr" in item else p.shown(item).text
        for item in node.get("elements", [])
    ]
    return Term(f"ARRAY[{', '.join(texts)}]" + ("" if texts else f"::{p.reader.type_name(array_type)}"), Kind.CLOSED)


def _typed_array(p: Printer, node: Node, array_type: int, typmod: int) -> Term:
    """ARRAY[...] under a cast, which applies to each element."""
    texts = []
    for item in node.get("elements", []):
        is_array = "A_ArrayExpr" in item or is_sub_array(p.value(item).type)
        texts.append(_cast_to(p, item, array_type if is_array else element_of(array_type), typmod, 0).text)
    label = "" if texts else f"::{p.reader.type_name(array_type, typmod)}"
    return Term(f"ARRAY[{', '.join(texts)}]{label}", Kind.CLOSED)


def _alternatives(p: Printer, nodes: Sequence[Node]) -> list[str]:
    """Print the alternative results of a conditional. They keep their domain only if all have the same one."""
    terms = [p.shown(node) for node in nodes]
    if len({term.domain for term in terms}) > 1:
        types = [p.placed(node).type for node in nodes]
        terms = [p.cast(term, oid, oid) if term.domain else term for term, oid in zip(terms, types, strict=True)]
    return [term.text for term in terms]


@prints("CoalesceExpr")
def _coalesce(p: Printer, node: Node) -> Term:
    if len(node["args"]) == 1 and p.writer_scope.shared.definition.is_expression:
        only = p.term(node["args"][0])
        if only.kind is Kind.WHOLE_ROW:  # the COALESCE was added only to keep `t.*` from expanding in a ROW
            return only
    return Term(f"COALESCE({', '.join(_alternatives(p, node['args']))})", Kind.CLOSED)


@prints("MinMaxExpr")
def _min_max(p: Printer, node: Node) -> Term:
    word = "LEAST" if node.get("op") == "IS_LEAST" else "GREATEST"
    return Term(f"{word}({', '.join(_alternatives(p, node['args']))})", Kind.CLOSED)


@prints("CaseExpr")
def _case(p: Printer, node: Node) -> Term:
    whens = [item["CaseWhen"] for item in node["args"]]
    gap = "" if p.style.lines else " "
    text = p.line("CASE")
    with p.indented(HALF_STEP):
        if "arg" in node:
            text += f" {p.hidden(node['arg']).text}"
        results = _alternatives(p, [when["result"] for when in whens] + [node[k] for k in ("defresult",) if k in node])
        for when, result in zip(whens, results, strict=False):
            text += f"{gap}{p.line('WHEN ')}{_when(p, node.get('arg'), when['expr'])} THEN {result}"
        null = f"NULL::{p.reader.type_name(p.value({'CaseExpr': node}).type)}"
        text += gap + p.line("ELSE ") + (results[-1] if "defresult" in node else null)
    return Term(text + gap + p.line("END"), Kind.CLOSED)


def _when(p: Printer, subject: Node | None, node: Node) -> str:
    if subject is None or p.value(node).type != oids.UNKNOWN:
        return p.hidden(node).text
    left = p.value(subject) if p.value(subject).type != oids.UNKNOWN else p.placed(subject)
    return p.converted(node, make_operator(p.writer_scope, ("=",), left, p.value(node), None).args[1]).text
