"""Binds XMLTABLE, a FROM item that is implicitly LATERAL.

Source: PostgreSQL 15, src/backend/parser/parse_clause.c (transformRangeTableFunc).
"""

from __future__ import annotations

from shardforge.scheduler.yielding import each
from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, EXPLICIT, coerce_to_specific, coerce_type, coerce_typmod
from shardforge.sql.bind.expressions.coercion import BY_TEXT, category, pathway
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Const, Expression, IoCast, Placeholder, XmlColumn, XmlTable
from shardforge.sql.bind.typenames import WrittenType, written_type
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type


def bind_xml_table(scope: Scope, node: Node) -> XmlTable:
    """Bind a RangeTableFunc node, which is how the parser represents XMLTABLE."""
    path, document = _operand(scope, node["rowexpr"], oids.TEXT), _operand(scope, node["docexpr"], oids.XML)
    columns: dict[str, XmlColumn] = {}
    for written in (item["RangeTableFuncCol"] for item in each(node["columns"])):
        column = _column(scope, written)
        if column.path is None and any(other.path is None for other in columns.values()):
            raise scope.shared.error("only one FOR ORDINALITY column is allowed", "42601", written["location"])
        if column.name in columns:
            raise scope.shared.error(f'column name "{column.name}" is not unique', "42601", written["location"])
        columns[column.name] = column
    uris: dict[str, Expression] = {}
    for written in (item["ResTarget"] for item in each(node.get("namespaces", []))):
        prefix = written.get("name", "")
        if prefix in uris:
            message = f'namespace name "{prefix}" is not unique' if prefix else "only one default namespace is allowed"
            raise scope.shared.error(message, "42601", written["location"])
        uris[prefix] = _operand(scope, written["val"], oids.TEXT)
    return XmlTable(document, tuple(uris), tuple(uris.values()), path, tuple(columns.values()))


def _operand(scope: Scope, node: Node, oid: int) -> Expression:
    return coerce_to_specific(scope, bind(scope, node), oid, "XMLTABLE", location_of(node))


def _column(scope: Scope, node: Node) -> XmlColumn:
    name, location = node["colname"], node["location"]
    if node.get("for_ordinality"):
        return XmlColumn(name, None, None, None, False, oids.INT4)
    if node["typeName"].get("setof"):
        raise scope.shared.error(f'column "{name}" cannot be declared SETOF', "42P16", location)
    target = written_type(scope.shared, node["typeName"])
    if category(target.oid) in ("P", "X"):
        raise scope.shared.error(f'column "{name}" has pseudo-type {format_type(target.oid)}', "42P16", location)
    path = _operand(scope, node["colexpr"], oids.TEXT) if "colexpr" in node else Const(name, oids.TEXT)
    read = _fitted(scope, _from_text(scope, target.oid, location), target)
    default = _fitted(scope, _operand(scope, node["coldefexpr"], target.oid), target) if "coldefexpr" in node else None
    return XmlColumn(name, path, read, default, bool(node.get("is_not_null")), target.oid, target.typmod)


def _from_text(scope: Scope, target: int, location: int | None) -> Expression:
    """Convert a column's text to its type. As in PostgreSQL, no user-defined cast replaces the input function."""
    text = Placeholder(oids.TEXT)
    if pathway(target, oids.TEXT, EXPLICIT, None) == BY_TEXT:
        return IoCast(text, target)
    return coerce_type(scope, text, target, -1, EXPLICIT, location)


def _fitted(scope: Scope, value: Expression, target: WrittenType) -> Expression:
    return in_domains(scope.shared, coerce_typmod(value, target.typmod, ASSIGNMENT, scope), target.domain)
