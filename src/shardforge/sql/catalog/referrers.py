"""An index from an oid to the relations that name it. Snapshots pass it on, so a DROP reads no other relations."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import Sequence, Table, View


class Referrers:
    """The ids of relations, by the oids that `named` finds in them."""

    __slots__ = ("_users", "named")

    def __init__(
        self, named: Callable[[Table | View | Sequence], set[int]], relations: Iterable[Table | View | Sequence]
    ) -> None:
        self.named = named
        found: dict[int, list[int]] = {}
        for relation in relations:
            yield_point()
            for oid in named(relation):
                found.setdefault(oid, []).append(relation.id)
        self._users = {oid: frozenset(users) for oid, users in found.items()}

    def copy(self) -> Referrers:
        """An independent copy."""
        copy = Referrers(self.named, ())
        copy._users = self._users.copy()
        return copy

    def of(self, oid: int) -> list[int]:
        """The ids of the relations that name it, in rising order."""
        return sorted(self._users.get(oid, ()))

    def add(self, relation: Table | View | Sequence) -> None:
        """Note what a new relation names."""
        for oid in self.named(relation):
            self._users[oid] = self._users.get(oid, frozenset()) | {relation.id}

    def remove(self, relation: Table | View | Sequence) -> None:
        """Forget what a relation has named."""
        for oid in self.named(relation):
            if others := self._users.pop(oid) - {relation.id}:
                self._users[oid] = others
