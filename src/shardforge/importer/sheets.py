"""Locates the table in the rows of a CSV file or worksheet, skipping titles, totals and empty rows.

`Sheet` finds the titles and the header in a sample of the first rows. Whatever it skips is reported as a *note*, or as
a *loss* if it may be data. The user must accept a loss before the file is loaded.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final, Protocol

from shardforge.importer.choices import Choices, FileError, counted, shown
from shardforge.importer.forms import is_value
from shardforge.importer.kinds import MISSING
from shardforge.losses import Loss

SAMPLE_ROWS: Final = 1000
_TITLES_MAX: Final = 20
_COMPARED_ROWS: Final = 20
_TOTAL: Final = re.compile(r"(grand )?totals?|sum|summe|gesamt(summe|ergebnis)?|totale|totaal", re.IGNORECASE).fullmatch

type Cells = list[str | None]
type Row = tuple[int, Cells]
"""The number of the line on which a row ends, and its cells."""


class Table(Protocol):
    """Named columns of cells."""

    names: list[str]
    """A name can be empty."""
    notes: list[str]
    losses: list[Loss]
    """`notes` and `losses` are complete once the rows have been read."""

    def rows(self) -> Iterator[Row]:
        """Yield the rows, with one cell per name. Raises FileError."""


class Sheet:
    """The table in a grid of cells."""

    def __init__(self, file: str, grid: Callable[[], Iterator[Row]], choices: Choices, *, ragged: bool = False) -> None:
        """`ragged` means that rows end at their last non-empty cell, as in a workbook. Raises FileError."""
        self._file, self._grid, self._skip_last, self._ragged = file, grid, choices.skip_last, ragged
        self._keep_empty = choices.keep_empty
        skip = choices.skip or 0
        sample = list(islice((row for row in grid() if row[0] > skip and extent(row[1])), SAMPLE_ROWS))
        if not sample:
            raise FileError(f"{file} has no rows{f' below line {skip}' if skip else ''}")
        titles = _count_titles(sample) if choices.skip is None else 0
        self._found = [
            f"line {line} is left out as a title: {_format_cells(cells)}; see --skip" for line, cells in sample[:titles]
        ]
        self._doubtful_titles = list(_doubtful_titles(sample, titles))
        self.notes, self.losses = self._found, self._doubtful_titles
        (line, first), *below = sample[titles:]
        if choices.header is False:
            self._last_header_line = sample[titles - 1][0] if titles else skip
            self.names = [""] * len(first)
            self._cells_min = extent(first)
        else:
            if choices.header is None and _looks_like_data(first, below):
                raise FileError(
                    f"{file}, line {line}: {_format_cells(first)} looks like data, not column names",
                    "Specify --no-header or --header. If the table starts further down, use --skip LINES.",
                )
            self._last_header_line = line
            self.names = [" ".join((cell or "").split()) for cell in first]
            if not ragged and _has_row_numbers(first, below):
                self.names.insert(0, "")
                self._found.append("the header has no cell for the first column, which numbers the rows")
            self._cells_min = extent(self.names)
        if ragged:
            self.names += [""] * (max(extent(cells) for _, cells in sample[titles:]) - len(self.names))

    def rows(self) -> Iterator[Row]:
        """The rows below the header. Raises FileError."""
        width = len(self.names)
        deferred: deque[Row] = deque()
        last: Row | None = None
        empty: list[int] = []
        always_filled = set(range(width))
        for line, cells in self._body(deferred):
            if _is_empty(cells):
                empty.append(line)
                if not self._keep_empty:
                    continue
            elif extent(cells) > width or (len(cells) < self._cells_min and not self._ragged):
                raise FileError(
                    f"{self._file}, line {line}: {counted(len(cells), 'cell')}, where the header has {width}",
                    "Use --skip LINES for lines above the table, and --skip-last ROWS for rows below it.",
                )
            padded = cells[:width] + [None] * (width - len(cells))
            if extent(cells):
                last = line, cells
                if None in padded:
                    always_filled = {column for column in always_filled if padded[column] is not None}
            yield line, padded
        if last is not None and self._skip_last is None and _is_total(last[1]):
            raise FileError(
                f"{self._file}, line {last[0]}: {_format_cells(last[1])} looks like a row of totals",
                "Leave it out with --skip-last 1, or load it with --skip-last 0.",
            )
        # Spreadsheets pad a table with empty rows. Trailing empty rows are treated as such padding if some column is
        # never NULL above them, and if they contain no spaces.
        trailing = {line: cells for line, cells in deferred if _is_empty(cells)}
        may_be_data = width == 1 or not always_filled or self._keep_empty or any(map(any, trailing.values()))
        is_padding = self._skip_last or self._ragged or not may_be_data
        if not is_padding:
            empty += trailing
            for line, cells in trailing.items() if self._keep_empty else ():
                yield line, (cells + [None] * width)[:width]
        self.notes = self._found + [
            f"line {line} is left out: {_format_cells(cells)}" for line, cells in deferred if extent(cells)
        ]
        if left_out := (len(trailing) if is_padding else 0) + (0 if self._keep_empty else len(empty)):
            self.notes.append(f"{counted(left_out, 'empty row')} left out")
        self.losses = list(self._doubtful_titles)
        if empty and self._keep_empty is None:
            what = f"{counted(len(empty), 'empty row')} from line {empty[0]} on; --keep-empty loads rows of NULLs"
            self.losses.append(Loss("rows", what, "--skip-empty"))

    def _body(self, deferred: deque[Row]) -> Iterator[Row]:
        """Yield the rows up to the last non-empty one. Trailing empty rows and skipped rows remain in `deferred`."""
        filled = 0
        for line, cells in self._grid():
            if line <= self._last_header_line:
                continue
            if not _is_empty(cells):
                deferred.append((line, cells))
                filled += 1
            elif self._may_be_nulls(cells):
                deferred.append((line, cells if any(cells) else []))
            while filled > (self._skip_last or 0):
                row = deferred.popleft()
                filled -= not _is_empty(row[1])
                yield row

    def _may_be_nulls(self, cells: Cells) -> bool:
        """Whether an empty row is what COPY writes for a row of NULLs, and not just a blank line."""
        if len(self.names) == 1:
            return True
        return bool(self._keep_empty) if self._ragged else len(cells) >= max(2, self._cells_min)


def _is_empty(cells: Cells) -> bool:
    """Whether a row has no values. A quoted empty string counts as a value."""
    return not extent(cells) and "" not in cells


def extent(cells: Sequence[str | None]) -> int:
    """Return the number of cells up to and including the last non-blank one."""
    count = len(cells)
    while count and not (cells[count - 1] or "").strip():
        count -= 1
    return count


def usual_width(rows: Sequence[Row]) -> tuple[int, int]:
    """Return the most common row width, and the number of rows with that width."""
    widths = Counter(width for _, cells in rows if (width := extent(cells)))
    return max(widths.items(), key=lambda found: (found[1], found[0]), default=(0, 0))


def _filled(cells: Cells) -> list[str]:
    return [cell for cell in cells if cell and cell.strip()]


def _format_cells(cells: Cells) -> str:
    return shown(", ".join(_filled(cells)))


def _count_titles(sample: Sequence[Row]) -> int:
    """Count the title rows above the table. The header is the first to reach the last column or fill most columns."""
    width, _ = usual_width(sample)
    for index, (_, cells) in enumerate(sample[:_TITLES_MAX]):
        if extent(cells) >= width:
            return index
        below = sample[index + 1 :]
        if 2 * len(_filled(cells)) > width and not (below and _looks_like_header(below[0][1], below[1:])):
            return index
    return 0


def _doubtful_titles(sample: Sequence[Row], count: int) -> Iterator[Loss]:
    """Report the skipped title rows as losses, unless they clearly cannot be a short header or data."""
    if not count:
        return
    (line, header), *below = sample[count:]
    end = sample[count - 1][0]
    is_apart, is_header = line > end + 1, _looks_like_header(header, below)
    wide = sum(len(_filled(cells)) > 1 for _, cells in sample[:count])
    if (not wide and (is_apart or is_header)) or (wide == 1 and is_apart and is_header):
        return
    for line, cells in sample[:count]:
        yield Loss("rows", f"line {line} may be a title: {_format_cells(cells)}; --skip 0 reads it", f"--skip {end}")


def _cells_above_values(cells: Cells, below: Sequence[Row]) -> Iterator[str]:
    """Yield the non-empty cells of a row whose columns contain numbers, dates or similar values further down."""
    for index, cell in enumerate(cells):
        column = _filled([others[index] for _, others in below[:_COMPARED_ROWS] if index < len(others)])
        values = [value for value in column if value.strip() not in MISSING]
        if cell and cell.strip() and cell.strip() not in MISSING and values and all(map(is_value, values)):
            yield cell


def _looks_like_header(cells: Cells, below: Sequence[Row]) -> bool:
    return not all(map(is_value, _cells_above_values(cells, below)))


def _looks_like_data(cells: Cells, below: Sequence[Row]) -> bool:
    if not below:
        return any(map(is_value, _filled(cells)))
    if not cells[0] and cells[1:] == [str(number) for number in range(len(cells) - 1)]:  # pandas' default names
        return False
    above = list(_cells_above_values(cells, below))
    return bool(above) and all(map(is_value, above))


def _has_row_numbers(header: Cells, below: Sequence[Row]) -> bool:
    """Whether the first column has row numbers and no header cell, as R writes them."""
    return any(extent(cells) > len(header) for _, cells in below) and all(
        len(cells) == len(header) + 1 and cells[0] == str(number) for number, (_, cells) in enumerate(below, 1)
    )


def _is_total(cells: Cells) -> bool:
    label, *others = _filled(cells)
    return bool(_TOTAL(label.strip(" :"))) and bool(others) and all(map(is_value, others))
