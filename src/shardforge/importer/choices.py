"""The user's choices of how a file is read, and the error that asks for one."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.losses import Loss

_SHOWN_MAX: Final = 60


class Choices(NamedTuple):
    """The command's options. What is empty or None is taken from the file."""

    encoding: str = ""
    separator: str = ""
    sheet: str = ""
    header: bool | None = None
    skip: int | None = None
    """Lines above the table."""
    skip_last: int | None = None
    """Rows below the table, not counting empty ones."""
    keep_empty: bool | None = None
    """Whether a row without values is a row of NULLs."""
    keep_blanks: bool | None = None
    """Whether the blanks that begin an unquoted cell of a CSV file belong to its text."""
    styles: Collection[str] = ()
    """Styles of decimals and dates."""
    years_from: int | None = None
    """The first of the hundred years that two digits can mean."""
    nulls: Collection[str] | None = None
    """Texts that mean NULL in every column."""
    texts: Collection[str] = ()
    """Columns that are loaded as they are written."""


class FileError(QueryError):
    """A file cannot be read, or not without being told more."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message, "22000", hint=hint)


def rounding(what: str) -> Loss:
    """The loss of a part of a value."""
    return Loss("rounding", what, "--accept rounding")


def shown(value: str) -> str:
    """A value in a message: quoted, in one line, and short."""
    line = " ".join(value.split())
    return f'"{line}"' if len(line) <= _SHOWN_MAX else f'"{line[:_SHOWN_MAX]}..."'


def counted(count: int, noun: str) -> str:
    """A number with its noun: 1 row, 2 rows."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
