"""Formats tables in psql's aligned and expanded layouts. PURE.

Cells are never truncated or wrapped. They are processed a column at a time, since a result can have millions of them.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final, NamedTuple

_CONTROL: Final = re.compile(r"[\x01-\x08\x0b-\x1f\x7f-\x9f]")
"""Control characters that a terminal would interpret. Tabs and newlines are excluded, since the layout handles them."""
_SEPARATOR: Final = "\0"
"""Joins the cells of a column. It never occurs in text from a server."""


class Column(NamedTuple):
    """A column of text cells. Numbers are right-aligned."""

    name: str
    cells: Sequence[str]
    is_number: bool = False


def aligned(columns: Sequence[Column]) -> Iterator[str]:
    """Yield the lines of a table with a row for each record."""
    if not columns:
        yield "--"
        return
    names, bodies, rules = [], [], []
    for number, column in enumerate(columns, 1):
        cells, widths = _visible(column.cells)
        (name,), name_widths = _visible([column.name])
        width = max(name_widths + widths)
        is_last = number == len(columns)
        names.append([f"{_pad(line, width, '^')}{mark}" for line, mark in _marked(name)])
        bodies.append(_padded(cells, widths, width, ">" if column.is_number else "<", is_last=is_last))
        rules.append("-" * (width + 2))
    blanks = [" " * (len(rule) - 1) for rule in rules]
    yield from _side_by_side(names, blanks, " ")
    yield "+".join(rules)
    blanks[-1] = ""
    for row in zip(*bodies, strict=True):
        line = "| ".join(row)
        if "\n" in line:
            yield from _side_by_side([cell.split("\n") for cell in row], blanks, " ")
        else:
            yield f" {line}"


def expanded(columns: Sequence[Column]) -> Iterator[str]:
    """Yield the lines of the expanded layout, which has a row for each value. There must be at least one value."""
    names, name_widths = _visible([column.name for column in columns])
    visible = [_visible(column.cells) for column in columns]
    left, right = max(name_widths), max(max(widths) for _, widths in visible)
    names = _padded(names, name_widths, left, "<", is_last=False)
    bodies = [_padded(cells, widths, right, "<", is_last=True) for cells, widths in visible]
    rule, blanks = f"{'-' * left}-+-{'-' * right}", [" " * (left + 1), ""]
    for number, row in enumerate(zip(*bodies, strict=True), 1):
        label = f"-[ RECORD {number} ]"
        yield label + rule[len(label) :]
        for name, cell in zip(names, row, strict=True):
            yield from _side_by_side([name.split("\n"), cell.split("\n")], blanks, "")


def _visible(cells: Sequence[str]) -> tuple[list[str], list[int]]:
    """Return the cells with control characters escaped, and the width of each cell's longest line."""
    if not cells:
        return [], []
    text = without_controls(_SEPARATOR.join(cells))
    escaped = text.split(_SEPARATOR)
    if "\t" in text:
        escaped = ["\n".join(map(_without_tabs, cell.split("\n"))) if "\t" in cell else cell for cell in escaped]
        text = _SEPARATOR.join(escaped)
    spans = escaped if text.isascii() else _display_width_text(text).split(_SEPARATOR)
    return escaped, [max(map(len, span.split("\n"))) for span in spans] if "\n" in text else list(map(len, spans))


def without_controls(text: str) -> str:
    """Escape the control characters in `text`, except tabs and newlines."""
    return _CONTROL.sub(_escape_control, text)


def _escape_control(found: re.Match[str]) -> str:
    code = ord(found[0])
    return "\\r" if found[0] == "\r" else f"\\x{code:02X}" if code < 0x80 else f"\\u{code:04X}"


def _without_tabs(line: str) -> str:
    *before, last = line.split("\t")
    return "".join(part + " " * (8 - len(_display_width_text(part)) % 8) for part in before) + last


def _display_width_text(text: str) -> str:
    """Return a string whose length is the display width of `text`, by repeating or dropping characters."""
    return text.translate({ord(character): character * _width(character) for character in set(text)})


def _width(character: str) -> int:
    if unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in ("W", "F") else 1


def _padded(cells: list[str], widths: list[int], width: int, align: str, *, is_last: bool) -> list[str]:
    """Pad each line of each cell to the column width. The last column gets no trailing spaces."""
    end = "" if is_last else " "
    if align == ">":
        return [" " * (width - own) + cell + end for cell, own in zip(cells, widths, strict=True)]
    padded = cells if is_last else [cell + " " * (width - own + 1) for cell, own in zip(cells, widths, strict=True)]
    return [
        "\n".join(line if is_last and mark == " " else _pad(line, width, "<") + mark for line, mark in _marked(cell))
        if "\n" in cell
        else plain
        for cell, plain in zip(cells, padded, strict=True)
    ]


def _marked(cell: str) -> list[tuple[str, str]]:
    """Return the lines of a cell, each with its continuation mark: "+" if another line follows."""
    *continued, last = cell.split("\n")
    return [*((line, "+") for line in continued), (last, " ")]


def _pad(line: str, width: int, align: str) -> str:
    padding = width - len(line if line.isascii() else _display_width_text(line))
    before = padding // 2 if align == "^" else 0
    return " " * before + line + " " * (padding - before)


def _side_by_side(cells: Sequence[Sequence[str]], blanks: Sequence[str], margin: str) -> Iterator[str]:
    for lines in zip_longest(*cells):
        yield margin + "| ".join(blank if line is None else line for line, blank in zip(lines, blanks, strict=True))
