"""Prints queries: WITH, SELECT, VALUES, set operations, and FROM items.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_select_query_def, get_setop_query, get_from_clause_item).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from shardforge.sql.bind.definitions import BARE_SELECT
from shardforge.sql.bind.expressions.literals import collation_of
from shardforge.sql.bind.names import UNNAMED, column_name
from shardforge.sql.bind.scope import Node
from shardforge.sql.bind.typenames import strings, written_type
from shardforge.sql.catalog.object_names import collation_name
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.typenames import hidden_schema
from shardforge.sql.stored.printer.function_calls import direction, key_text, window_text, xml_table_text
from shardforge.sql.stored.printer.range_names import USING_ALIAS, Entry, Level
from shardforge.sql.stored.printer.scalars import member_term, members
from shardforge.sql.stored.printer.sqljson import json_table_text
from shardforge.sql.stored.printer.state import BREAK, HALF_STEP, STEP, Printer
from shardforge.sql.stored.printer.terms import Kind, Term

VALUES_NAME: Final = "*VALUES*"
"""PostgreSQL's name for a VALUES list that is used as a FROM item without an alias."""
_OWN_CLAUSES: Final = ("withClause", "sortClause", "limitCount", "limitOffset", "lockingClause")
_STRENGTHS: Final = {
    "LCS_FORKEYSHARE": "KEY SHARE",
    "LCS_FORSHARE": "SHARE",
    "LCS_FORNOKEYUPDATE": "NO KEY UPDATE",
    "LCS_FORUPDATE": "UPDATE",
}
_WAITS: Final = {"LockWaitError": " NOWAIT", "LockWaitSkip": " SKIP LOCKED"}


class Output(NamedTuple):
    """An entry of a select list or of RETURNING."""

    term: Term
    name: str
    type: int


def query_text(
    p: Printer, wrapped: Node, *, named: bool = True, names: Sequence[str] = (), rows: Sequence[str] = ()
) -> str:
    """Print a statement.

    `named` is true if its column names matter. `names` overrides those names. `rows` lists names that its FROM items
    must not use.
    """
    from shardforge.sql.stored.printer.changes import change_text  # circular: queries and DML contain each other

    ((kind, node),) = wrapped.items()
    if kind != "SelectStmt":
        return change_text(p, kind, node, named=named)
    with statement(p, node, node.get("fromClause", []), [(row, row) for row in rows]) as (level, text):
        if _is_set_operation(node):
            text += _set_operation(p, node, named=named, names=names)
            return text + _trailing_clauses(p, node, level, None)
        with p.indented(STEP):
            values = node if "valuesLists" in node else _renamed_values(node)
            if values is not None:
                return text + _values(p, values, names) + _trailing_clauses(p, values, level, [])
            outputs = outputs_of(p, node.get("targetList", []))
            text += _simple_select(p, node, outputs, named=named, names=names)
            return text + _trailing_clauses(p, node, level, outputs)


@contextmanager
def statement(
    p: Printer, node: Node, items: Sequence[Node], rows: Sequence[tuple[str, str]]
) -> Iterator[tuple[Level, str]]:
    """Enter a statement's scope, naming its FROM items and other rows. Yields those names and its WITH clause."""
    ctes = [item["CommonTableExpr"] for item in node.get("withClause", {}).get("ctes", [])]
    with p.qualifying(True), p.ranges.query(items, rows, [cte["ctename"] for cte in ctes]) as level:
        text = ""
        if ctes:
            with p.indented(STEP):
                recursive = "RECURSIVE " if node["withClause"].get("recursive") else ""
                text = f"{lead(p)}WITH {recursive}{', '.join(_with_query(p, cte) for cte in ctes)}"
            text += p.line() if p.style.lines else " "
        yield level, text


def lead(p: Printer) -> str:
    """The text before a statement's first word."""
    return " " if p.style.lines else ""


def names_text(names: Sequence[str]) -> str:
    """A comma-separated list of quoted names."""
    return ", ".join(map(quote_identifier, names))


