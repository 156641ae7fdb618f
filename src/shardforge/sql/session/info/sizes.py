"""Reports the sizes of tables, indexes and databases.

Each storage file has a *tally* of its bytes per *account*, a key prefix that usually identifies one index
(`storage.tally`). A size is the sum of those tallies over the shards. Tables with a shard key share one account, so
their sizes are sampled.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from shardforge.encoding.accounts import COLOCATED, account_of
from shardforge.encoding.keys import meta_key, prefix_end, range_prefix
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import wait_here, yield_point
from shardforge.sql.bulk.amounts import amount_in, tally_in
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number
from shardforge.sql.catalog.kinds import KIND_OF, IndexRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.statistics import BLOCK_BYTES
from shardforge.sql.catalog.store import CatalogStore
from shardforge.storage.estimation import Amount
from shardforge.storage.tally import Tally
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.txn.stale.store import StaleStore

DEFAULT_TABLESPACE, GLOBAL_TABLESPACE = 1663, 1664
_TABLES: Final = (b"g", b"s")
"""The key span that covers all tables."""


def _account(table: Table, index: Index) -> bytes:
    return account_of(range_prefix(storage_number(table), index.number))


def _in_blocks(size: int) -> int:
    return -(-size // BLOCK_BYTES) * BLOCK_BYTES


class Sizes:
    """Reports the sizes, in bytes, of the objects in one catalog snapshot. Returns None for unknown objects."""

    def __init__(self, store: Store | StaleStore, catalogs: CatalogStore, snapshot: CatalogSnapshot) -> None:
        self._coordinator = store.coordinator
        self._catalogs = catalogs
        self._snapshot = snapshot

    def relation(self, oid: int) -> int | None:
        """Return the size of an index, a sequence, or a table without its indexes.

        A primary key has size 0, because the table itself is stored as that index.
        """
        found = self._snapshot.relation_by_id(oid)
        if isinstance(found, Table):
            return self._index(found, found.indexes[0])
        if isinstance(found, IndexRelation):
            return 0 if found.index.primary else self._index(found.table, found.index)
        if isinstance(found, SequenceDescriptor):
            return BLOCK_BYTES
        return None if found is None else 0

    def indexes(self, oid: int) -> int | None:
        """Return the total size of a table's indexes."""
        found = self._snapshot.relation_by_id(oid)
        if isinstance(found, Table):
            return sum(self._index(found, index) for index in found.indexes[1:])
        return None if found is None else 0

    def total(self, oid: int) -> int | None:
        """Return the size of a table including its indexes."""
        relation, indexes = self.relation(oid), self.indexes(oid)
        return None if relation is None or indexes is None else relation + indexes

    def database(self, which: int | str) -> int | None:
        """Return the size of a database's catalog, tables and indexes. Raises: 3D000 for an unknown name."""
        for database in self._snapshot.databases():
            if which in (database.id, database.name):
                catalog = self._catalogs.current(database.name)
                return self._tables(catalog) + self._catalog(sorted(set(KIND_OF.values())), database.id)
        if isinstance(which, str):
            raise QueryError(f'database "{which}" does not exist', "3D000")
        return None

    def tablespace(self, which: int | str) -> int | None:
        """Return the size of `pg_default` (all databases) or `pg_global` (shared). Raises: 42704 for other names."""
        if which in (GLOBAL_TABLESPACE, "pg_global"):
            return self._catalog(("database", "role"), 0)
        if which in (DEFAULT_TABLESPACE, "pg_default"):
            return sum(self.database(database.id) or 0 for database in self._snapshot.databases())
        if isinstance(which, str):
            raise QueryError(f'tablespace "{which}" does not exist', "42704")
        return None

    def rows(self, table: Table) -> tuple[int, int]:
        """Estimate a table's numbers of live rows and of old row versions."""
        found = self._entries(table, table.indexes[0])
        return found.rows, max(found.versions - found.rows, 0)

    def _catalog(self, kinds: Iterable[str], database_id: int) -> int:
        """Return the size of the descriptors of these kinds of objects."""
        starts = [meta_key("catalog", kind, database_id) for kind in kinds]
        spans = [(start, prefix_end(start)) for start in starts]
        return sum(self._tally(spans, [account_of(start) for start in starts]).sizes)

    def _tables(self, catalog: CatalogSnapshot) -> int:
        """Return the size of all tables and indexes of a database, with one call to each shard."""
        accounts: list[bytes] = []
        colocated: list[tuple[Table, Index]] = []
        for table in catalog.tables():
            yield_point()
            for index in table.indexes:
                if table.sharding.kind == "colocated" and IndexSpace(table, index).kind == "colocated":
                    colocated.append((table, index))
                else:
                    accounts.append(_account(table, index))
        if colocated and self._databases_with_shard_keys() == 1:
            accounts.append(COLOCATED)
            minimum, colocated = len(colocated) * BLOCK_BYTES, []  # as if each were rounded up
        else:
            minimum = 0
        sizes = self._tally([_TABLES], accounts).sizes if accounts else []
        return minimum + sum(map(_in_blocks, sizes)) + sum(self._index(table, index) for table, index in colocated)

    def _databases_with_shard_keys(self) -> int:
        catalogs = (self._catalogs.current(database.name) for database in self._snapshot.databases())
        return sum(any(table.sharding.kind == "colocated" for table in one.tables()) for one in catalogs)

    def _index(self, table: Table, index: Index) -> int:
        """Return an index's size, rounded up to whole blocks because callers take zero blocks to mean an empty table.

        File tallies cannot distinguish between tables with a shard key, so those are sampled. A sample can miss all
        rows of a table that is interleaved with others, so such a table is reported as at least one block.
        """
        space = IndexSpace(table, index)
        minimum = BLOCK_BYTES if table.sharding.kind == "colocated" else 0
        if space.kind != "colocated":
            (size,), complete = self._tally(space.whole(), [_account(table, index)])
            if size or complete:
                return max(_in_blocks(size), minimum)
        return max(_in_blocks(self._entries(table, index).bytes), minimum)

    def _tally(self, spans: Sequence[Bounds], accounts: Sequence[bytes]) -> Tally:
        return wait_here(tally_in(self._coordinator, spans, accounts))

    def _entries(self, table: Table, index: Index) -> Amount:
        space = IndexSpace(table, index)
        return wait_here(amount_in(self._coordinator, space.whole(), space))
