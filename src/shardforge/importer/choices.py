"""Defines the user's options for reading a file, and the error raised when an option is needed."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.losses import Loss

_SHOWN_MAX: Final = 60


class Choices(NamedTuple):
    """The command's options. An option that is empty or None is inferred from the file."""

    encoding: str = ""
    separator: str = ""
    sheet: str = ""
    header: bool | None = None
    skip: int | None = None
    """The number of lines above the table."""
    skip_last: int | None = None
    """The number of rows below the table, not counting empty ones."""
    keep_empty: bool | None = None
    """Whether an empty row is loaded as a row of NULLs."""
    keep_blanks: bool | None = None
    """Whether the leading spaces of an unquoted CSV cell are part of its value."""
    styles: Collection[str] = ()
    """The chosen decimal separator and date order."""
    years_from: int | None = None
    """The earliest year that a two-digit year can mean."""
    nulls: Collection[str] | None = None
    """Strings that mean NULL in every column."""
    texts: Collection[str] = ()
    """Columns that are loaded as text, unchanged."""


class FileError(QueryError):
    """A file cannot be read, or is ambiguous without another option."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message, "22000", hint=hint)


def rounding(what: str) -> Loss:
    """Return a loss of precision."""
    return Loss("rounding", what, "--accept rounding")


def shown(value: str) -> str:
    """Format a value for a message: quoted, on one line, and truncated."""
    line = " ".join(value.split())
    return f'"{line}"' if len(line) <= _SHOWN_MAX else f'"{line[:_SHOWN_MAX]}..."'


def counted(count: int, noun: str) -> str:
    """A number with its noun: 1 row, 2 rows."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
