"""Prints calls of functions, aggregates, window functions, and functions with special SQL syntax.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_func_expr, get_func_sql_syntax, get_agg_expr,
get_rule_windowspec, generate_function_name).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.coercion import array_type_of
from shardforge.sql.bind.expressions.range_calls import is_constructor
from shardforge.sql.bind.expressions.resolution import FunctionCandidate
from shardforge.sql.bind.expressions.windows import ENDS, EXCLUDES, GROUPS, NONDEFAULT, ROWS, STARTS
from shardforge.sql.bind.names import column_name
from shardforge.sql.bind.routines import proc_row, resolve
from shardforge.sql.bind.scope import Node
from shardforge.sql.bind.typenames import lookup_type, strings, type_of_node, written_type
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.stored.printer.state import Printer, prints
from shardforge.sql.stored.printer.terms import Kind, Term
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type
from shardforge.sql.types.xml import xml_name

_BETWEEN: Final = 0x10
"""The frame option bit that is set if both bounds are written."""
STANDALONE: Final = (", STANDALONE YES", ", STANDALONE NO", ", STANDALONE NO VALUE", "")
"""The STANDALONE clauses of XMLROOT, indexed by their number in the grammar."""
_TAKES_DOMAINS: Final = (polymorphic.TYPES - {oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY}) | {oids.ANY}
_TRIMS: Final = {"btrim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}


def _function_name(
    p: Printer, row: pgdata.ProcRow, types: Sequence[int], labels: Sequence[str] = (), *, variadic: bool = False
) -> str:
    """The function's name, schema-qualified unless the bare name resolves to it for these argument types."""
    if is_constructor(row.oid, row.prorettype):
        return p.reader.type_name(row.prorettype)
    found = resolve(p.reader_scope, (row.proname,), tuple(types), tuple(labels), expand=not variadic)
    if isinstance(found, FunctionCandidate) and found.row.oid == row.oid:
        return quote_identifier(row.proname)
    own = p.reader.catalog.routines.get(row.oid)
    return quote_qualified(p.reader.schema_of(row.oid, 0 if own is None else own.routine.schema_id), row.proname)


def call_on_row(p: Printer, row: Term, call: tree.Expression) -> Term:
    """`row.function`, which is printed as `function(row)`."""
    assert isinstance(call, tree.Call), "a name that is no field of the row is a function"
    found = proc_row(p.writer_scope.shared, call.proc)
    assert found is not None, "it has been called"
    return Term(f"{_function_name(p, found, [call.args[0].type])}({row.text})", Kind.CALL)


@prints("FuncCall")
def _call(p: Printer, node: Node) -> Term:
    if node.get("agg_within_group"):
        name, order = quote_identifier(strings(node["funcname"])[-1]), sort_keys(p, node["agg_order"], p.shown)
        return Term(
            f"{name}({p.listed(node.get('args', []))}) WITHIN GROUP (ORDER BY {order}){filter_and_window(p, node)}",
            Kind.CALL,
        )
    found = p.meanings.functions.get(id(node))
    if found is None:
        return _cast_or_field(p, node)
    special = _sql_syntax(p, found.row, node.get("args", [])) if node.get("funcformat") == "COERCE_SQL_SYNTAX" else None
    if special is not None:
        return Term(special, Kind.CALL)
    name, arguments = _name_and_arguments(p, node, found)
    text = "*" if node.get("agg_star") else "DISTINCT " * bool(node.get("agg_distinct")) + arguments
    if "agg_order" in node:
        # A sort key that is also an argument is printed like that argument, including its cast.
        given = {p.term(arg).text: p.shown(arg) for arg in node.get("args", []) if "NamedArgExpr" not in arg}
        text += " ORDER BY " + sort_keys(p, node["agg_order"], lambda key: given.get(p.term(key).text) or p.hidden(key))
    text = f"{name}({text}){filter_and_window(p, node)}"
    user_routine = p.reader.catalog.routines.get(found.row.oid)
    return Term(text, Kind.CALL, domain=0 if user_routine is None else user_routine.routine.result_domain)


