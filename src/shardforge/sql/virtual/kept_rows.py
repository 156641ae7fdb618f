"""Keeps the rows of catalog tables from one snapshot of a database to the next, and finds them by their values.

A table consists of sections. A section has one group of rows, or one for each relation. A group serves every snapshot
that gives the answers from which it was made, so uncommitted DDL and rollbacks need no case of their own.

Sessions share all of this, and may yield anywhere. So nothing is stored before it is complete, and nothing that was
stored is edited, except that a cache gains or loses an entry.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import count
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias, cast

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.parts import changed_keys
from shardforge.sql.catalog.relations import Rows, VirtualContext, VirtualSettings, Wanted
from shardforge.sql.catalog.snapshot import CatalogSnapshot, StoredRelation
from shardforge.sql.stored.shown import Reader
from shardforge.sql.virtual.reads import WHOLE, NotingSnapshot, still_hold

Row: TypeAlias = tuple[Any, ...]

LISTINGS_MAX: Final = 3
"""The snapshots for which a section keeps a listing. Sessions with uncommitted DDL each have their own."""
SCANNED_MAX: Final = 32
"""A group with more rows is searched by an index."""


class Printed:
    """A text that depends on the reader's search path or settings. A kept row holds the way to print it."""

    __slots__ = ("_arguments", "_function")

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._function = function
        self._arguments = arguments

    def text(self, ctx: VirtualContext) -> object:
        """The result of the function, which takes the reader and then the arguments."""
        return self._function(Reader(ctx.snapshot, ctx.search_path, ctx.settings), *self._arguments)


def printed(row: Row, ctx: VirtualContext) -> Row:
    """A row as one session sees it."""
    return tuple([value.text(ctx) if type(value) is Printed else value for value in row])


class Section(NamedTuple):
    """Some rows of a catalog table, which follow from the catalog alone."""

    rows: Rows
    by_relation: bool
    """Whether each row belongs to one of the relations that the snapshot lists."""


class _Sources(NamedTuple):
    """The part of a `VirtualContext` that the maker of a section may use."""

    snapshot: CatalogSnapshot
    settings: VirtualSettings
    """They are needed to bind a view, and must leave no trace in the rows."""
    wanted: None = None


def _matching(index: Mapping[Any, Collection[int]], wanted: Wanted) -> list[Collection[int]]:
    values = index.keys() - wanted.values if wanted.negated else wanted.values
    return [index[value] for value in each(values) if value in index]


def _candidates(index_of: Callable[[int], Mapping[Any, Collection[int]]], wanted: Sequence[Wanted]) -> set[int]:
    """The entries for the condition that has the fewest."""
    found = [_matching(index_of(one.place), one) for one in wanted]
    return set().union(*min(found, key=lambda entries: sum(map(len, entries))))


class _Group:
    """Rows that are made together, and what they were made from."""

    __slots__ = ("_indexes", "_prints", "reads", "relation", "rows")

    def __init__(self, section: Section, ctx: VirtualContext, relation: StoredRelation | None) -> None:
        noting = NotingSnapshot(ctx.snapshot, relation)
        self.relation = relation
        self.reads = noting.reads
        self.rows: list[Row] = []
        self._prints = False
        self._indexes: dict[int, dict[Any, list[int]]] = {}
        for row in section.rows(cast("VirtualContext", _Sources(noting, ctx.settings))):
            self.rows.append(row)
            self._prints = self._prints or Printed in map(type, row)
            yield_point()

    def find(self, ctx: VirtualContext, wanted: Sequence[Wanted]) -> Iterable[Row]:
        rows = self.rows
        if wanted and len(rows) > SCANNED_MAX:
            rows = [rows[number] for number in sorted(_candidates(self._index, wanted))]
        for place, values, negated in wanted:
            rows = [row for row in each(rows) if (row[place] in values) != negated]
        return (printed(row, ctx) for row in rows) if self._prints else rows

    def _index(self, place: int) -> dict[Any, list[int]]:
        index = self._indexes.get(place)
        if index is None:
            index = {}
            for number, row in enumerate(each(self.rows)):
                index.setdefault(row[place], []).append(number)
            self._indexes[place] = index
        return index


class _Index(NamedTuple):
    """The oids of relations, by keys that their groups have."""

    groups: Mapping[int, _Group]
    oids: dict[Any, set[int]]

    def over(self, groups: Mapping[int, _Group], keys_of: Callable[[_Group], Iterable[Any]]) -> _Index:
        """The index of other groups. Only those that differ are read."""
        if groups is self.groups:
            return self
        edited: dict[Any, set[int]] = {}
        for oid in changed_keys(self.groups, groups):
            yield_point()
            old, new = (set(keys_of(some[oid])) if oid in some else set() for some in (self.groups, groups))
            for key in old ^ new:
                if key not in edited:
                    edited[key] = set(self.oids.get(key, ()))
                edited[key] ^= {oid}
        oids = self.oids | edited
        for key, left in each(edited.items()):
            if not left:
                del oids[key]
        return _Index(groups, oids)


