"""Implements CREATE, ALTER and DROP ROLE, and their USER and GROUP forms.

Passwords are stored only as SCRAM-SHA-256 verifiers.

Source: PostgreSQL 15, src/backend/commands/user.c.
"""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import CompositeType, Role, Table
from shardforge.sql.catalog.passwords import is_empty, secret_of, utc_text
from shardforge.sql.catalog.roles import OPTIONS_SINCE, PREDEFINED
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name
from shardforge.sql.ddl.privileges.memberships import (
    MembershipChange,
    change_members,
    check_may_join,
    grant_to_creator,
    with_fixed_inheritance,
    with_grants,
)
from shardforge.sql.ddl.privileges.owned import dependents
from shardforge.sql.ddl.privileges.role_managers import check_attributes, check_giver, check_manager, with_attributes
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import innermost
from shardforge.sql.types.registry import TIMESTAMPTZ, input_function

_FLAGS: Final = {
    "superuser": "superuser",
    "createdb": "create_database",
    "createrole": "create_role",
    "inherit": "inherit",
    "canlogin": "login",
    "isreplication": "replication",
    "bypassrls": "bypass_rls",
}
_MD5_SECRET: Final = re.compile("md5[0-9a-f]{32}")


def _changes(ddl: Ddl, options: list[Node]) -> tuple[dict[str, Any], dict[str, list[Node]]]:
    """Parse the options of CREATE or ALTER ROLE into (descriptor fields, role lists)."""
    fields: dict[str, Any] = {}
    lists: dict[str, list[Node]] = {}
    for name, arg in options_by_name(options).items():
        if name in _FLAGS:
            fields[_FLAGS[name]] = bool(arg["Boolean"].get("boolval", False))
        elif name == "password":
            fields["verifier"] = _password(ddl, arg)
        elif name == "connectionlimit":
            limit = int(arg["Integer"].get("ival", 0))
            if limit < -1:
                raise QueryError(f"invalid connection limit: {limit}", "22023")
            fields["connection_limit"] = limit
        elif name == "validUntil":
            expiry = input_function(TIMESTAMPTZ.oid, ddl.ctx.settings)(arg["String"]["sval"])
            fields["valid_until"] = utc_text(expiry)
        elif name in ("addroleto", "rolemembers", "adminmembers"):
            lists[name] = [item["RoleSpec"] for item in arg["List"]["items"]]
        elif name not in ignored_options("CREATE ROLE"):
            raise QueryError(f'unrecognized role option "{name}"', "42601")
    return fields, lists


def _password(ddl: Ddl, arg: Node | None) -> str | None:
    if arg is None:
        return None
    password = arg["String"].get("sval", "")
    if is_empty(password):
        ddl.notice("empty string is not a valid password, clearing password")
        return None
    if _MD5_SECRET.fullmatch(password):
        raise unsupported("a password that is given as its MD5 hash", hint="Give the password itself.")
    if ddl.ctx.password_encryption != "scram-sha-256":
        raise unsupported("MD5 for passwords", hint="SET password_encryption = 'scram-sha-256'")
    return secret_of(password)


async def create_role(ddl: Ddl, node: Node) -> str:
    """CREATE ROLE, USER or GROUP."""
    if ddl.ctx.access is not None and not ddl.ctx.access.role.create_role:
        raise QueryError("permission denied to create role", "42501")
    name = checked_name(node["role"])
    if name.startswith("pg_") or name in ("public", "none"):
        raise QueryError(f'role name "{name}" is reserved', "42939")
    if ddl.catalog.role_named(name) is not None:
        raise QueryError(f'role "{name}" already exists', "42710")
    fields, lists = _changes(ddl, node.get("options", []))
    check_attributes(ddl, fields, creates=True)
    role = Role(await ddl.new_oid(), name, login=node["stmt_type"] == "ROLESTMT_USER", checked=True)
    role = with_attributes(ddl, role, fields)
    groups = [ddl.role(spec) for spec in lists.get("addroleto", [])]
    for group in groups:
        check_giver(ddl, group)
        check_may_join(role, group)
    role = replace(role, member_of=tuple(group.id for group in groups))
    await ddl.put(role)
    await grant_to_creator(ddl, role)
    await change_members(ddl, role, lists.get("adminmembers", []), MembershipChange(adds=True, options={"admin": True}))
    await change_members(ddl, role, lists.get("rolemembers", []), MembershipChange(adds=True))
    return "CREATE ROLE"


