"""Records the catalog reads of a row generator, so that its rows stay cached until one of the results changes.

`row_cache` runs the generator of a system catalog table against a `RecordingSnapshot`, and stores the recorded reads
with the rows. Before it reuses the rows for another snapshot, `reads_unchanged` repeats the reads there and compares
the results.

Reads are recorded where the snapshot's methods access its attributes, per key if the attribute is a map. A generator
therefore declares no dependencies, and cannot forget one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, Final, cast

from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.named_objects import NamedObjects
from shardforge.sql.catalog.parts import Parts
from shardforge.sql.catalog.routines import RoutineIndex
from shardforge.sql.catalog.snapshot import MAPS, CatalogSnapshot
from shardforge.sql.catalog.statistics import DatabaseStatistics
from shardforge.sql.catalog.usertypes import UserTypes

WHOLE: Final = object()
"""The key recorded for a read of an entire attribute."""

_SETS_OF_MAPS: Final[dict[str, type]] = {"objects": NamedObjects, "routines": RoutineIndex, "user_types": UserTypes}
"""Snapshot attributes that consist of several maps.

Reads of those maps are also recorded per key, so that a new type in one schema does not invalidate the rows of other
schemas.
"""

type Reads = dict[tuple[str, Any], object]
"""The result of each read, by (dotted attribute path, key). None means that the entry did not exist."""


def reads_unchanged(reads: Reads, snapshot: CatalogSnapshot) -> bool:
    """Whether the reads give the same results in a snapshot. Descriptors are immutable, so this compares identity."""
    for (path, key), result in reads.items():
        source = attrgetter(path)(snapshot)
        if (source if key is WHOLE else source.get(key)) is not result:
            return False
    return True


class _NotingMap(Mapping[Any, Any]):
    __slots__ = ("_map", "_path", "_reads")

    def __init__(self, snapshot: CatalogSnapshot, path: str, reads: Reads) -> None:
        self._map: Mapping[Any, Any] = attrgetter(path)(snapshot)
        self._path = path
        self._reads = reads

    def get(self, key: Any, default: Any = None) -> Any:
        found = self._reads[self._path, key] = self._map.get(key)
        return default if found is None else found

    def __getitem__(self, key: Any) -> Any:
        self.get(key)
        return self._map[key]

    def __iter__(self) -> Iterator[Any]:
        self._reads[self._path, WHOLE] = self._map
        return iter(self._map)

    def __len__(self) -> int:
        self._reads[self._path, WHOLE] = self._map
        return len(self._map)


class _NotingParts:
    def __init__(self, snapshot: CatalogSnapshot, reads: Reads) -> None:
        self._snapshot = snapshot
        self._reads = reads

    def __getattr__(self, name: str) -> _NotingMap:
        return _NotingMap(self._snapshot, f"parts.{name}", self._reads)


class RecordingSnapshot(CatalogSnapshot):
    """A proxy for a snapshot that records each read in `reads`.

    If `listed` is a relation, `relations()` yields only that one.
    """

    __slots__ = ("_listed", "_snapshot", "reads")

    def __init__(self, snapshot: CatalogSnapshot, listed: StoredRelation | None) -> None:
        self._snapshot = snapshot
        self._listed = listed
        self.reads: Reads = {}

    def __getattr__(self, name: str) -> Any:
        """Fill one of the inherited slots when it is first read."""
        found: Any
        if name in MAPS:
            found = _NotingMap(self._snapshot, name, self.reads)
        elif name in _SETS_OF_MAPS:
            found = object.__new__(_SETS_OF_MAPS[name])
            for slot in found.__slots__:
                setattr(found, slot, _NotingMap(self._snapshot, f"{name}.{slot}", self.reads))
        elif name == "statistics":
            found = DatabaseStatistics(_NotingMap(self._snapshot, "statistics._tables", self.reads), {})
        else:
            found = self.reads[name, WHOLE] = getattr(self._snapshot, name)
        setattr(self, name, found)
        return found

    @property
    def parts(self) -> Parts:
        """The snapshot's index of constraints, triggers and other parts of objects. Reads from it are also recorded."""
        return cast("Parts", _NotingParts(self._snapshot, self.reads))

    def relations(self) -> Iterator[StoredRelation]:
        """The listed relation, or else all of them."""
        return super().relations() if self._listed is None else iter((self._listed,))
