"""One table of the columnar copy: its columns in DuckDB, and how stored rows get there."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.missing import missing_values
from shardforge.sql.columnar.layout import name_in_copy, number_of, type_in_copy
from shardforge.sql.columnar.overlays import NotCopiedError, RecentChanges
from shardforge.sql.types import oids
from shardforge.txn.feed import NetChanges

if TYPE_CHECKING:
    import duckdb
    import pyarrow as pa


class TableCopy:
    """One table of the copy. It is made for one definition of its table."""

    def __init__(self, table: Table, absent: Collection[int]) -> None:
        self.table = table
        self.name = name_in_copy(table)
        self.columns = {
            column.id: kind
            for column in table.columns
            if not column.dropped and column.id not in absent and (kind := type_in_copy(column)) is not None
        }
        self.key = [part.column_id for part in table.indexes[0].columns]
        if not all(column in self.columns for column in self.key):
            raise NotCopiedError(f"the key of table {table.name}", "a type that is not in the copy")
        self.changes: NetChanges | None = None
        """None until it is built."""
        self.recent = RecentChanges(Timestamp(0))
        self.rows = 0
        self.asked_at = 0.0
        from shardforge.storage.rows.rowcolumns import RowColumns  # see `ColumnarCopy.load_libraries`

        self.reader = RowColumns(table.layouts, list(self.columns), missing_values(table))
        self._key_reader = RowColumns(table.layouts, self.key, missing_values(table))

    def holds(self, table: Table) -> bool:
        """Whether it reads the table's stored rows as that definition has them."""
        return table is self.table or _stored(table) == _stored(self.table)

    def create(self) -> str:
        """The statement that makes it anew, empty."""
        columns = ", ".join(f"c{column} {kind}" for column, kind in self.columns.items())
        return f"CREATE OR REPLACE TABLE {self.name} ({columns})"

    def values(self, columns: Sequence[int]) -> str:
        """Columns of a block of rows as the copy has them."""
        return ", ".join(self._value(column) for column in columns)

    def _value(self, column: int) -> str:
        kind, name = self.columns[column], f"c{column}"
        type_oid = next(c.type_oid for c in self.table.columns if c.id == column)
        if type_oid == oids.BPCHAR:
            return f"rtrim({name}, ' ')"
        return f"{name}::{kind}"

    def block(self, rows: Sequence[bytes]) -> pa.Table:
        """Rows as they go into the copy."""
        import pyarrow as pa

        return pa.table(self.reader.read(rows), [f"c{column}" for column in self.columns])

    def key_block(self, rows: Sequence[bytes]) -> pa.Table:
        """The keys of rows that leave it."""
        import pyarrow as pa

        return pa.table(self._key_reader.read(rows), [f"c{column}" for column in self.key])

    def insert(self, rows: Sequence[bytes], cursor: duckdb.DuckDBPyConnection) -> None:
        """Add stored rows. To be called on a thread."""
        cursor.register("block", self.block(rows))
        cursor.execute(f"INSERT INTO {self.name} SELECT {self.values(list(self.columns))} FROM block")
        cursor.unregister("block")

    def replace(self, old: Sequence[bytes], new: Sequence[bytes], cursor: duckdb.DuckDBPyConnection) -> None:
        """Take stored rows out, and add others. To be called on a thread."""
        if old:
            cursor.register("gone", self.key_block(old))
            same = " AND ".join(f"{self.name}.c{column} = gone.c{column}" for column in self.key)
            gone = f"(SELECT {', '.join(f'{self.values([c])} c{c}' for c in self.key)} FROM gone)"
            cursor.execute(f"DELETE FROM {self.name} USING {gone} gone WHERE {same}")
            cursor.unregister("gone")
        if new:
            self.insert(new, cursor)


def _stored(table: Table) -> tuple[object, ...]:
    """All that decides which values a stored row stands for."""
    columns = [(column.id, column.type_oid, column.typmod, column.missing) for column in table.columns]
    return number_of(table), table.layouts, columns
