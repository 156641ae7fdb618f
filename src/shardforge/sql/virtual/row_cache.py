"""Caches the rows of system catalog tables across the snapshots of a database, and looks them up by value.

- A *section* is the part of a table that one generator function produces.
- A *group* is the unit of caching. A section is either a single group, or is *divided* into one group per relation,
  type or other object. A group records the catalog reads from which it was built, and is valid for every snapshot in
  which those reads give the same results. Uncommitted DDL and rollbacks therefore need no special handling.
- A *listing* is an index over a divided section. It maps column values to the objects whose rows have them, and holds
  no rows. A snapshot's listing is derived from the most recently built one.

A scan calls `find_rows`. For each divided section, it finds the candidate objects in the listing, fetches their groups
(rebuilding any that are missing or invalid), and filters the rows. The per-object groups form an LRU cache, which a
scan of too many objects bypasses.

All sessions share these structures and may yield at any point. Nothing is stored until it is complete, and stored data
is never modified, except that a cache gains or loses entries.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple, cast

from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.scheduler.yielding import each, unbroken, yield_point
from shardforge.sql.catalog.relations import Rows, VirtualContext, VirtualSettings, Wanted
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.shown import Reader
from shardforge.sql.virtual.few_relations import FewRelations
from shardforge.sql.virtual.reads import WHOLE, RecordingSnapshot, reads_unchanged

type Row = tuple[Any, ...]

LISTINGS_MAX: Final = 3
"""The number of snapshots for which a section keeps a listing.

Each session with uncommitted DDL has its own snapshot.
"""
ROWS_MAX: Final = 60_000
"""The capacity of a database's per-object cache, in rows."""
_SCAN_SHARE: Final = 16
"""A scan of more than ROWS_MAX / _SCAN_SHARE objects caches nothing, because it would only evict useful entries."""
_OBJECTS_PER_BATCH: Final = 64
_GROUP_OVERHEAD_ROWS: Final = 3
"""The memory overhead of a group, measured in rows."""
LINEAR_SCAN_MAX: Final = 32
"""A group with more rows than this is searched through an index."""


class Printed:
    """A column value whose text depends on the session's search path or settings.

    Cached rows are shared by all sessions, so they store the function that prints the text, and it is called on each
    read.
    """

    __slots__ = ("_arguments", "_function")

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._function = function
        self._arguments = arguments

    def text(self, ctx: VirtualContext) -> object:
        """Call the function with the session's `Reader` and the stored arguments."""
        return self._function(Reader(ctx.snapshot, ctx.search_path, ctx.settings), *self._arguments)


def printed(row: Row, ctx: VirtualContext) -> Row:
    """Resolve the `Printed` values of a row for one session."""
    return tuple([value.text(ctx) if type(value) is Printed else value for value in row])


class Divided(Enum):
    """The kind of object by which a section is divided into groups.

    Each value is the attribute path of the snapshot's map from oid to object of that kind.
    """

    BY_RELATION = "_relations"
    BY_TYPE = "user_types._by_id"
    BY_ROUTINE = "routines._by_id"
    BY_NAMED_OBJECT = "objects._by_id"
    BY_SCHEMA = "_schemas"

    def objects(self, snapshot: CatalogSnapshot) -> SharedMap[int, Any]:
        """All objects of this kind, by oid."""
        found: SharedMap[int, Any] = attrgetter(self.value)(snapshot)
        return found


class Section(NamedTuple):
    """A part of a catalog table whose rows depend only on the catalog."""

    rows: Rows
    divided: Divided | None


class _Sources(NamedTuple):
    """The part of a `VirtualContext` that a section's generator may use."""

    snapshot: CatalogSnapshot
    settings: VirtualSettings
    """The session's settings, which binding a view requires. The generated rows must not depend on them."""
    listed: Sequence[Any] = ()
    """The objects whose rows are wanted."""
    wanted: None = None


def listed(ctx: VirtualContext, divided: Divided) -> Iterable[Any]:
    """The objects for which a section's generator should produce rows."""
    sources: object = ctx
    return sources.listed if isinstance(sources, _Sources) else divided.objects(ctx.snapshot).values()


def _matching(index: Mapping[Any, Collection[int]], wanted: Wanted) -> list[Collection[int]]:
    values: Collection[Any] = wanted.values
    if wanted.negated:
        values = set(index.unordered() if isinstance(index, SharedMap) else index) - wanted.values
    return [index[value] for value in each(values) if value in index]


def _candidates(index_of: Callable[[int], Mapping[Any, Collection[int]]], wanted: Sequence[Wanted]) -> set[int]:
    """Return the row numbers or oids that match the most selective condition.

    The caller checks the other conditions.
    """
    found = [_matching(index_of(one.place), one) for one in wanted]
    return set().union(*min(found, key=lambda entries: sum(map(len, entries))))


