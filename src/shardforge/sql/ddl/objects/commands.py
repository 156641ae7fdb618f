"""Implements COMMENT ON, and ALTER ... RENAME TO, OWNER TO and SET SCHEMA, for all kinds of objects.

Each command finds the object, checks its owner, locks it, and changes one field. Stored definitions refer to other
objects by oid, so nothing else changes, except for the kinds in `renames` and the sequences that a table owns.

Source: PostgreSQL 15, src/backend/commands/{alter,comment,tablecmds}.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import Domain, Role, Schema, Sequence, Table, UserType
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import BY_SYNTAX, IndexRelation, StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.routine_parts import Cast, Operator
from shardforge.sql.catalog.snapshot import PG_TOAST, SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.altering import move_extension
from shardforge.sql.ddl.indexes.create_index import rename_index
from shardforge.sql.ddl.names import checked_name, find_user_relation, sql_words, wrong_kind_error
from shardforge.sql.ddl.objects.conflicts import check_available
from shardforge.sql.ddl.objects.lookup import (
    change_fields,
    find_altered,
    find_object,
    find_part,
    lock_holder,
    name_parts,
    relocated,
    require_owner,
)
from shardforge.sql.ddl.objects.renames import SPECIAL_RENAMES
from shardforge.sql.ddl.privileges.large_objects import comment_on_large_object, own_large_object
from shardforge.sql.ddl.privileges.role_managers import check_manager
from shardforge.sql.ddl.tables.not_null import with_names
from shardforge.sql.ddl.usertypes.common import altered_type, require_changeable
from shardforge.sql.extensions.built_in import PLPGSQL
from shardforge.sql.objects.addresses import Address, Located, address_of, locate
from shardforge.sql.objects.edits import with_comment
from shardforge.sql.objects.identities import describe

_SHARED: Final = TableLockMode.SHARE_UPDATE_EXCLUSIVE


async def _named(ddl: Ddl, syntax: str, target: Node) -> Located:
    """Find the stored object that an ALTER names. Raises: 0A000 for a built-in one."""
    kind = BY_SYNTAX[syntax]
    if kind.catalog == kinds.TYPE:
        is_domain = kind.struct is Domain
        return relocated(ddl, address_of(await altered_type(ddl, name_parts(target), Domain if is_domain else None)))
    return _stored(ddl, find_object(ddl, syntax, target))


def _stored(ddl: Ddl, address: Address) -> Located:
    found = locate(ddl.catalog, address)
    if found is None:
        raise unsupported(f"changing the built-in {describe(ddl.catalog, ddl.search_path, address)}")
    require_changeable(found.holder)
    return found


async def _altered(ddl: Ddl, node: Node, syntax: str) -> Located | None:
    """Find the object of an ALTER. Returns None if IF EXISTS skips it."""
    kind = BY_SYNTAX[syntax]
    if "relation" not in node:
        target = node.get("object") or {"String": {"sval": node["subname"]}}
        if syntax == "OBJECT_DOMCONSTRAINT":
            target = {"List": {"items": [target, {"String": {"sval": node["subname"]}}]}}
        return await _named(ddl, syntax, target)
    if kind.catalog != kinds.CLASS:
        return _stored(ddl, find_part(ddl, kind, find_user_relation(ddl, node["relation"]), node["subname"]))
    relation = find_altered(ddl, node, syntax)
    return None if relation is None else _stored(ddl, address_of(relation))


async def _locked(ddl: Ddl, found: Located) -> Located:
    """Check the owner and lock an object for an ALTER."""
    require_owner(ddl, found)
    is_exclusive = isinstance(found.holder, StoredRelation | UserType | NamedObject)
    await lock_holder(ddl, found.holder, TableLockMode.ACCESS_EXCLUSIVE if is_exclusive else _SHARED)
    return relocated(ddl, found.address)


async def comment(ddl: Ddl, node: Node) -> str:
    """Execute COMMENT ON. An empty string removes the comment."""
    syntax, target, text = node["objtype"], node["object"], node.get("comment") or None
    if syntax == "OBJECT_LARGEOBJECT":
        await comment_on_large_object(ddl, target, text)
        return "COMMENT"
    if syntax == "OBJECT_EXTENSION" and name_parts(target) == [PLPGSQL]:
        ddl.notice("the comment on extension plpgsql cannot be changed")
        return "COMMENT"
    found = _stored(ddl, find_object(ddl, syntax, target))
    if isinstance(found.holder, Role):
        if ddl.ctx.access is not None and found.holder.superuser:
            raise QueryError("must be superuser", "42501")
        check_manager(ddl, found.holder, "comment on", "must have CREATEROLE privilege")
    require_owner(ddl, found, syntax, target)
    await lock_holder(ddl, found.holder, _SHARED)
    found = relocated(ddl, found.address)
    if syntax == "OBJECT_TABCONSTRAINT" and isinstance(found.holder, Table):
        found = found._replace(holder=with_names(ddl, found.holder))  # the comment is stored under the name
    if isinstance(found.part, Operator | Cast):
        with ddl.permitted():  # the function that stores it may have another owner
            await ddl.put(with_comment(found, text))
    else:
        await ddl.put(with_comment(found, text))
    return "COMMENT"


async def rename(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... RENAME."""
    syntax, name = node["renameType"], checked_name(node["newname"])
    if syntax in SPECIAL_RENAMES:
        await SPECIAL_RENAMES[syntax](ddl, node, name)
    elif (found := await _altered(ddl, node, syntax)) is not None:
        await _rename(ddl, found, name)
    return command_name({"RenameStmt": node})


