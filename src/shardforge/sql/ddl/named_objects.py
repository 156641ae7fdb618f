"""Implements ALTER, COMMENT and DROP for the kinds of `NamedObject`, such as collations and publications.

Source: PostgreSQL 15, src/backend/commands/{alter,dropcmds,comment}.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, get_args

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Schema
from shardforge.sql.catalog.kinds import BY_STRUCT, KIND_OF
from shardforge.sql.catalog.named_objects import (
    NamedObject,
    method_of,
)
from shardforge.sql.catalog.object_names import for_method, object_named
from shardforge.sql.catalog.replication.descriptors import Publication, Subscription
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import schema_for_new, split_name, strings

KINDS: Final[dict[str, Any]] = {BY_STRUCT[struct].syntax: struct for struct in get_args(NamedObject)}


def name_parts(node: Node) -> list[str]:
    """The parts of an object's name in a statement. Database-wide objects have unqualified names."""
    return strings(node["List"]["items"] if "List" in node else [node])


def creation_place(ddl: Ddl, names: Sequence[str]) -> tuple[Schema, str]:
    """Resolve the name of a new object to (schema, name). Raises: 42501, 3F000, 0A000."""
    schema_name, name = split_name(ddl, names)
    schema = schema_for_new(ddl, schema_name, name)
    if schema.temporary_session:
        raise unsupported("an object of this kind in a temporary schema")
    return schema, name


async def altered_object[Kind: NamedObject](ddl: Ddl, names: Sequence[str], kind: type[Kind]) -> Kind:
    """Resolve and lock the target of an ALTER or COMMENT. Raises: 42704; 0A000 for a built-in object."""
    found = object_named(ddl.catalog, kind, names, ddl.search_path)
    if found.id < FIRST_USER_OID:
        raise unsupported(f"changing a {KIND_OF[kind]} provided by the database system or an extension")
    return await ddl.lock_type(found, TableLockMode.ACCESS_EXCLUSIVE)


def _ensure_free(ddl: Ddl, found: NamedObject, schema: Schema | None, name: str) -> None:
    if ddl.catalog.objects.named(type(found), 0 if schema is None else schema.id, name, method_of(found)) is not None:
        place = "" if schema is None else f' in schema "{schema.name}"'
        raise QueryError(
            f'{KIND_OF[type(found)]} "{name}"{for_method(method_of(found))} already exists{place}', "42710"
        )


async def rename_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], name: str) -> None:
    """ALTER ... RENAME TO."""
    found = await altered_object(ddl, names, kind)
    _ensure_free(ddl, found, ddl.catalog.schema_by_id(found.schema_id), name)
    await ddl.revise(found, name=name)


async def move_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], schema_name: str) -> None:
    """ALTER ... SET SCHEMA."""
    found = await altered_object(ddl, names, kind)
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.id == found.schema_id:
        return
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    _ensure_free(ddl, found, schema, found.name)
    await ddl.revise(found, schema_id=schema.id)


async def own_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], owner: int) -> None:
    """ALTER ... OWNER TO."""
    found = await altered_object(ddl, names, kind)
    role, what = ddl.catalog.role_by_id(owner), _for_superusers(found)
    # As in PostgreSQL, only a superuser may give a database-wide or schema-wide publication to an ordinary role.
    if what and not (role and role.superuser) and (ddl.ctx.access is not None or isinstance(found, Subscription)):
        message = f'permission denied to change owner of {KIND_OF[kind]} "{found.name}"'
        raise QueryError(message, "42501", hint=f"The owner of a {what} must be a superuser.")
    await ddl.revise(found, owner=owner)


def _for_superusers(found: NamedObject) -> str:
    """Describe an object that only superusers can create, for an error hint. Empty for other objects."""
    if isinstance(found, Publication) and (found.all_tables or found.schemas):
        return f"FOR {'ALL TABLES' if found.all_tables else 'TABLES IN SCHEMA'} publication"
    return "subscription" if isinstance(found, Subscription) else ""


async def comment_on_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], text: str | None) -> None:
    """COMMENT ON."""
    found = await altered_object(ddl, names, kind)
    await ddl.revise(found, comment=text)


def optional_object[Kind: NamedObject](
    ddl: Ddl, names: Sequence[str], kind: type[Kind], *, missing_ok: bool
) -> Kind | None:
    """Resolve an object. With `missing_ok`, a missing one yields a notice and None. Raises: 42704, 3F000."""
    try:
        return object_named(ddl.catalog, kind, names, ddl.search_path)
    except QueryError as error:
        if not missing_ok or error.sqlstate not in ("42704", "3F000"):
            raise
        ddl.notice(f"{error.message}, skipping")
        return None
