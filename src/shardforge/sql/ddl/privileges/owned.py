"""Implements REASSIGN OWNED, DROP OWNED and ALTER DEFAULT PRIVILEGES, and finds what depends on a role.

Source: PostgreSQL 15, src/backend/catalog/{pg_shdepend,aclchk}.c (ExecAlterDefaultPrivilegesStmt).
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Policy, Role, Table, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import DefaultPrivileges, as_stored, spelled_out
from shardforge.sql.catalog.kinds import DATABASE, DEFAULT_ACL, StoredRelation
from shardforge.sql.catalog.privileges import Securable, defaults
from shardforge.sql.catalog.routines import functions_of, with_functions
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.names import sql_words
from shardforge.sql.ddl.objects.lookup import change_fields, relocated
from shardforge.sql.ddl.privileges.acl import changed, without_role
from shardforge.sql.ddl.privileges.grants import KINDS, all_privileges, change_of, rights_named
from shardforge.sql.ddl.privileges.large_objects import drop_large_objects, large_objects_of, reassign_large_objects
from shardforge.sql.objects.addresses import Address, creation_order
from shardforge.sql.objects.graph import Edge, role_dependencies, role_referrers
from shardforge.sql.objects.identities import describe
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.stored.references import GRANTEE, OWNER, POLICY_ROLE

_RELATIONSHIPS: Final = {OWNER: "owner of", GRANTEE: "privileges for", POLICY_ROLE: "target of"}


async def dependents(ddl: Ddl, role: Role) -> list[str]:
    """Describe the objects that prevent dropping a role, in PostgreSQL's wording."""
    found = []
    for database in ddl.store.databases():
        is_current = database.id == ddl.database_id
        catalog = ddl.catalog if is_current else ddl.store.current(database.name)
        edges = [edge for edge in _edges_to(catalog, (role.id,)) if is_current or edge.dependent.catalog != DATABASE]
        lines = [f"{_RELATIONSHIPS[edge.type]} {describe(catalog, ddl.search_path, edge.dependent)}" for edge in edges]
        for large in await large_objects_of(ddl, catalog, (role.id,)):
            word = "owner of" if large.owner == role.id else "privileges for"
            lines.append(f"{word} large object {large.oid}")
        if is_current:
            found += lines
        elif lines:
            found.append(f"{len(lines)} object{'s' * (len(lines) > 1)} in database {database.name}")
    return found


def _edges_to(catalog: CatalogSnapshot, roles: Collection[int]) -> list[Edge]:
    """The dependencies on the roles in one database, in the order in which the objects were created."""
    edges = role_dependencies(catalog, role_referrers(catalog, roles))
    return sorted(
        (edge for edge in edges if edge.referenced.oid in roles),
        key=lambda edge: (creation_order(edge.dependent)[:2], edge.dependent.column),
    )


def _owned(catalog: CatalogSnapshot, roles: Collection[int], *, without: int) -> list[Address]:
    """The objects that the roles own, except those of one class."""
    return [
        one.dependent for one in _edges_to(catalog, roles) if one.type == OWNER and one.dependent.catalog != without
    ]


def _members(ddl: Ddl, node: Node, verb: str) -> list[Role]:
    roles = [ddl.role(item["RoleSpec"]) for item in node["roles"]]
    for role in roles:
        if ddl.ctx.access is not None and role.id not in ddl.ctx.access.roles:
            raise QueryError(f"permission denied to {verb} objects", "42501")
        if role.id < 16384:
            raise QueryError(
                f"cannot drop objects owned by role {role.name} because they are required by the database system",
                "2BP01",
            )
    return roles


async def reassign_owned(ddl: Ddl, node: Node) -> str:
    """Execute REASSIGN OWNED, which transfers all of the roles' objects in this database."""
    roles, new = {role.id for role in _members(ddl, node, "reassign")}, ddl.role(node["newrole"])
    if ddl.ctx.access is not None and new.id not in ddl.ctx.access.roles:
        raise QueryError("permission denied to reassign objects", "42501")
    for address in _owned(ddl.catalog, roles, without=DEFAULT_ACL):
        found = relocated(ddl, address)
        if isinstance(found.holder, StoredRelation):
            await ddl.lock_exclusively(found.holder)
        await change_fields(ddl, relocated(ddl, address), owner=new.id)
    await reassign_large_objects(ddl, roles, new.id)
    return "REASSIGN OWNED"


