"""Defines table statistics, which are computed from a row sample and used for the planner's estimates.

A table's statistics are a row of the meta shard, separate from its descriptor. `sql.statistics` computes and refreshes
them.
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
"""The block size in which PostgreSQL reports sizes."""


class ColumnStatistics(msgspec.Struct, frozen=True):
    """The value distribution of one column.

    `common_keys` and `histogram_keys` hold values encoded as one-column keys (`keys.key_encoder`, ascending, NULLs
    last), so that they can be compared bytewise.
    """

    type_oid: int
    null_share: float
    distinct: float
    """The number of distinct non-NULL values in the whole table."""
    width: int
    """The mean size of a value in bytes."""
    common_keys: tuple[bytes, ...] = ()
    common_shares: tuple[float, ...] = ()
    """The fraction of all rows that has each common value, largest first."""
    histogram_keys: tuple[bytes, ...] = ()
    """The bounds of an equi-depth histogram of the remaining values."""
    common_values: tuple[bytes, ...] = ()
    histogram_values: tuple[bytes, ...] = ()
    """The values of those keys, for `pg_stats`. Each is stored as a row with this one column."""


class IndexStatistics(msgspec.Struct, frozen=True):
    """The statistics of one non-inverted index."""

    share: float
    """The fraction of the table's rows that it holds. Less than 1 for a partial index."""
    distinct: tuple[float, ...]
    """The number of distinct values of each prefix of its columns. NULL counts as a value."""
    expressions: dict[int, ColumnStatistics] = {}
    """The statistics of its expressions, by column position. Fractions are relative to the index's entries."""


class TableStatistics(msgspec.Struct, frozen=True):
    """The statistics of a table. A column or an index that is newer than the sample has none."""

    rows: float
    columns: dict[int, ColumnStatistics]
    """By attnum."""
    indexes: dict[int, IndexStatistics]
    """By the index's oid."""
    storage_id: int = 0
    """The id of the storage that was sampled. TRUNCATE and rewrites assign a new one."""
    analyzed_us: int = 0
    autoanalyzed_us: int = 0
    """When manual and background ANALYZE last stored statistics, in microseconds since 1970, or 0 if never."""

    def fitted(self, table: Table) -> TableStatistics | None:
        """The subset that is still valid for a table after DDL, or None if the table has new storage."""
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
        """The statistics of a table, if it has any."""
        found = self._tables.get(table.id)
        return found if found is not None and found.storage_id == table.storage_id else None

    def rows_of(self, table: Table) -> float:
        """A table's row count from its statistics, or else from an older release's estimate. -1 if unknown."""
        found = self.of(table)
        return table.row_estimate if found is None else found.rows

    def blocks_of(self, table: Table) -> int:
        """The estimated number of blocks that a table's values would fill.

        At least 1 if the table is known to have rows.
        """
        found, rows = self.of(table), self.rows_of(table)
        width = 0 if found is None else sum(column.width for column in found.columns.values())
        return 0 if rows <= 0 else int(rows * width) // BLOCK_BYTES + 1

    def renewed(
        self, statistics: Mapping[int, TableStatistics], table_of: Callable[[int], Table | None], *, committed: bool
    ) -> DatabaseStatistics:
        """Return a copy with new statistics for some tables, limited to what is valid for each table."""
        tables = shared(self._tables).copy()
        for oid, found in statistics.items():
            table = table_of(oid)
            if table is None or (fitted := found.fitted(table)) is None:
                tables.discard(oid)
            else:
                tables[oid] = fitted
        return DatabaseStatistics(tables, self.uncommitted if committed else {**self.uncommitted, **statistics})

    def after_ddl(self, oid: int, table_of: Callable[[int], Table | None]) -> DatabaseStatistics:
        """Return a copy without the statistics that a change or drop of a relation has invalidated."""
        found = self._tables.get(oid)
        if found is None or ((table := table_of(oid)) is not None and found.fitted(table) is found):
            return self
        return self.renewed({oid: found}, table_of, committed=True)

    def committed(self) -> DatabaseStatistics:
        """The same statistics, marked as committed."""
        return DatabaseStatistics(self._tables, {}) if self.uncommitted else self


type TablePlace = tuple[int, int]
"""The oids of a database and of a table in it."""
type Renewals = Mapping[TablePlace, TableStatistics | None]
"""New statistics by table. A value of None removes the table's statistics."""

STATISTICS_PREFIX: Final = meta_key("statistics")
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[TablePlace, TableStatistics])


def value_codec(type_oid: int) -> RowCodec:
    """The codec of `common_values` and `histogram_values`."""
    return RowCodec([((1, type_oid),)])


def statistics_key(table_key: TablePlace) -> bytes:
    """The key of a table's statistics."""
    return meta_key("statistics", *table_key)


def encode_statistics(table_key: TablePlace, statistics: TableStatistics) -> bytes:
    """Encode a table's statistics."""
    return _encoder.encode((table_key, statistics))


def decode_statistics(rows: Iterable[bytes]) -> dict[TablePlace, TableStatistics]:
    """Decode stored statistics rows."""
    return dict(map(_decoder.decode, rows))
