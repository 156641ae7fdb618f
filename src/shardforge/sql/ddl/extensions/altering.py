"""Implements the extension changes that need no script: ADD, DROP, SET SCHEMA and dumped tables.

Source: PostgreSQL 15, ALTER EXTENSION and section 38.17.3.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, PUBLIC_SCHEMA, Domain, Schema, Table, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import BY_SYNTAX
from shardforge.sql.catalog.routine_parts import Cast
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.guards import describe_member, locked_members
from shardforge.sql.ddl.extensions.installing import altered_extension
from shardforge.sql.ddl.objects.conflicts import check_available
from shardforge.sql.ddl.objects.lookup import find_object, lock_holder, relocated, require_owner
from shardforge.sql.extensions import members
from shardforge.sql.extensions.members import Described, Member, oid_of
from shardforge.sql.objects.addresses import address_of, locate
from shardforge.sql.objects.identities import describe


async def include_in_dumps(ddl: Ddl, oid: int, condition: str) -> None:
    """Mark a table for pg_extension_config_dump(). Raises: 0A000 outside a script, 42P01, 55000."""
    extension, relation = ddl.catalog.extensions.get(ddl.ctx.installing), ddl.catalog.relation_by_id(oid)
    if extension is None:
        message = "pg_extension_config_dump() can only be called from an SQL script executed by CREATE EXTENSION"
        raise QueryError(message, "0A000")
    if relation is None:
        raise QueryError(f"OID {oid} does not refer to a table", "42P01")
    if oid not in extension.members:
        raise QueryError(f'table "{relation.name}" is not a member of the extension being created', "55000")
    with ddl.permitted():
        await ddl.put(replace(extension, dumped=tuple((dict(extension.dumped) | {oid: condition}).items())))


# ---- ADD and DROP --------------------------------------------------------------------------------


async def alter_members(ddl: Ddl, node: Node) -> str:
    """ALTER EXTENSION ... ADD or DROP. Raises: 55000, 42P17, 42501."""
    if not BY_SYNTAX[node["objtype"]].in_extensions:
        raise QueryError("cannot add an object of this type to an extension", "42P17")
    extension = await altered_extension(ddl, node["extname"], TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    member = await _lock_member(ddl, node["objtype"], node["object"])
    holder, what = members.owning_extension(ddl.catalog, member), describe_member(ddl, member)
    if node["action"] < 0:
        if holder is None or holder.id != extension.id:
            raise QueryError(f'{what} is not a member of extension "{extension.name}"', "55000")
        await ddl.put(members.without(extension, {oid_of(member)}))
        if isinstance(member, View | Domain) and member.extension:
            await ddl.put(replace(member, extension=""))
    elif holder is not None:
        raise QueryError(f'{what} is already a member of extension "{holder.name}"', "55000")
    elif isinstance(member, Schema) and member.id == extension.schema_id:
        message = f'cannot add schema "{member.name}" to extension "{extension.name}"'
        raise QueryError(f"{message} because the schema contains the extension", "55000")
    elif members.is_temporary(ddl.catalog, member):
        raise unsupported("a temporary member of an extension")
    else:
        await ddl.put(members.with_member(extension, member))
    return "ALTER EXTENSION"


async def _lock_member(ddl: Ddl, syntax: str, target: Node) -> Member:
    """Check that the user owns an object, and lock it against a concurrent DROP or ALTER EXTENSION ... ADD."""
    address = find_object(ddl, syntax, target)
    found = locate(ddl.catalog, address)
    if found is None or (address.oid < FIRST_USER_OID and address.oid != PUBLIC_SCHEMA):
        raise unsupported("ALTER EXTENSION with a built-in object")
    if not isinstance(found.part, Member) or address_of(found.part) != address:
        raise unsupported(f"ALTER EXTENSION with {describe(ddl.catalog, ddl.search_path, address)}")
    require_owner(ddl, found, syntax, target)
    await lock_holder(ddl, found.holder, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    member: Member = relocated(ddl, address).part
    return member


# ---- SET SCHEMA ----------------------------------------------------------------------------------


async def move_extension(ddl: Ddl, name: str, schema_name: str) -> None:
    """Execute ALTER EXTENSION ... SET SCHEMA. Raises: 0A000 unless relocatable, 55000, 42501, or a name conflict."""
    extension = await altered_extension(ddl, name, TableLockMode.ACCESS_EXCLUSIVE)
    old = ddl.catalog.schema_by_id(extension.schema_id)
    assert old is not None, "an extension's schema exists while the extension does"
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.id == old.id:
        return
    _check_move(ddl, extension, schema)
    locked = await locked_members(ddl, extension)
    moved = {oid_of(one): one for one in locked if not isinstance(one, Schema | Cast) and one.schema_id}
    for member in list(moved.values()):
        if member.schema_id != old.id:
            detail = f'{describe_member(ddl, member)} is not in the extension\'s schema "{old.name}"'
            raise QueryError(f'extension "{name}" does not support SET SCHEMA', "0A000", detail=detail)
        check_available(ddl, relocated(ddl, address_of(member)), member.name, schema)
        if isinstance(member, Table):
            moved.update((one.id, one) for one in ddl.catalog.sequences_of(member))
    described = [one for one in moved.values() if isinstance(one, Described)]
    await ddl.put(replace(extension, schema_id=schema.id))
    await ddl.put(*(replace(one, schema_id=schema.id, version=one.version + 1) for one in described))
    for routine in ddl.catalog.routines.called():
        operators = tuple(replace(one, schema_id=schema.id) if one.oid in moved else one for one in routine.operators)
        if operators != routine.operators:
            with ddl.permitted():  # an operator is stored with its function, which another role may own
                await ddl.revise(routine, operators=operators)


def _check_move(ddl: Ddl, extension: Extension, schema: Schema) -> None:
    name = extension.name
    if schema.id in extension.members:
        message = f'cannot move extension "{name}" into schema "{schema.name}"'
        raise QueryError(f"{message} because the extension contains the schema", "55000")
    if not extension.is_relocatable:
        raise QueryError(f'extension "{name}" does not support SET SCHEMA', "0A000")
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    for other in ddl.catalog.extensions:
        if name in other.no_relocate and name in other.requires:
            message = f'cannot SET SCHEMA of extension "{name}" because other extensions prevent it'
            raise QueryError(message, "0A000", detail=f'Extension "{other.name}" names it in no_relocate.')