async def alter_role(ddl: Ddl, node: Node) -> str:
    """ALTER ROLE with options, and ALTER GROUP ADD or DROP USER."""
    role = changeable(ddl, ddl.role(node["role"]))
    fields, lists = _changes(ddl, node.get("options", []))
    access = ddl.ctx.access
    if access is not None:
        if "superuser" in fields:
            raise QueryError("must be superuser to alter superuser roles or change superuser attribute", "42501")
        is_own_password = role.id == access.role.id and not lists and fields.keys() <= {"verifier"}
        if not is_own_password:
            check_manager(ddl, role, "alter")
    check_attributes(ddl, fields, creates=False)
    if "rolemembers" in lists:
        await change_members(ddl, role, lists["rolemembers"], MembershipChange(int(node.get("action", 1)) > 0))
    if fields:
        if role.id == 10 and fields.get("superuser") is False:
            raise QueryError("the bootstrap superuser must stay a superuser", "0A000")
        if (
            fields.get("inherit", role.inherit) != role.inherit
            and ddl.catalog.database.postgresql_version >= OPTIONS_SINCE
        ):
            role = with_fixed_inheritance(role)
        await ddl.put(with_attributes(ddl, role, fields))
    return "ALTER ROLE"


def changeable(ddl: Ddl, role: Role) -> Role:
    """Check that a role may be altered. Raises: 42939 if predefined; 42501 if only a superuser may alter it."""
    if role.id in PREDEFINED:
        message = 'Role names starting with "pg_" are reserved.'
        raise QueryError(f'role name "{role.name}" is reserved', "42939", detail=message)
    if ddl.ctx.access is not None and role.superuser:
        raise QueryError("must be superuser to alter superuser roles or change superuser attribute", "42501")
    return role


async def drop_role(ddl: Ddl, node: Node) -> str:
    """Execute DROP ROLE. Raises: 2BP01 if the role still owns objects or holds privileges."""
    if ddl.ctx.access is not None and not ddl.ctx.access.role.create_role:
        raise QueryError("permission denied to drop role", "42501")
    for spec in node["roles"]:
        if spec["RoleSpec"]["roletype"] != "ROLESPEC_CSTRING":
            raise QueryError("cannot use special role specifier in DROP ROLE", "22023")
        name = spec["RoleSpec"]["rolename"]
        role = ddl.catalog.role_named(name)
        if role is None:
            ddl.skip_missing(f'role "{name}" does not exist', "42704", missing_ok=bool(node.get("missing_ok")))
            continue
        if name in (ddl.ctx.user, ddl.ctx.session_user):
            who = "current" if name == ddl.ctx.user else "session"
            raise QueryError(f"{who} user cannot be dropped", "55006")
        if ddl.ctx.access is not None and role.superuser:
            raise QueryError("must be superuser to drop superusers", "42501")
        check_manager(ddl, role, "drop")
        if role.id == 10 or role.id in PREDEFINED:
            raise QueryError(f"cannot drop role {name} because it is required by the database system", "2BP01")
        role = await ddl.hold(role, TableLockMode.ACCESS_EXCLUSIVE)
        await _check_unused(ddl, role)
        members = [r for r in ddl.catalog.roles() if role.id in r.member_of]
        await ddl.put(*(with_grants(member, role.id, ()) for member in members))
        await ddl.remove(role)
    return "DROP ROLE"


async def _check_unused(ddl: Ddl, role: Role) -> None:
    used = await dependents(ddl, role)
    if used:
        raise QueryError(
            f'role "{role.name}" cannot be dropped because some objects depend on it',
            "2BP01",
            detail="\n".join(used),
        )


async def rename_role(ddl: Ddl, old: str, new: str) -> None:
    """ALTER ROLE RENAME TO."""
    role = changeable(ddl, ddl.role({"rolename": old}))
    check_manager(ddl, role, "rename", "permission denied to rename role")
    if ddl.catalog.role_named(new) is not None:
        raise QueryError(f'role "{new}" already exists', "42710")
    if old == ddl.ctx.session_user:
        raise QueryError("session user cannot be renamed", "0A000")
    _reject_if_aclitems_stored(ddl)
    await ddl.put(replace(role, name=new))


def _reject_if_aclitems_stored(ddl: Ddl) -> None:
    """Reject a role rename if any column stores aclitem values.

    An aclitem refers to roles by name, so stored values would keep the old name, which a later role could take.
    """
    for database in ddl.store.databases():
        catalog = ddl.catalog if database.id == ddl.database_id else ddl.store.current(database.name)
        for holder in catalog.descriptors_referring((oids.ACLITEM,), _stored_types):
            raise unsupported(
                f'renaming a role while "{holder.name}" in database "{database.name}" stores aclitem values',
                hint="Change that column's type to text or text[] first.",
            )


def _stored_types(found: object) -> set[int]:
    columns = found.columns if isinstance(found, Table | CompositeType) else ()
    return {innermost(column.type_oid) for column in columns if not column.dropped} & {oids.ACLITEM}
