"""Implements what all user-defined types share: name lookup, RENAME, SET SCHEMA, OWNER TO and COMMENT.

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
    Schema,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.catalog.typenames import visible_types
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.reverse_index import ReverseIndex, field_types
from shardforge.sql.ddl.names import schema_or_temporary, split_name, strings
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
    schema, name = split_name(ddl, names)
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
    return _require_changeable(found)


def _require_changeable(found: UserType) -> UserType:
    """Raises: 42501 for a domain of information_schema."""
    if found in INFORMATION_DOMAINS:
        raise QueryError(f'permission denied: "{found.name}" is a system type', "42501")
    return found


async def altered_type[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], kind: type[Kind] | None = None
) -> Kind:
    """Resolve and lock the user-defined type that an ALTER or COMMENT names. Raises: 42704, 42809, 0A000."""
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
    known: Any = _require_changeable(found)
    locked: Kind = await ddl.lock_type(known, TableLockMode.ACCESS_EXCLUSIVE)
    return locked


def find_type_to_drop(ddl: Ddl, node: Node, *, domain: bool, missing_ok: bool) -> UserType | None:
    """Resolve the target of DROP TYPE or DROP DOMAIN. With `missing_ok`, a missing one yields a notice and None.

    Raises: 42704, 42809, 2BP01.
    """
    names = strings(node["names"])
    schema, _ = split_name(ddl, names)
    if missing_ok and schema is not None and not ddl.catalog.has_schema(schema, ddl.search_path):
        ddl.notice(f'schema "{schema}" does not exist, skipping')
        return None
    oid = type_oid(ddl, names)
    if not oid:
        if not missing_ok:
            raise _missing(names)
        ddl.notice(f'type "{".".join(names)}" does not exist, skipping')
        return None
    found = ddl.catalog.type_by_id(oid)
    if domain and not isinstance(found, Domain):
        raise QueryError(f'"{".".join(names)}" is not a domain', "42809")
    if node.get("arrayBounds"):
        oid = type_by_oid(oid).array or oid if found is None else found.id + 1
    what = shown_type(ddl, oid)
    if found is None:
        row = ddl.catalog.row_type(oid)
        if row is None:
            raise QueryError(f"cannot drop type {what} because it is required by the database system", "2BP01")
        owner = f"{type(row).__name__.lower()} {row.name}"
    else:
        owner = f"type {shown_type(ddl, found.id)}"
    if found is None or found.id != oid:
        raise QueryError(
            f"cannot drop type {what} because {owner} requires it",
            "2BP01",
            hint=f"You can drop {owner} instead.",
        )
    return _require_changeable(found)


# ---- changing a type -----------------------------------------------------------------------------


def composites_over(ddl: Ddl, types: set[int]) -> set[int]:
    """The composite types and row types of tables and views that have a field of one of these types, at any depth."""
    found: set[int] = set()
    mentions = ReverseIndex(ddl.catalog)
    while types:
        more = {row.type_oid for row in mentions.composites(*types) if field_types(row) & types}
        more.update(row.type_oid for row in mentions.users(types) if field_types(row) & types)
        types = more - found
        found |= more
    return found


async def rename_type[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], name: str, kind: type[Kind] | None = None
) -> None:
    """ALTER TYPE or DOMAIN ... RENAME TO."""
    found: UserType = await altered_type(ddl, names, kind)
    schema = ddl.catalog.schema_by_id(found.schema_id)
    assert schema is not None, "a type's schema exists while the type does"
    _ensure_free(ddl, schema, name)
    await ddl.revise(found, name=name)


async def move_type[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], schema_name: str, kind: type[Kind] | None = None
) -> None:
    """ALTER TYPE or DOMAIN ... SET SCHEMA."""
    found: UserType = await altered_type(ddl, names, kind)
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.id == found.schema_id:
        return
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    if is_taken(ddl, schema, found.name):
        raise QueryError(f'type "{found.name}" already exists in schema "{schema.name}"', "42710")
    await ddl.revise(found, schema_id=schema.id)


async def set_type_owner[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], owner: int, kind: type[Kind] | None = None
) -> None:
    """ALTER TYPE or DOMAIN ... OWNER TO."""
    found: UserType = await altered_type(ddl, names, kind)
    await ddl.revise(found, owner=owner)


async def comment_on_type[Kind: (Enum, Domain, RangeType, CompositeType)](
    ddl: Ddl, names: Sequence[str], text: str | None, kind: type[Kind] | None = None
) -> None:
    """COMMENT ON TYPE or DOMAIN."""
    found: UserType = await altered_type(ddl, names, kind)
    await ddl.revise(found, comment=text)
