"""Loads a file into a new or existing table, in one transaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import psycopg
from psycopg import sql

from shardforge.errors import QueryError
from shardforge.importer.columns import Target
from shardforge.importer.sources import Source

REPORT_ROWS: Final = 1000

Connection = psycopg.Connection[tuple[Any, ...]]

_COLUMNS: Final = """
    WITH RECURSIVE c(name, type, typmod) AS (
        SELECT attname, atttypid, atttypmod FROM pg_attribute
        WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT name, typbasetype, typtypmod FROM c JOIN pg_type t ON t.oid = c.type WHERE typtype = 'd')
    SELECT name, type, format_type(type, typmod), typcategory
    FROM c JOIN pg_type t ON t.oid = c.type WHERE typtype <> 'd'"""


def targets_of(connection: Connection, table: str) -> dict[str, Target]:
    """Return the columns of an existing table, with domains resolved to their base types. Raises psycopg.Error."""
    found = connection.execute(_COLUMNS, (table_identifier(table).as_string(connection),))
    return {name: Target(oid, type_name, category) for name, oid, type_name, category in found}


def table_identifier(table: str) -> sql.Identifier:
    """Parse a table name, which can be qualified as schema.table."""
    return sql.Identifier(*table.split("."))


def load(
    connection: Connection,
    source: Source,
    table: str,
    *,
    key: str = "",
    append: bool = False,
    progress: Callable[[int], None] = lambda done: None,
) -> int:
    """Load a file atomically, and return the row count.

    With `append` the table must exist, and otherwise it is created. Raises QueryError, psycopg.Error.
    """
    names, identifier = [column.name for column in source.columns], table_identifier(table)
    if key and key not in names:
        raise QueryError(f'there is no column "{key}"; the file has {", ".join(names)}', "42703")
    columns = sql.SQL(", ").join(map(sql.Identifier, names))
    with connection.transaction(), connection.cursor() as cursor:
        if not append:
            definitions = [
                sql.SQL("{} {}").format(sql.Identifier(name), sql.SQL(type_name)) for name, type_name in source.columns
            ]
            if key:
                definitions.append(sql.SQL("PRIMARY KEY ({})").format(sql.Identifier(key)))
            cursor.execute(sql.SQL("CREATE TABLE {} ({})").format(identifier, sql.SQL(", ").join(definitions)))
        count = 0
        with cursor.copy(sql.SQL("COPY {} ({}) FROM STDIN").format(identifier, columns)) as copy:
            for count, row in enumerate(source.rows(), 1):
                copy.write_row(row)
                if count % REPORT_ROWS == 0:
                    progress(count)
        progress(count)
    return count
