"""Implements `shardforge export`, which writes a table or a query result to a new file."""

from __future__ import annotations

import signal
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final

import typer

from shardforge.cli.output import echo_note, fail
from shardforge.cli.remote import Remote, local_path, with_remote
from shardforge.config import ConfigError
from shardforge.errors import DatabaseError
from shardforge.losses import Losses
from shardforge.storage.files import whole_file


class Format(StrEnum):
    """The supported file formats."""

    CSV = "csv"
    JSONL = "jsonl"
    PARQUET = "parquet"


class Accept(StrEnum):
    """CSV contents that another program may misread, and that the user can accept."""

    FORMULAS = "formulas"
    EMPTY_ROWS = "empty-rows"


_SUFFIXES: Final = {f".{form}": form for form in Format} | {".ndjson": Format.JSONL, ".json": Format.JSONL}


@with_remote
def export(
    remote: Remote,
    file: Annotated[Path, typer.Argument(help="The CSV, JSON Lines or Parquet file to create.", callback=local_path)],
    table: Annotated[str, typer.Option(help="The table to export. By default, the table named like the file.")] = "",
    query: Annotated[str, typer.Option(help="Export the result of this query instead of a table.")] = "",
    source: Annotated[
        str, typer.Option("--from", help="The database to read, as a PostgreSQL connection string.")
    ] = "",
    form: Annotated[
        Format | None,
        typer.Option("--format", help="The file format. By default, it is inferred from the file extension."),
    ] = None,
    escape_formulas: Annotated[
        bool, typer.Option("--escape-formulas", help="In CSV, prefix spreadsheet formulas with an apostrophe.")
    ] = False,
    accept: Annotated[
        list[Accept] | None,
        typer.Option(help="Export despite this kind of CSV content, which other programs may misread."),
    ] = None,
) -> None:
    """Export a table or a query result to a new file."""
    import psycopg  # imported lazily to keep other commands fast

    from shardforge.config import libpq
    from shardforge.importer.columns import column_name
    from shardforge.importer.exporting import open_export

    form = form or _SUFFIXES.get(file.suffix.lower())
    if form is None:
        raise ConfigError(f"the format of {file.name} is not known", hint="Specify --format csv, jsonl or parquet.")
    if table and query:
        raise ConfigError("specify --table or --query, not both")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the partial file is removed
    losses = Losses(accept or ())
    try:
        with whole_file(file) as out, libpq.connect(remote.dsn(source), client_encoding="UTF8") as connection:
            rows = open_export(connection, table or column_name(file.stem), query)
            if form is Format.CSV:
                count = rows.write_csv(out, losses, escapes_formulas=escape_formulas)
            else:
                count = rows.write_json_lines(out) if form is Format.JSONL else rows.write_parquet(out)
    except OSError as error:
        fail(DatabaseError(f"{file}: {error.strerror}", "58030"))
    except psycopg.Error as error:
        fail(DatabaseError(str(error).strip() or "the connection was lost", error.sqlstate or "08006"))
    typer.echo(f"{file}: {count} row{'' if count == 1 else 's'}")
    for loss in losses.accepted:
        echo_note(loss.what)
