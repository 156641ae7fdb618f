"""Access lists: the privileges granted on objects, and the default privileges of future objects."""

from __future__ import annotations

from typing import TypeAlias

import msgspec


class Grant(msgspec.Struct, frozen=True):
    """One item of an access list: a role's rights on an object, in PostgreSQL's letters."""

    grantee: int
    """0: PUBLIC."""
    rights: str
    grantor: int
    options: str = ""
    """The rights that have the grant option."""


AccessList: TypeAlias = tuple[Grant, ...] | None
"""An object's grants; None when nothing was granted or revoked, so the defaults hold."""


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
    """The name behind GRANTED BY, if one was given. It only keeps the grants apart."""