async def drop_owned(ddl: Ddl, node: Node) -> str:
    """Execute DROP OWNED, which drops the roles' objects in this database and revokes their privileges."""
    roles = {role.id for role in _members(ddl, node, "drop")}
    owned = _owned(ddl.catalog, roles, without=DATABASE)[::-1]
    await drop_objects(ddl, owned, cascade=node.get("behavior") == "DROP_CASCADE")
    await drop_large_objects(ddl, roles)
    with ddl.permitted():
        for survivor in role_referrers(ddl.catalog, roles):
            version, made = ddl.catalog.database.postgresql_version, survivor
            if isinstance(survivor, Extension):
                made = with_functions(survivor, (_without_roles(one, roles, version) for one in functions_of(survivor)))
            elif isinstance(survivor, Securable):
                made = _without_roles(survivor, roles, version)
            if made is not survivor:
                await ddl.put(made)
        database = ddl.catalog.database
        remaining_acls = tuple(filter(None, [_default_without(entry, roles) for entry in database.default_acls]))
        if remaining_acls != database.default_acls:
            await ddl.put(replace(database, default_acls=remaining_acls))
    return "DROP OWNED"


def _without_roles[Secured: Securable](found: Secured, roles: set[int], version: int) -> Secured:
    """Remove the given roles from an object's ACLs and policies."""
    for role in roles:
        if found.acl is not None:
            before = spelled_out(found.acl, version)
            acl = without_role(before, role, found.owner)
            found = found if acl == before else replace(found, acl=as_stored(acl, version))
        if isinstance(found, (Table, View)) and found.column_acls:
            stripped_acls = {n: without_role(acl, role, found.owner) for n, acl in found.column_acls.items()}
            columns = {n: acl for n, acl in stripped_acls.items() if acl}
            found = found if columns == found.column_acls else replace(found, column_acls=columns)
    if isinstance(found, Table) and any(roles.intersection(policy.roles) for policy in found.policies):
        found = replace(found, policies=tuple(_policies_without(found, roles)), version=found.version + 1)
    return found


def _policies_without(table: Table, roles: set[int]) -> Iterator[Policy]:
    """Yield a table's policies without the roles. A policy that loses all its roles is dropped: none means PUBLIC."""
    for policy in table.policies:
        remaining = tuple(role for role in policy.roles if role not in roles)
        if remaining or not policy.roles:
            yield policy if remaining == policy.roles else replace(policy, roles=remaining)


# ---- default privileges --------------------------------------------------------------------------


def _default_without(entry: DefaultPrivileges, roles: Container[int]) -> DefaultPrivileges | None:
    """Remove the roles from a default privileges entry. Returns None if the entry is no longer needed."""
    acl = tuple(grant for grant in entry.acl if grant.grantee not in roles)
    default_acl = () if entry.schema else defaults(entry.kind, entry.role)
    return None if entry.role in roles or set(acl) == set(default_acl) else replace(entry, acl=acl)


async def alter_default_privileges(ddl: Ddl, node: Node) -> str:
    """ALTER DEFAULT PRIVILEGES."""
    given = options_by_name(node.get("options", []), ("roles", "schemas"))
    options = {name: argument["List"]["items"] for name, argument in given.items()}
    roles = [ddl.role(item["RoleSpec"]) for item in options.get("roles", [])] or [ddl.current_role]
    names = [item["String"]["sval"] for item in options.get("schemas", [])]
    schemas = [ddl.catalog.schema_for_lookup(name, ddl.search_path).id for name in names]
    action = node["action"]
    kind = KINDS.get(action["objtype"])
    if kind is None:
        raise unsupported(f"ALTER DEFAULT PRIVILEGES ON {sql_words(action['objtype'])}S")
    if kind == "n" and schemas:
        raise QueryError("cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS", "0LP01")
    letters, columns = rights_named(action, kind)
    if columns:
        raise QueryError("default privileges cannot be set for columns", "0LP01")
    change = change_of(ddl, action)
    database = ddl.catalog.database
    version = database.postgresql_version
    for role in roles:
        if ddl.ctx.access is not None and role.id not in ddl.ctx.access.roles:
            raise QueryError(f'must be member of role "{role.name}"', "42501")
        for schema in schemas or [0]:
            entries = {(e.role, e.schema, e.kind): e for e in database.default_acls}
            default_acl = () if schema else defaults(kind, role.id)
            known = entries.get((role.id, schema, kind))
            before = spelled_out(default_acl if known is None else known.acl, version)
            rights = letters or all_privileges(ddl, kind, change, role.id)
            acl = as_stored(changed(before, change, rights, role.id, role.id), version)
            entries[role.id, schema, kind] = DefaultPrivileges(role.id, schema, kind, acl)
            if set(acl) == set(default_acl):
                del entries[role.id, schema, kind]
            database = replace(database, default_acls=tuple(entries.values()))
    if database is not ddl.catalog.database:
        with ddl.permitted():
            await ddl.put(database)
    return "ALTER DEFAULT PRIVILEGES"
