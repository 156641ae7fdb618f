"""Reads the rows of a CSV file, and detects its separator."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from shardforge.importer.choices import Choices, FileError
from shardforge.importer.forms import Trimmed
from shardforge.importer.sheets import SAMPLE_ROWS, Cells, Row, Sheet, extent, usual_width
from shardforge.importer.texts import lines_of

_SEPARATORS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
_DECLARED: Final = re.compile(r"sep=(.)[\r\n]+").fullmatch
"""Matches Excel's optional first line, which declares the separator."""
csv.field_size_limit(1 << 30)


def delimited_sheet(file: Path, choices: Choices) -> Sheet:
    """The table in a CSV file. Raises FileError."""
    encoding = choices.encoding
    declared = _DECLARED(next(lines_of(file, encoding), ""))
    if declared and choices.skip is None:
        choices = choices._replace(skip=1)
    separator = choices.separator or (declared[1] if declared else _separator(file, encoding, choices.skip or 0))
    if len(separator) != 1 or separator in '"\r\n':
        raise FileError("--separator must be one character, and not a quote or a line break")
    skip = choices.skip or 0
    spaced = choices.keep_blanks is False or _is_spaced(file, encoding, separator, skip)
    rows = partial(_rows, file, encoding, separator, skip, spaced=spaced, keep_blanks=choices.keep_blanks)
    return Sheet(file.name, rows, choices)


def _rows(
    file: Path, encoding: str, separator: str, skip: int, *, spaced: bool, keep_blanks: bool | None
) -> Iterator[Row]:
    record: list[str] = []

    def lines() -> Iterator[str]:
        for line in islice(lines_of(file, encoding), skip, None):
            record.append(line)
            yield line

    reader = csv.reader(lines(), delimiter=separator, skipinitialspace=spaced, strict=True)
    try:
        for cells in reader:
            yield skip + reader.line_num, _as_written(cells, "".join(record), spaced=spaced, keep_blanks=keep_blanks)
            record.clear()
    except csv.Error as error:
        line = skip + reader.line_num - len(record) + 1
        hint = 'A cell that begins with a quote has to end with one, and a quote inside it is doubled: "a ""b"" c".'
        raise FileError(f"{file.name}, line {line}: {error}", hint) from None


def _as_written(cells: list[str], record: str, *, spaced: bool, keep_blanks: bool | None) -> Cells:
    """Restore the distinctions that the csv reader drops. As in COPY, an empty cell is NULL and "" is empty text."""
    if not spaced and not ('""' in record and "" in cells):
        return [cell or None for cell in cells]
    restored: Cells = []
    start = 0
    for cell in cells:
        blanks = 0
        while spaced and record.startswith(" ", start + blanks):
            blanks += 1
        quoted = record.startswith('"', start + blanks)
        start += blanks + len(cell) + (cell.count('"') + 3 if quoted else 1)
        if quoted:
            restored.append(cell)
        elif keep_blanks:
            restored.append(" " * blanks + cell or None)
        else:
            restored.append(Trimmed(cell) if cell and blanks and keep_blanks is None else cell or None)
    return restored


def _sample(file: Path, encoding: str, separator: str, skip: int) -> list[Row]:
    """Return the first rows, stopping at a syntax error. The error is reported later, by the full read."""
    rows: list[Row] = []
    try:
        rows.extend(islice(_rows(file, encoding, separator, skip, spaced=True, keep_blanks=False), SAMPLE_ROWS))
    except FileError:
        return rows
    return rows


def _separator(file: Path, encoding: str, skip: int) -> str:
    """Detect the separator that splits the most rows into the same number of cells, above one. Raises FileError."""
    counts = {}
    for separator in _SEPARATORS:
        sample = _sample(file, encoding, separator, skip)
        width, count = usual_width([(line, ["x"] * len(cells)) for line, cells in sample if extent(cells)])
        if width > 1:
            counts[separator] = count
    likely = [separator for separator, count in counts.items() if count == max(counts.values())]
    if len(likely) > 1:
        names = " or ".join(_SEPARATORS[separator] for separator in likely)
        raise FileError(f"{file.name}: its cells may be separated by {names}", "Choose with --separator.")
    return likely[0] if likely else ","


def _is_spaced(file: Path, encoding: str, separator: str, skip: int) -> bool:
    """Whether spaces follow the separators in the first line and in most lines. If not, spaces are part of values."""
    sample = "".join(islice(lines_of(file, encoding), skip, skip + SAMPLE_ROWS))
    # A quoted cell can span lines. A quote inside a cell, as in 3" disk, does not start a quoted cell.
    emptied = re.sub(rf'((?:\A|[{re.escape(separator)}\r\n]) *+)"(?:[^"]++|"")*+"?', r'\1""', sample)
    lines = [line for line in re.split(r"[\r\n]+", emptied) if separator in line]
    tight = re.compile(rf"{re.escape(separator)}[^\s{re.escape(separator)}]").search
    loose = [not tight(line) for line in lines]
    spaced = sum(is_loose and f"{separator} " in line for line, is_loose in zip(lines, loose, strict=True))
    return 2 * spaced > len(lines) and loose[0]
