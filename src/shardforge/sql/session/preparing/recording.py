"""A catalog snapshot that records every lookup, to collect a plan's dependencies.

It records reads of the snapshot's underlying dictionaries, which all methods go through, so new catalog methods and new
lookups in the binder are covered automatically. Failed lookups are recorded too, because an object with that name could
be created later.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, Sequence, ValuesView
from typing import Any

from shardforge.sql.catalog.descriptors import Routine, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.snapshot import MAPS, CatalogSnapshot
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.routines.effects import effects_of
from shardforge.sql.session.plan_cache.dependencies import MAP_OF, SETS_OF_MAPS, Dependencies


class _RecordingMap(Mapping[Any, Any]):
    """Wraps one dictionary of the snapshot, and records each key that is read, or that all keys were listed."""

    __slots__ = ("_dependencies", "_map", "_name")

    def __init__(self, catalog: CatalogSnapshot, name: str, dependencies: Dependencies) -> None:
        self._map: dict[Any, Any] = MAP_OF[name](catalog)
        self._name = name
        self._dependencies = dependencies

    def get(self, key: Any, default: Any = None) -> Any:
        found = self._dependencies.entries[self._name, key] = self._map.get(key)
        return default if found is None else found

    def __getitem__(self, key: Any) -> Any:
        self.get(key)
        return self._map[key]

    def _whole(self) -> dict[Any, Any]:
        self._dependencies.listed[self._name] = self._map
        return self._map

    def __iter__(self) -> Iterator[Any]:
        return iter(self._whole())

    def __len__(self) -> int:
        return len(self._whole())

    def values(self) -> ValuesView[Any]:
        return self._whole().values()

    def items(self) -> ItemsView[Any, Any]:
        return self._whole().items()


class RecordingCatalog(CatalogSnapshot):
    """Behaves like the snapshot that it wraps, and collects the `dependencies` of one plan."""

    __slots__ = ("_snapshot", "dependencies")

    def __init__(self, snapshot: CatalogSnapshot, scope: tuple[object, ...]) -> None:
        self._snapshot = snapshot
        self.dependencies = found = Dependencies(snapshot, scope)
        for name in CatalogSnapshot.__slots__:
            setattr(self, name, _RecordingMap(snapshot, name, found) if name in MAPS else getattr(snapshot, name))
        for name, kind in SETS_OF_MAPS.items():
            recording = object.__new__(kind)
            for slot in kind.__slots__:
                setattr(recording, slot, _RecordingMap(snapshot, f"{name}.{slot}", found))
            setattr(self, name, recording)
        self._parts = None  # a cache built from the maps would let lookups go unrecorded

    def unrecorded(self) -> CatalogSnapshot:
        """Return the underlying snapshot."""
        return self._snapshot

    def relation(self, schema: str | None, name: str, search_path: Sequence[str] = ()) -> Relation | None:
        """Look up a relation and record its name, because a temporary relation could later shadow the result."""
        self.dependencies.names.add(name)
        return super().relation(schema, name, search_path)

    def user_type(self, schema: str | None, name: str, search_path: Sequence[str] = ()) -> int:
        """Look up a type and record its name, because a temporary relation's row type could later shadow the result."""
        self.dependencies.names.add(name)
        return super().user_type(schema, name, search_path)

    def statistics_of(self, table: Table) -> TableStatistics | None:
        """Return and record the statistics that the plan uses for a table."""
        found = self.statistics.of(table)
        self.dependencies.statistics[table.id] = table, found
        return found

    def effects_of(self, routine: Routine, /) -> int:
        """Summarize the effects of a routine, and record the routines that it may call."""
        return effects_of(routine, self.routines)

    def identity_sequence(self, table_id: int, attnum: int) -> SequenceDescriptor | None:
        """Find a column's sequence, and record only that one, although the search reads all sequences."""
        found = self._snapshot.identity_sequence(table_id, attnum)
        return None if found is None else self.sequence_by_id(found.id)
