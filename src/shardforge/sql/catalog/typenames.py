"""Formats the names of types and routines, schema-qualified where the search path requires it.

Code without access to a catalog writes a user-defined type by oid, as in `pg_catalog.enum_17`. `visible_types` replaces
that spelling by the type's name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from shardforge.encoding.storedtypes import ENUM_OIDS, RANGE_OIDS, RECORD_OIDS, element_of
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import (
    DOMAIN_OIDS,
    Domain,
    Routine,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.extensions import STORED_EXTENSION
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.routines import signature
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.usertypes import base_of, named_types
from shardforge.sql.types.base import SqlType
from shardforge.sql.types.registry import (
    STORED_COMPOSITE,
    STORED_ENUM,
    STORED_RANGE,
    find_type,
    format_type,
    type_by_oid,
)

STORED_DOMAIN: Final = "pg_catalog.domain_"
"""A domain is written as this prefix, its oid, and the oid of its base type."""
_SPELLINGS: Final = (STORED_ENUM, STORED_RANGE, STORED_COMPOSITE, STORED_DOMAIN, STORED_EXTENSION)
TYPE_BY_OID: Final = re.compile(rf"(?:{'|'.join(map(re.escape, _SPELLINGS))})(\d+)(?:_\d+)?")


def user_type_name(found: UserType, catalog: CatalogSnapshot, search_path: Sequence[str], oid: int = 0) -> str:
    """The type's SQL name, schema-qualified if the unqualified name would not resolve to it.

    To get the name of a range's multirange type, pass the multirange's `oid`.
    """
    oid = oid or found.id
    name = next(name for name, known in named_types(found) if known == oid)
    if catalog.user_type(None, name, search_path) == oid:
        return quote_identifier(name)
    schema = catalog.schema_by_id(found.schema_id)
    assert schema is not None, "a type's schema exists while the type does"
    return quote_qualified(schema.name, name)


def extension_name(oid: int, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str | None:
    """The SQL name of an extension's type or function, or None if the extension is not installed."""
    owner = catalog.extensions.owner_of(oid)
    found = None if owner is None else find_type(oid) or pgdata.proc_by_oid(oid)
    if owner is None or found is None:
        return None
    name = found.name if isinstance(found, SqlType) else found.proname
    return quote_qualified(hidden_schema(owner.name, catalog, search_path), name)