def _name_and_arguments(p: Printer, node: Node, candidate: FunctionCandidate) -> tuple[str, str]:
    texts, types, labels = [], [], []
    user_routine = p.reader.catalog.routines.get(candidate.row.oid)
    has_domains = user_routine is not None and any(parameter.domain for parameter in user_routine.routine.parameters)
    for item, declared in zip(node.get("args", []), candidate.types, strict=True):
        named = item.get("NamedArgExpr")
        arg = item if named is None else named["arg"]
        coerced = p.placed(arg)
        text = p.converted(arg, coerced, keeps_domain=has_domains or declared in _TAKES_DOMAINS).text
        if named is not None:
            labels.append(named["name"])
            text = f"{quote_identifier(named['name'])} => {text}"
        texts.append(text)
        types.append(coerced.type)
    variadic = bool(node.get("func_variadic"))
    if candidate.spread and candidate.row.provariadic != oids.ANY and (array := array_type_of(types[-1])):
        texts[-candidate.spread :] = [f"ARRAY[{', '.join(texts[-candidate.spread :])}]"]
        types[-candidate.spread :], variadic = [array], True
    if variadic and candidate.row.provariadic:
        texts[-1] = f"VARIADIC {texts[-1]}"
    return _function_name(p, candidate.row, types, labels, variadic=variadic), ", ".join(texts)


def _cast_or_field(p: Printer, node: Node) -> Term:
    """Print a call that resolved to no function: a cast written `type(value)`, or a field written `field(row)`."""
    names, [arg] = strings(node["funcname"]), node["args"]
    source, result = p.value(arg), p.value({"FuncCall": node})
    term = p.hidden(arg)
    if is_row_type(source.type) and result.type != source.type:
        row = term.text.removesuffix(".*") if term.kind is Kind.WHOLE_ROW else f"({term.text})"
        is_column, name = term.kind is Kind.WHOLE_ROW, p.field_names(source).get(names[-1], names[-1])
        return Term(f"{row}.{quote_identifier(name)}", Kind.COLUMN if is_column else Kind.FIELD, name)
    target, _ = lookup_type(p.writer_scope.shared, names, None)
    domain = target if target in DOMAIN_OIDS else 0
    if source.type in (oids.UNKNOWN, result.type) and term.domain == domain:
        return term
    return p.cast(term, source.type, result.type, domain=domain)


def filter_and_window(p: Printer, node: Node) -> str:
    """The FILTER and OVER clauses that follow a call."""
    text = f" FILTER (WHERE {p.hidden(node['agg_filter']).text})" if "agg_filter" in node else ""
    if (over := node.get("over")) is not None:
        text += f" OVER {quote_identifier(over['name']) if 'name' in over else window_text(p, over)}"
    return text


def _sql_syntax(p: Printer, row: pgdata.ProcRow, args: Sequence[Node]) -> str | None:
    """A call in its special SQL syntax, or None if it is printed as an ordinary call."""
    name, terms = row.proname, [p.hidden(arg) for arg in args]
    texts = [term.text for term in terms]
    words = [arg.get("A_Const", {}).get("sval", {}).get("sval", "") for arg in args]
    if name == "timezone" and len(args) == 2:
        return f"({p.operand(terms[1], Kind.OPEN)} AT TIME ZONE {p.operand(terms[0], Kind.OPEN)})"
    if name == "timezone":
        return f"({p.operand(terms[0], Kind.OPEN)} AT LOCAL)"
    if name == "system_user":
        return "SYSTEM_USER"
    if name == "overlaps":
        return "(({}, {}) OVERLAPS ({}, {}))".format(*texts)
    if name == "extract":
        field = words[0] if words[0].isidentifier() else texts[0].removesuffix("::text")
        return f"EXTRACT({field} FROM {texts[1]})"
    if name == "is_normalized":
        return f"({p.operand(terms[0], Kind.OPEN)} IS {' '.join([*words[1:], 'NORMALIZED'])})"
    if name == "normalize":
        return f"NORMALIZE({', '.join([texts[0], *words[1:]])})"
    if name == "xmlexists":
        return f"XMLEXISTS(({texts[0]}) PASSING ({texts[1]}))"
    if name == "pg_collation_for":
        return f"COLLATION FOR ({texts[0]})"
    if name == "position":
        return f"POSITION(({texts[1]}) IN ({texts[0]}))"
    if name in _TRIMS:
        return f"TRIM({' '.join([_TRIMS[name], *texts[1:]])} FROM {texts[0]})"
    keywords: tuple[str, ...] = ()
    if name == "overlay":
        keywords = ("PLACING", "FROM", "FOR")
    elif name == "substring" and row.proargtypes[1] == oids.INT4:
        keywords = ("FROM", "FOR")
    elif name == "substring" and len(args) == 3:
        keywords = ("SIMILAR", "ESCAPE")
    rest = "".join(f" {keyword} {text}" for keyword, text in zip(keywords, texts[1:], strict=False))
    return f"{name.upper()}({texts[0]}{rest})" if keywords else None


