"""The statistics of a table, from a sample of its rows. The planner estimates by them.

They are a row of the meta shard, beside the table's descriptor. `sql.statistics` makes and renews them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.encoding.keys import meta_key
from shardforge.scheduler.shared_map import shared
from shardforge.sql.catalog.descriptors import Table
from shardforge.storage.rows.rowcodec import RowCodec

BLOCK_BYTES: Final = 8192
"""The unit in which PostgreSQL tells sizes."""


class ColumnStatistics(msgspec.Struct, frozen=True):
    """The values of one column. Keys are those of `keys.key_encoder` for the column alone, ascending, NULLs last."""

    type_oid: int
    null_share: float
    distinct: float
    """The number of different values in the whole table, without NULL."""
    width: int
    """The mean size of a value in bytes."""
    common_keys: tuple[bytes, ...] = ()
    common_shares: tuple[float, ...] = ()
    """The share of all rows that has each common value, the largest first."""
    histogram_keys: tuple[bytes, ...] = ()
    """Bounds that divide the other values into parts of one size."""
    common_values: tuple[bytes, ...] = ()
    histogram_values: tuple[bytes, ...] = ()
    """The values of those keys, for `pg_stats`. Each is stored as a row with this one column."""


class IndexStatistics(msgspec.Struct, frozen=True):
    """The entries of one index that is not inverted."""

    share: float
    """The share of the table's rows that it holds: less than 1 for a partial index."""
    distinct: tuple[float, ...]
    """The number of different values of its first column, of its first two columns, and so on. NULL is a value here."""
    expressions: dict[int, ColumnStatistics] = {}
    """The values of its expressions, by their place among its columns. Shares are of its entries."""


class TableStatistics(msgspec.Struct, frozen=True):
    """The statistics of a table. A column or an index that is newer than the sample has none."""

    rows: float
    columns: dict[int, ColumnStatistics]
    """By attnum."""
    indexes: dict[int, IndexStatistics]
    """By the index's oid."""
    storage_id: int = 0
    """The table's storage that was sampled. TRUNCATE and rewrites give a table another one."""
    analyzed_us: int = 0
    autoanalyzed_us: int = 0
    """When ANALYZE and the background last stored the table's statistics, in microseconds since 1970; 0: never."""

    def fitted(self, table: Table) -> TableStatistics | None:
        """The part that still describes a table after DDL; None: it has other rows now."""
        if table.storage_id != self.storage_id:
            return None
        types = {column.id: column.type_oid for column in table.columns if not column.dropped}
        known = {index.id for index in table.indexes}
        columns = {attnum: found for attnum, found in self.columns.items() if types.get(attnum) == found.type_oid}
        indexes = {oid: found for oid, found in self.indexes.items() if oid in known}
        if len(columns) == len(self.columns) and len(indexes) == len(self.indexes):
            return self
        return replace(self, columns=columns, indexes=indexes)


class DatabaseStatistics:
    """The statistics of a database's tables in one snapshot of the catalog. Immutable."""

    __slots__ = ("_tables", "uncommitted")

    def __init__(self, tables: Mapping[int, TableStatistics], uncommitted: Mapping[int, TableStatistics]) -> None:
        self._tables = tables
        self.uncommitted = uncommitted
        """The results of the session's own ANALYZE, by table."""

    def of(self, table: Table) -> TableStatistics | None:
        """The statistics of a table, if it has some."""
        found = self._tables.get(table.id)
        return found if found is not None and found.storage_id == table.storage_id else None

    def rows_of(self, table: Table) -> float:
        """The rows of a table by its statistics, or as an older release has counted them; -1: they are not known."""
        found = self.of(table)
        return table.row_estimate if found is None else found.rows

    def blocks_of(self, table: Table) -> int:
        """About how many blocks the values of a table would fill; 0 only if it is not known to have rows."""
        found, rows = self.of(table), self.rows_of(table)
        width = 0 if found is None else sum(column.width for column in found.columns.values())
        return 0 if rows <= 0 else int(rows * width) // BLOCK_BYTES + 1

    def renewed(
        self, statistics: Mapping[int, TableStatistics], table_of: Callable[[int], Table | None], *, committed: bool
    ) -> DatabaseStatistics:
        """These with new statistics of some tables, as far as they fit the tables."""
        tables = shared(self._tables).copy()
        for oid, found in statistics.items():
            table = table_of(oid)
            if table is None or (fitted := found.fitted(table)) is None:
                tables.discard(oid)
            else:
                tables[oid] = fitted
        return DatabaseStatistics(tables, self.uncommitted if committed else {**self.uncommitted, **statistics})

    def after_ddl(self, oid: int, table_of: Callable[[int], Table | None]) -> DatabaseStatistics:
        """These without what no longer describes a relation that has changed or gone."""
        found = self._tables.get(oid)
        if found is None or ((table := table_of(oid)) is not None and found.fitted(table) is found):
            return self
        return self.renewed({oid: found}, table_of, committed=True)

    def committed(self) -> DatabaseStatistics:
        """These as everybody's."""
        return DatabaseStatistics(self._tables, {}) if self.uncommitted else self


type TablePlace = tuple[int, int]
"""The oids of a database and of a table in it."""
type Renewals = Mapping[TablePlace, TableStatistics | None]
"""New statistics of tables; None removes those of a table."""

STATISTICS_PREFIX: Final = meta_key("statistics")
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[TablePlace, TableStatistics])


def value_codec(type_oid: int) -> RowCodec:
    """The codec of `common_values` and `histogram_values`."""
    return RowCodec([((1, type_oid),)])


def statistics_key(place: TablePlace) -> bytes:
    """The key of a table's statistics."""
    return meta_key("statistics", *place)


def encode_statistics(place: TablePlace, statistics: TableStatistics) -> bytes:
    """The stored form of a table's statistics."""
    return _encoder.encode((place, statistics))


def decode_statistics(rows: Iterable[bytes]) -> dict[TablePlace, TableStatistics]:
    """The statistics that stored rows hold."""
    return dict(map(_decoder.decode, rows))
