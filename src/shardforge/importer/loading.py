"""Makes a table for a file, or takes one that is there, and fills it in one transaction."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import psycopg
from psycopg import sql

from shardforge.errors import QueryError
from shardforge.importer.columns import Column, Target
from shardforge.importer.sources import Source

REPORT_ROWS: Final = 1000

Connection = psycopg.Connection[tuple[Any, ...]]

_COLUMNS: Final = """
    SELECT a.attname, a.atttypid, format_type(a.atttypid, a.atttypmod), t.typcategory
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    WHERE a.attrelid = %s::regclass AND a.attnum > 0 AND NOT a.attisdropped"""
_HOLDS_LESS: Final = {
    "bigint": r"real|double precision",
    "integer": r"real",
    "numeric": r"numeric\(.*|real|double precision|money",
    "double precision": r"numeric\(.*|real|money",
    "time": r"time\(.*",
    "timestamp": r"date|time( .*)?|time(stamp)?\(.*",
    "timestamptz": r"date|time( .*)?|time(stamp)?\(.*|timestamp without time zone",
}
"""For the type of a file's column: the types that take its values without an error, but may keep less of them."""


def targets_of(connection: Connection, table: str) -> dict[str, Target]:
    """The columns of a table that is there. Raises psycopg.Error."""
    found = connection.execute(_COLUMNS, (_identifier(table).as_string(connection),))
    return {name: Target(oid, type_name, category) for name, oid, type_name, category in found}


def roundings(columns: Sequence[Column], targets: Mapping[str, Target]) -> Iterator[str]:
    """Notes on the columns of a table that hold less than the file may have."""
    for name, type_name in columns:
        pattern = _HOLDS_LESS.get(re.sub(r"\(.*", "", type_name))
        if (
            pattern
            and name in targets
            and targets[name].type != type_name
            and re.fullmatch(pattern, targets[name].type)
        ):
            yield f'column "{name}": the file has {type_name}, and the table keeps what fits {targets[name].type}'


def _identifier(table: str) -> sql.Identifier:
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
    """Load a file; how many rows there were. All of them are there afterwards, or none.

    `append`: into a table that is there. Raises QueryError, psycopg.Error.
    """
    names, place = [column.name for column in source.columns], _identifier(table)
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
            cursor.execute(sql.SQL("CREATE TABLE {} ({})").format(place, sql.SQL(", ").join(definitions)))
        count = 0
        with cursor.copy(sql.SQL("COPY {} ({}) FROM STDIN").format(place, columns)) as copy:
            for count, row in enumerate(source.rows(), 1):
                copy.write_row(row)
                if count % REPORT_ROWS == 0:
                    progress(count)
        progress(count)
    return count
