"""Implements ALTER, COMMENT and DROP for the kinds of `NamedObject`, such as collations and publications.

Source: PostgreSQL 15, src/backend/commands/{alter,dropcmds,comment}.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Schema
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.catalog.named_objects import (
    Collation,
    ExtendedStatistics,
    NamedObject,
    OperatorClass,
    OperatorFamily,
    SearchConfiguration,
    SearchDictionary,
    method_of,
)
from shardforge.sql.catalog.object_names import described, for_method, object_named, require_method
from shardforge.sql.catalog.replication.descriptors import Publication, Subscription
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import schema_for_new, split_name, strings

KINDS: Final[dict[str, type[NamedObject]]] = {
    "OBJECT_TSCONFIGURATION": SearchConfiguration,
    "OBJECT_TSDICTIONARY": SearchDictionary,
    "OBJECT_COLLATION": Collation,
    "OBJECT_STATISTIC_EXT": ExtendedStatistics,
    "OBJECT_OPCLASS": OperatorClass,
    "OBJECT_OPFAMILY": OperatorFamily,
    "OBJECT_PUBLICATION": Publication,
    "OBJECT_SUBSCRIPTION": Subscription,
}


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


def _ensure_name_unused(ddl: Ddl, found: NamedObject, schema: Schema | None, name: str) -> None:
    if ddl.catalog.objects.named(type(found), 0 if schema is None else schema.id, name, method_of(found)) is not None:
        in_schema = "" if schema is None else f' in schema "{schema.name}"'
        raise QueryError(
            f'{KIND_OF[type(found)]} "{name}"{for_method(method_of(found))} already exists{in_schema}', "42710"
        )


async def rename_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], name: str) -> None:
    """ALTER ... RENAME TO."""
    found = await altered_object(ddl, names, kind)
    _ensure_name_unused(ddl, found, ddl.catalog.schema_by_id(found.schema_id), name)
    await ddl.revise(found, name=name)


async def move_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], schema_name: str) -> None:
    """ALTER ... SET SCHEMA."""
    found = await altered_object(ddl, names, kind)
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.id == found.schema_id:
        return
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    _ensure_name_unused(ddl, found, schema, found.name)
    await ddl.revise(found, schema_id=schema.id)


async def own_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], owner: int) -> None:
    """ALTER ... OWNER TO."""
    found = await altered_object(ddl, names, kind)
    role, what = ddl.catalog.role_by_id(owner), _superuser_only_kind(found)
    # As in PostgreSQL, only a superuser may give a database-wide or schema-wide publication to an ordinary role.
    if what and not (role and role.superuser) and (ddl.ctx.access is not None or isinstance(found, Subscription)):
        message = f'permission denied to change owner of {KIND_OF[kind]} "{found.name}"'
        raise QueryError(message, "42501", hint=f"The owner of a {what} must be a superuser.")
    await ddl.revise(found, owner=owner)


def _superuser_only_kind(found: NamedObject) -> str:
    """Describe an object that only superusers can create, for an error hint. Empty for other objects."""
    if isinstance(found, Publication) and (found.all_tables or found.schemas):
        return f"FOR {'ALL TABLES' if found.all_tables else 'TABLES IN SCHEMA'} publication"
    return "subscription" if isinstance(found, Subscription) else ""


async def comment_on_object(ddl: Ddl, names: Sequence[str], kind: type[NamedObject], text: str | None) -> None:
    """COMMENT ON."""
    found = await altered_object(ddl, names, kind)
    await ddl.revise(found, comment=text)


def dropped_object[Kind: NamedObject](
    ddl: Ddl, names: Sequence[str], kind: type[Kind], *, missing_ok: bool
) -> Kind | None:
    """Resolve the object to drop. With `missing_ok`, a missing one yields a notice and None.

    Raises: 42704, 3F000, 2BP01.
    """
    if kind in (OperatorClass, OperatorFamily):
        require_method(ddl.catalog, names[0])  # an unknown access method is an error even with IF EXISTS
    try:
        found = object_named(ddl.catalog, kind, names, ddl.search_path)
    except QueryError as error:
        if not missing_ok or error.sqlstate not in ("42704", "3F000"):
            raise
        ddl.notice(f"{error.message}, skipping".replace(' for encoding "UTF8"', ""))
        return None
    if found.id >= FIRST_USER_OID:
        return found
    what = described(ddl.catalog, found, ddl.search_path)
    owner = ddl.catalog.extensions.owner_of(found.id)
    if owner is None:
        raise QueryError(f"cannot drop {what} because it is required by the database system", "2BP01")
    raise QueryError(
        f"cannot drop {what} because extension {owner.name} requires it",
        "2BP01",
        hint=f"You can drop extension {owner.name} instead.",
    )
