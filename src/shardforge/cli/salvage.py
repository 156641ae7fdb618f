"""`shardforge salvage`: what a node with damaged files can still read, as CSV files, and what it cannot."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Annotated

import psycopg
import typer
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier
from rich.console import Console
from rich.progress import track

from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, local_path, with_remote
from shardforge.errors import StorageError

MISSING = "missing.txt"
EXIT_MISSING = 1

_DATABASES = "SELECT datname FROM pg_catalog.pg_database WHERE NOT datistemplate ORDER BY 1"
_TABLES = """
SELECT n.nspname, c.relname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY 1, 2"""

Connection = psycopg.Connection[tuple[str, ...]]


@with_remote
def salvage(
    remote: Remote,
    out: Annotated[Path, typer.Argument(help="A new folder for the files.", callback=local_path)],
    dsn: Annotated[str, typer.Option(help="A PostgreSQL connection string.")] = "",
) -> None:
    """Write out all rows that a node with damaged files can still read, and say which ones are missing.

    Exit code 1 when some are.
    """
    console = Console(stderr=True)
    server = remote.dsn(dsn)
    try:
        out.mkdir(parents=True)
        missing = list(_missing(server, out, quiet=not console.is_terminal))
        (out / MISSING).write_text("".join(f"{line}\n" for line in missing), encoding="utf-8")
    except FileExistsError:
        fail(StorageError(f'"{out}" exists already', "58P02"))
    except (psycopg.Error, OSError) as error:
        fail(StorageError(str(error).strip()))
    for line in missing:
        typer.echo(line)
    typer.echo(f"{'what is left' if missing else 'everything'} is in {out}")
    raise typer.Exit(EXIT_MISSING if missing else 0)


def _missing(dsn: str, out: Path, *, quiet: bool) -> Iterator[str]:
    """Write every table of every database; a line for each gap."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        databases = [name for (name,) in connection.execute(_DATABASES).fetchall()]
    for database in databases:
        gaps: list[str] = []
        with psycopg.connect(make_conninfo(dsn, dbname=database), autocommit=True) as connection:
            connection.add_notice_handler(partial(_note, gaps))
            connection.execute("SET shardforge.skip_damaged = on")
            connection.execute("SET shardforge.columnar = off")
            tables = connection.execute(_TABLES).fetchall()
            for schema, table in track(tables, database, console=Console(stderr=True), disable=quiet):
                try:
                    _write(connection, schema, table, out / database / f"{schema}.{table}.csv")
                except psycopg.errors.DataCorrupted as error:
                    gaps.append(f'table "{schema}.{table}" could not be read to its end: {error.diag.message_primary}')
        yield from (f"{database}: {gap}" for gap in gaps)


def _note(gaps: list[str], notice: psycopg.errors.Diagnostic) -> None:
    gaps.append(notice.message_primary or "")


def _write(connection: Connection, schema: str, table: str, file: Path) -> None:
    file.parent.mkdir(exist_ok=True)
    statement = SQL("COPY {} TO STDOUT (FORMAT csv, HEADER)").format(Identifier(schema, table))
    with file.open("wb") as written, connection.cursor() as cursor, cursor.copy(statement) as rows:
        for piece in rows:
            written.write(piece)