@prints("GroupingFunc")
def _grouping(p: Printer, node: Node) -> Term:
    return Term(f"GROUPING({p.listed(node['args'])})", Kind.CLOSED)


# ---- keys and windows ----------------------------------------------------------------------------


def key_text(p: Printer, term: Term, type_oid: int) -> str:
    """Print a key of ORDER BY, GROUP BY or a similar clause.

    A bare constant gets a cast so that it does not parse as a column position, and a call gets parentheses so that it
    does not parse as CUBE or ROLLUP.
    """
    if term.kind is Kind.CONSTANT and term.text == term.core:
        return f"{term.text}::{p.reader.type_name(type_oid)}"
    if term.kind in (Kind.CONSTANT, Kind.COLUMN, Kind.WHOLE_ROW):
        return term.text
    return f"({term.text})" if p.style.pretty or term.kind is Kind.CALL else term.text


def direction(sort: Node) -> str:
    """The direction and NULLS order that follow the key of a SortBy."""
    operator = "".join(strings(sort.get("useOp", []))[-1:])
    descending = sort.get("sortby_dir") == "SORTBY_DESC" or ">" in operator
    nulls = sort.get("sortby_nulls")
    if operator.startswith("~"):
        is_first = nulls == "SORTBY_NULLS_FIRST" or (descending and nulls != "SORTBY_NULLS_LAST")
        return f" USING {operator} NULLS {'FIRST' if is_first else 'LAST'}"
    if descending:
        return " DESC NULLS LAST" if nulls == "SORTBY_NULLS_LAST" else " DESC"
    return " NULLS FIRST" if nulls == "SORTBY_NULLS_FIRST" else ""


def sort_keys(p: Printer, items: Sequence[Node], term_of: Callable[[Node], Term]) -> str:
    """The keys of an ORDER BY that cannot name output columns."""
    sorts = [item["SortBy"] for item in items]
    return ", ".join(key_text(p, term_of(s["node"]), p.placed(s["node"]).type) + direction(s) for s in sorts)


def window_text(p: Printer, node: Node) -> str:
    """A WindowDef, in its parentheses."""
    parts = [quote_identifier(node["refname"])] if "refname" in node else []
    if "partitionClause" in node:
        keys = [key_text(p, p.hidden(key), p.placed(key).type) for key in node["partitionClause"]]
        parts.append(f"PARTITION BY {', '.join(dict.fromkeys(keys))}")
    if "orderClause" in node:
        parts.append(f"ORDER BY {sort_keys(p, node['orderClause'], p.hidden)}")
    options = node.get("frameOptions", 0)
    if options & NONDEFAULT:
        parts.append("ROWS" if options & ROWS else "GROUPS" if options & GROUPS else "RANGE")
        start = _frame_end(p, options, STARTS, node.get("startOffset"))
        end = _frame_end(p, options, ENDS, node.get("endOffset"))
        parts.append(f"BETWEEN {start} AND {end}" if options & _BETWEEN else start)
        parts += [f"EXCLUDE {words.upper()}" for bit, words in EXCLUDES.items() if options & bit]
    return f"({' '.join(parts)})"


def _frame_end(p: Printer, options: int, ends: dict[int, str], offset: Node | None) -> str:
    words = next(words for bit, words in ends.items() if options & bit).replace("_", " ").upper()
    if offset is not None:
        return f"{p.hidden(offset).text} {words}"
    return "CURRENT ROW" if words == "CURRENT" else words


# ---- XML -----------------------------------------------------------------------------------------


