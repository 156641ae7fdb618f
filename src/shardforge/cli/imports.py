"""`shardforge import`: loads files into tables, with a progress bar."""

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
    """The losses that have no option of their own."""

    ROUNDING = "rounding"
    TRUNCATION = "truncation"


def _advance(bar: Progress, task: TaskID, done: int) -> None:
    bar.update(task, completed=done)


@with_remote
def import_files(
    remote: Remote,
    files: Annotated[list[Path], typer.Argument(help="CSV, xlsx, JSON Lines, Parquet or Arrow files.")],
    table: Annotated[str, typer.Option(help="The table; without it, each file makes one with its own name.")] = "",
    to: Annotated[str, typer.Option("--to", help="A PostgreSQL connection string.")] = "",
    append: Annotated[bool, typer.Option("--append", help="Load into a table that is there.")] = False,
    key: Annotated[str, typer.Option(help="The column that is the primary key.")] = "",
    encoding: Annotated[str, typer.Option(help="Of text files, if it is not UTF-8.")] = "",
    separator: Annotated[str, typer.Option(help="Between cells; \\t is a tab.")] = "",
    sheet: Annotated[str, typer.Option(help="The worksheet of an xlsx file that has several.")] = "",
    header: Annotated[
        bool | None, typer.Option("--header/--no-header", help="Whether the first row has names.")
    ] = None,
    skip: Annotated[int | None, typer.Option(min=0, help="Lines above the table.")] = None,
    skip_last: Annotated[int | None, typer.Option(min=0, help="Rows below the table, such as totals.")] = None,
    keep_empty: Annotated[
        bool | None, typer.Option("--keep-empty/--skip-empty", help="Whether empty rows are rows of NULLs.")
    ] = None,
    keep_blanks: Annotated[
        bool | None, typer.Option("--keep-blanks/--skip-blanks", help="Whether blanks after separators are text.")
    ] = None,
    decimal: Annotated[Decimal | None, typer.Option(help="What 1.234 or 1,234 means.")] = None,
    dates: Annotated[Dates | None, typer.Option(help="What 03/04/2024 means.")] = None,
    years_from: Annotated[int | None, typer.Option(min=1, max=9900, help="With 1950, the year 65 is 1965.")] = None,
    null: Annotated[list[str] | None, typer.Option(help="A text that means NULL; may be repeated.")] = None,
    text: Annotated[list[str] | None, typer.Option(help="A column that stays as written; may be repeated.")] = None,
    accept: Annotated[list[Accept] | None, typer.Option(help="A loss to accept.")] = None,
) -> None:
    """Load files into tables, which are made to fit. A file is loaded whole or not at all."""
    import psycopg  # other commands need neither the driver nor the bar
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
                losses.check(f"Nothing of {file.name} was loaded.")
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
    except DatabaseError as error:
        fail(error)
    except psycopg.Error as error:
        fail(DatabaseError(str(error).strip() or "the connection was lost", error.sqlstate or "08006"))