def _with_query(p: Printer, node: Node) -> str:
    columns = f"({names_text(strings(node['aliascolnames']))})" if "aliascolnames" in node else ""
    hint = {"CTEMaterializeAlways": "MATERIALIZED ", "CTEMaterializeNever": "NOT MATERIALIZED "}
    text = f"{quote_identifier(node['ctename'])}{columns} AS {hint.get(node.get('ctematerialized', ''), '')}"
    text += f"({p.line()}{query_text(p, node['ctequery'])}{p.line()})"
    if (search := node.get("search_clause")) is not None:
        text += f" SEARCH {'BREADTH' if search.get('search_breadth_first') else 'DEPTH'} FIRST"
        text += (
            f" BY {names_text(strings(search['search_col_list']))} SET {quote_identifier(search['search_seq_column'])}"
        )
    if (cycle := node.get("cycle_clause")) is not None:
        text += (
            f" CYCLE {names_text(strings(cycle['cycle_col_list']))} SET {quote_identifier(cycle['cycle_mark_column'])}"
        )
        marks = [p.hidden(cycle[key]).text for key in ("cycle_mark_value", "cycle_mark_default")]
        text += "" if marks == ["true", "false"] else " TO {} DEFAULT {}".format(*marks)
        text += f" USING {quote_identifier(cycle['cycle_path_column'])}"
    return text


# ---- SELECT and VALUES ---------------------------------------------------------------------------


def outputs_of(p: Printer, items: Sequence[Node]) -> list[Output]:
    """The entries of a select list, with stars expanded."""
    found = []
    for target in (item["ResTarget"] for item in items):
        for member in members(p, [target["val"]]):
            name = member.name or target.get("name") or column_name(target["val"])
            placed = member.value if member.node is None else p.placed(member.node)
            found.append(Output(member_term(p, member, shown=False), name, placed.type))
    return found


def outputs_text(p: Printer, start: str, outputs: Sequence[Output], *, named: bool, names: Sequence[str] = ()) -> str:
    """Append a select list to the text `start`."""
    text, was_long = start, False
    for index, (term, output_name, _) in enumerate(outputs):
        name = names[index] if index < len(names) else output_name
        implied = term.core if term.kind is Kind.COLUMN else None if named or term.kind is Kind.WHOLE_ROW else UNNAMED
        item = term.text if name == implied else f"{term.text} AS {quote_identifier(name)}"
        text += (p.appended(text, item, breaks=was_long) if index else " ") + item
        was_long = BREAK in item[1:] or "\n" in item
    return text


def values_text(p: Printer, lists: Sequence[Node]) -> str:
    """VALUES with its rows."""
    return "VALUES " + ", ".join(f"({','.join(row_texts(p, row))})" for row in lists)


def _renamed_values(node: Node) -> Node | None:
    """If `node` is a view's VALUES that release 0.5.0 wrapped in a subquery to name its columns, return the VALUES."""
    inner = node.get("fromClause", [{}])[0].get("RangeSubselect", {})
    alias, values = inner.get("alias", {}), inner.get("subquery", {}).get("SelectStmt", {})
    if alias.get("aliasname") != VALUES_NAME or "valuesLists" not in values or len(node["fromClause"]) > 1:
        return None
    targets = [item["ResTarget"] for item in node.get("targetList", [])]
    columns = [column_name(one["val"]) for one in targets if "ColumnRef" in one["val"] and "name" not in one]
    is_plain = node.keys() <= BARE_SELECT | {"targetList", "fromClause", "withClause"}
    has_all_columns = len(columns) == len(targets) == len(values["valuesLists"][0]["List"]["items"])
    return values if is_plain and has_all_columns and columns == strings(alias.get("colnames", [])) else None


def _values(p: Printer, node: Node, names: Sequence[str]) -> str:
    outputs, rows = unprinted_outputs(p, node), values_text(p, node["valuesLists"])
    if not names or list(names) == [output.name for output in outputs]:
        return lead(p) + rows
    text = outputs_text(p, f"{lead(p)}SELECT", outputs, named=True, names=names)
    return f"{text}{p.clause(' FROM ', 2)}({rows}) {quote_identifier(VALUES_NAME)}"


