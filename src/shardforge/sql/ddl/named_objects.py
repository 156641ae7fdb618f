"""Resolves names for the CREATE and ALTER statements of `NamedObject` kinds, such as collations and publications."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Schema
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.catalog.named_objects import NamedObject, OperatorClass, OperatorFamily
from shardforge.sql.catalog.object_names import object_named
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.names import lookup_name, schema_for_new, split_name


def creation_place(ddl: Ddl, names: Sequence[str]) -> tuple[Schema, str]:
    """Resolve the name of a new object to (schema, name). Raises: 42501, 3F000, 0A000."""
    schema_name, name = split_name(ddl, names)
    schema = None if schema_name == "pg_temp" else schema_for_new(ddl, schema_name, name)  # it may not exist yet
    if schema is None or schema.temporary_session:
        raise unsupported("an object of this kind in a temporary schema")
    return schema, name


def find_named[Kind: NamedObject](ddl: Ddl, kind: type[Kind], names: Sequence[str]) -> Kind:
    """Resolve a dotted name, which for an operator class or family follows the access method. Raises: 42704, 42501."""
    lookup_name(ddl, names[1:] if kind in (OperatorClass, OperatorFamily) else names)
    return object_named(ddl.catalog, kind, names, ddl.search_path)


async def altered_object[Kind: NamedObject](ddl: Ddl, names: Sequence[str], kind: type[Kind]) -> Kind:
    """Resolve and lock the target of an ALTER. Raises: 42704; 0A000 for a built-in object."""
    found = find_named(ddl, kind, names)
    if found.id < FIRST_USER_OID:
        raise unsupported(f"changing a {KIND_OF[kind]} provided by the database system or an extension")
    return await ddl.lock_type(found, TableLockMode.ACCESS_EXCLUSIVE)


def optional_object[Kind: NamedObject](
    ddl: Ddl, names: Sequence[str], kind: type[Kind], *, missing_ok: bool
) -> Kind | None:
    """Resolve an object. With `missing_ok`, a missing one yields a notice and None. Raises: 42704, 3F000."""
    try:
        return find_named(ddl, kind, names)
    except QueryError as error:
        if not missing_ok or error.sqlstate not in ("42704", "3F000"):
            raise
        ddl.notice(f'{KIND_OF[kind]} "{".".join(names)}" does not exist, skipping')
        return None
