"""What a plan has read of the catalog, and whether another snapshot of the catalog would answer the same."""

from __future__ import annotations

from operator import attrgetter
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.catalog.routines import RoutineIndex
from shardforge.sql.catalog.snapshot import MAPS, SETS, CatalogSnapshot
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.catalog.usertypes import UserTypes
from shardforge.sql.statistics.differences import outdates_plans

DEFINITION: Final = "definition"
STATISTICS: Final = "statistics"

SETS_OF_MAPS: Final[dict[str, Any]] = {"routines": RoutineIndex, "user_types": UserTypes}
"""Each slot of these sets is a map, whose entries are recorded as those of the snapshot's own maps are."""
_WHOLE: Final = [name for name in SETS if name not in SETS_OF_MAPS]
_INNER_MAPS: Final = [f"{name}.{slot}" for name, kind in SETS_OF_MAPS.items() for slot in kind.__slots__]
MAP_OF: Final[dict[str, Any]] = {name: attrgetter(name) for name in [*MAPS, *_INNER_MAPS]}
"""For the name of each recorded map, the function that takes it from a snapshot."""


class Dependencies:
    """The answers of a catalog to the look-ups of one plan. A `RecordingCatalog` fills them in."""

    def __init__(self, catalog: CatalogSnapshot, scope: tuple[object, ...]) -> None:
        self.scope = scope
        """The database, the search path and the settings under which names were looked up."""
        self.entries: dict[tuple[str, Any], object] = {}
        """By the name of a map and a key. None: it had no such entry."""
        self.listed: dict[str, object] = {}
        """The maps that were read whole."""
        self.statistics: dict[int, tuple[Table, TableStatistics | None]] = {}
        self.names: set[str] = set()
        """The names of relations and types that were looked for, in whichever schema."""
        self.complete = True
        """False if some look-ups were not recorded. Any DDL then ends the plan."""
        self._sets = [getattr(catalog, name) for name in _WHOLE]
        self._definitions: int = catalog.definitions_version
        self.checked: int = catalog.version
        """The version of the last snapshot in which they held."""

    def include(self, other: Dependencies) -> None:
        """Depend also on what another plan has read. That one holds in the same snapshot."""
        self.entries.update(other.entries)
        self.listed.update(other.listed)
        self.names.update(other.names)
        self.complete = self.complete and other.complete

    def broken_by(self, catalog: CatalogSnapshot) -> str:
        """DEFINITION or STATISTICS if the plan does not suit this snapshot, and else an empty text."""
        if catalog.definitions_version != self._definitions and not self._has_same_definitions(catalog):
            return DEFINITION
        for table, statistics in self.statistics.values():
            if outdates_plans(statistics, catalog.statistics_of(table)):
                return STATISTICS
        self.checked = catalog.version
        return ""

    def touches(self, catalog: CatalogSnapshot, temporary: Schema) -> bool:
        """Whether the plan might have become another one with this temporary schema in its search path."""
        if ("_schemas", temporary.id) in self.entries or "_schemas" in self.listed:
            return True
        if ("_schema_names", temporary.name) in self.entries or ("_schema_names", "pg_temp") in self.entries:
            return True
        return any(catalog.relation_in(temporary, name) is not None for name in self.names)

    def relation_names(self) -> list[tuple[int, str]]:
        """The schema and the name of each look-up of a relation, also of those that found none."""
        return [key for name, key in self.entries if name == "_by_name"]

    def has_same_sets(self, catalog: CatalogSnapshot) -> bool:
        """Whether the parts of the catalog on which every plan depends are the same."""
        return all(getattr(catalog, name) is known for name, known in zip(_WHOLE, self._sets, strict=True))

    def _has_same_definitions(self, catalog: CatalogSnapshot) -> bool:
        return (
            self.complete
            and self.has_same_sets(catalog)
            and all(MAP_OF[name](catalog).get(key) is known for (name, key), known in self.entries.items())
            and all(MAP_OF[name](catalog) == known for name, known in self.listed.items())
        )
