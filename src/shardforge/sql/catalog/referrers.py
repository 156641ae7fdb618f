"""A reverse index that answers "which objects reference this one?", for DDL that must find dependents.

The caller supplies a function that lists what an object references, such as the oids of the tables that a view reads.
Each catalog snapshot derives the index incrementally from another snapshot's, so DDL does not read unrelated objects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from shardforge.scheduler.shared_map import Members, SharedMap, move_member
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.routines import Known


class Referrers:
    """An immutable index of object oids, by the keys that a function extracts from each object."""

    __slots__ = ("_users", "objects")

    def __init__(
        self, references_of: Callable[[Any], Iterable[object]], objects: SharedMap[int, Any], other: Referrers | None
    ) -> None:
        """`other` is the index of another snapshot. Only the objects that differ from that snapshot's are read."""
        self.objects = objects
        self._users: Members = other._users.copy() if other else SharedMap()
        before: SharedMap[int, Any] = other.objects if other else SharedMap()
        for oid in objects.changed_keys(before):
            yield_point()
            old, new = (
                references_of(_descriptor(snapshot[oid])) if oid in snapshot else () for snapshot in (before, objects)
            )
            move_member(self._users, oid, old, new)

    def of(self, keys: Iterable[object]) -> list[Any]:
        """The objects that reference any of the keys, oldest first."""
        oids: set[int] = set()
        for key in keys:
            oids.update(self._users.get(key, ()))
        return [_descriptor(self.objects[oid]) for oid in sorted(oids)] if oids else []


def _descriptor(found: Any) -> Any:
    return found.routine if isinstance(found, Known) else found