def row_texts(p: Printer, row: Node) -> list[str]:
    """The values in one row of VALUES."""
    return [member_term(p, member, shown=False).text for member in members(p, row["List"]["items"])]


def condition_text(p: Printer, node: Node, key: str = "whereClause", keyword: str = " WHERE ", inward: int = 1) -> str:
    """A clause with a condition, if the statement has it."""
    return p.clause(keyword, inward) + p.hidden(node[key]).text if key in node else ""


def _simple_select(p: Printer, node: Node, outputs: list[Output], *, named: bool, names: Sequence[str]) -> str:
    text = f"{lead(p)}SELECT"
    if "distinctClause" in node:
        keys = dict.fromkeys(_key(p, item, outputs) for item in node["distinctClause"] if item)
        ordered = [
            key for item in node.get("sortClause", []) if (key := _key(p, item["SortBy"]["node"], outputs)) in keys
        ]
        text += f" DISTINCT ON ({', '.join(dict.fromkeys([*ordered, *keys]))})" if keys else " DISTINCT"
    text = outputs_text(p, text, outputs, named=named, names=names)
    text += from_text(p, " FROM ", node.get("fromClause", [])) + condition_text(p, node)
    if "groupClause" in node:
        keys_text = ", ".join(_group_keys(p, node["groupClause"], outputs))
        text += p.clause(" GROUP BY ", 1) + "DISTINCT " * bool(node.get("groupDistinct")) + keys_text
    text += condition_text(p, node, "havingClause", " HAVING ", 0)
    if "windowClause" in node:
        windows = [item["WindowDef"] for item in node["windowClause"]]
        text += p.clause(" WINDOW ", 1)
        text += ", ".join(f"{quote_identifier(window['name'])} AS {window_text(p, window)}" for window in windows)
    return text


def _place(node: Node, names: Sequence[str]) -> int:
    """The index of the output column that a key references by position or name."""
    if "A_Const" in node:
        position: int = node["A_Const"]["ival"]["ival"]
        return position - 1
    return names.index(column_name(node))


def _key(p: Printer, node: Node, outputs: Sequence[Output]) -> str:
    """A key of ORDER BY, GROUP BY or DISTINCT ON. A reference to an output column is printed as its expression."""
    if id(next(iter(node.values()))) in p.meanings.values:
        return key_text(p, p.hidden(node), p.placed(node).type)
    index = _place(node, [output.name for output in outputs])
    term, _, type_oid = outputs[index]
    if any(other.term != term and quote_identifier(other.name) == term.text for other in outputs):
        return str(index + 1)  # the unqualified column would resolve to that other output
    text = term.text.partition("::")[0] if term.kind is Kind.WHOLE_ROW else term.text
    return key_text(p, term._replace(text=text), type_oid)


def _flattened(items: Sequence[Node]) -> Iterator[Node]:
    """Keys without the parentheses that group them."""
    for item in items:
        if item.get("RowExpr", {}).get("row_format") == "COERCE_IMPLICIT_CAST":
            yield from _flattened(item["RowExpr"]["args"])
        else:
            yield item


def _group_keys(p: Printer, items: Sequence[Node], outputs: Sequence[Output]) -> list[str]:
    texts: list[str] = []
    for item in _flattened(items):
        if "GroupingSet" in item:
            texts.append(_grouping_set(p, item, outputs, bare=True))
        elif (key := _key(p, item, outputs)) not in texts:
            texts.append(key)
    return texts


def _grouping_set(p: Printer, item: Node, outputs: Sequence[Output], *, bare: bool) -> str:
    """A grouping set, or a member of one. With `bare`, a single key needs no parentheses."""
    if "GroupingSet" not in item:
        keys = list(dict.fromkeys(_key(p, key, outputs) for key in _flattened([item])))
        return keys[0] if bare and len(keys) == 1 else f"({', '.join(keys)})"
    kind = item["GroupingSet"].get("kind", "GROUPING_SET_EMPTY").removeprefix("GROUPING_SET_")
    inside = ", ".join(_grouping_set(p, one, outputs, bare=kind != "SETS") for one in _set_members(item))
    return {"EMPTY": "()", "SETS": f"GROUPING SETS ({inside})"}.get(kind, f"{kind}({inside})")


