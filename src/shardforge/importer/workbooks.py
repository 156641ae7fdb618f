"""Reads the rows of an xlsx worksheet with openpyxl."""

from __future__ import annotations

import datetime
import re
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, Final

from openpyxl.cell.text import Text
from openpyxl.reader.excel import ExcelReader
from openpyxl.styles.numbers import is_date_format
from openpyxl.xml.constants import SHARED_STRINGS, SHEET_MAIN_NS
from openpyxl.xml.functions import iterparse

from shardforge.importer.choices import Choices, FileError, shown
from shardforge.importer.forms import Exact
from shardforge.importer.sheets import Row, Sheet

_ESCAPE: Final = re.compile(
    r"_x([Dd][89ABab][0-9A-Fa-f]{2})__x([Dd][C-Fc-f][0-9A-Fa-f]{2})_|_x(?![Dd][89A-Fa-f]|0000)([0-9A-Fa-f]{4})_"
)
"""Matches a workbook's UTF-16 escape for a character that XML forbids, except NUL and unpaired surrogates."""


class _Reader(ExcelReader):  # type: ignore[misc]
    """A workbook reader that leaves the `_xHHHH_` escapes in shared strings for `_text` to decode.

    openpyxl's own reader unescapes `_`, which makes the text after it look like another escape.
    """

    def read_strings(self) -> None:
        """Read the shared strings, which cells refer to by index."""
        part = self.package.find(SHARED_STRINGS)
        if part is None:
            return
        with self.archive.open(part.PartName[1:]) as source:
            for _, element in iterparse(source):
                if element.tag == f"{{{SHEET_MAIN_NS}}}si":
                    self.shared_strings.append(Text.from_tree(element).content)
                    element.clear()


def workbook_sheet(file: Path, choices: Choices) -> Sheet:
    """Return the table in the chosen worksheet, or in the only non-empty one. Raises FileError."""
    with _opened(file, results=False) as book:
        names = [sheet.title for sheet in book.worksheets if any(any(map(_holds, row)) for row in _cells(sheet))]
    listed = ", ".join(map(shown, names))
    if not names:
        raise FileError(f"{file.name} has no rows")
    if choices.sheet and choices.sheet not in names:
        raise FileError(f"{file.name} has no sheet {shown(choices.sheet)} with rows", f"It has {listed}.")
    if not choices.sheet and len(names) > 1:
        raise FileError(f"{file.name} has several sheets: {listed}", "Choose with --sheet.")
    return Sheet(file.name, partial(_rows, file, choices.sheet or names[0]), choices, ragged=True)


@contextmanager
def _opened(file: Path, *, results: bool) -> Iterator[Any]:
    """Open a workbook, with the cached results of its formulas if `results` is set."""
    try:
        with file.open("rb") as source:
            with warnings.catch_warnings(action="ignore", category=UserWarning):  # about styles and drawings
                reader = _Reader(source, read_only=True, data_only=results)
                reader.read()
            with closing(reader.wb) as book:
                yield book
    except FileError:
        raise
    except Exception as error:  # openpyxl propagates any exception of its zip and XML readers
        hint = "Save it again as xlsx or CSV. If it is an archive, unpack it."
        raise FileError(f"{file.name} cannot be read as an xlsx workbook: {error}", hint) from error


def _cells(sheet: Any) -> Iterator[Any]:
    sheet.reset_dimensions()  # some programs record a wrong size, at which openpyxl would stop
    yield from sheet.iter_rows()


def _holds(cell: Any) -> bool:
    return cell.value is not None


def _rows(file: Path, name: str) -> Iterator[Row]:
    with ExitStack() as books:
        results: Iterator[tuple[int, Any]] | None = None
        for line, written in enumerate(_cells(books.enter_context(_opened(file, results=False))[name]), 1):
            cells = written
            if any(cell.data_type == "f" for cell in written):
                results = results or enumerate(_cells(books.enter_context(_opened(file, results=True))[name]), 1)
                cells = next(row for number, row in results if number == line)
                for formula, result in zip(written, cells, strict=True):
                    if formula.data_type == "f" and result.value is None and result.data_type == "n":
                        raise FileError(
                            f"{file.name}, cell {formula.coordinate}: the file has a formula without its result",
                            "Open the file in a spreadsheet program and save it again.",
                        )
            for cell in cells:  # openpyxl substitutes this error for a number that is not a valid date
                if cell.data_type == "e" and cell.value == "#VALUE!" and is_date_format(cell.number_format):
                    hint = "Correct the cell, or give it the format of a number."
                    raise FileError(
                        f"{file.name}, cell {cell.coordinate}: it is formatted as a date, but is not a valid date", hint
                    )
            yield line, [_text(cell) for cell in cells]


def _text(cell: Any) -> str | None:
    value = cell.value
    match value:
        case None | "":
            return None
        case str():
            return _ESCAPE.sub(lambda found: bytes.fromhex("".join(found.groups(""))).decode("utf-16-be"), value)
        case bool():
            return Exact(str(value).lower())
        case int() if value >= 0 and cell.number_format.startswith("00") and not cell.number_format.strip("0"):
            return f"{value:0{len(cell.number_format)}}"  # a postal code or the like, as the sheet shows it
        case int() | float():
            return Exact(f"{Decimal(repr(value)):f}".removesuffix(".0"))
        case datetime.datetime():
            return Exact(str(value).removesuffix(" 00:00:00"))
        case datetime.timedelta():
            return Exact(f"{value.total_seconds():f} seconds")
    return Exact(value.isoformat())
