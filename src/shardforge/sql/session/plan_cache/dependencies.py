"""Records the catalog lookups behind a plan, and checks whether they give the same results in another snapshot.

A session makes this check before it runs a cached plan, so DDL invalidates only the plans whose lookups it changes.
Failed lookups count too: a new table earlier in the search path invalidates a plan that found no table there.
"""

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
"""The parts of a snapshot whose attributes are all maps. Lookups in them are recorded like the snapshot's own."""
_UNRECORDED_SETS: Final = [name for name in SETS if name not in SETS_OF_MAPS]
_INNER_MAPS: Final = [f"{name}.{slot}" for name, kind in SETS_OF_MAPS.items() for slot in kind.__slots__]
MAP_OF: Final[dict[str, Any]] = {name: attrgetter(name) for name in [*MAPS, *_INNER_MAPS]}
"""For each recorded map, by name, the function that gets it from a snapshot."""


class Dependencies:
    """The results of one plan's catalog lookups, filled in by a `RecordingCatalog`."""

    def __init__(self, catalog: CatalogSnapshot, scope: tuple[object, ...]) -> None:
        self.scope = scope
        """The database, search path and settings under which names were resolved."""
        self.entries: dict[tuple[str, Any], object] = {}
        """Lookup results by (map name, key). None means that the key was not found."""
        self.listed: dict[str, object] = {}
        """The maps that were read in full."""
        self.statistics: dict[int, tuple[Table, TableStatistics | None]] = {}
        self.names: set[str] = set()
        """The names of the relations and types that were looked up, in any schema."""
        self.complete = True
        """False if some lookups were not recorded, in which case any DDL invalidates the plan."""
        self._sets = [getattr(catalog, name) for name in _UNRECORDED_SETS]
        self._definitions: int = catalog.definitions_version
        self.checked: int = catalog.version
        """The version of the last snapshot in which the dependencies were valid."""

    def include(self, other: Dependencies) -> None:
        """Add the dependencies of another plan, which must be valid in the same snapshot."""
        self.entries.update(other.entries)
        self.listed.update(other.listed)
        self.names.update(other.names)
        self.complete = self.complete and other.complete

    def broken_by(self, catalog: CatalogSnapshot) -> str:
        """Return why the plan is invalid in this snapshot (DEFINITION or STATISTICS), or "" if it is valid."""
        if catalog.definitions_version != self._definitions and not self._has_same_definitions(catalog):
            return DEFINITION
        for table, statistics in self.statistics.values():
            if outdates_plans(statistics, catalog.statistics_of(table)):
                return STATISTICS
        self.checked = catalog.version
        return ""

    def touches(self, catalog: CatalogSnapshot, temporary: Schema) -> bool:
        """Whether the plan could have been different with this temporary schema on its search path."""
        if ("_schemas", temporary.id) in self.entries or "_schemas" in self.listed:
            return True
        if ("_schema_names", temporary.name) in self.entries or ("_schema_names", "pg_temp") in self.entries:
            return True
        return any(catalog.relation_in(temporary, name) is not None for name in self.names)

    def relation_names(self) -> list[tuple[int, str]]:
        """Return (schema, name) for each relation lookup, including those that found nothing."""
        return [key for name, key in self.entries if name == "_by_name"]

    def has_same_sets(self, catalog: CatalogSnapshot) -> bool:
        """Whether the parts of the catalog that every plan depends on are unchanged."""
        return all(getattr(catalog, name) is known for name, known in zip(_UNRECORDED_SETS, self._sets, strict=True))

    def _has_same_definitions(self, catalog: CatalogSnapshot) -> bool:
        return (
            self.complete
            and self.has_same_sets(catalog)
            and all(MAP_OF[name](catalog).get(key) is known for (name, key), known in self.entries.items())
            and all(MAP_OF[name](catalog) == known for name, known in self.listed.items())
        )
