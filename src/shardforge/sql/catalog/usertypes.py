"""Indexes the user-defined types of a database by oid and by name: enums, domains, ranges and composite types.

Array and multirange types have no descriptors of their own. They share their base type's descriptor, and have oids
adjacent to its oid (`storedtypes`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.encoding.storedtypes import RANGE_OIDS, multirange_of
from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.sql.catalog.descriptors import Domain, Enum, EnumLabel, RangeType, UserType
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS


def named_types(found: UserType) -> list[tuple[str, int]]:
    """The (name, oid) of each type that a descriptor defines, excluding arrays."""
    names = [(found.name, found.id)]
    return [*names, (found.multirange, multirange_of(found.id))] if isinstance(found, RangeType) else names


def base_of(oid: int) -> int:
    """Map the oid of a type, or of its array or multirange type, to the oid of the descriptor that defines it."""
    return oid & (~3 if oid in RANGE_OIDS else ~1)


_SYSTEM: Final = {domain.id: domain for domain in INFORMATION_DOMAINS}
_SYSTEM_NAMES: Final = {
    (domain.schema_id, "_" * array + domain.name): domain.id + array for domain in _SYSTEM.values() for array in (0, 1)
}


class UserTypes:
    """An immutable set of types. Lookups also find the domains of information_schema, but iteration omits them."""

    __slots__ = ("_by_id", "_committed", "_in_schema", "_named")

    def __init__(self, found: Iterable[UserType] = ()) -> None:
        self._by_id: SharedMap[int, UserType] = SharedMap()
        self._named: SharedMap[tuple[int, str], int] = SharedMap()
        self._in_schema: Members = SharedMap()
        self._committed = self._by_id
        """The committed types, which other transactions see."""
        for known in found:
            self._add(known)

    def _add(self, known: UserType) -> None:
        self._by_id[known.id] = known
        move_member(self._in_schema, known.id, (), (known.schema_id,))
        for name, oid in named_types(known):
            self._named[known.schema_id, name] = oid

    def _remove(self, known: UserType) -> None:
        del self._by_id[known.id]
        move_member(self._in_schema, known.id, (known.schema_id,), ())
        for name, oid in named_types(known):
            if self._named.get((known.schema_id, name)) == oid:  # otherwise an earlier change has reassigned the name
                del self._named[known.schema_id, name]

    def __iter__(self) -> Iterator[UserType]:
        return iter(self._by_id.values())

    @property
    def by_id(self) -> SharedMap[int, UserType]:
        """Every type, by its oid."""
        return shared(self._by_id)

    def of_schema(self, schema_id: int) -> list[UserType]:
        """The types of one schema, oldest first."""
        return [self._by_id[oid] for oid in members(self._in_schema, schema_id)]

    def get(self, oid: int) -> UserType | None:
        """Look up a type by its oid, or by the oid of its array or multirange type."""
        base = base_of(oid)
        return self._by_id.get(base) or _SYSTEM.get(base)

    def named(self, schema_id: int, name: str) -> int:
        """The oid of the named type, which may be an array type, or 0 if there is none."""
        found = self._named.get((schema_id, name)) or _SYSTEM_NAMES.get((schema_id, name), 0)
        if found or not name.startswith("_"):
            return found
        for known in self.of_schema(schema_id):
            for type_name, oid in named_types(known):
                if self.array_name(schema_id, type_name) == name:
                    return oid + 1
        return 0

    def is_array_name(self, schema_id: int, name: str) -> bool:
        """Whether the name belongs to an array type. That type is renamed if a new type takes the name."""
        return self.named(schema_id, name) % 2 == 1

    def array_name(self, schema_id: int, element_name: str) -> str:
        """The name of a type's array type: its name, prefixed with underscores until no other type has it."""
        name = f"_{element_name}".encode()[:63].decode(errors="ignore")
        while (schema_id, name) in self._named:
            name = f"_{name}".encode()[:63].decode(errors="ignore")
        return name

    def changed(self, changes: Iterable[tuple[int, UserType | None]]) -> UserTypes:
        """Return a copy with uncommitted changes applied. A value of None removes the type."""
        updated = UserTypes()
        updated._by_id, updated._named, updated._committed = self._by_id.copy(), self._named.copy(), self._committed
        updated._in_schema = self._in_schema.copy()
        for oid, found in changes:
            if oid in updated._by_id:
                updated._remove(updated._by_id[oid])
            if found is not None:
                updated._add(found)
        return updated

    def committed(self) -> UserTypes:
        """The same set, marked as committed."""
        if self._committed is self._by_id:
            return self
        updated = UserTypes()
        updated._by_id, updated._named, updated._committed = self._by_id, self._named, self._by_id
        updated._in_schema = self._in_schema
        return updated

    def is_safe(self, enum: Enum, label: EnumLabel) -> bool:
        """Whether values may use an enum label. A new label must commit first, so that every reader can decode it.

        All labels of an uncommitted type are safe, because the columns of that type are uncommitted too.
        """
        known = self._committed.get(enum.id)
        return not isinstance(known, Enum) or any(label.id == other.id for other in known.labels)

    def domains(self) -> Iterator[Domain]:
        """Every domain."""
        return (known for known in self if isinstance(known, Domain))

    def ranges(self) -> Iterator[RangeType]:
        """Every range type, oldest first. The sort ignores the oid's highest bits, which encode the subtype."""
        found = [known for known in self if isinstance(known, RangeType)]
        return iter(sorted(found, key=lambda known: known.id % (1 << 25)))
