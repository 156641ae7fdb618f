"""Defines access lists: the privileges granted on objects, and the default privileges of future objects.

An access list is a tuple of `Grant` items, with one letter per privilege as in PostgreSQL's aclitem.

PostgreSQL 17 added MAINTAIN to ALL on a table. A stored item with all seven older privileges therefore implies MAINTAIN
once its database reports version 17, as it would after a dump and restore. Changing a database's version thus needs no
rewrite of access lists. `spelled_out` adds the implied letter, and `as_stored` removes it again.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

DEFAULTS: Final = {
    "c": ("", ""),
    "r": ("", "arwdDxt"),
    "s": ("", "rwU"),
    "d": ("Tc", "CTc"),
    "f": ("X", "X"),
    "l": ("U", "U"),
    "L": ("", "rw"),
    "n": ("", "UC"),
    "p": ("", "sA"),
    "t": ("", "C"),
    "F": ("", "U"),
    "S": ("", "U"),
    "T": ("U", "U"),
}
"""The default (PUBLIC's, owner's) privilege letters for each object type, such as "r" for a relation."""
MAINTAIN: Final = "m"
MAINTAIN_SINCE: Final = 17
"""The first PostgreSQL version in which ALL on a table includes MAINTAIN."""

PRIVILEGES: Final = {
    "r": "SELECT",
    "w": "UPDATE",
    "a": "INSERT",
    "d": "DELETE",
    "D": "TRUNCATE",
    "x": "REFERENCES",
    "t": "TRIGGER",
    "X": "EXECUTE",
    "U": "USAGE",
    "C": "CREATE",
    "T": "TEMPORARY",
    "c": "CONNECT",
    "s": "SET",
    "A": "ALTER SYSTEM",
    MAINTAIN: "MAINTAIN",
}
"""The privilege for each letter of an access list item."""

_ALL_BEFORE_MAINTAIN: Final = DEFAULTS["r"][1]


class Grant(msgspec.Struct, frozen=True):
    """One item of an access list: a role's rights on an object, in PostgreSQL's letters."""

    grantee: int
    """The role's oid, or 0 for PUBLIC."""
    rights: str
    grantor: int
    options: str = ""
    """The rights that have the grant option."""
    explicit: bool = False
    """If True, the item includes MAINTAIN only if its letter is present. MAINTAIN is never implied."""


AccessList = tuple[Grant, ...] | None
"""An object's grants. None means that nothing was granted or revoked, so the defaults apply."""


def _implied(letters: str) -> str:
    return letters + MAINTAIN if letters == _ALL_BEFORE_MAINTAIN else letters


def _without_maintain(grant: Grant) -> Grant:
    return Grant(
        grant.grantee, grant.rights.removesuffix(MAINTAIN), grant.grantor, grant.options.removesuffix(MAINTAIN)
    )


def spelled_out(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """Expand a stored list so that every privilege that it implies in this version has its letter."""
    if version < MAINTAIN_SINCE:
        return grants
    return tuple(
        g if g.explicit else replace(g, rights=_implied(g.rights), options=_implied(g.options)) for g in grants
    )


def as_stored(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """The inverse of `spelled_out`. An item keeps the format of older releases if that is equivalent."""
    plain = tuple(map(_without_maintain, grants))
    return tuple(
        old if (implied.rights, implied.options) == (grant.rights, grant.options) else replace(grant, explicit=True)
        for grant, old, implied in zip(grants, plain, spelled_out(plain, version), strict=True)
    )


def as_shown(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """Convert a stored list to the letters that clients of this version understand."""
    if version >= MAINTAIN_SINCE:
        return spelled_out(grants, version)
    return tuple(grant for grant in map(_without_maintain, grants) if grant.rights)


class DefaultPrivileges(msgspec.Struct, frozen=True):
    """An ALTER DEFAULT PRIVILEGES entry: the grants on objects that a role creates in the future."""

    role: int
    schema: int
    """The schema's oid, or 0 for all schemas."""
    kind: str
    """pg_default_acl.defaclobjtype."""
    acl: tuple[Grant, ...]


class Membership(msgspec.Struct, frozen=True):
    """One grant of a role to a member. Grants by several grantors add up."""

    role: int
    admin: bool = False
    inherit: bool | None = None
    """If None, the member's INHERIT attribute applies, as in PostgreSQL 15."""
    may_set: bool = True
    grantor: str = ""
    """The grantor's name, if known. Used only to distinguish grants."""
