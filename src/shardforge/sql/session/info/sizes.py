"""How many bytes tables, indexes and databases take, by samples that the leaders of their shards take."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.bulk.amounts import amount_in
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.snapshot import KIND_OF, CatalogSnapshot, IndexRelation
from shardforge.sql.catalog.statistics import BLOCK_BYTES
from shardforge.sql.catalog.store import CatalogStore
from shardforge.storage.estimation import Amount
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.txn.stale.store import StaleStore

DEFAULT_TABLESPACE, GLOBAL_TABLESPACE = 1663, 1664


class Sizes:
    """Sizes of what one snapshot of the catalog names; None for what it does not."""

    def __init__(self, store: Store | StaleStore, catalogs: CatalogStore, snapshot: CatalogSnapshot) -> None:
        self._coordinator = store.coordinator
        self._catalogs = catalogs
        self._snapshot = snapshot

    def relation(self, oid: int) -> int | None:
        """A table without its indexes, an index, a sequence. A primary key takes nothing: the table is its index."""
        found = self._snapshot.relation_by_id(oid)
        if isinstance(found, Table):
            return self._index(found, found.indexes[0])
        if isinstance(found, IndexRelation):
            return 0 if found.index.primary else self._index(found.table, found.index)
        if isinstance(found, SequenceDescriptor):
            return BLOCK_BYTES
        return None if found is None else 0

    def indexes(self, oid: int) -> int | None:
        """The indexes of a table."""
        found = self._snapshot.relation_by_id(oid)
        if isinstance(found, Table):
            return sum(self._index(found, index) for index in found.indexes[1:])
        return None if found is None else 0

    def total(self, oid: int) -> int | None:
        """A table with its indexes."""
        relation, indexes = self.relation(oid), self.indexes(oid)
        return None if relation is None or indexes is None else relation + indexes

    def database(self, which: int | str) -> int | None:
        """The catalog of a database, and all its tables and indexes. Raises: 3D000 for an unknown name."""
        for database in self._snapshot.databases():
            if which in (database.id, database.name):
                catalog = self._catalogs.current(database.name)
                stored = sum(self._index(table, index) for table in catalog.tables() for index in table.indexes)
                return stored + sum(self._catalog(kind, database.id) for kind in sorted(set(KIND_OF.values())))
        if isinstance(which, str):
            raise QueryError(f'database "{which}" does not exist', "3D000")
        return None

    def tablespace(self, which: int | str) -> int | None:
        """All databases are in `pg_default`; `pg_global` has what they share. Raises: 42704 for an unknown name."""
        if which in (GLOBAL_TABLESPACE, "pg_global"):
            return self._catalog("database", 0) + self._catalog("role", 0)
        if which in (DEFAULT_TABLESPACE, "pg_default"):
            return sum(self.database(database.id) or 0 for database in self._snapshot.databases())
        if isinstance(which, str):
            raise QueryError(f'tablespace "{which}" does not exist', "42704")
        return None

    def rows(self, table: Table) -> tuple[int, int]:
        """About how many rows a table has, and how many old versions of rows."""
        found = self._entries(table, table.indexes[0])
        return found.rows, max(found.versions - found.rows, 0)

    def _catalog(self, kind: str, database_id: int) -> int:
        """The descriptors of one kind of objects."""
        start = meta_key("catalog", kind, database_id)
        return wait_here(amount_in(self._coordinator, [(start, prefix_end(start))])).bytes

    def _index(self, table: Table, index: Index) -> int:
        """In whole blocks, since whoever divides the size by that of a block takes 0 for an empty table.

        A sample may miss all rows of a table that lie between those of others, so such a table has a block at least.
        """
        least = 1 if table.sharding.kind == "colocated" else 0
        return max(-(-self._entries(table, index).bytes // BLOCK_BYTES), least) * BLOCK_BYTES

    def _entries(self, table: Table, index: Index) -> Amount:
        space = IndexSpace(table, index)
        return wait_here(amount_in(self._coordinator, space.whole(), space))
