"""Resolves the names of user-defined types, and finds the row types that contain a type.

Source: PostgreSQL 15, src/backend/commands/typecmds.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import (
    DOMAIN_OIDS,
    CompositeType,
    Domain,
    Enum,
    RangeType,
    RowType,
    Schema,
    Table,
    UserType,
    View,
    fields_of,
)
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.catalog.typenames import visible_types
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.names import lookup_name, schema_or_temporary, split_name
from shardforge.sql.objects.graph import referrers
from shardforge.sql.stored.references import base_oid
from shardforge.sql.types.registry import type_by_oid, type_named


async def creation_place(ddl: Ddl, names: Sequence[str]) -> tuple[Schema, str]:
    """Resolve the name of a new type to (schema, name) and check that it is free. Raises: 42710, 42501."""
    schema_name, name = split_name(ddl, names)
    schema = await schema_or_temporary(ddl, schema_name, name)
    _ensure_free(ddl, schema, name)
    return schema, name


def is_taken(ddl: Ddl, schema: Schema, name: str) -> bool:
    """Whether a name is unavailable for a new type."""
    if ddl.catalog.user_types.is_array_name(schema.id, name):
        return isinstance(ddl.catalog.relation_in(schema, name), Table | View)
    return bool(ddl.catalog.user_type(schema.name, name))


def _ensure_free(ddl: Ddl, schema: Schema, name: str) -> None:
    if is_taken(ddl, schema, name):
        raise QueryError(f'type "{name}" already exists', "42710")


# ---- lookup --------------------------------------------------------------------------------------


def type_oid(ddl: Ddl, names: Sequence[str]) -> int:
    """Resolve a type name to an oid, or 0 if there is no such type."""
    schema, name = lookup_name(ddl, names)
    found = type_named(name) if schema in (None, "pg_catalog") else None
    if found is not None:
        return found.oid
    if schema is not None:
        ddl.catalog.schema_for_lookup(schema, ddl.search_path)
    return ddl.catalog.user_type(schema, name, ddl.search_path)


def _missing(names: Sequence[str]) -> QueryError:
    return QueryError(f'type "{".".join(names)}" does not exist', "42704")


def shown_type(ddl: Ddl, oid: int) -> str:
    """Format a type's name for a message."""
    row = ddl.catalog.row_type(oid)
    if row is not None:
        return row.name
    domain = ddl.catalog.domain_by_id(oid) if oid in DOMAIN_OIDS else None
    if domain is not None:
        return domain.name + "[]" * (oid % 2)
    return visible_types(type_by_oid(oid).display, ddl.catalog, ddl.search_path)


def require_type(ddl: Ddl, names: Sequence[str]) -> None:
    """Raise 42704 unless a type with this name exists."""
    if not type_oid(ddl, names):
        raise _missing(names)


def user_type_named(ddl: Ddl, names: Sequence[str]) -> UserType:
    """Resolve a user-defined type. Raises: 42704; 0A000 for a built-in type or a relation's row type."""
    require_type(ddl, names)
    found = ddl.catalog.type_by_id(type_oid(ddl, names))
    if found is None:
        raise unsupported("GRANT on a built-in type or a row type")
    require_changeable(found)
    return found


def require_changeable(found: Descriptor) -> None:
    """Raises: 42501 for a domain of information_schema."""
    if found in INFORMATION_DOMAINS:
        raise QueryError(f'permission denied: "{found.name}" is a system type', "42501")


async def altered_type[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], kind: type[Kind] | None = None
) -> Kind:
    """Resolve and lock the user-defined type that an ALTER names. Raises: 42704, 42809, 0A000."""
    oid = type_oid(ddl, names)
    if not oid:
        raise _missing(names)
    found = ddl.catalog.type_by_id(oid)
    if kind is Domain and not isinstance(found, Domain):
        raise QueryError(f"{shown_type(ddl, oid)} is not a domain", "42809")
    if found is None:
        row = ddl.catalog.row_type(oid)
        if row is not None:
            raise QueryError(f"{row.name} is a table's row type", "42809", hint="Use ALTER TABLE instead.")
        raise unsupported(f"ALTER TYPE {shown_type(ddl, oid)}")
    if found.id != oid:
        raise QueryError(
            f"cannot alter array type {shown_type(ddl, oid)}",
            "42809",
            hint=f"You can alter type {shown_type(ddl, found.id)}, which will alter the array type as well.",
        )
    require_changeable(found)
    known: Any = found
    locked: Kind = await ddl.lock_type(known, TableLockMode.ACCESS_EXCLUSIVE)
    return locked


# ---- changing a type -----------------------------------------------------------------------------


def composites_over(ddl: Ddl, types: set[int]) -> set[int]:
    """The composite types and row types of tables and views that have a field of one of these types, at any depth."""
    found: set[int] = set()
    while types:
        rows = (one for one in referrers(ddl.catalog, types) if isinstance(one, RowType))
        more = {
            row.type_oid
            for row in rows
            if any(base_oid(one.type_oid) in types or base_oid(one.domain) in types for one in fields_of(row))
        }
        types = more - found
        found |= more
    return found
