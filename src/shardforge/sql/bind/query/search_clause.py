"""Rewrites a recursive WITH query that has SEARCH or CYCLE into a plain one that computes the added columns.

Both terms become subqueries, and an outer SELECT over each adds the columns:

    SELECT n, ARRAY[ROW(n)] FROM (first term) "*" (n)
    UNION ALL
    SELECT n, o || ROW(n) FROM (second term, which also selects r.o) "*" (n, o)

Source: PostgreSQL 15, src/backend/rewrite/rewriteSearchCycle.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import combinations
from typing import Any, Final, NamedTuple

from shardforge.sql.bind.definitions import definition_of, marked
from shardforge.sql.bind.names import column_name

Node = dict[str, Any]
Raise = Callable[[str, str], Exception]
_TERM: Final = "*"
"""The alias of the subqueries, chosen so that it does not clash with a user's name."""


class _Added(NamedTuple):
    purpose: str
    name: str
    first: Node
    """The column's value in the non-recursive term."""
    next: Node
    """The column's value in the recursive term."""


def _string(text: str) -> Node:
    return {"String": {"sval": text}}


def _column(*names: str) -> Node:
    return {"ColumnRef": {"fields": [_string(name) for name in names]}}


def _integer(value: int) -> Node:
    return {"A_Const": {"ival": {"ival": value} if value else {}}}


def _operation(name: str, left: Node, right: Node, kind: str = "AEXPR_OP") -> Node:
    return {"A_Expr": {"kind": kind, "name": [_string(name)], "lexpr": left, "rexpr": right}}


def _row(parts: list[Node]) -> Node:
    return {"RowExpr": {"args": parts, "row_format": "COERCE_EXPLICIT_CALL"}}


def _target(value: Node, name: str = "") -> Node:
    return {"ResTarget": {"val": value, **({"name": name} if name else {})}}


def _path(purpose: str, name: str, columns: list[Node]) -> _Added:
    first = {"A_ArrayExpr": {"elements": [_row(columns)]}}
    return _Added(purpose, name, first, _operation("||", _column(_TERM, name), _row(columns)))


def _search(clause: Node, names: Iterable[str], error: Raise) -> _Added:
    columns = _columns(clause["search_col_list"], names, "search", error)
    name = clause["search_seq_column"]
    if not clause.get("search_breadth_first"):
        return _path("search sequence", name, columns)
    depth = {"A_Indirection": {"arg": _column(_TERM, name), "indirection": [_string("f1")]}}
    deeper = _row([_operation("+", depth, _integer(1)), *columns])
    return _Added("search sequence", name, _row([_integer(0), *columns]), deeper)


def _cycle(clause: Node, names: Iterable[str], error: Raise) -> tuple[_Added, _Added]:
    columns = _columns(clause["cycle_col_list"], names, "cycle", error)
    mark, path = clause["cycle_mark_column"], clause["cycle_path_column"]
    is_cycle = _operation("=", _row(columns), _column(_TERM, path), "AEXPR_OP_ANY")
    value, default = clause["cycle_mark_value"], clause["cycle_mark_default"]

    def marked(condition: Node) -> Node:
        return {"CaseExpr": {"args": [{"CaseWhen": {"expr": condition, "result": value}}], "defresult": default}}

    first = marked({"A_Const": {"boolval": {}}})  # CASE WHEN false: the default, cast to the common type of both marks
    return _Added("cycle mark", mark, first, marked(is_cycle)), _path("cycle path", path, columns)


def _columns(wanted: list[Node], names: Iterable[str], word: str, error: Raise) -> list[Node]:
    found = [item["String"]["sval"] for item in wanted]
    for name in found:
        if name not in names:
            raise error(f'{word} column "{name}" not in WITH query column list', "42601")
        if found.count(name) > 1:
            raise error(f'{word} column "{name}" specified more than once', "42701")
    return [_column(_TERM, name) for name in found]


def _alias(items: Any, name: str) -> str | None:
    """The alias under which the WITH query appears in FROM, ignoring subqueries."""
    for item in items:
        ((kind, node),) = item.items()
        if kind == "RangeVar" and node["relname"] == name and "schemaname" not in node:
            return str(node.get("alias", {}).get("aliasname", name))
        if kind == "JoinExpr" and (found := _alias((node["larg"], node["rarg"]), name)) is not None:
            return found
    return None


