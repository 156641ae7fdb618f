"""Defines the locks that serialize changes to a catalog object and protect references to it from DROP.

Objects of every kind are locked through the table lock manager, with their oid as the key. A transaction that changes
an object holds one of the `EXCLUSIVE` modes. CREATE INDEX holds only SHARE, which does not conflict with itself, so it
also locks a second key, `builders_key`. A transaction that adds a reference to the object holds ACCESS SHARE, which
blocks DROP.

`context.Ddl` takes these locks. Throughout, `held` maps each key that a transaction has locked to a bit mask of modes.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import CONFLICTS, TableLockMode
from shardforge.sql.objects.addresses import address_by_oid, locate
from shardforge.sql.stored.references import Kind, Mention, mentions

_TYPE_FIELDS: Final = frozenset({"type_oid", "domain", "parent", "of_type", "result_type", "result_domain"})

EXCLUSIVE: Final = sum(
    1 << mode
    for mode in TableLockMode
    if mode >= TableLockMode.SHARE_UPDATE_EXCLUSIVE and mode is not TableLockMode.SHARE
)
"""Bit mask of the lock modes that all conflict with one another."""


_CONFLICTS_WITH_SHARE: Final = sum(1 << mode for mode in CONFLICTS[TableLockMode.SHARE])


def builders_key(oid: int) -> int:
    """The lock key that serializes transactions which change a table while holding only SHARE.

    It is needed because SHARE does not conflict with itself. The key belongs to no object, and pg_locks hides it.
    """
    return -(1 << 32 | oid)


def blocks_index_builds(held: dict[int, int], key: int) -> bool:
    """Whether the `held` locks conflict with SHARE, which makes locking `builders_key` unnecessary."""
    return bool(held.get(key, 0) & _CONFLICTS_WITH_SHARE)


def may_change(held: dict[int, int], key: int) -> bool:
    """Whether the `held` locks prevent all other transactions from changing an object."""
    modes = held.get(key, 0)
    if modes & 1 << TableLockMode.SHARE:
        return blocks_index_builds(held, key) or builders_key(key) in held
    return bool(modes & EXCLUSIVE)


def lock_key(kind: str, oid: int, database: int) -> int:
    """An object's lock key, which is normally its oid.

    Built-in schemas have the same oid in every database, so their keys also include `database`.
    """
    return database << 32 | oid if kind == "schema" and oid < FIRST_USER_OID else oid


def new_references(old: Descriptor | None, new: Descriptor) -> list[Mention]:
    """The references in `new` that `old` does not have. The others need no lock, because DROP already finds them."""

    def identity(mention: Mention) -> tuple[int, int, bool]:
        return mention.oid, mention.column, is_declared_type(mention)

    known = set() if old is None else set(map(identity, _binding(old)))
    return list({key: one for one in _binding(new) if (key := identity(one)) not in known}.values())


def _binding(descriptor: Descriptor) -> list[Mention]:
    """The references of a descriptor, except those to objects that may have been dropped."""
    return [one for one in mentions(descriptor) if one.dependency or one.kind not in (Kind.MENTIONED, Kind.FORMER)]


def is_declared_type(mention: Mention) -> bool:
    """Whether a reference gives the type of a column, a domain, a parameter or a result, which requires USAGE."""
    return mention.kind is Kind.USE and bool(mention.dependency) and mention.path[-1][1] in _TYPE_FIELDS


def holder_of(catalog: CatalogSnapshot, oid: int) -> Descriptor | None:
    """The descriptor that DROP locks in order to remove the object with this oid. None if there is no such object."""
    found = catalog.schema_by_id(oid) or catalog.role_by_id(oid) or catalog.extensions.owner_of(oid)
    if found is not None:
        return found
    address = address_by_oid(catalog, oid)
    located = None if address is None else locate(catalog, address)
    return None if located is None else located.holder
