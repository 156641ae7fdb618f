"""What a plan has read of the catalog, and whether another snapshot of the catalog would answer the same."""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.snapshot import SETS, CatalogSnapshot
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.statistics.differences import outdates_plans

DEFINITION: Final = "definition"
STATISTICS: Final = "statistics"


class Dependencies:
    """The answers of a catalog to the look-ups of one plan. A `RecordingCatalog` fills them in."""

    def __init__(self, catalog: CatalogSnapshot, scope: tuple[object, ...]) -> None:
        self.scope = scope
        """See `Names.scope`."""
        self.entries: dict[tuple[str, Any], object] = {}
        """By the name of one of the snapshot's `MAPS` and a key. None: it had no such entry."""
        self.listed: dict[str, object] = {}
        """The maps that were read whole."""
        self.statistics: dict[int, tuple[Table, TableStatistics | None]] = {}
        self.complete = True
        """False if some look-ups were not recorded. Any DDL then ends the plan."""
        self._sets = [getattr(catalog, name) for name in SETS]
        self._definitions: int = catalog.definitions_version
        self.checked: int = catalog.version
        """The version of the last snapshot in which they held."""

    def broken_by(self, catalog: CatalogSnapshot) -> str:
        """DEFINITION or STATISTICS if the plan does not suit this snapshot, and else an empty text."""
        if catalog.definitions_version != self._definitions and not self._has_same_definitions(catalog):
            return DEFINITION
        for table, statistics in self.statistics.values():
            if outdates_plans(statistics, catalog.statistics_of(table)):
                return STATISTICS
        self.checked = catalog.version
        return ""

    def _has_same_definitions(self, catalog: CatalogSnapshot) -> bool:
        return (
            self.complete
            and all(getattr(catalog, name) is known for name, known in zip(SETS, self._sets, strict=True))
            and all(getattr(catalog, name).get(key) is known for (name, key), known in self.entries.items())
            and all(getattr(catalog, name) == known for name, known in self.listed.items())
        )
