"""Assigns new oids to restored or copied objects, in descriptors and stored text, as the old oids may be in use.

The caller first allocates the new oids of all objects with `renumber`, the only asynchronous step. It then builds an
`OidMap`, and rewrites each descriptor with `OidMap.descriptor`. `copied_pairs` applies the same map to keys and rows.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Protocol

from msgspec.structs import replace

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, ENUM_OIDS, RANGE_OIDS, ROW_OIDS, range_type_oid, subtype_of
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, FIRST_USER_OID, Schema, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.sharing.declarations import as_copied
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.stored.references import Kind, MissingError, Reference, own_oids, pruned, rewritten


class OidMap:
    """Maps old oids to new ones. Oids that are not in the map stay unchanged."""

    def __init__(self, oids: Mapping[int, int], namesakes: Mapping[int, int] | None = None) -> None:
        """`oids` maps old oids to new ones.

        `namesakes` serves stored queries that use objects outside the copy. It maps the old oid of such an object to
        the oid of the existing object with the same name.
        """
        self._oids = oids
        self._namesakes = namesakes or {}

    @property
    def changes_any(self) -> bool:
        """Whether any oid gets a new one."""
        return bool(self._oids)

    def of(self, oid: int) -> int:
        """The new oid of an object, or of a type's array type."""
        if oid >= ROW_OIDS.start:
            base = base_of(oid)
            return self._oids.get(base, base) + oid - base
        return self._oids.get(oid, oid)

    def _new_oid(self, reference: Reference) -> int:
        namesake = self._namesakes.get(reference.oid) if reference.kind in (Kind.NAMED, Kind.MENTIONED) else None
        return namesake or self._oids.get(reference.oid, reference.oid)

    def descriptor[D: Descriptor](self, found: D) -> D:
        """A descriptor with new oids. Its storage number and index numbers are derived from the new oids."""
        new, _ = rewritten(as_copied(found), self._new_oid)
        if isinstance(new, Table):
            indexes = tuple(replace(index, number=1 if index.primary else index.id) for index in new.indexes)
            return replace(new, storage_id=new.id, indexes=indexes)
        return replace(new, storage_id=new.id) if isinstance(new, SequenceDescriptor) else new


def lasting[D: Descriptor](objects: Sequence[D]) -> list[D]:
    """The objects that a database copy includes: all except temporary objects, subscriptions, and links to either.

    Subscriptions are excluded because two subscribers of one slot would each miss what the other has confirmed.
    """
    temporary = {found.id for found in objects if isinstance(found, Schema) and found.temporary_session}
    retained = [
        found
        for found in objects
        if not isinstance(found, Subscription) and temporary.isdisjoint((found.id, getattr(found, "schema_id", 0)))
    ]
    retained_oids = {oid for found in retained for oid in own_oids(found)}
    copied: list[D] = []
    for found in retained:
        with suppress(MissingError):  # skip an object that requires an excluded object
            new, _ = pruned(found, lambda reference: reference.kind is not Kind.LINK or reference.oid in retained_oids)
            if isinstance(new, Table) and new.inheritance == Inheritance():
                new = replace(new, inheritance=None)
            copied.append(new)
    return copied


class OidSource(Protocol):
    """A source of new oids, such as the catalog's store."""

    async def new_oid(self) -> int: ...


async def renumber(source: OidSource, found: Descriptor, oids: dict[int, int]) -> None:
    """Allocate new oids for an object and its parts, and add them to `oids`."""
    for oid in own_oids(found):
        if oid >= FIRST_USER_OID and oid not in oids:
            new = await source.new_oid()
            kind = next((known for known in (ENUM_OIDS, DOMAIN_OIDS, COMPOSITE_OIDS, ROW_OIDS) if oid in known), None)
            if oid in RANGE_OIDS:
                new = range_type_oid(subtype_of(oid), new)
            oids[oid] = new if kind is None else kind.start + 2 * new
