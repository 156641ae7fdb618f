"""An index from an oid to the relations that name it. Snapshots pass it on, so DDL reads no other relations."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.parts import changed_keys


class Referrers:
    """The ids of relations, by the oids that `named` finds in them."""

    __slots__ = ("_relations", "_users", "named")

    def __init__(
        self,
        named: Callable[[Table | View | Sequence], set[int]],
        relations: Mapping[int, Table | View | Sequence],
        other: Referrers | None,
    ) -> None:
        """`other` is the index of another snapshot. Only the relations that differ from its own are read."""
        self.named = named
        self._relations: dict[int, Table | View | Sequence] = dict(relations)
        self._users: dict[int, frozenset[int]] = other._users.copy() if other else {}
        before = other._relations if other else {}
        switched: dict[int, set[int]] = {}
        for user in changed_keys(before, relations):
            yield_point()
            old, new = (named(some[user]) if user in some else set() for some in (before, relations))
            for oid in old ^ new:
                switched.setdefault(oid, set()).add(user)
        for oid, users in each(switched.items()):
            if left := self._users.pop(oid, frozenset()) ^ users:
                self._users[oid] = left

    def of(self, oid: int) -> list[int]:
        """The ids of the relations that name it, in rising order."""
        return sorted(self._users.get(oid, ()))
