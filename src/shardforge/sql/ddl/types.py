"""Resolves the TypeName nodes in DDL statements to types, raising PostgreSQL's errors.

Source: PostgreSQL 15, src/backend/parser/parse_type.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.encoding.storedtypes import element_of, is_composite, kind_of, range_of, subtype_of
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.typenames import WrittenType, domain_base_type
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, fields_of
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import lookup_name, position_of, shown, strings
from shardforge.sql.types.registry import (
    array_of,
    find_type,
    format_type,
    is_array,
    supported,
    type_by_oid,
    type_named,
    typmod_in,
)

SERIALS: Final = {  # maps each serial type to the oid of its integer type
    "serial": 23,
    "serial4": 23,
    "bigserial": 20,
    "serial8": 20,
    "smallserial": 21,
    "serial2": 21,
}


def serial_type(node: Node) -> int:
    """The integer type underlying serial, bigserial or smallserial; 0 for any other type."""
    names = strings(node.get("names", []))
    if len(names) != 1:
        return 0
    oid = SERIALS.get(names[0], 0)
    if oid and node.get("arrayBounds"):
        raise QueryError(f"array of {names[0]} is not implemented", "0A000", position=position_of(node))
    return oid


def column_type(ddl: Ddl, node: Node, column: str) -> WrittenType:
    """Resolve a column's type. Raises: 42704 if unknown, 42P16 for a pseudo-type, 0A000 if unsupported."""
    written = type_name(ddl, node)
    oid = written.oid
    found = type_by_oid(oid)
    if found.kind == "p":
        raise QueryError(f'column "{column}" has pseudo-type {found.display}', "42P16")
    require_storable(ddl, oid, position_of(node))
    return written


def require_storable(ddl: Ddl, oid: int, position: int = 0) -> None:
    """Raise 0A000 unless values of the type can be stored in a table."""
    yield_point()
    found = type_by_oid(oid)
    row = ddl.catalog.row_type(found.element or oid)
    if not supported(oid):
        what = f"type {found.display}" if row is None else f"a column of the row type of table {row.name}"
        raise unsupported(what, position=position)
    element = element_of(oid) or oid
    if not (kind_of(element) or subtype_of(element) or range_of(element) or is_composite(element)):
        raise unsupported(f"a column of type {format_type(oid)}", position=position)
    for field in () if row is None else fields_of(row):
        require_storable(ddl, field.type_oid, position)


def require_usage(ddl: Ddl, oid: int) -> None:
    """Raises: 42501 unless the user has USAGE on a type."""
    found = ddl.catalog.type_by_id(oid)
    if ddl.ctx.access is not None and found is not None:
        ddl.ctx.access.require(found, "U")


def type_name(ddl: Ddl, node: Node) -> WrittenType:
    """Resolve a TypeName node. Raises: 42704, 42601."""
    if node.get("setof"):
        raise QueryError("SETOF is not allowed here", "42601", position=position_of(node))
    if node.get("pct_type"):
        raise unsupported("%TYPE outside a routine", position=position_of(node))
    if "typeOid" in node:
        return WrittenType(int(node["typeOid"]), int(node.get("typemod", -1)))
    schema, name = lookup_name(ddl, strings(node["names"]))
    if schema is not None and schema != "pg_catalog":
        ddl.catalog.schema_for_lookup(schema, ddl.search_path)
        found = None
    else:
        found = type_named(name)
    if found is None:
        oid = ddl.catalog.user_type(schema, name, ddl.search_path)
        if oid in DOMAIN_OIDS:
            if node.get("typmods"):
                raise QueryError(f'type modifier is not allowed for type "{name}"', "42601", position=position_of(node))
            return domain_base_type(ddl.catalog, oid, name, array=bool(node.get("arrayBounds")))
        found = find_type(oid)
    if found is None:
        if isinstance(ddl.catalog.relation(schema, name, ddl.search_path), VirtualTable):
            raise unsupported("the row type of a catalog table", position=position_of(node))
        raise QueryError(f'type "{shown(schema, name)}" does not exist', "42704", position=position_of(node))
    modifiers = [_modifier(item) for item in node.get("typmods", [])]
    typmod = typmod_in(found.oid, modifiers) if modifiers else -1
    if node.get("arrayBounds") and not is_array(found.oid):
        array = array_of(found)
        if array is None:
            raise QueryError(
                f"could not find array type for data type {found.display}",
                "42704",
                position=position_of(node),
            )
        found = array
    return WrittenType(found.oid, typmod)


def _modifier(node: Node) -> int:
    constant = node.get("A_Const")
    if constant is None or "ival" not in constant:
        raise QueryError("type modifiers must be simple constants or identifiers", "42601")
    return int(constant["ival"].get("ival", 0))