def hidden_schema(extension: str, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str | None:
    """The schema of an installed extension if it is outside the search path, otherwise None."""
    owner = catalog.extensions.named(extension)
    if owner is None or extension in catalog.sources(search_path):
        return None
    schema = catalog.schema_by_id(owner.schema_id)
    assert schema is not None, "an extension's schema exists while the extension does"
    return schema.name


def visible_types(text: str, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str:
    """Replace the types that `text` spells by oid with their names."""

    def named(match: re.Match[str]) -> str:
        oid = int(match[1])
        if oid in pgdata.EXTENSION_OIDS:
            return extension_name(oid, catalog, search_path) or match[0]
        row = catalog.row_type(oid)
        if isinstance(row, Table | View):
            schema, name = catalog.qualified_name(row)
            visible = catalog.user_type(None, name, search_path) == oid
            return quote_identifier(name) if visible else quote_qualified(schema, name)
        found = catalog.type_by_id(oid)
        return match[0] if found is None else user_type_name(found, catalog, search_path, oid)

    return TYPE_BY_OID.sub(named, text) if "pg_catalog." in text else text


def declared_name(oid: int, typmod: int | None, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str:
    """The name of a type or domain, for messages."""
    if oid not in DOMAIN_OIDS:
        return visible_types(format_type(oid, typmod), catalog, search_path)
    is_array = oid % 2  # a domain's array type has the next oid
    return visible_types(f"{STORED_DOMAIN}{oid - is_array}{'[]' * is_array}", catalog, search_path)


def routine_name(routine: Routine, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str:
    """The routine's SQL name, schema-qualified unless it is the first in the path with its signature."""
    own_signature = signature(routine)
    for name in search_path:
        schema = catalog.schema_by_name(name)
        for other, _ in catalog.routines.named(routine.name) if schema is not None else ():
            if schema is not None and other.schema_id == schema.id and signature(other) == own_signature:
                if other.id == routine.id:
                    return quote_identifier(routine.name)
                break
    schema = catalog.schema_by_id(routine.schema_id)
    assert schema is not None, "a routine's schema exists while the routine does"
    return quote_qualified(schema.name, routine.name)


def newer_name(name: str, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str:
    """The SQL name of a function of PostgreSQL 16 to 18, schema-qualified if a routine in the path may shadow it."""
    schemas = {schema.id for entry in search_path if (schema := catalog.schema_by_name(entry)) is not None}
    hidden = any(other.schema_id in schemas for other, _ in catalog.routines.named(name))
    return quote_qualified("pg_catalog" if hidden else None, name)


def chain_of(domain: Domain, catalog: CatalogSnapshot) -> list[Domain]:
    """The domain and those that it is based on, starting with the innermost."""
    chain = [domain]
    while chain[0].parent:
        parent = catalog.domain_by_id(chain[0].parent)
        assert parent is not None, "a domain that another is made of is not dropped without it"
        chain.insert(0, parent)
    return chain


def domain_default(oid: int, catalog: CatalogSnapshot) -> str | None:
    """A domain's default, for columns without their own. None if it has none, or if the oid is an array type."""
    domain = catalog.domain_by_id(oid) if oid in DOMAIN_OIDS and oid % 2 == 0 else None
    return None if domain is None else domain.default


def type_below(oid: int) -> set[int]:
    """The user-defined or extension type that `oid` is or is derived from, as a set. Empty for built-in types."""
    if oid in DOMAIN_OIDS or oid in RANGE_OIDS or oid in RECORD_OIDS:
        return {base_of(oid)}
    if oid in pgdata.EXTENSION_OIDS:
        return {type_by_oid(oid).element or oid}
    return {element_of(oid) or oid} if oid in ENUM_OIDS else set()


@contextmanager
def with_type_names(catalog: CatalogSnapshot, search_path: Sequence[str]) -> Iterator[None]:
    """Rewrite errors raised within the block, so that types written by oid appear under their names."""
    try:
        yield
    except QueryError as error:
        name_types(error, catalog, search_path)
        raise


def has_stored_types(error: DatabaseError) -> bool:
    """Whether an error names a type by oid, and so needs `name_types`.

    Only SQLSTATE classes 42 and 0A qualify, because other errors may quote a user's values, which must not be
    rewritten.
    """
    return error.sqlstate.startswith(("42", "0A")) and TYPE_BY_OID.search(error.message + error.detail) is not None


def name_types(error: DatabaseError, catalog: CatalogSnapshot, search_path: Sequence[str]) -> None:
    """Replace the types that an error's text writes by oid, such as `pg_catalog.enum_17`, with their names."""
    error.message = visible_types(error.message, catalog, search_path)
    error.detail = visible_types(error.detail, catalog, search_path)
    error.hint = visible_types(error.hint, catalog, search_path)


def catalog_table_of(catalog: CatalogSnapshot, type_oid: int) -> VirtualTable | None:
    """The system catalog whose row type, or array of the row type, has this oid."""
    return next((one for one in catalog.virtual.values() if type_oid in (one.type_oid, one.array_type_oid)), None)


def catalog_row_type(catalog: CatalogSnapshot, names: Sequence[str], search_path: Sequence[str], *, array: bool) -> int:
    """The oid of the named system catalog's row type, or of its array type. 0 if there is no such catalog."""
    table = catalog.relation(names[-2] if len(names) > 1 else None, names[-1], search_path)
    if not isinstance(table, VirtualTable):
        return 0
    return table.array_type_oid if array else table.type_oid