def _set_members(item: Node) -> Iterator[Node]:
    for member in item["GroupingSet"].get("content", []):
        if member.get("GroupingSet", {}).get("kind") == "GROUPING_SET_SETS":
            yield from _set_members(member)
        else:
            yield member


def _trailing_clauses(p: Printer, node: Node, level: Level, outputs: Sequence[Output] | None) -> str:
    """ORDER BY, OFFSET, LIMIT and locking clauses. `outputs` is None for a set operation, and empty for VALUES."""
    text = ""
    if "sortClause" in node:
        keys: dict[str, str] = {}
        for sort in (item["SortBy"] for item in node["sortClause"]):
            keys.setdefault(_sort_key(p, node, sort["node"], outputs), direction(sort))
        text += p.clause(" ORDER BY ", 1) + ", ".join(key + order for key, order in keys.items())
    text += condition_text(p, node, "limitOffset", " OFFSET ", 0)
    if node.get("limitOption") == "LIMIT_OPTION_WITH_TIES":
        text += f"{p.clause(' FETCH FIRST ')}({p.hidden(node['limitCount']).text}) ROWS WITH TIES"
    elif "limitCount" in node:
        count = p.hidden(node["limitCount"])
        text += p.clause(" LIMIT ") + ("ALL" if count.kind is Kind.CONSTANT and count.core == "NULL" else count.text)
    for clause in (item["LockingClause"] for item in node.get("lockingClause", [])):
        wanted = [item["RangeVar"]["relname"] for item in clause.get("lockedRels", [])]
        lockable = [entry for entry in level.entries if entry.relation is not None or entry.kind == "RangeSubselect"]
        locked = [entry for name in wanted for entry in lockable if entry.item.alias == name] if wanted else lockable
        for entry in locked:
            text += p.clause(f" FOR {_STRENGTHS[clause['strength']]}") + f" OF {quote_identifier(entry.name)}"
            text += _WAITS.get(clause.get("waitPolicy", ""), "")
    return text


def _sort_key(p: Printer, select: Node, node: Node, outputs: Sequence[Output] | None) -> str:
    if outputs is None:
        names = [output.name for output in unprinted_outputs(p, select)]
        return str(_place(node, names) + 1)
    if "valuesLists" in select:
        outputs = unprinted_outputs(p, select)
    return _key(p, node, outputs)


def unprinted_outputs(p: Printer, select: Node) -> list[Output]:
    """The output columns of VALUES, or of the first branch of a set operation."""
    while "larg" in select:
        select = select["larg"]
    if "valuesLists" not in select:
        with p.ranges.query(select.get("fromClause", [])):
            return outputs_of(p, select.get("targetList", []))
    names = [f"column{number}" for number, _ in enumerate(row_texts(p, select["valuesLists"][0]), start=1)]
    return [Output(Term(quote_qualified(VALUES_NAME, name), Kind.COLUMN, name), name, 0) for name in names]


# ---- set operations ------------------------------------------------------------------------------


def _is_set_operation(node: Node) -> bool:
    return bool(node.get("op", "SETOP_NONE") != "SETOP_NONE")


def _is_bare_operation(node: Node) -> bool:
    return _is_set_operation(node) and not any(key in node for key in _OWN_CLAUSES)


def _set_operation(p: Printer, node: Node, *, named: bool, names: Sequence[str]) -> str:
    left, right = node["larg"], node["rarg"]
    if _is_bare_operation(left) and (left["op"], left.get("all")) != (node["op"], node.get("all")):
        with p.indented(STEP):
            text = f"({p.line()}{_branch(p, left, named=named, names=names)}"
        text += p.line(") ")
    else:
        text = _branch(p, left, named=named, names=names) + (p.line() if p.style.lines else " ")
    text += str(node["op"]).removeprefix("SETOP_") + (" ALL " if node.get("all") else " ")
    if not _is_bare_operation(right):
        return text + p.line() + _branch(p, right, named=False, names=names)
    with p.indented(STEP):
        text += f"({p.line()}{_branch(p, right, named=False, names=names)}"
    return text + p.line(")")


