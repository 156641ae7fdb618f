"""`shardforge export`: writes a table or a query into a new file."""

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
    """The formats of a file."""

    CSV = "csv"
    JSONL = "jsonl"
    PARQUET = "parquet"


class Accept(StrEnum):
    """What a reader may get wrong in a CSV file."""

    FORMULAS = "formulas"
    EMPTY_ROWS = "empty-rows"


_SUFFIXES: Final = {f".{form}": form for form in Format} | {".ndjson": Format.JSONL, ".json": Format.JSONL}


@with_remote
def export(
    remote: Remote,
    file: Annotated[Path, typer.Argument(help="CSV, JSON Lines or Parquet.", callback=local_path)],
    table: Annotated[str, typer.Option(help="By default, the file's name.")] = "",
    query: Annotated[str, typer.Option(help="Instead of a table.")] = "",
    source: Annotated[str, typer.Option("--from", help="A PostgreSQL connection string.")] = "",
    form: Annotated[Format | None, typer.Option("--format", help="By default, the suffix.")] = None,
    escape_formulas: Annotated[bool, typer.Option("--escape-formulas", help="In CSV, put ' before formulas.")] = False,
    accept: Annotated[list[Accept] | None, typer.Option(help="A risk to accept.")] = None,
) -> None:
    """Write a table or query into a new file."""
    import psycopg  # other commands need neither the driver nor the formats

    from shardforge.config import libpq
    from shardforge.importer.columns import column_name
    from shardforge.importer.exporting import open_export

    form = form or _SUFFIXES.get(file.suffix.lower())
    if form is None:
        raise ConfigError(f"the format of {file.name} is not known", hint="Give --format csv, jsonl or parquet.")
    if table and query:
        raise ConfigError("give --table or --query, not both")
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
