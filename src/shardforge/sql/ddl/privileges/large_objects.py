"""Implements GRANT, REVOKE, ALTER ... OWNER TO, COMMENT, REASSIGN OWNED and DROP OWNED for large objects.

A large object's owner and ACL are stored in its row of the metadata table. Comments are rare, so they are stored in
that table's descriptor.

Source: PostgreSQL 15, src/backend/catalog/{aclchk,pg_largeobject}.c.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.large_objects import ALL_RIGHTS, LargeObject, missing, tables_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.privileges.acl import changed, with_owner, without_role
from shardforge.sql.ddl.privileges.grants import change_of
from shardforge.sql.ddl.privileges.ownership import check_can_set_role
from shardforge.sql.execute.large_objects import LargeObjectStore

_LETTERS: Final = {"select": "r", "update": "w"}


def _oid(node: Node) -> int:
    """Read a large object's oid. The grammar parses large numbers as Float nodes."""
    return int(node["Float"]["fval"]) if "Float" in node else int(node["Integer"].get("ival", 0))


async def _locked(ddl: Ddl, oid: int) -> tuple[LargeObjectStore, LargeObject]:
    """Lock a large object's metadata row and return it with its store. Raises: 42704."""
    tables = tables_of(ddl.catalog)
    if tables is None:
        raise missing(oid)
    await ddl.lock(tables.metadata, TableLockMode.ROW_EXCLUSIVE)
    store = LargeObjectStore(tables)
    found = await store.locked(ddl.transaction, oid)
    if found is None:
        raise missing(oid)
    return store, found


async def grant_on_large_objects(ddl: Ddl, node: Node) -> None:
    """GRANT and REVOKE ... ON LARGE OBJECT. Raises: 42704, 0LP01, 42501."""
    letters = ""
    for item in node.get("privileges", []):
        word = item["AccessPriv"].get("priv_name", "")
        if word not in _LETTERS:
            raise QueryError(f"invalid privilege type {word.upper()} for large object", "0LP01")
        letters += _LETTERS[word]
    change, access = change_of(ddl, node), ddl.ctx.access
    for item in node["objects"]:
        store, found = await _locked(ddl, _oid(item))
        grantor, allowed = found.owner, set(letters or ALL_RIGHTS)
        if access is not None and found.owner not in access.roles:
            grantable = [grant for grant in found.grants if grant.grantee in access.roles and grant.options]
            allowed &= {letter for grant in grantable for letter in grant.options}
            if not allowed:
                raise QueryError(f"permission denied for large object {found.oid}", "42501")
            grantor = grantable[0].grantee
        acl = changed(found.grants, change, allowed, grantor, found.owner)
        store.put(ddl.transaction, found._replace(acl=acl))


async def own_large_object(ddl: Ddl, node: Node, owner: int) -> None:
    """ALTER LARGE OBJECT ... OWNER TO. Raises: 42704, 42501."""
    store, found = await _locked(ddl, _oid(node))
    access = ddl.ctx.access
    found.require_owner(access)
    if access is not None and owner != found.owner:
        check_can_set_role(access, owner)
    acl = None if found.acl is None else with_owner(found.acl, found.owner, owner)
    store.put(ddl.transaction, found._replace(owner=owner, acl=acl))


async def large_objects_of(ddl: Ddl, catalog: CatalogSnapshot, roles: Collection[int]) -> list[LargeObject]:
    """The large objects of a database that any of the roles owns or has privileges on."""
    tables = tables_of(catalog)
    found: list[LargeObject] = []
    if tables is not None:
        async for batch in LargeObjectStore(tables).all(ddl.transaction):
            found += [one for one in batch if one.owner in roles or any(grant.grantee in roles for grant in one.grants)]
    return found


async def reassign_large_objects(ddl: Ddl, roles: Collection[int], owner: int) -> None:
    """Transfer the large objects of the given roles to `owner`."""
    for found in await large_objects_of(ddl, ddl.catalog, roles):
        if found.owner in roles:
            await own_large_object(ddl, {"Integer": {"ival": found.oid}}, owner)


async def drop_large_objects(ddl: Ddl, roles: Collection[int]) -> None:
    """Drop the large objects that the roles own, and revoke the roles' privileges on all others."""
    for known in await large_objects_of(ddl, ddl.catalog, roles):
        store, found = await _locked(ddl, known.oid)
        if found.owner in roles:
            await store.remove(ddl.transaction, found.oid)
            await _put_comment(ddl, store, found.oid, None)
            continue
        acl = found.grants
        for role in roles:
            acl = without_role(acl, role, found.owner)
        store.put(ddl.transaction, found._replace(acl=acl))


async def comment_on_large_object(ddl: Ddl, node: Node, text: str | None) -> None:
    """COMMENT ON LARGE OBJECT. Raises: 42704, 42501."""
    store, found = await _locked(ddl, _oid(node))
    found.require_owner(ddl.ctx.access)
    await _put_comment(ddl, store, found.oid, text)


async def _put_comment(ddl: Ddl, store: LargeObjectStore, oid: int, text: str | None) -> None:
    if text is None and oid not in store.tables.metadata.column_comments:
        return
    table = await ddl.lock(store.tables.metadata, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    comments = {known: other for known, other in table.column_comments.items() if known != oid}
    if text is not None:
        comments[oid] = text
    with ddl.permitted():
        await ddl.put(replace(table, column_comments=comments))


async def remove_large_object_comment(ctx: DdlContext, oid: int) -> None:
    """Remove the comment of a large object that has been deleted."""
    tables = tables_of(ctx.catalog)
    if tables is not None:
        await _put_comment(Ddl(ctx), LargeObjectStore(tables), oid, None)
