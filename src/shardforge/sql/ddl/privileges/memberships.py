"""Implements GRANT and REVOKE of role memberships, with the options ADMIN, INHERIT and SET.

A PostgreSQL 16 dump may grant the same role to a member twice, from two grantors and with different options. GRANTED BY
selects one of these grants. A statement without GRANTED BY applies to all of them, so a REVOKE leaves no privileges
behind.

The exception is the ADMIN-only grant that a role's creator receives. The creator can join and leave the role without
losing that grant.

Source: PostgreSQL 18, src/backend/commands/user.c (GrantRole, AddRoleMems, DelRoleMems).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.grants import Membership
from shardforge.sql.catalog.roles import DATABASE_OWNER, grants_to, memberships
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import position_of
from shardforge.sql.ddl.privileges.role_managers import check_giver, limited_manager, manages_all

_FIELDS: Final = {"admin": "admin", "inherit": "inherit", "set": "may_set"}


class MembershipChange(NamedTuple):
    """The options of a GRANT or REVOKE of a role."""

    adds: bool
    options: Mapping[str, bool] = {}
    """New values for fields of `Membership`. A REVOKE without options removes the membership."""
    grantor: str = ""
    administrator: str = ""
    """The name of the current user, if that user relies on the ADMIN option to run the statement. Otherwise empty."""

    def means(self, grant: Membership) -> bool:
        """Whether the statement applies to this grant."""
        is_bare_admin = grant.admin and grant.inherit is False and not grant.may_set
        if is_bare_admin and self.administrator not in ("", grant.grantor):
            return False
        return not self.grantor or grant.grantor in ("", self.grantor)


async def grant_role(ddl: Ddl, node: Node) -> str:
    """GRANT role TO role, and REVOKE."""
    change = MembershipChange(bool(node.get("is_grant")), _options(node), _grantor(ddl, node.get("grantor")))
    for granted in node["granted_roles"]:
        if "cols" in granted["AccessPriv"]:
            raise QueryError("column names cannot be included in GRANT/REVOKE ROLE", "0LP01")
        group = ddl.role({"rolename": granted["AccessPriv"]["priv_name"]})
        check_giver(ddl, group)
        await change_members(ddl, group, [grantee["RoleSpec"] for grantee in node["grantee_roles"]], change)
    return "GRANT ROLE" if change.adds else "REVOKE ROLE"


def _options(node: Node) -> dict[str, bool]:
    found = {}
    for option in (item["DefElem"] for item in node.get("opt", [])):
        name = option["defname"]
        if name not in _FIELDS:
            raise QueryError(f'unrecognized role option "{name}"', "42601", position=position_of(option))
        found[_FIELDS[name]] = bool(option["arg"]["Boolean"].get("boolval"))
    return found


def _grantor(ddl: Ddl, spec: Node | None) -> str:
    """The role named by GRANTED BY. It need not exist, because dumps name their own cluster's bootstrap superuser."""
    if spec is None:
        return ""
    return str(spec["rolename"]) if spec["roletype"] == "ROLESPEC_CSTRING" else ddl.role(spec).name


async def change_members(ddl: Ddl, group: Role, members: list[Node], change: MembershipChange) -> None:
    """Add members to a role, change their options, or remove them. Raises: 0LP01."""
    if change.adds and members:  # otherwise two transactions could jointly create a cycle
        group = await ddl.hold(group, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    if not manages_all(ddl):
        change = change._replace(administrator=ddl.ctx.user)
    for spec in members:
        member = await ddl.hold(ddl.role(spec), TableLockMode.SHARE_UPDATE_EXCLUSIVE)
        before = grants_to(member, group.id)
        after = _changed(before, Membership(group.id, grantor=change.grantor or ddl.ctx.user), change)
        if change.adds:
            check_may_join(member, group)
            if member.id in memberships(ddl.catalog, group, inherited=False):
                raise QueryError(f'role "{group.name}" is a member of role "{member.name}"', "0LP01")
        if after != before:
            await ddl.put(with_grants(member, group.id, after))
        elif change.adds:
            ddl.notice(f'role "{member.name}" is already a member of role "{group.name}"')
        elif not any(map(change.means, before)):
            by = f' by a grant of role "{change.grantor or ddl.ctx.user}"' if before else ""
            ddl.ctx.notice("WARNING", "01000", f'role "{member.name}" is not a member of role "{group.name}"{by}')


async def grant_to_creator(ddl: Ddl, role: Role) -> None:
    """Grant ADMIN on a new role to its creator if needed, plus the options in `createrole_self_grant`."""
    creator = limited_manager(ddl)
    if creator is None:
        return
    grants = [Membership(role.id, admin=True, inherit=False, may_set=False)]
    if options := ddl.ctx.createrole_self_grant.lower():
        grants.append(Membership(role.id, inherit="inherit" in options, may_set="set" in options, grantor=creator.name))
    creator = await ddl.hold(creator, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    await ddl.put(with_grants(creator, role.id, grants))


def _changed(grants: list[Membership], new: Membership, change: MembershipChange) -> list[Membership]:
    """Return the grants after a statement. A GRANT that matches none of them adds `new`."""
    if not change.adds and not change.options:
        return [grant for grant in grants if not change.means(grant)]
    if change.adds and not any(map(change.means, grants)):
        grants = [*grants, new]
    return [replace(grant, **change.options) if change.means(grant) else grant for grant in grants]


def with_grants(member: Role, group: int, grants: Sequence[Membership]) -> Role:
    """Return the member with its grants of the role `group` replaced.

    Grants that PostgreSQL 15 can express are stored in `member_of` and `admin_of` alone. Others also go in
    `memberships`.
    """
    groups = tuple(oid for oid in member.member_of if oid != group)
    admins = tuple(oid for oid in member.admin_of if oid != group)
    others = tuple(grant for grant in member.memberships if grant.role != group)
    plain = all(grant.inherit is None and grant.may_set for grant in grants)
    return replace(
        member,
        member_of=(*groups, group) if grants else groups,
        admin_of=(*admins, group) if any(grant.admin for grant in grants) else admins,
        memberships=others if plain else (*others, *grants),
    )


def with_fixed_inheritance(member: Role) -> Role:
    """Record INHERIT in each of a member's grants, so that they no longer follow its role attribute."""
    grants = [grant for group in member.member_of for grant in grants_to(member, group)]
    fixed = [replace(grant, inherit=member.inherit) if grant.inherit is None else grant for grant in grants]
    return replace(member, memberships=tuple(fixed))


def check_may_join(member: Role, group: Role) -> None:
    """Raises: 0LP01 for pg_database_owner, whose only member is the owner of the current database."""
    if group.id == DATABASE_OWNER:
        raise QueryError(f'role "{group.name}" cannot have explicit members', "0LP01")
    if member.id == DATABASE_OWNER:
        raise QueryError(f'role "{member.name}" cannot be a member of any role', "0LP01")