def _branch(p: Printer, node: Node, *, named: bool, names: Sequence[str]) -> str:
    if _is_bare_operation(node):
        return _set_operation(p, node, named=named, names=names)
    text = query_text(p, {"SelectStmt": node}, named=named, names=names)
    return f"({text})" if any(key in node for key in _OWN_CLAUSES) else text


# ---- FROM ----------------------------------------------------------------------------------------


def from_text(p: Printer, keyword: str, items: Sequence[Node]) -> str:
    """A list of FROM items after its keyword, or "" for an empty list."""
    text = ""
    for item in items:
        printed = _item(p, item)
        text += (p.appended(text, printed) if text else p.clause(keyword, 2)) + printed
    return text


def relation_text(p: Printer, node: Node) -> str:
    """The name of the catalog relation that a RangeVar references."""
    relation = p.meanings.relations[id(node)]
    name = p.reader.relation_name(relation, qualified=p.ranges.is_with_query(relation.name))
    return name if node.get("inh") else f"ONLY {name}"


def _item(p: Printer, wrapped: Node) -> str:
    ((kind, node),) = wrapped.items()
    if kind == "RangeTableSample":
        method = strings(node["method"])[-1]
        schema = hidden_schema(f"tsm_{method}", p.reader.catalog, p.reader.search_path)
        arguments = ", ".join(p.hidden(arg).text for arg in node["args"])
        text = f"{_item(p, node['relation'])} TABLESAMPLE {quote_qualified(schema, method)} ({arguments})"
        return text + (f" REPEATABLE ({p.hidden(node['repeatable']).text})" if "repeatable" in node else "")
    entry = p.ranges.entry_of(node)
    if kind == "JoinExpr":
        return _join(p, entry)
    lateral = "LATERAL " if node.get("lateral") else ""
    if kind == "RangeFunction":
        return _functions(p, entry)
    if kind == "JsonTable":
        return "LATERAL " * _is_lateral(p, entry) + json_table_text(p, node) + _alias(entry, "json_table")
    if kind == "RangeTableFunc":
        return "LATERAL " * _is_lateral(p, entry) + xml_table_text(p, node) + _alias(entry, "xmltable")
    if kind == "RangeSubselect":
        return f"{lateral}({query_text(p, node['subquery'])}){_alias(entry, '')}"
    if entry.relation is None:
        return quote_identifier(node["relname"]) + _alias(entry, node["relname"])
    return relation_text(p, node) + _alias(entry, entry.relation.name)


def _alias(entry: Entry, own_name: str) -> str:
    with_columns = entry.columns != entry.own or (any(entry.given) and entry.relation is None and not entry.sides)
    if with_columns:
        return f" {quote_identifier(entry.name)}({names_text(entry.columns)})"
    return f" {quote_identifier(entry.name)}" if entry.alias is not None or entry.name != own_name else ""


def _join(p: Printer, entry: Entry) -> str:
    node, (_, right) = entry.node, entry.sides
    kind = node.get("jointype", "JOIN_INNER").removeprefix("JOIN_")
    if kind != "INNER":
        keyword = f" {kind} JOIN "
    else:
        keyword = " JOIN " if entry.using or "quals" in node else " CROSS JOIN "
    text = _item(p, node["larg"]) + p.clause(keyword, HALF_STEP)
    joined = _item(p, node["rarg"])
    text += f"({joined})" if p.style.pretty and right.sides and not right.name else joined
    if entry.using:
        text += f" USING ({names_text(entry.using)})"
        alias = node.get("join_using_alias", {}).get("aliasname", USING_ALIAS)
        text += "" if alias.startswith(USING_ALIAS) else f" AS {quote_identifier(alias)}"
    elif "quals" in node:
        text += f" ON {p.enclosed(p.hidden(node['quals']).text)}"
    elif kind != "INNER":
        text += " ON TRUE"
    return f"({text}){_alias(entry, '')}" if entry.name else p.enclosed(text)


