"""Represents one table of the columnar copy: its DuckDB columns, its metadata, and the loading of stored rows.

A *bookmark* is the position from which the table's change feed can resume. A row's *fingerprint* is a hash of its key
and commit timestamp, by which a refill recognizes the rows that are still valid (`filling`). A *block* is an Arrow
table of decoded rows.

All functions and methods that take a cursor are called on a thread.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from shardforge.ids import Timestamp
from shardforge.sql.bulk.messages import FINGERPRINT
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.missing import missing_values
from shardforge.sql.columnar.layout import name_in_copy, number_of, type_in_copy
from shardforge.sql.columnar.overlays import NotCopiedError, RecentChanges
from shardforge.sql.columnar.shapes import Shape, shape_of
from shardforge.sql.types import oids
from shardforge.txn.feeds.bookmarks import Bookmark
from shardforge.txn.feeds.feed import NetChanges

if TYPE_CHECKING:
    import duckdb
    import pyarrow as pa

    from shardforge.storage.rows.rowcolumns import RowColumns

CATALOG: Final = (
    "CREATE TABLE copied"
    " (number BIGINT, definition VARCHAR, shape BLOB, read_at BIGINT, absent INTEGER[], unused INTEGER[],"
    " bookmark BLOB);"
)
"""The metadata table, with one row per copied table.

A table's row is written in the same transaction that fills the table, alters it or applies changes to it.
"""
_BOOKMARKS: Final[msgspec.msgpack.Decoder[Bookmark | None]] = msgspec.msgpack.Decoder(Bookmark | None)


class Stored(NamedTuple):
    """The metadata of a table in DuckDB's file."""

    definition: str
    shape: Shape
    read_at: Timestamp
    """Rows up to this timestamp have fingerprints. It is 0 if no row has one."""
    absent: frozenset[int]
    """Columns that are omitted because they have values that DuckDB cannot represent."""
    unused: frozenset[int]
    """Wide columns that are omitted because no query had used them when the table was filled."""
    rows: int
    """The peak row count since the table was filled, or since it was last found to have shrunk."""


def stored_tables(cursor: duckdb.DuckDBPyConnection) -> dict[int, Stored]:
    """Return the metadata of the tables in the database, by table number."""
    found = cursor.execute(
        "SELECT number, definition, shape, read_at, absent, unused, estimated_size"
        " FROM copied JOIN duckdb_tables() ON table_name = 't' || number"
    ).fetchall()
    return {
        number: Stored(
            digest, msgspec.msgpack.decode(shape, type=Shape), at, frozenset(absent), frozenset(unused), rows
        )
        for number, digest, shape, at, absent, unused, rows in found
    }


def drop(number: int, cursor: duckdb.DuckDBPyConnection) -> None:
    """Remove a table from the database."""
    cursor.execute(f"DROP TABLE IF EXISTS t{number}; DELETE FROM copied WHERE number = {number}")


def definition_of(table: Table) -> str:
    """Return a digest of everything that determines how a stored row is decoded."""
    columns = [(column.id, column.type_oid, column.typmod, column.missing) for column in table.columns]
    key = [part.column_id for index in table.indexes[:1] for part in index.columns]
    return hashlib.sha256(repr((number_of(table), table.sharding, key, table.layouts, columns)).encode()).hexdigest()


