"""Implements `shardforge import`, which loads files into tables and shows a progress bar."""

from __future__ import annotations

from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from shardforge.cli.output import echo_note, fail
from shardforge.cli.remote import Remote, with_remote
from shardforge.errors import DatabaseError
from shardforge.losses import Losses

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID


class Decimal(StrEnum):
    """The decimal separator."""

    POINT = "point"
    COMMA = "comma"


class Dates(StrEnum):
    """The order of day and month in 03/04/2024."""

    DMY = "dmy"
    MDY = "mdy"


class Accept(StrEnum):
    """The kinds of data loss that have no dedicated option."""

    ROUNDING = "rounding"
    TRUNCATION = "truncation"


def _advance(bar: Progress, task: TaskID, done: int) -> None:
    bar.update(task, completed=done)


@with_remote
def import_files(
    remote: Remote,
    files: Annotated[list[Path], typer.Argument(help="CSV, xlsx, JSON Lines, Parquet or Arrow files.")],
    table: Annotated[
        str, typer.Option(help="The target table. By default, each file creates a table named after it.")
    ] = "",
    to: Annotated[str, typer.Option("--to", help="The target database, as a PostgreSQL connection string.")] = "",
    append: Annotated[bool, typer.Option("--append", help="Append to an existing table.")] = False,
    key: Annotated[str, typer.Option(help="The column to use as the primary key.")] = "",
    encoding: Annotated[str, typer.Option(help="The encoding of text files, if it is not UTF-8.")] = "",
    separator: Annotated[str, typer.Option(help="The field separator. Use \\t for a tab.")] = "",
    sheet: Annotated[str, typer.Option(help="The worksheet to import, if an xlsx file has several.")] = "",
    header: Annotated[
        bool | None, typer.Option("--header/--no-header", help="Whether the first row contains the column names.")
    ] = None,
    skip: Annotated[
        int | None, typer.Option(min=0, help="The number of lines to skip at the start of the file.")
    ] = None,
    skip_last: Annotated[
        int | None, typer.Option(min=0, help="The number of rows to skip at the end, such as totals.")
    ] = None,
    keep_empty: Annotated[
        bool | None, typer.Option("--keep-empty/--skip-empty", help="Import empty rows as rows of NULLs, or skip them.")
    ] = None,
    keep_blanks: Annotated[
        bool | None,
        typer.Option("--keep-blanks/--skip-blanks", help="Keep or strip the spaces that follow a separator."),
    ] = None,
    decimal: Annotated[
        Decimal | None, typer.Option(help="The decimal separator, for ambiguous numbers such as 1.234 or 1,234.")
    ] = None,
    dates: Annotated[
        Dates | None, typer.Option(help="The order of day and month, for ambiguous dates such as 03/04/2024.")
    ] = None,
    years_from: Annotated[
        int | None,
        typer.Option(min=1, max=9900, help="The earliest year that a two-digit year can mean. With 1950, 65 is 1965."),
    ] = None,
    null: Annotated[list[str] | None, typer.Option(help="A string to import as NULL. May be repeated.")] = None,
    text: Annotated[
        list[str] | None, typer.Option(help="A column to import as text, unchanged. May be repeated.")
    ] = None,
    accept: Annotated[list[Accept] | None, typer.Option(help="Import despite this kind of data loss.")] = None,
) -> None:
    """Import files into tables, inferring the columns and their types.

    Each file is loaded completely or not at all.
    """
    import psycopg  # imported lazily to keep other commands fast
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    from shardforge.config import libpq
    from shardforge.importer.choices import Choices
    from shardforge.importer.columns import column_name
    from shardforge.importer.loading import load, targets_of
    from shardforge.importer.roundings import roundings
    from shardforge.importer.sources import open_source

    choices = Choices(
        encoding=encoding,
        separator=separator.replace("\\t", "\t"),
        sheet=sheet,
        header=header,
        skip=skip,
        skip_last=skip_last,
        keep_empty=keep_empty,
        keep_blanks=keep_blanks,
        styles=[choice.value for choice in (decimal, dates) if choice is not None],
        years_from=years_from,
        nulls=null or None,
        texts=text or (),
    )
    try:
        with libpq.connect(remote.dsn(to), autocommit=True, client_encoding="UTF8") as connection:
            for file in files:
                name = table or column_name(file.stem)
                targets = targets_of(connection, name) if append else {}
                source = open_source(file, choices, targets)
                losses = Losses(accept or ())
                for loss in (*source.losses, *roundings(connection, source, targets)):
                    losses.add(*loss)
                losses.check(f"Nothing was loaded from {file.name}.")
                with Progress(
                    TextColumn("{task.description}", markup=False),
                    BarColumn(),
                    MofNCompleteColumn(),
                    TimeRemainingColumn(),
                ) as bar:
                    advance = partial(_advance, bar, bar.add_task(file.name, total=source.size))
                    count = load(connection, source, name, key=key, append=append, progress=advance)
                columns = ", ".join(f"{column.name} {column.type}" for column in source.columns)
                typer.echo(f"{name}: {count} rows ({columns})")
                for note in (*source.notes, *(loss.what for loss in losses.accepted)):
                    echo_note(note)
    except psycopg.Error as error:
        fail(DatabaseError(str(error).strip() or "the connection was lost", error.sqlstate or "08006"))
