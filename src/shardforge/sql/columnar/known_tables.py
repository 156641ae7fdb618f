"""Tracks the tables that the columnar copy could hold, as the catalog changes.

`keeper.py` uses this to find the tables whose size it has yet to check. Tables are identified by their *number*, which
identifies their storage in keys, and changes when a table is rewritten.
"""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.statistics import TablePlace
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.layout import number_of


class KnownTables:
    """The candidate tables. Each is either in `looked`, if its size has been checked, or in `unlooked`."""

    def __init__(self, catalog: CatalogStore) -> None:
        self.looked: dict[int, int] = {}
        """For each table whose size was checked, the number of rows that had been inserted by then."""
        self.unlooked: dict[int, None] = {}
        self._catalog = catalog
        self._places: dict[int, TablePlace] = {}
        self._numbers: dict[TablePlace, int] = {}
        for database in catalog.databases():
            for table in catalog.current(database.name).tables():
                self._update_table((database.id, table.id))
        catalog.listeners.append(self._published)

    def get(self, number: int) -> Table | None:
        """Return the table that currently has this number."""
        table_key = self._places.get(number)
        return None if table_key is None else self._table_at(table_key)

    def mark_checked(self, number: int, inserted: int) -> None:
        """Record that a table's size is being checked."""
        self.unlooked.pop(number, None)
        self.looked[number] = inserted

    def mark_unchecked(self, number: int) -> None:
        """Mark a table to be checked again."""
        if self.looked.pop(number, None) is not None:
            self.unlooked[number] = None

    def mark_all_unchecked(self) -> None:
        """Mark all tables to be checked again."""
        self.unlooked.update(dict.fromkeys(self.looked))
        self.looked.clear()

    def _table_at(self, table_key: TablePlace) -> Table | None:
        snapshot = self._catalog.snapshot_of(table_key[0])
        return None if snapshot is None else snapshot.table_by_id(table_key[1])

    def _published(self, revision: Revision) -> None:
        for change in revision.changes:
            if change.kind == "relation":
                self._update_table((change.database_id, change.id))

    def _update_table(self, table_key: TablePlace) -> None:
        table, former = self._table_at(table_key), self._numbers.get(table_key)
        number = number_of(table) if table is not None and table.indexes else None
        if number == former:
            return
        if former is not None:
            del self._numbers[table_key]
            if self._places.get(former) == table_key:  # another table may have taken over its storage
                del self._places[former]
                self.looked.pop(former, None)
                self.unlooked.pop(former, None)
        if number is not None:
            self._places[number], self._numbers[table_key] = table_key, number
            self.looked.pop(number, None)
            self.unlooked[number] = None
