"""Determines which roles can see a row of information_schema.

Cached rows are shared by all sessions. A row generator therefore attaches an *audience* to each row: the roles that may
see it. `seen_by` filters on the audience when the view is scanned.

Privileges (`rights`) are strings of PostgreSQL's ACL letters, such as "r" for SELECT. An `access` of None is a
superuser's.

Source: PostgreSQL 15, chapter 37 of the manual.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.rights import FOR_SUPERUSERS
from shardforge.sql.catalog.descriptors import SUPERUSER, Sequence, Table, View
from shardforge.sql.catalog.privileges import OWNER_RIGHTS, Access, Securable, column_rights
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.catalog.roles import READ_ALL_DATA

AUDIENCE: Final = "(audience)"
"""The dictionary key under which a row stores its audience. A row without an audience is visible to all roles."""
ANY_RIGHT: Final = OWNER_RIGHTS["r"]
BEYOND_SELECT: Final = ANY_RIGHT.replace("r", "")


class Audience(NamedTuple):
    """The roles that have the privileges of one of `roles`, or that have one of `rights` on the object `found`."""

    roles: tuple[int, ...]
    found: Securable | None = None
    rights: str = ""
    column: int = 0
    """The column whose column-level privileges also count. If 0, those of any column count."""
    temporary_schema: str = ""
    """If set, only the session that owns this temporary schema sees the row."""

    def includes(self, access: Access) -> bool:
        """Whether a role belongs to the audience."""
        found = self.found
        if not access.roles.isdisjoint(self.roles) or (found is not None and access.has(found, self.rights)):
            return True
        if not isinstance(found, Table | View) or not found.column_acls:
            return False
        columns = [self.column] if self.column else [column.id for column in found.columns if not column.dropped]
        return any(not column_rights(found, column, access.roles).isdisjoint(self.rights) for column in columns)


def owners(found: Securable) -> Audience:
    """The audience of roles that have the privileges of an object's owner."""
    return Audience((found.owner,))


def holders(found: Securable, rights: str) -> Audience:
    """The audience of an object's owners and of the roles with one of these privileges on it."""
    return Audience((found.owner,), found, rights)


def users(
    ctx: VirtualContext, relation: Table | View | Sequence | VirtualTable, rights: str, column: int = 0
) -> Audience | None:
    """Return the audience of a relation or one of its columns: the owners, and roles with one of `rights`.

    A temporary relation is hidden from other sessions. None means all roles.
    """
    if isinstance(relation, VirtualTable):
        return Audience((SUPERUSER, READ_ALL_DATA)) if relation.name in FOR_SUPERUSERS else None
    schema = ctx.snapshot.qualified_name(relation)[0] if relation.temporary_session else ""
    return Audience((relation.owner,), relation, rights, column, schema)


def acts_as(ctx: VirtualContext, role: int) -> bool:
    """Whether the current user has the privileges of a role. Views use this to show a definition only to its owner."""
    access = ctx.access
    return access is None or role in access.roles


def seen_by(ctx: VirtualContext, rows: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
    """Filter rows to those that the session may see, and strip the trailing audience column."""
    access, path = ctx.access, ("", *ctx.search_path)
    for row in rows:
        audience: Audience | None = row[-1]
        if audience is None or (audience.temporary_schema in path and (access is None or audience.includes(access))):
            yield row[:-1]
        yield_point()
