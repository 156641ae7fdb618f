"""Opens any supported file as typed columns and rows of COPY text. The format is detected from its first bytes."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from shardforge.importer.choices import Choices, FileError, shown
from shardforge.importer.columns import Column, Target, column_names
from shardforge.importer.delimited import delimited_sheet
from shardforge.importer.json_lines import JsonLines, is_json
from shardforge.importer.kinds import ColumnInference
from shardforge.importer.sheets import Table
from shardforge.losses import Loss

_ARROW_STARTS: Final = {b"PAR1\x15": "parquet", b"ARROW1\0": "arrow", b"\xff\xff\xff\xff": "arrow"}
_ARROW_SUFFIXES: Final = {".parquet": "parquet", ".arrow": "arrow", ".feather": "arrow"}
_ZIP: Final = b"PK\x03\x04"
_OLD_OFFICE: Final = b"\xd0\xcf\x11\xe0"
_COMPRESSED: Final = (b"\x1f\x8b", b"BZh91AY", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")


class Source(Protocol):
    """A file that can be loaded."""

    columns: list[Column]
    size: int
    """The number of rows."""
    notes: list[str]
    """Notes about content that is not data, or that is written differently in SQL."""
    losses: list[Loss]
    """Possible data that is skipped or changed."""

    def rows(self) -> Iterator[Sequence[str | None]]:
        """Yield the rows in COPY's text format."""


class CellSource:
    """A table of cells that is read twice: once to infer the types, and once to load the rows."""

    def __init__(
        self, file: str, table: Table, choices: Choices, targets: Mapping[str, Target], *, typed: bool
    ) -> None:
        """`typed` means that the format distinguishes numbers from text. Raises FileError."""
        names = column_names(table.names, targets)
        for name in choices.texts:
            if name not in names and name not in table.names:
                raise FileError(f"{file} has no column {shown(name)}", f"It has {', '.join(names)}.")
        inferences = []
        for name, header in zip(names, table.names, strict=True):
            as_text = name in choices.texts or header in choices.texts
            inferences.append(ColumnInference(name, choices, targets.get(name), typed=typed, as_text=as_text))
        self.size = 0
        for line, cells in table.rows():
            self.size += 1
            for kind, cell in zip(inferences, cells, strict=True):
                if cell:
                    kind.see(cell, line)
        for kind in inferences:
            kind.settle(file)
        self._table = table
        # Drop columns with no name and no values, which come from trailing separators and worksheet margins.
        self._kept = [(place, kind) for place, kind in enumerate(inferences) if table.names[place] or not kind.is_empty]
        self.columns = [Column(kind.name, kind.type) for _, kind in self._kept]
        self.losses = table.losses + [loss for kind in inferences for loss in kind.losses()]
        self.notes = table.notes + [note for kind in inferences for note in kind.notes()]

    def rows(self) -> Iterator[Sequence[str | None]]:
        """Yield the rows in COPY's text format."""
        for _, cells in self._table.rows():
            yield [kind.read(cells[place]) for place, kind in self._kept]


def open_source(file: Path, choices: Choices, targets: Mapping[str, Target]) -> Source:
    """Open a file for loading. `targets` are the table's columns, if it exists. Raises FileError."""
    if not file.is_file():
        raise FileError(f"there is no file {file}")
    try:
        source = _source(file, choices, targets)
    except OSError as error:
        raise FileError(f"{file.name} cannot be read: {error.strerror or error}") from None
    if not source.columns:
        raise FileError(f"{file.name} has no columns")
    return source


def _reject_inapplicable(file: Path, choices: Choices, used: Collection[str]) -> None:
    """Reject options that select rows or change values but do not apply to this format, instead of ignoring them."""
    given = {"--skip": choices.skip, "--skip-last": choices.skip_last, "--null": choices.nulls, "--text": choices.texts}
    for option, value in {**given, "--skip-blanks": choices.keep_blanks is False}.items():
        if value and option not in used:
            raise FileError(f"{option} does not apply to the format of {file.name}")


def _source(file: Path, choices: Choices, targets: Mapping[str, Target]) -> Source:
    with file.open("rb") as opened:
        start = opened.read(8)
    form = next((form for magic, form in _ARROW_STARTS.items() if start.startswith(magic)), None)
    if form := form or _ARROW_SUFFIXES.get(file.suffix.lower()):
        from shardforge.importer.arrow_files import ArrowSource  # pyarrow and openpyxl are slow to load

        _reject_inapplicable(file, choices, ())
        return ArrowSource(file, form, targets)
    if start.startswith(_ZIP):
        from shardforge.importer.workbooks import workbook_sheet

        _reject_inapplicable(file, choices, ("--skip", "--skip-last", "--null", "--text"))
        return CellSource(file.name, workbook_sheet(file, choices), choices, targets, typed=True)
    if start.startswith(_OLD_OFFICE):
        raise FileError(f"{file.name} is an xls workbook, or has a password", "Save it as xlsx without one, or as CSV.")
    if start.startswith(_COMPRESSED):
        raise FileError(f"{file.name} is compressed", "Unpack it first.")
    if is_json(file, choices.encoding):
        _reject_inapplicable(file, choices, ("--null", "--text"))
        return CellSource(file.name, JsonLines(file, choices.encoding), choices, targets, typed=True)
    return CellSource(file.name, delimited_sheet(file, choices), choices, targets, typed=False)
