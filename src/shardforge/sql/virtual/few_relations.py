"""Provides a restricted catalog snapshot for system catalog queries that concern only a few relations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot


class FewRelations(CatalogSnapshot):
    """A snapshot that iterates over only the given relations, but can still look up all of them."""

    __slots__ = ("_listed",)

    def __init__(self, snapshot: CatalogSnapshot, oids: Iterable[int]) -> None:
        for name in CatalogSnapshot.__slots__:
            setattr(self, name, getattr(snapshot, name))
        known = self._relations
        self._listed = [known[oid] for oid in sorted(oids) if oid in known]

    def relations(self) -> Iterator[StoredRelation]:
        """The listed relations."""
        return iter(self._listed)
