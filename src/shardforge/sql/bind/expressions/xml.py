"""Binds XMLELEMENT and the other constructors of SQL/XML.

Source: PostgreSQL 15, src/backend/parser/parse_expr.c (transformXmlExpr), utils/adt/xml.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.bind.dispatch import bind, binds, location_of
from shardforge.sql.bind.expressions.casts import EXPLICIT, coerce_to_specific, coerce_to_target, type_name
from shardforge.sql.bind.names import column_name
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Expression, XmlValue
from shardforge.sql.bind.typenames import type_of_node
from shardforge.sql.types import oids
from shardforge.sql.types.xml import xml_name

_KINDS: Final = {
    "IS_XMLELEMENT": "element",
    "IS_XMLFOREST": "forest",
    "IS_XMLCONCAT": "concat",
    "IS_XMLPARSE": "parse",
    "IS_XMLPI": "pi",
    "IS_XMLROOT": "root",
    "IS_DOCUMENT": "is document",
}
_OPERANDS: Final = {
    "concat": (oids.XML, "XMLCONCAT"),
    "parse": (oids.TEXT, "XMLPARSE"),
    "pi": (oids.TEXT, "XMLPI"),
    "is document": (oids.XML, "IS DOCUMENT"),
}


@binds("XmlExpr")
def _bind_xml(scope: Scope, node: Node) -> Expression:
    kind, location = _KINDS[node["op"]], node.get("location", 0)
    if kind == "parse" and node.get("xmloption") == "XMLOPTION_DOCUMENT":
        kind = "parse document"
    names, named = [], []
    for item in node.get("named_args", []):
        target = item["ResTarget"]
        name = target.get("name")
        if name is None and "ColumnRef" not in target["val"]:
            what = "attribute" if kind == "element" else "element"
            raise scope.shared.error(f"unnamed XML {what} value must be a column reference", "42601", location)
        names.append(xml_name(name or column_name(target["val"]), column=name is None))
        named.append(_text_if_unknown(scope, bind(scope, target["val"])))
        if kind == "element" and names[-1] in names[:-1]:
            raise scope.shared.error(f'XML attribute name "{names[-1]}" appears more than once', "42601", location)
    items = node.get("args", [])[: 1 if kind.startswith("parse") else None]
    operand = _OPERANDS.get(kind.removesuffix(" document") if kind.startswith("parse") else kind)
    if kind == "root":  # the grammar encodes STANDALONE as an integer argument
        typed = zip(items, (oids.XML, oids.TEXT, oids.INT4), strict=True)
        args = [coerce_to_specific(scope, bind(scope, item), oid, "XMLROOT", location_of(item)) for item, oid in typed]
    elif operand is None:
        args = [_text_if_unknown(scope, bind(scope, item)) for item in items]
    else:
        args = [coerce_to_specific(scope, bind(scope, item), *operand, location_of(item)) for item in items]
    element_name = xml_name(node.get("name", ""), column=False)
    result = oids.BOOL if kind == "is document" else oids.XML
    return XmlValue(kind, element_name, tuple(names), tuple(named), tuple(args), result)


def _text_if_unknown(scope: Scope, expression: Expression) -> Expression:
    if expression.type != oids.UNKNOWN:
        return expression
    made = coerce_to_target(scope, expression, oids.TEXT, -1, EXPLICIT)
    assert made is not None, "every literal can be text"
    return made


@binds("XmlSerialize")
def _bind_serialize(scope: Scope, node: Node) -> Expression:
    value = coerce_to_specific(scope, bind(scope, node["expr"]), oids.XML, "XMLSERIALIZE", location_of(node["expr"]))
    if node.get("xmloption") == "XMLOPTION_DOCUMENT":
        value = XmlValue("document", "", (), (), (value,), oids.XML)
    target, typmod = type_of_node(scope.shared, node["typeName"])
    made = coerce_to_target(scope, value, target, typmod, EXPLICIT)
    if made is None:
        shown = type_name(scope, target)
        raise scope.shared.error(f"cannot cast XMLSERIALIZE result to {shown}", "42846", node.get("location", 0))
    return made
