"""Tracks the catalog and the published tables for each *era*, the interval between two catalog changes.

`decoder` uses eras to decode each commit with the definitions of that time. For the first era, it rewinds the process's
own catalog to the replication slot's position. Each later era is derived from the previous one and the catalog changes.

A *storage* is the key space that holds a table's rows. The *journal* records changes that row versions cannot show.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from msgspec.structs import replace

from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.shared_map import SharedMap
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number, table_finder
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.replication import journal
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.replication.publishing import Coverage, Published, publications, with_partitions
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.replication.tables import Format, SentTable

CATALOG: Final = codec.CATALOG_PREFIX, prefix_end(codec.CATALOG_PREFIX)

type FormOf = Callable[[CatalogSnapshot], Format]


class Spans:
    """The key spans that a change feed covers: the rows of some tables, and optionally the catalog and the journal."""

    def __init__(self, tables: Collection[Table], *more: Bounds) -> None:
        self._spans = {*more, *(span for table in tables for span in IndexSpace(table, table.indexes[0]).whole())}
        self._shared = any(table.sharding.kind == "colocated" for table in tables)
        self.table_of = table_finder(tables)
        self._only = next((IndexSpace(one, one.indexes[0]) for one in tables if len(tables) == 1 and not more), None)

    def onward(self) -> Callable[[bytes, bool], bytes | None] | None:
        """Return the function that lets a scan of a single table seek past the keys of other tables."""
        return None if self._only is None else self._only.onward()

    def place(self) -> tuple[int, int, Sequence[int]] | None:
        """Return the numbers and shard key types of a single colocated table."""
        return None if self._only is None else self._only.place()

    def owner_filter(self) -> bytes:
        """Return the filter with which a scan on another node skips the keys of other tables."""
        return b"" if self._only is None else self._only.owner_filter()

    def whole(self) -> list[Bounds]:
        """Return the spans in key order."""
        return sorted(self._spans)

    def owner(self) -> Callable[[bytes], bool] | None:
        """Return a predicate for the keys of these tables if they share spans with colocated tables, or else None."""
        return (lambda key: not key.startswith(b"g") or self.table_of(key) is not None) if self._shared else None

    def infix(self) -> bytes:
        """Return empty bytes, because no substring is common to the keys of different tables (see `IndexSpace`)."""
        return b""


class Era:
    """The catalog and the published tables between two catalog changes."""

    def __init__(
        self, catalog: CatalogSnapshot, names: Collection[str], form_of: FormOf, old: Era | None = None
    ) -> None:
        """`old` is the previous era."""
        self.catalog: CatalogSnapshot = catalog
        self.tables: SharedMap[int, Table] = old.tables.copy() if old else SharedMap()
        self.storages: SharedMap[int, int] = old.storages.copy() if old else SharedMap()
        """Table OIDs by storage number."""
        self._published_by: SharedMap[int, list[Published]] = old._published_by.copy() if old else SharedMap()
        self._names, self._form_of = names, form_of
        self._form: Format | None = None
        self._sent: dict[tuple[int, int], SentTable] = {}
        self._wanted: list[Publication] = [one for one in publications(catalog) if one.name in names]
        if old is not None and old._wanted == self._wanted:
            self._coverages: list[Coverage] = old._coverages
            changed = with_partitions(catalog, catalog.relations_by_id.changed_keys(old.catalog.relations_by_id))
        else:
            self._coverages = [Coverage(publication) for publication in self._wanted]
            changed = set(self.tables).union(*(coverage.candidates(catalog) for coverage in self._coverages))
        self.changed: list[int] = sorted(changed)
        """The tables whose definition or publication may differ from the previous era."""
        self._refresh_changed()
        self._spans: Spans | None = old._spans if old is not None and old.storages == self.storages else None

    def after(self, changes: Sequence[Change]) -> Era:
        """Return the era that follows the given catalog changes, or this era if there are none."""
        return Era(self.catalog.advanced(changes), self._names, self._form_of, self) if changes else self

    @property
    def spans(self) -> Spans:
        """The spans for the feed. The same object is returned for as long as the storages are unchanged."""
        if self._spans is None:
            self._spans = Spans(self.tables.values(), CATALOG, *journal.spans(self.catalog.database.id))
        return self._spans

    def _refresh_changed(self) -> None:
        for oid in each(self.changed):
            if (before := self.tables.discard(oid)) is not None:
                del self._published_by[oid], self.storages[storage_number(before)]
        for table in filter(None, map(self.catalog.table_by_id, each(self.changed))):
            published_by = [one for coverage in self._coverages if (one := coverage.of(self.catalog, table))]
            if published_by and (table.partitioning is None or any(one.publication.via_root for one in published_by)):
                self._published_by[table.id], self.tables[table.id] = published_by, table
                self.storages[storage_number(table)] = table.id

    def changed_tables(self) -> list[Table]:
        """Return the published tables in `changed`, oldest first."""
        return [self.tables[oid] for oid in self.changed if oid in self.tables]

    def sent(self, oid: int, later: Table | None = None) -> SentTable:
        """Return the `SentTable` that builds a published table's messages.

        `later` is the table's definition after it left the publications. If it is given, rows that were written in one
        of its row layouts can be decoded too.
        """
        table = self.tables[oid]
        cache_key = oid, len((later or table).layouts)
        if cache_key not in self._sent:
            self._form = self._form or self._form_of(self.catalog)
            if later is not None and later.layouts != table.layouts:
                table = replace(table, layouts=(*later.layouts, table.layouts[-1]))
            self._sent[cache_key] = SentTable(self.catalog, table, self._published_by[oid], self._form)
        return self._sent[cache_key]
