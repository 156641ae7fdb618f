"""An index from a key to the objects that name it. Snapshots pass it on, so DDL reads no other objects."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member
from shardforge.scheduler.yielding import yield_point


class Referrers:
    """The oids of objects, by the keys that a function finds in them. Immutable."""

    __slots__ = ("_users", "objects")

    def __init__(
        self, named: Callable[[Any], Iterable[object]], objects: SharedMap[int, Any], other: Referrers | None
    ) -> None:
        """`other` is the index of another snapshot. Only the objects that differ from its own are read."""
        self.objects = objects
        self._users: Members = other._users.copy() if other else SharedMap()
        before: SharedMap[int, Any] = other.objects if other else SharedMap()
        for oid in objects.changed_keys(before):
            yield_point()
            old, new = (named(some[oid]) if oid in some else () for some in (before, objects))
            move_member(self._users, oid, old, new)

    def of(self, keys: Iterable[object]) -> list[Any]:
        """The objects that name any of the keys, the oldest first."""
        return [self.objects[oid] for oid in sorted({oid for key in keys for oid in members(self._users, key)})]
