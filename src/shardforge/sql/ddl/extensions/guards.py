"""Protects the members of an extension, which are the objects that belong to it.

DROP calls `check_droppable`, so that a member is dropped only with its extension or by that extension's script. CREATE
calls `check_reusable`, so that a script cannot take over an existing object that is not a member.
"""

from __future__ import annotations

from collections.abc import Iterable

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Schema
from shardforge.sql.catalog.routine_parts import Cast, Operator
from shardforge.sql.catalog.typenames import cast_name
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.drop.descriptions import describe, describe_operator
from shardforge.sql.extensions.members import Member, owning_extension


def describe_member(ddl: Ddl, member: Member) -> str:
    """Describe an extension member for a message."""
    if isinstance(member, Operator):
        return describe_operator(ddl.catalog, member, ddl.search_path)
    if isinstance(member, Cast):
        return cast_name(ddl.catalog, (member.source, member.target), ddl.search_path)
    return f"schema {member.name}" if isinstance(member, Schema) else describe(ddl, member)


def check_droppable(ddl: Ddl, objects: Iterable[object], dropped: Iterable[int] = ()) -> None:
    """Raise 2BP01 if any of the objects belongs to an extension that is not in `dropped`."""
    allowed = {ddl.ctx.installing, *dropped}
    for found in objects:
        if isinstance(found, Member) and (holder := owning_extension(ddl.catalog, found)) and holder.id not in allowed:
            raise QueryError(
                f"cannot drop {describe_member(ddl, found)} because extension {holder.name} requires it",
                "2BP01",
                hint=f"You can drop extension {holder.name} instead.",
            )


def check_reusable(ddl: Ddl, found: object) -> None:
    """Raise 55000 if OR REPLACE or IF NOT EXISTS in a script finds a non-member, which any user could have created."""
    extension = ddl.catalog.extensions.get(ddl.ctx.installing)
    if extension is not None and isinstance(found, Member) and owning_extension(ddl.catalog, found) is not extension:
        raise QueryError(
            f'{describe_member(ddl, found)} is not a member of extension "{extension.name}"',
            "55000",
            detail="In the script of an extension, OR REPLACE and IF NOT EXISTS accept only its own members.",
        )
