"""Rewrites a query so that its result does not depend on its plan, by adding a tie-breaking sort key.

    SELECT name FROM people ORDER BY city LIMIT 3
    SELECT name FROM people ORDER BY city, ROW(name)::text COLLATE "C" LIMIT 3

The query's own sort keys stay first, so a difference in collation is still detected. Aggregates and window functions
get a tie-breaking key too, at every level of the query.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Final

from shardforge.migration.rehearsal import trees
from shardforge.sql.parse import Node, parse

ORDERED_AGGREGATES: Final = frozenset(
    "array_agg string_agg xmlagg any_value json_agg jsonb_agg json_agg_strict jsonb_agg_strict json_object_agg"
    " jsonb_object_agg json_object_agg_strict jsonb_object_agg_strict".split()
)
POSITIONAL_FUNCTIONS: Final = frozenset("row_number ntile lag lead first_value last_value nth_value".split())
_FRAME_OF_ROWS: Final = 0x4
_VIEW_DEPTH_MAX: Final = 10
_STAR: Final[Node] = {"A_Star": {}}


def is_ordered(select: Node) -> bool:
    """Whether an application may rely on the order of a query's rows."""
    return "sortClause" in select or (_reads_in_order(select) and "distinctClause" not in select)


def _reads_in_order(select: Node) -> bool:
    match select.get("fromClause"):
        case [{"RangeSubselect": {"subquery": {"SelectStmt": inner}}}] if not trees.find(
            select.get("whereClause"), "SubLink"
        ):
            return (
                "groupClause" not in select and not trees.find(select.get("targetList"), "over") and is_ordered(inner)
            )
    return False


def inline_views(tree: Node, definition_of: Callable[[str, str], str | None], depth: int = 0) -> None:
    """Inline views as subqueries, so that their ties can be broken too."""
    cte_names = trees.find(tree, "ctename")
    for part in [part for part in trees.parts(tree) if "RangeVar" in part and depth < _VIEW_DEPTH_MAX]:
        relation = part["RangeVar"]
        schema, name = relation.get("schemaname", ""), relation["relname"]
        if (schema or name not in cte_names) and (definition := definition_of(schema, name)):
            query = parse(definition)[0].node
            inline_views(query, definition_of, depth + 1)
            # Inline only views with ties, since the role may lack access to their tables.
            if break_ties(deepcopy(query)):
                alias = relation.get("alias", {"aliasname": name})
                trees.replace(part, {"RangeSubselect": {"subquery": query, "alias": alias}})


def break_ties(tree: Node, *, backwards: bool = False, varies: Callable[[Node], bool] = lambda _: False) -> int:
    """Add tie-breaking keys in place, and return how many were added.

    Expressions for which `varies` returns True are left out of the keys. With `backwards`, the keys sort in descending
    order.
    """
    breaker = _Breaker(backwards, varies)
    links = trees.find(tree, "SubLink")
    arrays = [link["subselect"]["SelectStmt"] for link in links if link["subLinkType"] == "ARRAY_SUBLINK"]
    for select in reversed([part for part in trees.parts(tree) if "limitOption" in part]):
        breaker.calls(select)
        is_limited = "limitCount" in select or "limitOffset" in select or any(select is one for one in arrays)
        if "sortClause" in select or any(select.get("distinctClause", ())) or (is_limited and not is_ordered(select)):
            breaker.rows(select)
    return breaker.keys


