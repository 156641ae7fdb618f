"""Adds parentheses to a parse tree before it is deparsed, because libpg_query's deparser omits some needed ones.

A parse tree has no parentheses, so they are added around each operand that binds no tighter than its operator. The
precedence levels are those of PostgreSQL's grammar. A pair of parentheses is represented by an `A_Indirection` without
subscripts: it deparses as `( ... )`, which parses back to the inner expression.

Source: PostgreSQL 15, src/backend/parser/gram.y (the precedence declarations, a_expr, b_expr, c_expr).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.parse.statements import Node

_OR, _AND, _NOT, _IS, _COMPARISON, _PATTERN, _ESCAPE, _OPERATOR = 1, 2, 3, 4, 5, 6, 7, 8
_SUM, _PRODUCT, _POWER, _AT, _COLLATE, _SIGN, _CAST, _TERM = 9, 10, 11, 12, 13, 14, 15, 16

_SYMBOLS: Final = {
    **dict.fromkeys(("<", ">", "=", "<=", ">=", "<>", "!="), _COMPARISON),
    **dict.fromkeys("+-", _SUM),
    **dict.fromkeys("*/%", _PRODUCT),
    "^": _POWER,
}
_TESTS: Final = ("AEXPR_DISTINCT", "AEXPR_NOT_DISTINCT")
_PATTERNS: Final = ("AEXPR_LIKE", "AEXPR_ILIKE", "AEXPR_SIMILAR")
_QUANTIFIED: Final = ("AEXPR_OP_ANY", "AEXPR_OP_ALL")
_BOOLEAN: Final = {"OR_EXPR": _OR, "AND_EXPR": _AND, "NOT_EXPR": _NOT}
_SUBSCRIPTED: Final = frozenset({"ColumnRef", "ParamRef"})
"""The nodes that can be subscripted without parentheses. A scalar subquery has its own."""
_BRACKETED_BY_DEPARSER: Final = frozenset({"A_Indirection", "FuncCall", "A_Expr", "TypeCast", "RowExpr"})
"""The nodes that the deparser itself parenthesizes inside an `A_Indirection`, even one without subscripts."""


def with_brackets(node: Any) -> Any:
    """A copy of the tree with parentheses wherever its text needs them."""
    if isinstance(node, list):
        return [with_brackets(item) for item in node]
    if not isinstance(node, dict):
        return node
    result = {key: with_brackets(value) for key, value in node.items()}
    for kind, inner in result.items():
        change = _OPERANDS.get(kind)
        if change is not None:
            change(inner)
    return result


def _pair(node: Node) -> Node:
    (kind,) = node
    made: Node = {"A_Indirection": {"arg": node}}
    return made if kind in _BRACKETED_BY_DEPARSER else {"A_Indirection": {"arg": made}}


def _parenthesize_up_to(node: Node, level: int) -> Node:
    """The operand, parenthesized unless it binds tighter than `level`."""
    return node if _level(node) > level else _pair(node)


def _term(node: Node) -> Node:
    """The operand, parenthesized unless it is valid as a b_expr, which excludes AND, IN and IS."""
    return _parenthesize_up_to(node, _COLLATE)


def _level(node: Node) -> int:
    """The precedence of an expression's outermost operator."""
    for kind, inner in node.items():
        if kind == "A_Expr":
            return _level_of_operator(inner)
        if kind == "BoolExpr":
            return _BOOLEAN[inner["boolop"]]
        if kind in ("NullTest", "BooleanTest", "JsonIsPredicate") or (
            kind == "XmlExpr" and inner["op"] == "IS_DOCUMENT"
        ):
            return _IS
        if kind == "TypeCast":
            return _CAST
        if kind == "CollateClause":
            return _COLLATE
        if kind == "SubLink" and "testexpr" in inner:
            return _level_of_symbol(inner["operName"]) if "operName" in inner else _PATTERN
        if kind == "A_Const":
            number = inner.get("ival", {}).get("ival", 0)
            return _SIGN if number < 0 or inner.get("fval", {}).get("fval", "").startswith("-") else _TERM
        if kind == "FuncCall" and inner.get("funcformat") == "COERCE_SQL_SYNTAX":
            return {"timezone": _AT, "overlaps": 0, "is_normalized": _IS}.get(_last(inner["funcname"]), _TERM)
    return _TERM


def _last(names: list[Node]) -> str:
    name: str = names[-1]["String"]["sval"]
    return name


def _level_of_symbol(names: list[Node]) -> int:
    return _OPERATOR if len(names) > 1 else _SYMBOLS.get(_last(names), _OPERATOR)


def _level_of_operator(inner: Node) -> int:
    kind = inner["kind"]
    if kind == "AEXPR_NULLIF":
        return _TERM
    if kind in _TESTS:
        return _IS
    if kind == "AEXPR_OP" and "lexpr" not in inner:
        return _SIGN if _level_of_symbol(inner["name"]) == _SUM else _OPERATOR
    if kind == "AEXPR_OP" or kind in _QUANTIFIED:
        return _level_of_symbol(inner["name"])
    return _PATTERN


