"""A snapshot of the catalog for queries of catalog tables that ask about few relations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot


class FewRelations(CatalogSnapshot):
    """A snapshot that lists no others than some relations, but knows them all."""

    __slots__ = ("_listed",)

    def __init__(self, whole: CatalogSnapshot, oids: Iterable[int]) -> None:
        for name in CatalogSnapshot.__slots__:
            setattr(self, name, getattr(whole, name))
        known = self._relations
        self._listed = [known[oid] for oid in sorted(oids) if oid in known]

    def relations(self) -> Iterator[StoredRelation]:
        """The listed relations."""
        return iter(self._listed)
