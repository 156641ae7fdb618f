"""Finds the columns that hold the values of a key, by following foreign keys and inheritance backwards. PURE.

A *loose* column has no foreign key. It counts as a reference only if its name and its type say so.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from shardforge.tenancy.model import Database, Table
from shardforge.tenancy.naming import Stem, is_incidental, is_key_name, is_named_after, names_tenant, stem_of


class Place(NamedTuple):
    """A column of a table."""

    table: str
    column: str


class Holder(NamedTuple):
    """A column that holds the values of a key."""

    column: str
    source: Place | None
    """The column that it references or inherits, or None for the key itself and for a loose column."""
    is_declared: bool
    """Whether foreign keys and inheritance lead from it to the key, so that no name was trusted."""


class References:
    """An index of the references between the columns of a database."""

    def __init__(self, database: Database) -> None:
        self._tables = database.tables
        self._referrers: dict[Place, list[Place]] = defaultdict(list)
        self._referring: set[Place] = set()
        self._schemas: dict[str, set[str]] = defaultdict(set)
        """The schemas that have a table, by its bare name."""
        self.loose: dict[Stem, list[Place]] = defaultdict(list)
        """The loose columns that are named like a key, by the stem of their name."""
        for name, table in database.tables.items():
            self._schemas[table.bare_name].add(table.schema)
            for key in table.foreign_keys:
                for column, target in zip(key.columns, key.target_columns, strict=True):
                    self._referrers[Place(key.target, target)].append(Place(name, column))
                    if (key.target, target) != (name, column):  # as in (tenant_id, parent_id) to (tenant_id, id)
                        self._referring.add(Place(name, column))
            for parent in table.parents:
                for column in database.tables[parent].columns.keys() & table.columns.keys():
                    self._referrers[Place(parent, column)].append(Place(name, column))
            for column in table.columns:
                if is_key_name(column) and stem_of(column) and self.is_origin(Place(name, column)):
                    self.loose[stem_of(column)].append(Place(name, column))

    def is_origin(self, place: Place) -> bool:
        """Whether a column has no foreign key."""
        return place not in self._referring

    def referrers(self, place: Place) -> int:
        """The number of columns that reference or inherit a column directly."""
        return len(self._referrers.get(place, ()))

    def holders_of(self, root: Table, column: str, more: Iterable[Stem] = ()) -> dict[Place, Holder]:
        """The columns that hold the values of a table's key. Loose columns may also have one of the stems in `more`."""
        found = self._spread({}, [Place(root.name, column)], is_declared=True)
        whole = stem_of(root.bare_name)
        declared = (name for _, name in found if is_named_after(name, root.bare_name) or names_tenant(name))
        stems = {whole, whole[-1:], stem_of(column), *map(stem_of, declared), *more}
        # A schema that has its own table of this name means that one.
        rivals = self._schemas[root.bare_name]
        loose = [
            place
            for stem in sorted(stems)
            for place in self.loose.get(stem, ())
            if (table := self._tables[place.table]).schema == root.schema or table.schema not in rivals
            if table is not root and not is_incidental(place.column)
            # With another type, `org_id` is a careless copy of the key, but `org_slug` is something else.
            if table.columns[place.column].family == root.columns[column].family or place.column.lower().endswith("id")
        ]
        return self._spread(found, loose, is_declared=False)

    def holders_named(self, stem: Stem) -> dict[Place, Holder]:
        """The columns that hold the values of a key that has no table."""
        return self._spread({}, self.loose.get(stem, []), is_declared=False)

    def _spread(self, found: dict[Place, Holder], starts: list[Place], *, is_declared: bool) -> dict[Place, Holder]:
        queue = [place for place in starts if place not in found]
        found.update((place, Holder(place.column, None, is_declared)) for place in queue)
        for source in queue:
            for place in self._referrers.get(source, ()):
                if place not in found:
                    found[place] = Holder(place.column, source, is_declared)
                    queue.append(place)
        return found
