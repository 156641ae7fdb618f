"""Implements `shardforge salvage`, which exports the readable data of a corrupt node as CSV and reports the gaps."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterable, Iterator, Sequence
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

from shardforge.cli.output import Accept, fail
from shardforge.cli.remote import Remote, local_path, with_remote
from shardforge.config import libpq
from shardforge.errors import StorageError
from shardforge.losses import LossError, Losses
from shardforge.storage.private_files import OutputFolder, create_file

MISSING = "missing.txt"
TABLES = "tables.csv"
SEQUENCES = "sequences.csv"
EXIT_MISSING = 1
PIECE_BYTES = 4 << 20

_DATABASES = "SELECT datname, datallowconn FROM pg_catalog.pg_database WHERE datname <> 'template0' ORDER BY 1"
_RELATIONS = """
SELECT n.nspname, c.relname, c.relkind::text
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'm', 'S') AND (c.relkind <> 'm' OR c.relispopulated) AND c.relpersistence <> 't'
    AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY 1, 2"""
_LARGE_OBJECTS = "SELECT oid FROM pg_catalog.pg_largeobject_metadata ORDER BY 1"
_PIECE = "SELECT pg_catalog.lo_get(%s::oid, %s::int8, %s::int4)"

Connection = psycopg.Connection[tuple[Any, ...]]


@with_remote
def salvage(
    remote: Remote,
    out: Annotated[Path, typer.Argument(help="The directory to create for the exported files.", callback=local_path)],
    dsn: Annotated[str, typer.Option(help="The node to read, as a PostgreSQL connection string.")] = "",
    accept: Accept = None,
) -> None:
    """Export all rows that a node with corrupt files can still read, and report what is missing.

    The exit code is 1 if any rows are missing.
    """
    server, losses = remote.dsn(dsn), Losses(accept or ())
    try:
        _Salvage(out, losses).run(server)
    except FileExistsError:
        fail(StorageError(f'"{out}" already exists', "58P02"))
    except (psycopg.Error, OSError) as error:
        fail(StorageError(str(error).strip()))
    for loss in losses.found:
        typer.echo(loss.what)
    typer.echo(f"{'the readable rows are' if losses.found else 'all rows are'} in {out}")
    try:
        losses.check()
    except LossError as error:
        fail(error, EXIT_MISSING)


class _Salvage:
    """Writes all tables, materialized views, sequences and large objects of all databases."""

    def __init__(self, out: Path, losses: Losses) -> None:
        """Raises FileExistsError."""
        self._out, self._losses = OutputFolder(out), losses
        self._tables: list[Sequence[object]] = [("database", "schema", "table", "file")]
        self._sequences: list[Sequence[object]] = [("database", "schema", "sequence", "last_value", "is_called")]

    def run(self, dsn: str) -> None:
        """Export every database, and record each gap as a loss."""
        with libpq.connect(dsn, autocommit=True, client_encoding="UTF8") as connection:
            databases = connection.execute(_DATABASES).fetchall()
        for database, is_open in databases:
            if not is_open:
                self._losses.add("databases", f"{database}: it does not allow connections")
                continue
            with libpq.connect(make_conninfo(dsn, dbname=database), autocommit=True, client_encoding="UTF8") as inside:
                self._database(inside, database)
        missing = "".join(f"{loss.what}\n" for loss in self._losses.found)
        for name, text in ((TABLES, _csv(self._tables)), (SEQUENCES, _csv(self._sequences)), (MISSING, missing)):
            with create_file(self._out.path / name) as file:
                file.write(text.encode())

    def _database(self, connection: Connection, database: str) -> None:
        from shardforge.migration.servers import TEXT_FORMS  # imported lazily to keep other commands fast
        from shardforge.sql.catalog.replication.connections import UNHINDERED

        connection.add_notice_handler(lambda notice: self._losses.add("rows", f"{database}: {notice.message_primary}"))
        # The database's own settings could round values, hide rows, or shadow an operator of these queries.
        connection.execute(f"{'; '.join(TEXT_FORMS)}; {UNHINDERED}")
        connection.execute("SET shardforge.skip_damaged = on")
        connection.execute("SET shardforge.columnar = off")
        console, relations = Console(stderr=True), connection.execute(_RELATIONS).fetchall()
        for schema, name, kind in track(relations, escape(database), console=console, disable=not console.is_terminal):
            with self._tolerating_corruption(database, f'{"sequence" if kind == "S" else "table"} "{schema}.{name}"'):
                if kind == "S":
                    query = SQL("SELECT last_value, is_called::text FROM {}").format(Identifier(schema, name))
                    self._sequences += [(database, schema, name, *row) for row in connection.execute(query)]
                else:
                    self._table(connection, database, schema, name, is_view=kind == "m")
        with self._tolerating_corruption(database, "the list of large objects"):
            for (oid,) in connection.execute(_LARGE_OBJECTS).fetchall():
                with self._tolerating_corruption(database, f"large object {oid}"):
                    self._large_object(connection, database, oid)

    @contextmanager
    def _tolerating_corruption(self, database: str, what: str) -> Iterator[None]:
        try:
            yield
        except psycopg.errors.DataCorrupted as error:
            self._losses.add("rows", f"{database}: {what} could not be read to its end: {error.diag.message_primary}")

    def _table(self, connection: Connection, database: str, schema: str, table: str, *, is_view: bool) -> None:
        path, file = self._out.create([database], [schema, table], ".csv")
        self._tables.append((database, schema, table, path))
        source = SQL("(TABLE {})" if is_view else "{}").format(Identifier(schema, table))
        statement = SQL("COPY {} TO STDOUT (FORMAT csv, HEADER)").format(source)
        with file, connection.cursor() as cursor, cursor.copy(statement) as rows:
            file.writelines(rows)

    def _large_object(self, connection: Connection, database: str, oid: int) -> None:
        _, file = self._out.create([database, "large_objects"], [str(oid)])
        with file:
            for offset in count(0, PIECE_BYTES):
                [(piece,)] = connection.execute(_PIECE, (oid, offset, PIECE_BYTES), binary=True).fetchall()
                if file.write(piece) < PIECE_BYTES:
                    break


def _csv(rows: Iterable[Sequence[object]]) -> str:
    text = io.StringIO()
    csv.writer(text).writerows(rows)
    return text.getvalue()