def _filter_rows(rows: list[Row], wanted: Sequence[Wanted]) -> list[Row]:
    for column, values, negated in wanted:
        rows = [row for row in each(rows) if (row[column] in values) != negated]
    return rows


class _Group:
    """Rows that are generated together, and the catalog reads that they depend on."""

    __slots__ = ("_indexes", "_prints", "_version", "reads", "rows", "subject")

    def __init__(self, section: Section, ctx: VirtualContext, subject: Any) -> None:
        """`subject` is the group's object in a divided section, and otherwise None."""
        recording = RecordingSnapshot(ctx.snapshot, subject if section.divided is Divided.BY_RELATION else None)
        self.subject = subject
        self.reads = recording.reads
        self._version = ctx.snapshot.version
        """The version of the last snapshot for which the reads were valid."""
        self.rows: list[Row] = []
        self._prints = False
        self._indexes: dict[int, dict[Any, list[int]]] = {}
        for row in section.rows(cast("VirtualContext", _Sources(recording, ctx.settings, (subject,)))):
            self.rows.append(row)
            self._prints = self._prints or Printed in map(type, row)
            yield_point()

    def serves(self, snapshot: CatalogSnapshot) -> bool:
        if snapshot.version != self._version and not reads_unchanged(self.reads, snapshot):
            return False
        self._version = snapshot.version
        return True

    def find(self, ctx: VirtualContext, wanted: Sequence[Wanted]) -> Iterable[Row]:
        rows = self.rows
        if wanted and len(rows) > LINEAR_SCAN_MAX:
            rows = [rows[number] for number in sorted(_candidates(self._index, wanted))]
        rows = _filter_rows(rows, wanted)
        return (printed(row, ctx) for row in rows) if self._prints else rows

    def _index(self, column: int) -> dict[Any, list[int]]:
        index = self._indexes.get(column)
        if index is None:
            index = {}
            for number, row in enumerate(each(self.rows)):
                index.setdefault(row[column], []).append(number)
            self._indexes[column] = index
        return index


class _Groups:
    """The cached groups of one database."""

    def __init__(self) -> None:
        self._undivided: dict[Section, _Group] = {}
        """The group of each section that is not divided."""
        self._of_objects: OrderedDict[tuple[Section, int], _Group] = OrderedDict()
        self._rows = 0

    def whole(self, section: Section, ctx: VirtualContext) -> _Group:
        group = self._undivided.get(section)
        if group is None or not group.serves(ctx.snapshot):
            group = self._undivided[section] = _Group(section, ctx, None)
        return group

    def of(self, section: Section, ctx: VirtualContext, oid: int, subject: object) -> _Group:
        key = section, oid
        group = self._of_objects.get(key)
        if group is None or group.subject is not subject or not group.serves(ctx.snapshot):
            group = _Group(section, ctx, subject)
        unbroken(self._insert, key, group)
        return group

    def _insert(self, key: tuple[Section, int], group: _Group) -> None:
        """Insert a group as most recently used, and evict the least recently used groups while the cache is too large.

        This must not yield, or the row count would drift.
        """
        groups = self._of_objects
        if (known := groups.pop(key, None)) is not None:  # another session may have stored one meanwhile
            self._rows -= len(known.rows) + _GROUP_OVERHEAD_ROWS
        groups[key] = group
        self._rows += len(group.rows) + _GROUP_OVERHEAD_ROWS
        while self._rows > ROWS_MAX:
            self._rows -= len(groups.popitem(last=False)[1].rows) + _GROUP_OVERHEAD_ROWS


_READS: Final = -2
_HAS_ROWS: Final = -1
"""Pseudo-column positions.

A listing also indexes objects by their group's catalog reads (`_READS`), to find the groups that a catalog change
invalidates, and by whether the group has any rows (`_HAS_ROWS`).
"""


def _keys_of(group: _Group, column: int) -> tuple[Any, ...]:
    if column == _READS:
        return tuple(group.reads)
    if column == _HAS_ROWS:
        return (True,) if group.rows else ()
    return tuple({row[column] for row in group.rows})


