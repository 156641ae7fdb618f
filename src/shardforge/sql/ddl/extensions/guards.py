"""Locks the members of an extension, and prevents its script from taking over objects that are not members."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.extensions.members import Described, Member, can_be_member, members_of, owning_extension
from shardforge.sql.objects.addresses import address_of
from shardforge.sql.objects.identities import describe


def describe_member(ddl: Ddl, member: Member) -> str:
    """Describe an extension member for a message."""
    return describe(ddl.catalog, ddl.search_path, address_of(member))


async def locked_members(ddl: Ddl, extension: Extension) -> list[Member]:
    """Lock the members of an already locked extension exclusively, and return their latest descriptors."""
    for member in members_of(ddl.catalog, extension):
        if isinstance(member, Described):
            await ddl.acquire(ddl.change(member), TableLockMode.ACCESS_EXCLUSIVE, member.name)
    return members_of(ddl.catalog, extension)


def check_reusable(ddl: Ddl, found: object) -> None:
    """Raise 55000 if OR REPLACE or IF NOT EXISTS in a script finds a non-member, which any user could have created."""
    extension = ddl.catalog.extensions.get(ddl.ctx.installing)
    if extension is not None and can_be_member(found) and owning_extension(ddl.catalog, found) is not extension:
        raise QueryError(
            f'{describe_member(ddl, found)} is not a member of extension "{extension.name}"',
            "55000",
            detail="In the script of an extension, OR REPLACE and IF NOT EXISTS accept only its own members.",
        )
