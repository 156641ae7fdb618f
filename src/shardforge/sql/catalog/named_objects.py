"""Defines the descriptors of simple named objects, and the immutable set that holds them.

These are text search objects, collations, extended statistics, and operator classes and families. The kinds that belong
to no schema (`OfDatabase`) are in the same set, under schema 0. PostgreSQL's built-in objects of these kinds also have
descriptors, but those are not stored (see `object_names`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import msgspec

from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.sql.catalog.replication.descriptors import Publication, Subscription
from shardforge.versions import ClusterVersion, Declared


class SearchMapping(msgspec.Struct, frozen=True):
    """The dictionaries that are consulted, in order, for one token type."""

    token: int
    """A token type from `textsearch_names.TOKENS`."""
    dictionaries: tuple[int, ...]


class SearchConfiguration(msgspec.Struct, frozen=True):
    """A text search configuration."""

    id: int
    name: str
    schema_id: int
    mappings: tuple[SearchMapping, ...] = ()
    owner: int = 10
    version: int = 1
    comment: str | None = None


class SearchDictionary(msgspec.Struct, frozen=True):
    """A text search dictionary: a template with options."""

    id: int
    name: str
    schema_id: int
    template: str
    options: tuple[tuple[str, str], ...] = ()
    files: tuple[tuple[str, str], ...] = ()
    """(name, contents) of the files that the options reference, except those that ship with PostgreSQL."""
    owner: int = 10
    version: int = 1
    comment: str | None = None


class Collation(msgspec.Struct, frozen=True):
    """A collation."""

    id: int
    name: str
    schema_id: int
    provider: str
    """'i' ICU, 'c' libc, 'b' builtin, 'd' the database's default."""
    locale: str | None = None
    """The ICU locale, or LC_COLLATE."""
    ctype: str | None = None
    """LC_CTYPE, for the C library."""
    deterministic: bool = True
    encoding: int = -1
    library: str | None = None
    """The version of ICU's rules when the collation was created."""
    owner: int = 10
    version: int = 1
    comment: str | None = None
    order: str = ""
    """The sort order of a libc locale. Collations from older releases lack it, and keep using ICU's order."""
    ascii_letters: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether only ASCII characters count as letters.

    False for collations from older releases, whose stored results rely on Unicode's classification.
    """


class ExtendedStatistics(msgspec.Struct, frozen=True):
    """The object that CREATE STATISTICS defines."""

    id: int
    name: str
    schema_id: int
    table: int
    columns: tuple[int, ...] = ()
    expressions: tuple[str, ...] = ()
    """The expressions, over the table's columns."""
    kinds: str = ""
    """The letters of pg_statistic_ext.stxkind."""
    target: int = -1
    owner: int = 10
    version: int = 1
    comment: str | None = None


class FamilyMember(msgspec.Struct, frozen=True):
    """An operator or a support function of a family: a row of pg_amop or pg_amproc."""

    oid: int
    kind: str
    """The word "operator" or "function"."""
    number: int
    left: int
    right: int
    target: int
    """The operator or function."""
    sort_family: int = 0
    """The family of FOR ORDER BY."""
    of_class: int = 0
    """The operator class that requires this member."""

    @property
    def slot(self) -> tuple[str, int, int, int]:
        """The key that is unique among the members of a family."""
        return self.kind, self.number, self.left, self.right


class OperatorFamily(msgspec.Struct, frozen=True):
    """An operator family. It also holds the members of its classes."""

    id: int
    name: str
    schema_id: int
    method: str
    members: tuple[FamilyMember, ...] = ()
    owner: int = 10
    version: int = 1
    comment: str | None = None


class OperatorClass(msgspec.Struct, frozen=True):
    """An operator class: the members of a family that apply to one type."""

    id: int
    name: str
    schema_id: int
    method: str
    family: int
    type_oid: int
    owner: int = 10
    version: int = 1
    comment: str | None = None


class EventTrigger(msgspec.Struct, frozen=True):
    """A function that runs before, during or after DDL statements."""

    id: int
    name: str
    event: str
    function: int
    tags: tuple[str, ...] | None = None
    """The commands for which it fires, or None for all."""
    enabled: str = "O"
    """The letter of pg_event_trigger.evtenabled."""
    schema_id: int = 0
    owner: int = 10
    version: int = 1
    comment: str | None = None


OfMethod = OperatorFamily | OperatorClass
OfDatabase = Publication | Subscription | EventTrigger
NamedObject = SearchConfiguration | SearchDictionary | Collation | ExtendedStatistics | OfDatabase | OfMethod


def method_of(found: object) -> str:
    """The access method of an operator class or family, whose name is unique per method. "" for other objects."""
    return found.method if isinstance(found, OfMethod) else ""


def _name_key(found: NamedObject) -> tuple[type, int, str, str]:
    return type(found), found.schema_id, found.name, method_of(found)


class NamedObjects:
    """An immutable set of named objects, indexed by oid, name, kind, schema and table."""

    __slots__ = ("_by_id", "_groups", "_named")

    def __init__(self, found: Iterable[NamedObject] = ()) -> None:
        self._by_id: SharedMap[int, NamedObject] = SharedMap()
        self._named: SharedMap[tuple[type, int, str, str], NamedObject] = SharedMap()
        self._groups: Members = SharedMap()
        self._apply((known.id, known) for known in found)

    def __iter__(self) -> Iterator[NamedObject]:
        return iter(self._by_id.values())

    @property
    def by_id(self) -> SharedMap[int, NamedObject]:
        """Every object, by its oid."""
        return shared(self._by_id)

    def get(self, oid: int) -> NamedObject | None:
        """Look up an object by oid."""
        return self._by_id.get(oid)

    def named[Kind: NamedObject](self, kind: type[Kind], schema_id: int, name: str, method: str = "") -> Kind | None:
        """Look up an object by kind, schema and name."""
        key: tuple[type, int, str, str] = (kind, schema_id, name, method)
        found = self._named.get(key)
        return found if isinstance(found, kind) else None

    def changed(self, changes: Iterable[tuple[int, NamedObject | None]]) -> NamedObjects:
        """Return a copy with the changes applied. A value of None removes the object."""
        updated = NamedObjects()
        updated._by_id, updated._named, updated._groups = self._by_id.copy(), self._named.copy(), self._groups.copy()
        updated._apply(changes)
        return updated

    def _apply(self, changes: Iterable[tuple[int, NamedObject | None]]) -> None:
        for oid, new in changes:
            old = self._by_id.discard(oid)
            # An earlier change may have given the name to another object.
            if old is not None and self._named.get(name := _name_key(old)) is old:
                del self._named[name]
            if new is not None:
                self._by_id[oid] = self._named[_name_key(new)] = new
            move_member(self._groups, oid, _groups_of(old), _groups_of(new))

    def of_kind[Kind: NamedObject](self, kind: type[Kind]) -> list[Kind]:
        """The objects of one kind, oldest first."""
        return self._group(kind)

    def of_schema(self, schema_id: int) -> list[NamedObject]:
        """The objects of one schema, oldest first."""
        return self._group(("schema", schema_id))

    def of_table(self, table_id: int) -> list[ExtendedStatistics]:
        """The extended statistics of one table, oldest first."""
        return self._group(("table", table_id))

    def _group(self, key: object) -> list[Any]:
        return [self._by_id[oid] for oid in members(self._groups, key)]


def _groups_of(found: NamedObject | None) -> list[object]:
    if found is None:
        return []
    table = [("table", found.table)] if isinstance(found, ExtendedStatistics) else []
    return [type(found), ("schema", found.schema_id), *table]
