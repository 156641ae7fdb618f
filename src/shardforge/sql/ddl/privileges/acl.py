"""Applies GRANT and REVOKE to access control lists (ACLs), including revokes that cascade to dependent grants.

Source: PostgreSQL 15, src/backend/utils/adt/acl.c (aclupdate, recursive_revoke, aclnewowner).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.grants import Grant
from shardforge.sql.catalog.privileges import sorted_rights

Grants = tuple[Grant, ...]


class Change(NamedTuple):
    """The grantees and options of a GRANT or REVOKE."""

    grantees: Sequence[int]
    adds: bool
    option: bool = False
    """WITH GRANT OPTION, or GRANT OPTION FOR."""
    cascade: bool = False


def changed(grants: Grants, change: Change, rights: Iterable[str], grantor: int, owner: int) -> Grants:
    """Return the ACL after a GRANT or REVOKE by `grantor`. Raises: 2BP01 for dependent grants without CASCADE."""
    letters = set(rights)
    for grantee in change.grantees:
        if change.adds:
            grants = _added(grants, grantee, letters, grantor, option=change.option)
        else:
            grants = _removed(grants, grantee, letters, grantor, owner, change)
    return grants


def _put(grants: Grants, item: Grant) -> Grants:
    """Insert an item, replacing any with the same grantee and grantor. Items without privileges are removed."""
    items = [item if (g.grantee, g.grantor) == (item.grantee, item.grantor) else g for g in grants]
    if item not in items:
        items.append(item)
    return tuple(g for g in items if g.rights)


def _item(grants: Grants, grantee: int, grantor: int) -> Grant:
    return next((g for g in grants if (g.grantee, g.grantor) == (grantee, grantor)), Grant(grantee, "", grantor))


def _added(grants: Grants, grantee: int, letters: set[str], grantor: int, *, option: bool) -> Grants:
    item = _item(grants, grantee, grantor)
    options = letters | set(item.options) if option else item.options
    return _put(grants, replace(item, rights=sorted_rights(letters | set(item.rights)), options=sorted_rights(options)))


def _removed(grants: Grants, grantee: int, letters: set[str], grantor: int, owner: int, change: Change) -> Grants:
    item = _item(grants, grantee, grantor)
    rights = item.rights if change.option else sorted_rights(set(item.rights) - letters)
    grants = _put(grants, replace(item, rights=rights, options=sorted_rights(set(item.options) - letters)))
    if grantee == owner:
        return grants
    remaining_options = {letter for g in grants if g.grantee == grantee for letter in g.options}
    lost = (letters & set(item.options)) - remaining_options
    for other in [g for g in grants if g.grantor == grantee and lost & set(g.rights)]:
        if not change.cascade:
            raise QueryError("dependent privileges exist", "2BP01", hint="Use CASCADE to revoke them too.")
        grants = _removed(grants, other.grantee, lost, grantee, owner, change._replace(option=False))
    return grants


def with_owner(grants: Grants, old: int, new: int) -> Grants:
    """Return the ACL with the old owner replaced by the new one, as both grantee and grantor."""
    result: Grants = ()
    for grant in grants:
        grantee, grantor = (new if role == old else role for role in (grant.grantee, grant.grantor))
        result = _added(result, grantee, set(grant.rights), grantor, option=False)
        if grant.options:
            result = _added(result, grantee, set(grant.options), grantor, option=True)
    return result


def without_role(grants: Grants, role: int, owner: int) -> Grants:
    """Return the ACL without the privileges that a role holds or has granted."""
    for grant in grants:
        if role in (grant.grantee, grant.grantor) and role != owner:
            change = Change((grant.grantee,), adds=False, cascade=True)
            grants = changed(grants, change, grant.rights, grant.grantor, owner)
    return grants