async def _rename(ddl: Ddl, found: Located, name: str) -> None:
    if isinstance(found.part, Index) and isinstance(found.holder, Table):
        require_owner(ddl, found)
        await rename_index(ddl, IndexRelation(found.holder, found.part), name)
        return
    if found.address.catalog == kinds.REWRITE and found.part is found.holder:
        raise QueryError("renaming an ON SELECT rule is not allowed", "42P17")
    if isinstance(found.part, Schema) and found.part.name in SYSTEM_SCHEMAS:
        raise QueryError(f"permission denied for schema {found.part.name}", "42501")
    found = await _locked(ddl, found)
    check_available(ddl, found, name)
    await change_fields(ddl, found, name=name)


async def alter_schema(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... SET SCHEMA."""
    syntax = node["objectType"]
    if syntax == "OBJECT_EXTENSION":
        await move_extension(ddl, name_parts(node["object"])[0], node["newschema"])
    elif (found := await _altered(ddl, node, syntax)) is not None:
        if isinstance(found.part, Index):
            raise wrong_kind_error(found.part, "table, view, or sequence")
        await _move(ddl, await _locked(ddl, found), node["newschema"])
    return f"ALTER {sql_words(syntax)}"


async def _move(ddl: Ddl, found: Located, schema_name: str) -> None:
    part, catalog = found.part, ddl.catalog
    _check_not_owned(ddl, part, "cannot move an owned sequence into another schema")
    schema = None if schema_name == "pg_temp" else catalog.schema_for_lookup(schema_name, ddl.search_path)
    old = catalog.schema_by_id(part.schema_id)
    if schema is None or schema.temporary_session or (old is not None and old.temporary_session):
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    if schema.id == part.schema_id:
        return
    if schema.id == PG_TOAST:
        raise QueryError("cannot move objects into or out of TOAST schema", "0A000")
    if schema.name in SYSTEM_SCHEMAS and not isinstance(part, StoredRelation | Operator):
        raise unsupported(f"moving this kind of object into schema {schema.name}")
    moved = [found, *_owned_sequences(ddl, part)]
    for one in moved:
        check_available(ddl, one, one.part.name, schema)
    await change_fields(ddl, *moved, schema_id=schema.id)


async def alter_owner(ddl: Ddl, node: Node) -> str:
    """Execute ALTER ... OWNER TO. For a relation, the parser produces an ALTER TABLE, which calls `change_owner`."""
    syntax, owner = node["objectType"], ddl.role(node["newowner"])
    if syntax == "OBJECT_LARGEOBJECT":
        await own_large_object(ddl, node["object"], owner.id)
    else:
        await change_owner(ddl, (await _named(ddl, syntax, node["object"])).address, owner)
    return f"ALTER {sql_words(syntax)}"


async def change_owner(ddl: Ddl, address: Address, owner: Role) -> None:
    """Give an object, and the sequences that it owns, to a role. Raises: 42501, 0A000."""
    found = await _locked(ddl, relocated(ddl, address))
    part = found.part
    if isinstance(part, Index):
        if isinstance(found.holder, Table) and found.holder.owner != owner.id:
            message, hint = f'cannot change owner of index "{part.name}"', "Change the owner of its table instead."
            if found.holder.partitioning is not None:
                raise QueryError(message, "42809", hint=hint)
            ddl.ctx.notice("WARNING", "42809", message, hint=hint)
        return
    if part.owner != owner.id:
        _check_not_owned(ddl, part, f'cannot change owner of sequence "{part.name}"')
        if isinstance(part, Schema) and part.name in SYSTEM_SCHEMAS:
            raise unsupported("ALTER SCHEMA ... OWNER TO for a system schema")
    await change_fields(ddl, found, *_owned_sequences(ddl, part), owner=owner.id)


def _owned_sequences(ddl: Ddl, found: object) -> list[Located]:
    owned = ddl.catalog.sequences_of(found) if isinstance(found, StoredRelation) else []
    return [Located(address_of(one), one, one) for one in owned]


def _check_not_owned(ddl: Ddl, found: object, message: str) -> None:
    """Raise 0A000 for a sequence that belongs to a column, because its schema and owner follow the table's."""
    if isinstance(found, Sequence) and found.owned_by is not None:
        table = ddl.catalog.relations_by_id[found.owned_by[0]]
        raise QueryError(message, "0A000", detail=f'Sequence "{found.name}" is linked to table "{table.name}".')