class _Breaker:
    """Adds tie-breaking keys to one query level at a time."""

    def __init__(self, backwards: bool, varies: Callable[[Node], bool]) -> None:
        self.keys = 0
        self._direction, self._varies = "DESC" if backwards else "ASC", varies

    def _key(self, values: list[Node]) -> Node:
        """Build a sort key from the text form of `values`, which works for every type."""
        self.keys += 1
        [statement] = parse(f'SELECT ORDER BY ROW()::text COLLATE "C" {self._direction}')
        key: Node = statement.node["SelectStmt"]["sortClause"][0]
        stable = [one for one in values if "ParamRef" not in one and not self._varies(one)]
        trees.find(key, "RowExpr")[0]["args"] = deepcopy(stable)
        return key

    def rows(self, select: Node) -> None:
        if select["op"] != "SETOP_NONE" or "valuesLists" in select:  # these can be sorted only by output columns
            outer = parse("SELECT * FROM (SELECT) AS tied")[0].node["SelectStmt"]
            outer |= {name: select.pop(name) for name in list(select) if name.startswith(("sort", "limit"))}
            trees.find(outer, "subquery")[0]["SelectStmt"] |= select
            trees.replace(select, outer)
        values: list[Node] = []
        for target in select.get("targetList", ()):
            value = target["ResTarget"]["val"]
            values += _inputs(select) if value.get("ColumnRef", {}).get("fields") == [_STAR] else [value]
        distinct = select.get("distinctClause", [])
        order = [*select.get("sortClause", ()), *(_ascending(one) for one in distinct if one), self._key(values)]
        select["sortClause"] = order
        if distinct and not any(distinct):  # plain DISTINCT can be sorted only by output columns
            select["distinctClause"] = [key["SortBy"]["node"] for key in order]

    def calls(self, select: Node) -> None:
        own = [select.get(clause) for clause in ("targetList", "havingClause", "sortClause")]
        in_order = _reads_in_order(select)
        for part in reversed(list(trees.parts(own, without="SelectStmt"))):
            match part:
                case {"FuncCall": {"over": _} as call}:
                    self._window(call, select)
                case {"FuncCall": {"args": values} as call} if trees.function_name(call) in ORDERED_AGGREGATES:
                    if not call.get("agg_distinct") and ("agg_order" in call or not in_order):
                        call["agg_order"] = [*call.get("agg_order", ()), self._key(values)]
                case {"JsonArrayAgg": {"constructor": call, "arg": value}} if "over" not in call:
                    call["agg_order"] = [*call.get("agg_order", ()), self._key([value["raw_expr"]])]

    def _window(self, call: Node, select: Node) -> None:
        named = {one["WindowDef"]["name"]: one["WindowDef"] for one in select.get("windowClause", ())}
        window = dict(named.get(call["over"].get("name")) or call["over"])
        while base := window.pop("refname", None):
            window = named[base] | window
        window.pop("name", None)
        is_positional = trees.function_name(call) in POSITIONAL_FUNCTIONS
        if is_positional or window["frameOptions"] & _FRAME_OF_ROWS or trees.function_name(call) in ORDERED_AGGREGATES:
            outputs = [target["ResTarget"]["val"] for target in select.get("targetList", ())]
            grouped = [value for value in outputs if not trees.find(value, "over")]
            key = self._key(grouped if "groupClause" in select else _inputs(select))
            call["over"] = window | {"orderClause": [*window.get("orderClause", ()), key]}


def _ascending(value: Node) -> Node:
    return {"SortBy": {"node": value, "sortby_dir": "SORTBY_DEFAULT", "sortby_nulls": "SORTBY_NULLS_DEFAULT"}}


def _inputs(select: Node) -> list[Node]:
    """`name.*` for each item of FROM."""
    names: list[str] = []
    pending = list(select.get("fromClause", ()))
    while pending:
        [(kind, item)] = pending.pop().items()
        if kind == "JoinExpr" and "alias" not in item:
            pending += [item["larg"], item["rarg"]]
        elif kind == "RangeFunction" and "alias" not in item:
            names += map(trees.function_name, trees.find(item, "FuncCall")[:1])
        elif kind == "RangeSubselect" or "alias" in item:
            names.append(item.setdefault("alias", {"aliasname": f"tied_{len(names)}"})["aliasname"])
        else:
            names += trees.find(item, "relname")[:1]
    return [{"ColumnRef": {"fields": [{"String": {"sval": name}}, _STAR]}} for name in names]
