"""Defines `CopyFormat`, the options of one COPY, and writes rows as text or CSV lines. PURE.

Source: PostgreSQL 15, COPY, "File Formats".
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, cast

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.encodings import UTF8, encode

_TO_TEXT = str.maketrans({"\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"})

Field = str | None
DEFAULT_FIELD: Final = "\0"
"""The field that a reader returns for the DEFAULT marker. No text value can contain this character."""


class OnError(NamedTuple):
    """ON_ERROR ignore, with its REJECT_LIMIT (0 for no limit) and LOG_VERBOSITY."""

    limit: int
    verbosity: str


@dataclass(frozen=True, slots=True)
class CopyFormat:
    """The options of one COPY."""

    binary: bool = False
    """Whether the format is binary. `copy.binary` then handles it, and the text options are ignored."""
    columns: str = ""
    """"arrow", "parquet", or empty. `copy.columns` handles these formats, and ignores the text options."""
    csv: bool = False
    delimiter: str = "\t"
    null: str = "\\N"
    header: bool = False
    header_match: bool = False
    quote: str = '"'
    escape: str = '"'
    force_quote: frozenset[int] | None = frozenset()
    """The columns that are always quoted, or None for all."""
    force_not_null: frozenset[int] = frozenset()
    force_null: frozenset[int] = frozenset()
    encoding: str = UTF8
    line_end: str = ""
    """The line terminator of a COPY FROM, if it is known before the lines are read."""
    tuples_only: bool = False
    """Whether the header of a binary COPY FROM has been read already."""
    default: str | None = None
    """The marker for a field that takes its column's default."""
    on_error: OnError | None = None


COLUMNAR_CSV: Final = CopyFormat(csv=True, delimiter=",", null="")
"""The intermediate format through which the rows of Arrow and Parquet files are loaded."""

LineWriter = Callable[[Sequence[Field]], str]


class LargeFieldError(Exception):
    """A field is too long to write without yielding. The caller then uses `large_line`."""


def line_writer(form: CopyFormat) -> LineWriter:
    """Return the function that joins a row's fields into a line, with its newline. It raises LargeFieldError."""
    if form.csv:
        return lambda fields: (
            form.delimiter.join([_csv_out(f, i, form, alone=len(fields) == 1) for i, f in enumerate(fields)]) + "\n"
        )
    table, null, delimiter = text_escapes(form), form.null, form.delimiter

    def escaped(field: str) -> str:
        if len(field) > sliced.PIECE:
            raise LargeFieldError
        return field.translate(table)

    return lambda fields: delimiter.join([null if f is None else escaped(f) for f in fields]) + "\n"


def plain_lines(columns: Sequence[Sequence[Field]], form: CopyFormat) -> str | None:
    """Join the columns of many rows into lines, or return None if a field is long or needs escapes or quotes."""
    if not columns or form.force_quote != frozenset():
        return None
    special = [form.delimiter, form.quote, "\n", "\r"] if form.csv else [chr(code) for code in text_escapes(form)]
    written = []
    for fields in columns:
        present = [field for field in fields if field is not None] if None in fields else cast("Sequence[str]", fields)
        if sum(map(len, present)) > sliced.PIECE or any(map("".join(present).__contains__, special)):
            return None
        if form.csv and (form.null in present or "\\." in present):
            return None
        written.append(present if present is fields else [form.null if field is None else field for field in fields])
    return "\n".join(map(form.delimiter.join, zip(*written, strict=True))) + "\n"


def text_escapes(form: CopyFormat) -> dict[int, str]:
    """Return the escapes of the text format, as a table for `str.translate`."""
    table = dict(_TO_TEXT)
    table.setdefault(ord(form.delimiter), "\\" + form.delimiter)
    return table


def large_line(fields: Sequence[Field], form: CopyFormat) -> list[bytes]:
    """Return the line of a row with long fields, in parts, encoded in the client's character set."""
    found: list[bytes] = []
    for part in _large_parts(fields, form):
        found.append(encode(part, form.encoding))
        yield_point()
    return found


def _large_parts(fields: Sequence[Field], form: CopyFormat) -> Iterator[str]:
    table = text_escapes(form)
    for number, field in enumerate(fields):
        if number:
            yield form.delimiter
        if field is None:
            yield form.null
            continue
        quoted = form.csv and _is_quoted(field, number, form, alone=len(fields) == 1)
        if quoted:
            yield form.quote
        for start in range(0, len(field), sliced.PIECE):
            part = field[start : start + sliced.PIECE]
            yield _doubled(part, form) if quoted else part if form.csv else part.translate(table)
        if quoted:
            yield form.quote
    yield "\n"


def header_writer(form: CopyFormat) -> LineWriter:
    """Return the function that writes the header. FORCE_QUOTE applies only to values, not to names."""
    return line_writer(replace(form, force_quote=frozenset()))


def _csv_out(field: Field, offset: int, form: CopyFormat, *, alone: bool) -> str:
    if field is None:
        return form.null
    if len(field) > sliced.PIECE:
        raise LargeFieldError
    return form.quote + _doubled(field, form) + form.quote if _is_quoted(field, offset, form, alone=alone) else field


def _is_quoted(field: str, offset: int, form: CopyFormat, *, alone: bool) -> bool:
    forced = form.force_quote is None or offset in form.force_quote or field == form.null
    special = any(field.find(c) >= 0 for c in (form.delimiter, form.quote, "\n", "\r"))
    return forced or special or (alone and field == "\\.")


def _doubled(text: str, form: CopyFormat) -> str:
    """Escape the quote and escape characters in a text that will be quoted."""
    body = text.replace(form.escape, form.escape * 2) if form.escape != form.quote else text
    return body.replace(form.quote, form.escape + form.quote)
