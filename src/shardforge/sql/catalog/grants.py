"""Access lists: the privileges granted on objects, and the default privileges of future objects.

PostgreSQL 17 added MAINTAIN to a table's ALL. An item with all seven older rights therefore implies MAINTAIN once its
database reports 17, as it would after a dump and a restore. So a change of the version rewrites no list.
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
"""The default rights of PUBLIC and of the owner, by kind of object."""
MAINTAIN: Final = "m"
MAINTAIN_SINCE: Final = 17
"""The version of PostgreSQL from which on MAINTAIN is among all rights on a table."""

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
"""The letters in an item."""

_ALL_BEFORE_MAINTAIN: Final = DEFAULTS["r"][1]


class Grant(msgspec.Struct, frozen=True):
    """One item of an access list: a role's rights on an object, in PostgreSQL's letters."""

    grantee: int
    """0: PUBLIC."""
    rights: str
    grantor: int
    options: str = ""
    """The rights that have the grant option."""
    explicit: bool = False
    """Whether the letters alone decide about MAINTAIN."""


AccessList = tuple[Grant, ...] | None
"""An object's grants; None when nothing was granted or revoked, so the defaults hold."""


def _implied(letters: str) -> str:
    return letters + MAINTAIN if letters == _ALL_BEFORE_MAINTAIN else letters


def _without_maintain(grant: Grant) -> Grant:
    return Grant(
        grant.grantee, grant.rights.removesuffix(MAINTAIN), grant.grantor, grant.options.removesuffix(MAINTAIN)
    )


def spelled_out(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """A stored list with a letter for every right that it gives in a database of this version."""
    if version < MAINTAIN_SINCE:
        return grants
    return tuple(
        g if g.explicit else replace(g, rights=_implied(g.rights), options=_implied(g.options)) for g in grants
    )


def as_stored(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """The reverse of `spelled_out`. An item keeps the form of older releases if that means the same."""
    plain = tuple(map(_without_maintain, grants))
    return tuple(
        old if (meant.rights, meant.options) == (grant.rights, grant.options) else replace(grant, explicit=True)
        for grant, old, meant in zip(grants, plain, spelled_out(plain, version), strict=True)
    )


def as_shown(grants: tuple[Grant, ...], version: int) -> tuple[Grant, ...]:
    """A stored list with the letters that clients of this version know."""
    if version >= MAINTAIN_SINCE:
        return spelled_out(grants, version)
    return tuple(grant for grant in map(_without_maintain, grants) if grant.rights)


class DefaultPrivileges(msgspec.Struct, frozen=True):
    """ALTER DEFAULT PRIVILEGES: what is granted on the objects that a role will make."""

    role: int
    schema: int
    """0: in any."""
    kind: str
    """pg_default_acl.defaclobjtype."""
    acl: tuple[Grant, ...]


class Membership(msgspec.Struct, frozen=True):
    """One grant of a role to a member. Grants by several grantors add up."""

    role: int
    admin: bool = False
    inherit: bool | None = None
    """None: the member's attribute INHERIT decides, as in PostgreSQL 15."""
    may_set: bool = True
    grantor: str = ""
    """The name of who gave it, if that is known. It only keeps the grants apart."""
