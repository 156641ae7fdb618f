"""Resolves SQL type names to (oid, typmod).

A domain resolves to its base type, and its own oid is returned separately. Domain oids are even, and the oid of a
domain's array type is the next odd number.

Source: PostgreSQL 15, src/backend/parser/parse_type.c.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.sql.bind.environment import BindEnvironment
from shardforge.sql.bind.expressions.polymorphic import ROWS_OF_TABLES
from shardforge.sql.bind.extensions import stored_name
from shardforge.sql.bind.scope import Node, Shared
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.registry import array_of, find_type, is_array, stored_type, type_by_oid, type_named, typmod_in

_STORED_DOMAIN: Final = re.compile(r"domain_(\d+)_(\d+)")


class WrittenType(NamedTuple):
    """A resolved type name. For a domain (or array of one), `domain` is its oid and `oid` is the base type."""

    oid: int
    typmod: int
    domain: int = 0


def strings(items: list[Node]) -> list[str]:
    """The values of a list of String nodes."""
    return [item["String"].get("sval", "") for item in items]


def resolve_type_name(node: Node, env: BindEnvironment) -> WrittenType:
    """Resolve a TypeName node. Raises 42704 when there is no such type."""
    return written_type(Shared(env), node)


def type_of_node(shared: Shared, node: Node) -> tuple[int, int]:
    """The (oid, typmod) of a TypeName node, with error positions. For a domain, that of its base type."""
    return written_type(shared, node)[:2]


def written_type(shared: Shared, node: Node) -> WrittenType:
    """Resolve a TypeName node within a statement."""
    location = node.get("location", 0)
    if node.get("setof"):
        raise shared.unsupported("SETOF in a cast or a column definition list", location)
    oid, name = lookup_type(shared, strings(node["names"]), location)
    record_type(shared, strings(node["names"]), oid)
    if oid in DOMAIN_OIDS:
        if node.get("typmods"):
            raise shared.error(f'type modifier is not allowed for type "{name}"', "42601", location)
        return domain_base_type(shared.catalog, oid, name, array=bool(node.get("arrayBounds")))
    typmod = _typmod(shared, oid, name, node.get("typmods", []), location)
    if node.get("arrayBounds"):
        found = find_type(oid)
        if found is not None and found.element and found.length == -1:
            return WrittenType(oid, typmod)
        if found is None:
            raise shared.unsupported(ROWS_OF_TABLES, location)
        if not found.array:
            raise shared.error(f'could not find array type for data type "{name}"', "42704", location)
        oid = found.array
    return WrittenType(oid, typmod)


def array_type(catalog: CatalogSnapshot, element: WrittenType) -> WrittenType:
    """The array type of `element`. An array is its own array type. Raises: 42704, 0A000."""
    if element.domain:
        return domain_base_type(catalog, element.domain & ~1, "", array=True)
    if is_array(element.oid):
        return element
    found = find_type(element.oid)
    if found is None:
        raise unsupported(ROWS_OF_TABLES)
    if not found.array:
        raise QueryError(f"could not find array type for data type {found.display}", "42704")
    return WrittenType(found.array, element.typmod)


def domain_base_type(catalog: CatalogSnapshot | None, oid: int, name: str, *, array: bool) -> WrittenType:
    """The base type of a domain, or the array of that type. Raises: 0A000 for arrays of domains over arrays."""
    domain = None if catalog is None else catalog.domain_by_id(oid)
    base, typmod = (int(name.rpartition("_")[2]), -1) if domain is None else (domain.type_oid, domain.typmod)
    if not array and oid % 2 == 0:
        return WrittenType(base, typmod, oid)
    found = None if is_array(base) else array_of(type_by_oid(base))
    if found is None:
        raise unsupported("an array of a domain over an array")
    return WrittenType(found.oid, typmod, oid | 1)


def lookup_type(shared: Shared, names: list[str], location: int | None) -> tuple[int, str]:
    """The (oid, written name) of a built-in type, enum, range, domain, or relation's row type."""
    schema, name = (names[-2] if len(names) > 1 else None), names[-1]
    catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
    if shared.definition.is_expression and (recalled := shared.definition.recall(Sort.TYPE, names)) is not None:
        return recalled.oid, name
    if schema in (None, "pg_catalog"):
        found = type_named(name)
        if found is not None and found.kind != "c":
            return found.oid, name
        stored = stored_type(name) if schema else None
        if stored is not None and (catalog is None or catalog.has_type(stored.oid)):
            return stored.oid, name
        known = find_type(stored_name(names))
        if known is not None:
            return known.oid, known.name
        domain = _STORED_DOMAIN.fullmatch(name) if schema else None
        if domain is not None and (catalog is None or catalog.domain_by_id(int(domain[1])) is not None):
            return int(domain[1]), name
    oid = user_type(shared, names)
    if oid:
        shared.use_schema(names)
        return oid, name
    if schema is not None and catalog is not None and not catalog.has_schema(schema, shared.env.search_path):
        raise shared.error(f'schema "{schema}" does not exist', "3F000", location)
    shown = ".".join(names)
    raise shared.error(f'type "{shown}" does not exist', "42704", location)


def user_type(shared: Shared, names: Sequence[str]) -> int:
    """The oid of a type that is not built in, or 0."""
    catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
    if catalog is None or shared.definition.is_fixed:
        known = shared.definition.recall(Sort.TYPE, names)
        return 0 if known is None else known.oid
    return catalog.user_type(names[-2] if len(names) > 1 else None, names[-1], shared.env.search_path)


def record_type(shared: Shared, names: Sequence[str], oid: int) -> None:
    """Record in a new definition that its text references a type."""
    shared.definition.record(Binding(Sort.TYPE, tuple(names), oid=oid))


def _typmod(shared: Shared, oid: int, name: str, items: list[Node], location: int | None) -> int:
    if not items:
        return -1
    numbers = [_modifier(shared, item, location) for item in items]
    try:
        return typmod_in(oid, numbers)
    except DatabaseError as error:
        if error.sqlstate == "42601" and "not allowed" in error.message:
            raise shared.error(f'type modifier is not allowed for type "{name}"', "42601", location) from None
        if not error.position:
            error.position = shared.position(location)
        raise


def _modifier(shared: Shared, item: Node, location: int | None) -> int:
    constant: Any = item.get("A_Const")
    if constant is not None and "ival" in constant:
        number: int = constant["ival"].get("ival", 0)
        return number
    raise shared.error("type modifiers must be simple constants or identifiers", "42601", location)
