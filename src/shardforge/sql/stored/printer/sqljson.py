"""Prints SQL/JSON constructs. `json_syntax` prints the bound clauses, and the operands come from the parse tree."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.sql.bind import tree
from shardforge.sql.bind.scope import Node
from shardforge.sql.bind.sqljson.clauses import DOCUMENTS, format_of
from shardforge.sql.bind.sqljson.table import entries_of
from shardforge.sql.bind.tree import sqljson
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.stored.json_syntax import JsonSyntax, options_text, predicate_text, spaced
from shardforge.sql.stored.printer.function_calls import filter_and_window, sort_keys
from shardforge.sql.stored.printer.state import HALF_STEP, Printer, prints
from shardforge.sql.stored.printer.terms import Kind, Term
from shardforge.sql.stored.shown import plain_strings


def _bound[T](p: Printer, node: Node, kind: type[T]) -> T:
    found = p.meanings.values[id(node)]
    assert isinstance(found, kind), "each kind of node is bound in one way"
    return found


class _Operands:
    """The printed operands of a construct, and the `syntax` that assembles them."""

    def __init__(self, p: Printer) -> None:
        texts: dict[int, str] = {}
        self._p, self._texts = p, texts
        self.syntax = JsonSyntax(
            lambda operand: texts[id(operand)],
            lambda oid, typmod, domain: p.reader.type_name(domain or oid, -1 if domain else typmod),
        )

    def add(self, bound: tree.Expression, node: Node) -> None:
        self._texts[id(bound.arg if isinstance(bound, sqljson.JsonInput) else bound)] = self._p.hidden(node).text

    def add_converted(self, bound: tree.Expression, node: Node, domain: int = 0) -> None:
        """Add an operand whose cast is written out."""
        p = self._p
        term, source = p.hidden(node), p.placed(node) if "sval" in node.get("A_Const", {}) else p.value(node)
        if source.type != bound.type or (term.domain != domain if domain else bound.typmod not in (-1, source.typmod)):
            term = p.cast(term, source.type, bound.type, bound.typmod, domain)
        self._texts[id(bound)] = term.text

    def add_inputs(self, bound: sqljson.JsonQuery | sqljson.JsonTable, node: Node) -> None:
        self.add(bound.document, node["context_item"]["raw_expr"])
        for variable, item in zip(bound.variables, node.get("passing", []), strict=True):
            self.add(variable.arg, item["JsonArgument"]["val"]["raw_expr"])

    def add_defaults(self, bound: sqljson.JsonResult, node: Node) -> None:
        for behavior, field in ((bound.on_empty, "on_empty"), (bound.on_error, "on_error")):
            if behavior.words == "DEFAULT":
                self.add_converted(behavior.value, node[field]["expr"], 0 if behavior.as_item else bound.domain)


@prints("JsonIsPredicate")
def _test(p: Printer, node: Node) -> Term:
    operand = p.operand(p.shown(node["expr"]), Kind.TEST)
    return Term(p.enclosed(f"{operand} {predicate_text(_bound(p, node, sqljson.JsonTest))}"), Kind.TEST)


@prints("JsonObjectConstructor")
def _object(p: Printer, node: Node) -> Term:
    pairs = (item["JsonKeyValue"] for item in node.get("exprs", []))
    return _constructor(p, node, [part for pair in pairs for part in (pair["key"], pair["value"]["raw_expr"])])


@prints("JsonArrayConstructor")
def _array(p: Printer, node: Node) -> Term:
    return _constructor(p, node, [item["JsonValueExpr"]["raw_expr"] for item in node.get("exprs", [])])


def _constructor(p: Printer, node: Node, args: Sequence[Node]) -> Term:
    output, operands = _bound(p, node, sqljson.JsonOutput), _Operands(p)
    assert isinstance(output.arg, sqljson.JsonConstructor), "it is no aggregate"
    for bound, arg in zip(output.arg.args, args, strict=True):
        operands.add(bound, arg)
    return Term(operands.syntax.text(output), Kind.CALL, domain=output.domain)


@prints("JsonObjectAgg")
@prints("JsonArrayAgg")
def _aggregate(p: Printer, node: Node) -> Term:
    output, call, arg = _bound(p, node, sqljson.JsonOutput), node["constructor"], node["arg"]
    is_object, value = "key" in arg, arg.get("value", arg)
    oid = p.placed(value["raw_expr"]).type
    text = spaced(
        f"{p.hidden(arg['key']).text} :" if is_object else "",
        p.hidden(value["raw_expr"]).text,
        "" if oid in DOCUMENTS else format_of(p.writer_scope, value["format"], oid, is_input=True),
        f"ORDER BY {sort_keys(p, call['agg_order'], p.hidden)}" if "agg_order" in call else "",
        options_text(is_object=is_object, skips_nulls="absent_on_null" in node, unique="unique" in node),
        _Operands(p).syntax.returning(output),
    )
    name = "JSON_OBJECTAGG" if is_object else "JSON_ARRAYAGG"
    return Term(f"{name}({text}){filter_and_window(p, call)}", Kind.CALL, domain=output.domain)


@prints("JsonFuncExpr")
def _query(p: Printer, node: Node) -> Term:
    query, operands = _bound(p, node, sqljson.JsonQuery), _Operands(p)
    operands.add_inputs(query, node)
    operands.add_converted(query.path, node["pathspec"])
    operands.add_defaults(query.result, node)
    return Term(plain_strings(operands.syntax.text(query)), Kind.CLOSED, domain=query.result.domain)


def json_table_text(p: Printer, node: Node) -> str:
    """A JSON_TABLE without its alias."""
    table, operands = _bound(p, node, sqljson.JsonTable), _Operands(p)
    syntax = operands.syntax
    with p.indented(HALF_STEP):
        operands.add_inputs(table, node)
        text = p.line(f"{syntax.value(table.document)}, {_named_path(syntax, table.rows)}")
        if table.variables:
            entries = (p.line(entry, inward=HALF_STEP) for entry in syntax.variables(table.variables))
            text += f" {p.line('PASSING ')}{', '.join(entries)}"
        text += _columns(p, operands, table.rows, node) + " ERROR ON ERROR" * table.raises
    return plain_strings(f"JSON_TABLE({text}{p.line(')')}")


def _named_path(syntax: JsonSyntax, rows: sqljson.JsonRows) -> str:
    return f"{syntax.path(rows.path)} AS {quote_identifier(rows.name)}"


def _columns(p: Printer, operands: _Operands, rows: sqljson.JsonRows, node: Node) -> str:
    columns, nested = entries_of(node)
    entries = []
    with p.indented(HALF_STEP):
        for column, written in zip(rows.columns, columns, strict=True):
            if column.result is not None:
                operands.add_defaults(column.result, written)
            entries.append(p.line(operands.syntax.column(column)))
        for inner, written in zip(rows.nested, nested, strict=True):
            head = p.line(f"NESTED PATH {_named_path(operands.syntax, inner)}")
            entries.append(head + _columns(p, operands, inner, written))
    return f" {p.line('COLUMNS (')}{', '.join(entries)}{p.line(')')}"
