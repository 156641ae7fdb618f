"""Chooses the name of an output column that has no alias.

Source: PostgreSQL 15, src/backend/parser/parse_target.c (FigureColname).
"""

from __future__ import annotations

from shardforge.sql.bind.scope import Node

UNNAMED = "?column?"


def column_name(node: Node) -> str:
    """The name of an output column without an alias."""
    name, _ = _choose(node)
    return name or UNNAMED


def _last_name(items: list[Node]) -> str | None:
    for item in reversed(items):
        if "String" in item:
            name: str = item["String"].get("sval", "")
            return name
    return None


def _choose(node: Node) -> tuple[str | None, int]:
    """Return (name, strength): 2 for a proper name, 1 for a fallback such as a type name, 0 for no name."""
    for kind, inner in node.items():
        if kind == "ColumnRef":
            found = _last_name(inner["fields"])
            return (found, 2) if found is not None else (None, 0)
        if kind == "A_Indirection":
            found = _last_name(inner["indirection"])
            return (found, 2) if found is not None else _choose(inner["arg"])
        if kind == "FuncCall":
            return _last_name(inner["funcname"]), 2
        if kind == "A_Expr":
            return ("nullif", 2) if inner.get("kind") == "AEXPR_NULLIF" else (None, 0)
        if kind == "TypeCast":
            found, strength = _choose(inner["arg"])
            return (found, strength) if strength > 1 else (_last_name(inner["typeName"]["names"]), 1)
        if kind == "CollateClause":
            return _choose(inner["arg"])
        if kind == "SubLink":
            return _choose_subquery(inner)
        if kind == "CaseExpr":
            found, strength = _choose(inner["defresult"]) if "defresult" in inner else (None, 0)
            return (found, strength) if strength > 1 else ("case", 1)
        if kind == "MinMaxExpr":
            return ("least" if inner.get("op") == "IS_LEAST" else "greatest"), 2
        if kind == "SQLValueFunction":
            return inner.get("op", "SVFOP_CURRENT_DATE").removeprefix("SVFOP_").removesuffix("_N").lower(), 2
        if kind == "XmlExpr":
            found = inner["op"].removeprefix("IS_").lower()
            return (found, 2) if found.startswith("xml") else (None, 0)
        if kind == "JsonFuncExpr":
            return inner["op"].removesuffix("_OP").lower(), 2
        fixed = {
            "JsonObjectConstructor": "json_object",
            "JsonArrayConstructor": "json_array",
            "JsonArrayQueryConstructor": "json_array",
            "JsonObjectAgg": "json_objectagg",
            "JsonArrayAgg": "json_arrayagg",
            "XmlSerialize": "xmlserialize",
            "GroupingFunc": "grouping",
            "MergeSupportFunc": "merge_action",
            "A_ArrayExpr": "array",
            "RowExpr": "row",
            "CoalesceExpr": "coalesce",
        }.get(kind)
        return (fixed, 2) if fixed is not None else (None, 0)
    return None, 0


def _choose_subquery(node: Node) -> tuple[str | None, int]:
    kind = node.get("subLinkType")
    if kind == "EXISTS_SUBLINK":
        return "exists", 2
    if kind == "ARRAY_SUBLINK":
        return "array", 2
    if kind != "EXPR_SUBLINK":
        return None, 0
    select = node["subselect"].get("SelectStmt", {})
    while "larg" in select:
        select = select["larg"]
    if "valuesLists" in select:
        return "column1", 2
    targets = select.get("targetList", [])
    if not targets:
        return None, 0
    first = targets[0]["ResTarget"]
    return first.get("name") or column_name(first["val"]), 2