def _functions(p: Printer, entry: Entry) -> str:
    node = entry.node
    calls: list[tuple[Node, list[Node]]] = []
    for function, *rest in (item["List"]["items"] for item in node["functions"]):
        calls.append((function, rest[0].get("List", {}).get("items", []) if rest else []))
    definitions = node.get("coldeflist", [])
    arrays = [_unnested(p, function) if not column_defs else None for function, column_defs in calls]
    is_single = len(calls) == 1 and len(arrays[0] or "1") == 1
    if is_single and not ((definitions or calls[0][1]) and node.get("ordinality")):
        text, definitions = _table_function(p, calls[0][0]), definitions or calls[0][1]
    elif all(arrays):
        text = f"UNNEST({', '.join(array for some in arrays for array in some or ())})"
    else:
        texts: list[str] = []
        for (function, column_defs), some in zip(calls, arrays, strict=True):
            listed = column_defs or definitions
            names = [item["ColumnDef"]["colname"] for item in listed]
            typed = f" AS {_typed_columns(p, listed, names)}" if listed else ""
            texts += [f"unnest({array})" for array in some] if some else [_table_function(p, function) + typed]
        text, definitions = f"ROWS FROM({', '.join(texts)})", []
    text += " WITH ORDINALITY" if node.get("ordinality") else ""
    known = max((position for position, column in enumerate(entry.bound, 1) if column.name), default=None)
    columns = _typed_columns(p, definitions, entry.columns) if definitions else f"({names_text(entry.columns[:known])})"
    return f"{'LATERAL ' * _is_lateral(p, entry)}{text} {quote_identifier(entry.name)}{columns}"


def _unnested(p: Printer, function: Node) -> list[str] | None:
    """The array arguments of a call of unnest, or None for any other function."""
    call = function.get("FuncCall", {})
    if strings(call.get("funcname", []))[-1:] != ["unnest"]:
        return None
    found = p.meanings.functions.get(id(call))
    is_builtin = found is None or (found.row.prosrc == "array_unnest" and found.row.prolang == "internal")
    return [p.shown(arg).text for arg in call["args"]] if is_builtin else None


def _table_function(p: Printer, node: Node) -> str:
    """An expression in FROM, which must look like a call."""
    term = p.term(node)
    if "TypeCast" not in node:
        return term.text
    value = p.value(node)
    return f"CAST({term.text} AS {p.reader.type_name(term.domain or value.type, -1 if term.domain else value.typmod)})"


def _typed_columns(p: Printer, definitions: Sequence[Node], names: Sequence[str]) -> str:
    texts = []
    for item, name in zip(definitions, names, strict=False):
        oid, typmod, domain = written_type(p.writer_scope.shared, item["ColumnDef"]["typeName"])
        text = f"{quote_identifier(name)} {p.reader.type_name(domain or oid, -1 if domain else typmod)}"
        clause = item["ColumnDef"].get("collClause")
        if clause is not None and (stored_collation := collation_of(p.writer_scope.shared, clause, None)) != "default":
            text += f" COLLATE {collation_name(p.reader.catalog, stored_collation, p.reader.search_path)}"
        texts.append(text)
    return f"({', '.join(texts)})"


def _is_lateral(p: Printer, entry: Entry) -> bool:
    """Whether a function in FROM is LATERAL, explicitly or because it uses a column of a sibling item."""
    siblings = {id(other.item) for other in p.ranges.levels[-1].entries}
    pending: list[object] = [entry.node]
    while pending:
        part = pending.pop()
        referent = p.meanings.referents.get(id(part))
        if referent is not None and id(referent.visible.item) in siblings:
            return True
        pending += part.values() if isinstance(part, dict) else part if isinstance(part, list) else ()
    return bool(entry.node.get("lateral"))
