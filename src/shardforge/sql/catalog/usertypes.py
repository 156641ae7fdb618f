"""The types that the users of one database have made: enums, domains, ranges and composite types, by oid and by name.

The arrays over them, and the multirange types, have oids beside theirs (`storedtypes`) and descriptors of their own
only as part of theirs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.encoding.storedtypes import RANGE_OIDS, multirange_of
from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.sql.catalog.descriptors import Domain, Enum, EnumLabel, RangeType, UserType
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS


def named_types(found: UserType) -> list[tuple[str, int]]:
    """(name, oid) of the types that a descriptor stands for, but for arrays."""
    names = [(found.name, found.id)]
    return [*names, (found.multirange, multirange_of(found.id))] if isinstance(found, RangeType) else names


def base_of(oid: int) -> int:
    """The oid of the descriptor that an oid belongs to."""
    return oid & (~3 if oid in RANGE_OIDS else ~1)


_SYSTEM: Final = {domain.id: domain for domain in INFORMATION_DOMAINS}
_SYSTEM_NAMES: Final = {
    (domain.schema_id, "_" * array + domain.name): domain.id + array for domain in _SYSTEM.values() for array in (0, 1)
}


class UserTypes:
    """An immutable set of types. The domains of information_schema are found in it, but not listed."""

    __slots__ = ("_by_id", "_committed", "_in_schema", "_named")

    def __init__(self, found: Iterable[UserType] = ()) -> None:
        self._by_id: SharedMap[int, UserType] = SharedMap()
        self._named: SharedMap[tuple[int, str], int] = SharedMap()
        self._in_schema: Members = SharedMap()
        self._committed = self._by_id
        """The types as others know them."""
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
            if self._named.get((known.schema_id, name)) == oid:  # else an earlier change gave the name to another
                del self._named[known.schema_id, name]

    def __iter__(self) -> Iterator[UserType]:
        return iter(self._by_id.values())

    @property
    def by_id(self) -> SharedMap[int, UserType]:
        """Every type, by its oid."""
        return shared(self._by_id)

    def of_schema(self, schema_id: int) -> list[UserType]:
        """The types of one schema, the oldest first."""
        return [self._by_id[oid] for oid in members(self._in_schema, schema_id)]

    def get(self, oid: int) -> UserType | None:
        """The type with an oid, or the one that an array or multirange type belongs to."""
        base = base_of(oid)
        return self._by_id.get(base) or _SYSTEM.get(base)

    def named(self, schema_id: int, name: str) -> int:
        """The oid of the type of that name, arrays among them; 0 for none."""
        found = self._named.get((schema_id, name)) or _SYSTEM_NAMES.get((schema_id, name), 0)
        if found or not name.startswith("_"):
            return found
        for known in self.of_schema(schema_id):
            for own, oid in named_types(known):
                if self.array_name(schema_id, own) == name:
                    return oid + 1
        return 0

    def is_array_name(self, schema_id: int, name: str) -> bool:
        """Whether an array type has the name, which it gives up for any type that is made with it."""
        return self.named(schema_id, name) % 2 == 1

    def array_name(self, schema_id: int, of: str) -> str:
        """The name of the array over a type: with as many underscores in front as make it unlike other types'."""
        name = f"_{of}".encode()[:63].decode(errors="ignore")
        while (schema_id, name) in self._named:
            name = f"_{name}".encode()[:63].decode(errors="ignore")
        return name

    def changed(self, changes: Iterable[tuple[int, UserType | None]]) -> UserTypes:
        """The set with types put in, or taken out, by a transaction that has not committed yet."""
        made = UserTypes()
        made._by_id, made._named, made._committed = self._by_id.copy(), self._named.copy(), self._committed
        made._in_schema = self._in_schema.copy()
        for oid, found in changes:
            if oid in made._by_id:
                made._remove(made._by_id[oid])
            if found is not None:
                made._add(found)
        return made

    def committed(self) -> UserTypes:
        """The set as others know it from now on."""
        if self._committed is self._by_id:
            return self
        made = UserTypes()
        made._by_id, made._named, made._committed = self._by_id, self._named, self._by_id
        made._in_schema = self._in_schema
        return made

    def is_safe(self, enum: Enum, label: EnumLabel) -> bool:
        """Whether values may have the label: every reader must know it, so it must be committed first.

        In a type that is new itself every label is: its columns are new too.
        """
        known = self._committed.get(enum.id)
        return not isinstance(known, Enum) or any(label.id == other.id for other in known.labels)

    def domains(self) -> Iterator[Domain]:
        """Every domain."""
        return (known for known in self if isinstance(known, Domain))

    def ranges(self) -> Iterator[RangeType]:
        """Every range type, the oldest first. The highest bits of its oid name the type of its bounds."""
        found = [known for known in self if isinstance(known, RangeType)]
        return iter(sorted(found, key=lambda known: known.id % (1 << 25)))