_NO_INDEX: Final = _Index({}, {})


class _Listing:
    """The groups of all relations of one snapshot."""

    def __init__(
        self,
        version: int,
        relations: Mapping[int, StoredRelation],
        readers: _Index,
        sources: dict[str, Any],
        indexes: dict[int, _Index],
    ) -> None:
        self.version = version
        self.relations = relations
        self.groups = readers.groups
        self._order = dict(zip(relations, count()))
        self._readers = readers
        self._sources = sources
        """The snapshot's attributes that any group has read."""
        self._indexes = indexes
        """By column. Those of an earlier listing are brought up to date when they are used."""

    def followed_by(self, snapshot: CatalogSnapshot, group_of: Callable[[StoredRelation], _Group]) -> _Listing:
        """The listing of another snapshot, which shares the groups that their differences do not touch."""
        relations, groups, paths = snapshot.relations_by_id, dict(self.groups), set(self._sources)
        for oid in sorted(self._outdated(snapshot)):
            yield_point()
            if oid in relations:
                group = groups[oid] = group_of(relations[oid])
                paths.update(path for path, _ in group.reads)
            else:
                del groups[oid]
        sources = {path: attrgetter(path)(snapshot) for path in paths}
        readers = self._readers.over(groups, attrgetter("reads"))
        return _Listing(snapshot.version, relations, readers, sources, self._indexes.copy())

    def _outdated(self, snapshot: CatalogSnapshot) -> set[int]:
        found = set(changed_keys(self.relations, snapshot.relations_by_id))
        for path, old in self._sources.items():
            new = attrgetter(path)(snapshot)
            if new is not old:
                for key in [WHOLE, *changed_keys(old, new)] if isinstance(old, Mapping) else [WHOLE]:
                    found.update(self._readers.oids.get((path, key), ()))
        return found

    def find(self, wanted: Sequence[Wanted]) -> Iterator[_Group]:
        """The groups that may have wanted rows, in the snapshot's order."""
        oids = sorted(_candidates(self._index, wanted), key=self._order.__getitem__) if wanted else self.relations
        return filter(attrgetter("rows"), map(self.groups.__getitem__, oids))

    def _index(self, place: int) -> dict[Any, set[int]]:
        earlier = self._indexes.get(place, _NO_INDEX)
        index = self._indexes[place] = earlier.over(self.groups, lambda group: [row[place] for row in group.rows])
        return index.oids


class _Kept:
    """What one database keeps of one section."""

    def __init__(self, section: Section) -> None:
        self._section = section
        self._groups: dict[int, _Group] = {}
        """The latest group of each relation. A section that is not divided has its group at 0."""
        self._listings = [_Listing(0, {}, _NO_INDEX, {}, {})]

    def find(self, ctx: VirtualContext, oids: Collection[int] | None, wanted: Sequence[Wanted]) -> Iterable[_Group]:
        if not self._section.by_relation:
            return (self._group(ctx, None),)
        relations = ctx.snapshot.relations_by_id
        if len(self._groups) > 2 * len(relations):  # most belong to relations that are gone
            self._groups = {}
        if oids is None:
            return self._listing(ctx).find(wanted)
        return (self._group(ctx, relations[oid]) for oid in sorted(oids) if oid in relations)

    def _group(self, ctx: VirtualContext, relation: StoredRelation | None) -> _Group:
        oid = 0 if relation is None else relation.id
        group = self._groups.get(oid)
        if group is None or group.relation is not relation or not still_hold(group.reads, ctx.snapshot):
            group = self._groups[oid] = _Group(self._section, ctx, relation)
        return group

    def _listing(self, ctx: VirtualContext) -> _Listing:
        for listing in self._listings:
            if listing.version == ctx.snapshot.version:
                return listing
        listing = self._listings[0].followed_by(ctx.snapshot, lambda relation: self._group(ctx, relation))
        self._listings = [listing, *self._listings][:LISTINGS_MAX]
        return listing


def find_rows(
    sections: Sequence[Section], ctx: VirtualContext, oids: Collection[int] | None, wanted: Sequence[Wanted]
) -> Iterator[Row]:
    """The wanted rows of a table. If `oids` are given, no other relations have such rows."""
    derived = ctx.snapshot.derived
    for section in sections:
        if section not in derived:
            derived[section] = _Kept(section)
        for group in derived[section].find(ctx, oids, wanted):
            yield_point()
            yield from group.find(ctx, wanted)
