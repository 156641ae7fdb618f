"""Exports a query's rows to a file that this package can import again. A single COPY gives them one snapshot."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from json.encoder import encode_basestring
from typing import BinaryIO, Final

from psycopg import postgres, sql

from shardforge.errors import QueryError
from shardforge.importer.choices import shown
from shardforge.importer.loading import Connection, table_identifier
from shardforge.losses import Losses

_EXACT_OUTPUT: Final = """
    SET TRANSACTION READ ONLY; SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres;
    SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex"""
"""Settings that output every value in full, in a form that parses the same under any settings."""


def _oids(names: str) -> frozenset[int]:
    return frozenset(postgres.types[name].oid for name in names.split())


_NUMBERS: Final = _oids("int2 int4 int8 oid float4 float8 numeric")
_UNQUOTED: Final = _NUMBERS | _oids("bool date time timetz timestamp timestamptz interval uuid")
_BOOL, _JSONB, _MONEY = (postgres.types[name].oid for name in ("bool", "jsonb", "money"))
_FORMULA: Final = re.compile(r"\s*+(?![+-][\d. ]*+(?:[eE][+-]?\d+)?\Z)[=+\-@]").match
"""Matches text that a spreadsheet evaluates as a formula, even if quoted. A signed number is harmless."""
_NOT_WRITTEN: Final = "No file was written. JSON Lines and Parquet have no such risk."


def open_export(connection: Connection, table: str, query: str) -> Export:
    """Start a transaction that reads `query`, or `table` if there is no query. Raises psycopg.Error, QueryError."""
    connection.execute(_EXACT_OUTPUT)
    if not query:
        connection.execute("SET LOCAL row_security = off")  # fail on a policy, instead of silently hiding rows
        query = sql.SQL("SELECT * FROM {}").format(table_identifier(table)).as_string(connection)
    return Export(connection, query.rstrip("; \t\r\n"))


class Export:
    """The result of a query. Each method writes all its rows, and returns the row count."""

    def __init__(self, connection: Connection, query: str) -> None:
        self._cursor, self._query = connection.cursor(), query
        # This locks the tables, so COPY sees the same columns. Binary results also restrict the text to one statement.
        self._cursor.execute(f"SELECT * FROM ({query}\n) q LIMIT 0".encode(), binary=True)
        self._columns = {column.name: column.type_code for column in self._cursor.description or ()}
        if not self._columns:
            raise QueryError("there are no columns to export", "42P10")
        name, count = Counter(column.name for column in self._cursor.description or ()).most_common(1)[0]
        if count > 1:
            raise QueryError(f"{count} columns have the name {shown(name)}", "42701", hint="Rename them with AS.")

    def write_parquet(self, out: BinaryIO) -> int:
        """Write Parquet. The server produces the file, and rejects values that Parquet cannot represent."""
        with self._cursor.copy(f"COPY ({self._query}\n) TO STDOUT (FORMAT parquet)".encode()) as copy:
            out.writelines(copy)
        return self._cursor.rowcount

    def write_json_lines(self, out: BinaryIO) -> int:
        """Write JSON Lines. Values with no exact JSON form are written as strings of their SQL text."""
        columns = [(f"{encode_basestring(name)}: ", _json_writer(oid)) for name, oid in self._columns.items()]
        for row in self._rows():
            cells = [
                key + ("null" if text is None else write(text)) for (key, write), text in zip(columns, row, strict=True)
            ]
            out.write(f"{{{', '.join(cells)}}}\n".encode())
        return self._cursor.rowcount

    def write_csv(self, out: BinaryIO, losses: Losses, *, escapes_formulas: bool) -> int:
        """Write CSV, with text always quoted and NULL as an empty cell.

        Raises LossError if a reader would misread it.
        """

        def quoting(where: str) -> Callable[[str], str]:
            is_reported = False

            def write(text: str) -> str:
                nonlocal is_reported
                if escapes_formulas and _FORMULA(text):
                    text = f"'{text}"
                elif not is_reported and _FORMULA(text):
                    is_reported = True
                    what = f"{where}: a spreadsheet would run {shown(text)}; --escape-formulas puts ' before it"
                    losses.add("formulas", what)
                    losses.check(_NOT_WRITTEN)
                return _quoted(text)

            return write

        writers = [
            str if oid in _UNQUOTED else _quoted if oid == _MONEY else quoting(f"column {shown(name)}")
            for name, oid in self._columns.items()
        ]
        out.write(f"{','.join(map(quoting('the header'), self._columns))}\n".encode())
        row: tuple[str | None, ...] = ()
        for row in self._rows():
            cells = ["" if text is None else write(text) for write, text in zip(writers, row, strict=True)]
            out.write(f"{','.join(cells)}\n".encode())
        if len(row) > 1 and all(text is None or text.isspace() for text in row):
            losses.add("empty-rows", "the last row is blank, so import needs --keep-empty to load it")
        losses.check(_NOT_WRITTEN)
        return self._cursor.rowcount

    def _rows(self) -> Iterator[tuple[str | None, ...]]:
        with self._cursor.copy(f"COPY ({self._query}\n) TO STDOUT".encode()) as copy:
            yield from copy.rows()


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _json_writer(oid: int) -> Callable[[str], str]:
    if oid == _BOOL:
        return lambda text: "true" if text == "t" else "false"
    if oid in _NUMBERS:
        return lambda text: text if text[-1].isdigit() else encode_basestring(text)
    if oid == _JSONB:  # quote scalars, since a JSON null or string would be read back as SQL NULL or text
        return lambda text: text if text[0] in "[{" else encode_basestring(text)
    return encode_basestring