class TableCopy:
    """One table of the copy, for one specific definition of the table."""

    def __init__(self, table: Table, absent: Collection[int], unused: Collection[int]) -> None:
        """Raises NotCopiedError."""
        self.table = table
        self.name = name_in_copy(table)
        self.definition = definition_of(table)
        self.absent = frozenset(absent)
        self.unused = frozenset(unused)
        left_out = self.absent | self.unused
        self.columns = {
            column.id: kind
            for column in table.columns
            if not column.dropped and column.id not in left_out and (kind := type_in_copy(column)) is not None
        }
        self.key = [part.column_id for part in table.indexes[0].columns]
        if not all(column in self.columns for column in self.key):
            raise NotCopiedError(f"the key of table {table.name}", "a type that is not in the copy")
        self.changes: NetChanges | None = None
        """The feed of changes, or None while the table's copy is paused."""
        self.recent = RecentChanges(Timestamp(0))
        self.rows = 0
        self.space = IndexSpace(table, table.indexes[0])
        self.bookmark: Bookmark | None = None
        """The last bookmark written, whose DuckDB transaction may not have committed.

        `stored_bookmark` reads the stored one.
        """

    def holds(self, table: Table) -> bool:
        """Whether this copy decodes the stored rows as the given definition does."""
        if table is not self.table and definition_of(table) == self.definition:
            self.table = table  # the next query will pass the same object
        return table is self.table

    def create(self, cursor: duckdb.DuckDBPyConnection) -> None:
        """Create the table empty, replacing any existing one."""
        columns = ", ".join(f"c{column} {kind}" for column, kind in self.columns.items())
        cursor.execute(f"CREATE OR REPLACE TABLE {self.name} ({columns}, {FINGERPRINT} UBIGINT)")

    def alter(self, before: Stored, cursor: duckdb.DuckDBPyConnection) -> Stored:
        """Alter the table from an earlier definition to these columns, keeping its rows. See `Shape.becomes`.

        Raises OutOfRangeError or DuckDB's errors.
        """
        present = {name for name, *_ in cursor.execute(f"DESCRIBE {self.name}").fetchall()}
        for name in sorted(present - {FINGERPRINT, *(f"c{column}" for column in self.columns)}):
            cursor.execute(f"ALTER TABLE {self.name} DROP COLUMN {name}")
        for column, kind in self.columns.items():
            if column > before.shape.last_column:
                value = self._missing_value_sql(column, cursor)
                cursor.execute(f"ALTER TABLE {self.name} ADD COLUMN c{column} {kind} DEFAULT {value}")
        return self.note(before.read_at, self.stored_bookmark(before.definition, cursor), cursor)._replace(
            rows=before.rows
        )

    def _missing_value_sql(self, column: int, cursor: duckdb.DuckDBPyConnection) -> str:
        """Return the value of a newly added column in existing rows, as a DuckDB constant."""
        import pyarrow as pa

        from shardforge.storage.rows.rowcolumns import constant_column

        value = missing_values(self.table).get(column)
        if value is None:
            return "NULL"
        array = constant_column(column, dict(self.table.layouts[-1])[column], value)
        cursor.register("block", pa.Table.from_arrays([array], [f"c{column}"]))
        ((text,),) = cursor.execute(f"SELECT {self._value(column)}::VARCHAR FROM block").fetchall()
        cursor.unregister("block")
        quoted = text.replace("'", "''")
        return f"'{quoted}'::{self.columns[column]}"

    def note(self, read_at: Timestamp, bookmark: Bookmark | None, cursor: duckdb.DuckDBPyConnection) -> Stored:
        """Write the table's metadata, and count its rows."""
        number, shape = number_of(self.table), shape_of(self.table)
        cursor.execute(f"DELETE FROM copied WHERE number = {number}")
        values = (
            f"{number}, '{self.definition}', {_blob(shape)}, {read_at}, {sorted(self.absent)}, {sorted(self.unused)}"
        )
        cursor.execute(f"INSERT INTO copied VALUES ({values}, {_blob(bookmark)})")
        self.bookmark = bookmark
        self.count(cursor)
        return Stored(self.definition, shape, read_at, self.absent, self.unused, self.rows)

    def count(self, cursor: duckdb.DuckDBPyConnection) -> None:
        """Count the table's rows."""
        ((self.rows,),) = cursor.execute(f"SELECT count(*) FROM {self.name}").fetchall()

    def stored_bookmark(self, definition: str, cursor: duckdb.DuckDBPyConnection) -> Bookmark | None:
        """Return the table's stored bookmark, if it has this definition and omits the same columns."""
        found = cursor.execute(
            f"SELECT bookmark FROM copied WHERE number = {number_of(self.table)} AND definition = '{definition}'"
            f" AND absent = {sorted(self.absent)} AND unused = {sorted(self.unused)}"
        ).fetchall()
        return _BOOKMARKS.decode(found[0][0]) if found else None

    def values(self, columns: Sequence[int]) -> str:
        """Return a select list that converts these columns of a block to their types in the copy."""
        return ", ".join(self._value(column) for column in columns)

    def same_key(self, one: str, other: str) -> str:
        """Return a condition that the rows of two relations have the same key.

        A shard key can be NULL, and a former one stays in front of the row number. NOT NULL is no guide, because the
        copy can hold rows from before that constraint.
        """
        nullable = self.key[:-1] if self.key[-1] == ROWID_COLUMN else self.table.sharding.shard_key
        return " AND ".join(
            f"{one}.c{column} {'IS NOT DISTINCT FROM' if column in nullable else '='} {other}.c{column}"
            for column in self.key
        )

    def _value(self, column: int) -> str:
        kind, name = self.columns[column], f"c{column}"
        type_oid = next(c.type_oid for c in self.table.columns if c.id == column)
        if type_oid == oids.BPCHAR:
            return f"rtrim({name}, ' ')"
        return f"{name}::{kind}"

    @cached_property
    def _readers(self) -> tuple[RowColumns, RowColumns]:
        from shardforge.storage.rows.rowcolumns import RowColumns  # loaded with the database

        layouts, missing = self.table.layouts, missing_values(self.table)
        return RowColumns(layouts, list(self.columns), missing), RowColumns(layouts, self.key, missing)

    def block(self, rows: Sequence[bytes]) -> pa.Table:
        """Decode stored rows into an Arrow table for insertion. Raises OutOfRangeError."""
        return _block(self._readers[0], self.columns, rows)

    def key_block(self, rows: Sequence[bytes]) -> pa.Table:
        """Decode the keys of stored rows into an Arrow table for deletion."""
        return _block(self._readers[1], self.key, rows)

    def insert(self, rows: Sequence[bytes], cursor: duckdb.DuckDBPyConnection) -> None:
        """Insert stored rows, without fingerprints."""
        self.insert_block(self.block(rows), cursor)

    def insert_block(self, block: pa.Table, cursor: duckdb.DuckDBPyConnection) -> None:
        """Insert rows from an Arrow table."""
        fingerprints = FINGERPRINT if FINGERPRINT in block.column_names else "NULL"
        cursor.register("block", block)
        names = ", ".join([*(f"c{column}" for column in self.columns), FINGERPRINT])  # added columns come last
        cursor.execute(
            f"INSERT INTO {self.name} ({names}) SELECT {self.values(list(self.columns))}, {fingerprints} FROM block"
        )
        cursor.unregister("block")

    def replace(
        self, old: Sequence[bytes], new: Sequence[bytes], bookmark: Bookmark | None, cursor: duckdb.DuckDBPyConnection
    ) -> None:
        """Delete the `old` stored rows, insert the `new` ones, and record the bookmark of the resulting state."""
        if old:
            cursor.register("gone", self.key_block(old))
            gone = f"(SELECT {', '.join(f'{self.values([c])} c{c}' for c in self.key)} FROM gone)"
            cursor.execute(f"DELETE FROM {self.name} USING {gone} gone WHERE {self.same_key(self.name, 'gone')}")
            cursor.unregister("gone")
        if new:
            self.insert(new, cursor)
        cursor.execute(f"UPDATE copied SET bookmark = {_blob(bookmark)} WHERE number = {number_of(self.table)}")
        self.bookmark = bookmark


def _blob(value: object) -> str:
    return f"unhex('{msgspec.msgpack.encode(value).hex()}')"


def _block(reader: RowColumns, columns: Collection[int], rows: Sequence[bytes]) -> pa.Table:
    import pyarrow as pa

    from shardforge.storage.rows.rowblocks import rows_of

    return pa.Table.from_arrays(reader.read(rows_of(rows)), [f"c{column}" for column in columns])
