"""`shardforge salvage`: what a node with damaged files can still read, as CSV files, and what it cannot."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Annotated, Any

import psycopg
import typer
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier
from rich.console import Console
from rich.markup import escape
from rich.progress import track

from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, local_path, with_remote
from shardforge.config import libpq
from shardforge.errors import StorageError
from shardforge.storage.private_files import OutputFolder, create_file

MISSING = "missing.txt"
TABLES = "tables.csv"
EXIT_MISSING = 1
PIECE_BYTES = 4 << 20

_DATABASES = "SELECT datname FROM pg_catalog.pg_database WHERE NOT datistemplate ORDER BY 1"
_TABLES = """
SELECT n.nspname, c.relname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY 1, 2"""
_LARGE_OBJECTS = "SELECT oid FROM pg_catalog.pg_largeobject_metadata ORDER BY 1"
_PIECE = "SELECT pg_catalog.lo_get(%s::oid, %s::int8, %s::int4)"

Connection = psycopg.Connection[tuple[Any, ...]]


@with_remote
def salvage(
    remote: Remote,
    out: Annotated[Path, typer.Argument(help="A new folder for the files.", callback=local_path)],
    dsn: Annotated[str, typer.Option(help="A PostgreSQL connection string.")] = "",
) -> None:
    """Write out all rows that a node with damaged files can still read, and say which ones are missing.

    Exit code 1 when some are.
    """
    server = remote.dsn(dsn)
    try:
        missing = _Salvage(out).run(server)
    except FileExistsError:
        fail(StorageError(f'"{out}" exists already', "58P02"))
    except (psycopg.Error, OSError) as error:
        fail(StorageError(str(error).strip()))
    for line in missing:
        typer.echo(line)
    typer.echo(f"{'what is left' if missing else 'everything'} is in {out}")
    raise typer.Exit(EXIT_MISSING if missing else 0)


class _Salvage:
    """Writes all tables and large objects of all databases."""

    def __init__(self, out: Path) -> None:
        """Raises FileExistsError."""
        self._out = OutputFolder(out)
        self._missing: list[str] = []
        self._tables = io.StringIO()
        self._listing = csv.writer(self._tables)
        self._listing.writerow(("database", "schema", "table", "file"))

    def run(self, dsn: str) -> list[str]:
        """Return a line for each gap."""
        with libpq.connect(dsn, autocommit=True) as connection:
            databases = [name for (name,) in connection.execute(_DATABASES).fetchall()]
        for database in databases:
            with libpq.connect(make_conninfo(dsn, dbname=database), autocommit=True) as connection:
                self._database(connection, database)
        for name, text in ((TABLES, self._tables.getvalue()), (MISSING, "".join(f"{gap}\n" for gap in self._missing))):
            with create_file(self._out.path / name) as file:
                file.write(text.encode())
        return self._missing

    def _database(self, connection: Connection, database: str) -> None:
        connection.add_notice_handler(lambda notice: self._missing.append(f"{database}: {notice.message_primary}"))
        connection.execute("SET search_path = ''")  # the database's owner could shadow an operator of these queries
        connection.execute("SET row_security = off")  # a policy would hide rows, and run its functions as this user
        connection.execute("SET shardforge.skip_damaged = on")
        connection.execute("SET shardforge.columnar = off")
        console, tables = Console(stderr=True), connection.execute(_TABLES).fetchall()
        for schema, table in track(tables, escape(database), console=console, disable=not console.is_terminal):
            with self._past_corruption(database, f'table "{schema}.{table}"'):
                self._table(connection, database, schema, table)
        with self._past_corruption(database, "the list of large objects"):
            for (oid,) in connection.execute(_LARGE_OBJECTS).fetchall():
                with self._past_corruption(database, f"large object {oid}"):
                    self._large_object(connection, database, oid)

    @contextmanager
    def _past_corruption(self, database: str, what: str) -> Iterator[None]:
        try:
            yield
        except psycopg.errors.DataCorrupted as error:
            self._missing.append(f"{database}: {what} could not be read to its end: {error.diag.message_primary}")

    def _table(self, connection: Connection, database: str, schema: str, table: str) -> None:
        path, file = self._out.create([database], [schema, table], ".csv")
        self._listing.writerow((database, schema, table, path))
        statement = SQL("COPY {} TO STDOUT (FORMAT csv, HEADER)").format(Identifier(schema, table))
        with file, connection.cursor() as cursor, cursor.copy(statement) as rows:
            file.writelines(rows)

    def _large_object(self, connection: Connection, database: str, oid: int) -> None:
        _, file = self._out.create([database, "large_objects"], [str(oid)])
        with file:
            for offset in count(0, PIECE_BYTES):
                [(piece,)] = connection.execute(_PIECE, (oid, offset, PIECE_BYTES), binary=True).fetchall()
                if file.write(piece) < PIECE_BYTES:
                    break