class _Listing:
    """An index of one snapshot's objects, by the values that their rows have in some columns."""

    def __init__(self, columns: Iterable[int]) -> None:
        self.version = 0
        self.indexes: dict[int, Members] = {column: SharedMap() for column in sorted({_READS, _HAS_ROWS, *columns})}
        self._objects: SharedMap[int, Any] = SharedMap()
        self._keys: SharedMap[int, tuple[tuple[Any, ...], ...]] = SharedMap()
        """For each object's oid, its keys in each of the indexes, so that they can be removed when it changes."""
        self._sources: dict[str, Any] = {}
        """The value of each snapshot attribute that any group has read, by path, for comparison with the next
        snapshot.
        """

    def followed_by(
        self, snapshot: CatalogSnapshot, divided: Divided, group_of: Callable[[int, object], _Group]
    ) -> _Listing:
        """Return a new listing for `snapshot`, derived from this one.

        Only objects that differ between the snapshots, or whose reads do, are indexed again. `group_of` supplies their
        groups.
        """
        made, paths = _Listing(()), set(self._sources)
        made.version, made._objects, made._keys = snapshot.version, divided.objects(snapshot), self._keys.copy()
        made.indexes = {column: index.copy() for column, index in self.indexes.items()}
        no_keys = ((),) * len(made.indexes)
        for oid in sorted(self._outdated(snapshot, made._objects)):
            yield_point()
            old, new = made._keys.discard(oid) or no_keys, no_keys
            if (subject := made._objects.get(oid)) is not None:
                group = group_of(oid, subject)
                paths.update(path for path, _ in group.reads)
                new = made._keys[oid] = tuple([_keys_of(group, column) for column in made.indexes])
            for index, before, after in zip(made.indexes.values(), old, new, strict=True):
                if before != after:
                    move_member(index, oid, before, after)
        made._sources = {path: attrgetter(path)(snapshot) for path in paths}
        return made

    def _outdated(self, snapshot: CatalogSnapshot, objects: SharedMap[int, Any]) -> set[int]:
        found = set(self._objects.changed_keys(objects))
        for path, old in self._sources.items():
            new = attrgetter(path)(snapshot)
            if new is not old:
                for key in [WHOLE, *shared(old).changed_keys(shared(new))] if isinstance(old, Mapping) else [WHOLE]:
                    found.update(self.indexes[_READS].get((path, key), ()))
        return found

    def find(self, wanted: Sequence[Wanted]) -> list[int]:
        """The objects that may have matching rows, oldest first."""
        if not wanted:
            return members(self.indexes[_HAS_ROWS], True)
        return sorted(_candidates(self.indexes.__getitem__, wanted))


def _listing(
    section: Section, divided: Divided, ctx: VirtualContext, groups: _Groups, wanted: Sequence[Wanted]
) -> _Listing:
    """The snapshot's listing of a section, with an index for each wanted column."""
    snapshot, columns = ctx.snapshot, {one.place for one in wanted}
    listings: list[_Listing] = snapshot.derived.get(section) or [_Listing(columns)]
    if not columns <= listings[0].indexes.keys():
        listings = [_Listing({*columns, *listings[0].indexes})]
    for listing in listings:
        if listing.version == snapshot.version:
            return listing
    listing = listings[0].followed_by(snapshot, divided, partial(groups.of, section, ctx))
    snapshot.derived[section] = [listing, *listings][:LISTINGS_MAX]
    return listing


def _uncached_rows(
    section: Section, ctx: VirtualContext, objects: Mapping[int, Any], oids: Sequence[int], wanted: Sequence[Wanted]
) -> Iterator[Row]:
    """Generate the matching rows of some objects without caching. No reads are tracked, so this is cheaper."""
    for first in range(0, len(oids), _OBJECTS_PER_BATCH):
        batch, rows = oids[first : first + _OBJECTS_PER_BATCH], []
        subjects = [objects[oid] for oid in batch if oid in objects]
        sources = _Sources(FewRelations(ctx.snapshot, batch), ctx.settings, subjects)
        for row in section.rows(cast("VirtualContext", sources)):
            rows.append(row)
            yield_point()
        yield_point()
        yield from (printed(row, ctx) if Printed in map(type, row) else row for row in _filter_rows(rows, wanted))


def find_rows(
    sections: Sequence[Section], ctx: VirtualContext, oids: Collection[int] | None, wanted: Sequence[Wanted]
) -> Iterator[Row]:
    """Yield the rows of a table that match `wanted`.

    If `oids` is given, the sections that are divided by relation are searched for only those relations.
    """
    derived, limit = ctx.snapshot.derived, ROWS_MAX // _SCAN_SHARE
    groups: _Groups = derived.get(_Groups) or derived.setdefault(_Groups, _Groups())
    for section in sections:
        divided = section.divided
        if divided is None:
            yield from groups.whole(section, ctx).find(ctx, wanted)
            continue
        objects = divided.objects(ctx.snapshot)
        if oids is not None and divided is Divided.BY_RELATION:
            candidates = sorted(oids)
        elif not objects or (not wanted and len(objects) > limit):
            candidates = list(objects)
        else:
            candidates = _listing(section, divided, ctx, groups, wanted).find(wanted)
        if len(candidates) > limit:
            yield from _uncached_rows(section, ctx, objects, candidates, wanted)
            continue
        for oid in candidates:
            yield_point()
            if (subject := objects.get(oid)) is not None:
                yield from groups.of(section, ctx, oid, subject).find(ctx, wanted)