def _item_names(items: Any) -> Iterator[str | None]:
    """The names of the FROM items; None for one that has no name, or that merges columns."""
    for item in items:
        ((kind, node),) = item.items()
        if kind == "JoinExpr" and not node.keys() & {"usingClause", "isNatural", "alias"}:
            yield from _item_names((node["larg"], node["rarg"]))
        else:
            yield node.get("alias", {}).get("aliasname") or node.get("relname")


def _expand_star(target: Node, step: Node, alias: str, names: list[str]) -> list[Node]:
    """Expand a star in the recursive term's select list, so that it excludes the added columns."""
    fields = target["ResTarget"]["val"].get("ColumnRef", {}).get("fields", [{}])
    if "A_Star" not in fields[-1] or len(fields) > 2:
        return [target]
    items = [fields[0]["String"]["sval"]] if len(fields) == 2 else list(_item_names(step["fromClause"]))
    if alias not in items or None in items:
        return [target]
    entries: list[Node] = []
    for item in items:
        star = {"ColumnRef": {"fields": [_string(str(item)), fields[-1]]}}
        entries += [_column(alias, name) for name in names] if item == alias else [star]
    return list(map(_target, entries))


def rewrite_search_cycle(node: Node, error: Raise) -> Node:
    """Rewrite a CommonTableExpr without SEARCH and CYCLE. `error` builds an exception from (message, SQLSTATE)."""
    name, query = node["ctename"], node["ctequery"].get("SelectStmt", {})
    if query.get("op") != "SETOP_UNION" or query["rarg"].get("op") != "SETOP_NONE":
        raise error("WITH query is not recursive", "42601")
    alias = _alias(query["rarg"].get("fromClause", ()), name)
    inner_ctes = query["rarg"].get("withClause", {}).get("ctes", ())
    if alias is None or any(item["CommonTableExpr"]["ctename"] == name for item in inner_ctes):
        text = 'with a SEARCH or CYCLE clause, the recursive reference to WITH query "{}" must be at the top level'
        raise error(text.format(name) + " of its right-hand SELECT", "0A000")
    given = [item["String"]["sval"] for item in node.get("aliascolnames", ())]
    targets = [item["ResTarget"] for item in query["larg"].get("targetList", ())]
    names = given + [target.get("name") or column_name(target["val"]) for target in targets[len(given) :]]
    added: list[_Added] = []
    if "search_clause" in node:
        added.append(_search(node["search_clause"], names, error))
    if "cycle_clause" in node:
        added += _cycle(node["cycle_clause"], names, error)
    for one, other in combinations(added, 2):
        if one.name == other.name:
            raise error(f"{one.purpose} column name and {other.purpose} column name are the same", "42601")
    for column in added:
        if column.name in names:
            raise error(f'{column.purpose} column name "{column.name}" already used in WITH query column list', "42601")

    def term(inner: Node, columns: list[str], values: list[Node]) -> Node:
        subquery = {
            "subquery": {"SelectStmt": inner},
            "alias": {"aliasname": _TERM, "colnames": [_string(column) for column in columns]},
        }
        return {
            "targetList": [_target(_column(_TERM, column)) for column in names] + [_target(value) for value in values],
            "fromClause": [{"RangeSubselect": subquery}],
            "limitOption": "LIMIT_OPTION_DEFAULT",
            "op": "SETOP_NONE",
        }

    step = query["rarg"]
    written = [entry for target in step["targetList"] for entry in _expand_star(target, step, alias, names)]
    step = {**step, "targetList": written + [_target(_column(alias, column.name)) for column in added]}
    if "cycle_clause" in node:
        clause = node["cycle_clause"]
        not_cycle = _operation("<>", _column(alias, clause["cycle_mark_column"]), clause["cycle_mark_value"])
        where = step.get("whereClause")
        both = {"BoolExpr": {"boolop": "AND_EXPR", "args": [where, not_cycle]}}
        step["whereClause"] = not_cycle if where is None else both
    marked(step, definition_of(node))
    own = [column.name for column in added]
    union = {
        **query,
        "larg": term(query["larg"], names, [column.first for column in added]),
        "rarg": term(step, names + own, [column.next for column in added]),
    }
    kept = {key: value for key, value in node.items() if key not in ("search_clause", "cycle_clause")}
    return {**kept, "aliascolnames": [_string(column) for column in names + own], "ctequery": {"SelectStmt": union}}