@prints("XmlExpr")
def _xml(p: Printer, node: Node) -> Term:
    word, args = node["op"].removeprefix("IS_"), node.get("args", [])
    if word == "DOCUMENT":
        text = p.hidden(args[0]).text
        return Term(f"({text}) IS DOCUMENT" if p.style.pretty else f"{text} IS DOCUMENT", Kind.CLOSED)
    if word == "XMLPARSE":
        preserves_space = args[1]["A_Const"]["boolval"].get("boolval")
        text = f"{_xml_option(node)} {p.shown(args[0]).text} {'PRESERVE' if preserves_space else 'STRIP'} WHITESPACE"
        return Term(f"XMLPARSE({text})", Kind.CLOSED)
    if word == "XMLROOT":
        version = "NO VALUE" if args[1].get("A_Const", {}).get("isnull") else p.hidden(args[1]).text
        standalone = STANDALONE[args[2]["A_Const"]["ival"].get("ival", 0)]
        return Term(f"XMLROOT({p.shown(args[0]).text}, VERSION {version}{standalone})", Kind.CLOSED)
    parts = [f"NAME {quote_identifier(node['name'])}"] if "name" in node else []
    named = ", ".join(_xml_value(p, item["ResTarget"]) for item in node.get("named_args", []))
    if named:
        parts.append(named if word == "XMLFOREST" else f"XMLATTRIBUTES({named})")
    parts += [(p.shown if word in ("XMLCONCAT", "XMLPI") else p.term)(arg).text for arg in args]
    return Term(f"{word}({', '.join(parts)})", Kind.CLOSED)


def _xml_value(p: Printer, target: Node) -> str:
    name = target.get("name") or column_name(target["val"])
    escaped = xml_name(name, column="name" not in target) != xml_name(name, column=False)
    return p.term(target["val"]).text + ("" if escaped else f" AS {quote_identifier(name)}")


def _xml_option(node: Node) -> str:
    return "DOCUMENT" if node.get("xmloption") == "XMLOPTION_DOCUMENT" else "CONTENT"


@prints("XmlSerialize")
def _xml_serialize(p: Printer, node: Node) -> Term:
    target, typmod = type_of_node(p.writer_scope.shared, node["typeName"])
    name = p.reader.type_name(target, typmod)
    term = Term(f"XMLSERIALIZE({_xml_option(node)} {p.shown(node['expr']).text} AS {name})", Kind.CLOSED)
    return term if target == oids.TEXT else p.cast(term, oids.TEXT, target, typmod)


def xml_table_text(p: Printer, node: Node) -> str:
    """An XMLTABLE without its alias."""
    namespaces = ", ".join(_xml_namespace(p, item["ResTarget"]) for item in node.get("namespaces", []))
    start = f"XMLNAMESPACES ({namespaces}), " if namespaces else ""
    rows = f"({p.hidden(node['rowexpr']).text}) PASSING ({p.hidden(node['docexpr']).text})"
    table = p.meanings.values[id(node)]
    assert isinstance(table, tree.XmlTable), "each kind of node is bound in one way"
    pairs = zip(node["columns"], table.columns, strict=True)
    columns = ", ".join(_xml_column(p, item["RangeTableFuncCol"], bound) for item, bound in pairs)
    return f"XMLTABLE({start}{rows} COLUMNS {columns})"


def _xml_namespace(p: Printer, target: Node) -> str:
    uri = p.hidden(target["val"]).text
    return f"{uri} AS {quote_identifier(target['name'])}" if "name" in target else f"DEFAULT {uri}"


def _xml_column(p: Printer, column: Node, bound: tree.XmlColumn) -> str:
    name = quote_identifier(column["colname"])
    if column.get("for_ordinality"):
        return f"{name} FOR ORDINALITY"
    target = written_type(p.writer_scope.shared, column["typeName"])
    text = f"{name} {p.reader.type_name(target.domain or target.oid, -1 if target.domain else target.typmod)}"
    if bound.default is not None:
        text += f" DEFAULT ({p.converted(column['coldefexpr'], bound.default).text})"
    if "colexpr" in column:
        text += f" PATH ({p.hidden(column['colexpr']).text})"
    return text + " NOT NULL" * bool(column.get("is_not_null"))