def _operator(inner: Node) -> None:
    kind, level = inner["kind"], _level_of_operator(inner)
    if kind == "AEXPR_NULLIF":
        return
    if "lexpr" in inner:
        # Operators are left-associative, if they are associative at all.
        is_associative = kind == "AEXPR_OP" and level >= _OPERATOR
        inner["lexpr"] = _parenthesize_up_to(inner["lexpr"], level - 1 if is_associative else level)
    right = inner["rexpr"]
    if kind in _PATTERNS and "FuncCall" in right and _last(right["FuncCall"]["funcname"]).endswith("_escape"):
        right["FuncCall"]["args"] = [_parenthesize_up_to(item, _ESCAPE) for item in right["FuncCall"]["args"]]
    elif kind.startswith(("AEXPR_BETWEEN", "AEXPR_NOT_BETWEEN")):
        low, high = right["List"]["items"]
        right["List"]["items"] = [_term(low), _parenthesize_up_to(high, level)]
    elif kind not in _QUANTIFIED and kind != "AEXPR_IN":
        inner["rexpr"] = _parenthesize_up_to(right, level)


def _boolean(inner: Node) -> None:
    level = _BOOLEAN[inner["boolop"]]
    inner["args"] = [_parenthesize_up_to(item, level) for item in inner["args"]]


def _argument(level: int, field: str = "arg") -> Any:
    def change(inner: Node) -> None:
        inner[field] = _parenthesize_up_to(inner[field], level)

    return change


def _cast(inner: Node) -> None:
    # Casts are left-associative, and a constant's type can be printed before it.
    inner["arg"] = _parenthesize_up_to(inner["arg"], _SIGN)


def _subquery(inner: Node) -> None:
    if "testexpr" in inner:
        inner["testexpr"] = _parenthesize_up_to(inner["testexpr"], _level({"SubLink": inner}))


def _subscripts(inner: Node) -> None:
    ((kind, subscripted),) = inner["arg"].items()
    if kind == "SubLink" and subscripted["subLinkType"] == "EXPR_SUBLINK":
        return
    if kind not in _SUBSCRIPTED and kind not in _BRACKETED_BY_DEPARSER:
        inner["arg"] = {"A_Indirection": {"arg": inner["arg"]}}


def _function(inner: Node) -> None:
    if inner.get("funcformat") != "COERCE_SQL_SYNTAX":
        return
    name = _last(inner["funcname"])
    if name == "timezone":
        *zones, timestamp = inner["args"]  # AT LOCAL has no zone
        inner["args"] = [*(_parenthesize_up_to(zone, _AT) for zone in zones), _parenthesize_up_to(timestamp, _AT - 1)]
    elif name == "position":
        inner["args"] = [_term(item) for item in inner["args"]]
    elif name == "xmlexists":
        inner["args"] = [_parenthesize_up_to(item, _CAST) for item in inner["args"]]
    elif name == "is_normalized":
        inner["args"][0] = _parenthesize_up_to(inner["args"][0], _IS)


def _xml(inner: Node) -> None:
    args = inner.get("args", [])
    if inner["op"] == "IS_DOCUMENT":
        args[0] = _parenthesize_up_to(args[0], _IS)
    elif inner["op"] == "IS_XMLROOT" and "A_Const" not in args[1]:
        # The deparser treats any version node as a constant, and writes NO VALUE unless the memory at the offset of
        # `isnull` is zero. A cast node has its location at that offset.
        text = {"names": [{"String": {"sval": "pg_catalog"}}, {"String": {"sval": "text"}}], "typemod": -1}
        cast = args[1].get("TypeCast") or {"arg": _parenthesize_up_to(args[1], _SIGN), "typeName": text}
        args[1] = {"TypeCast": {**cast, "location": 0}}


def _xml_table(inner: Node) -> None:
    inner["docexpr"] = _parenthesize_up_to(inner["docexpr"], _CAST)
    for item in inner.get("namespaces", []):
        item["ResTarget"]["val"] = _term(item["ResTarget"]["val"])
    for column in (item["RangeTableFuncCol"] for item in inner["columns"]):
        column.update({field: _term(column[field]) for field in ("colexpr", "coldefexpr") if field in column})


_OPERANDS: Final = {
    "A_Expr": _operator,
    "BoolExpr": _boolean,
    "NullTest": _argument(_IS),
    "BooleanTest": _argument(_IS),
    "JsonIsPredicate": _argument(_IS, "expr"),
    "CollateClause": _argument(_COLLATE - 1),
    "TypeCast": _cast,
    "SubLink": _subquery,
    "A_Indirection": _subscripts,
    "FuncCall": _function,
    "XmlExpr": _xml,
    "RangeTableFunc": _xml_table,
}
