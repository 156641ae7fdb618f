"""Reads the rows of a long VALUES list directly from the text, bypassing the parser. PURE.

    VALUES (1, 'a', now()), (2, NULL, now()), (3, 'c'::text, now()), ...

Each cell is split into a value and a form, which is its column, kind of literal and cast. The cells of a column have
many values but few forms. Here, the first column has an integer, the second has a string, NULL and a string with a
cast, and the third has `now()`. Only the forms are parsed, bound and planned. A cell that is not a plain literal or
parameter is its own form, so a few unusual cells do not slow down the others.
"""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from shardforge.scheduler.yielding import each, free_later, yield_point

_BLOCK_CELLS: Final = 1000
"""Approximate number of cells that are read, converted or freed between two yield points."""
_WINDOW: Final = 1 << 20
"""Maximum number of characters scanned in one call. A list with a longer cell is left to the parser."""
_INT4_MAX, _INT8_MAX = 2**31 - 1, 2**63 - 1

_SPACE: Final = r"[ \t\n\r\f\v]*+"
_NOT_TEXT: Final = r"\0\ud800-\udfff"
_CHARACTERS: Final = rf"(?>(?:[^'{_NOT_TEXT}]++|'')*)"
_STRING_END: Final = rf"'(?!{_SPACE}')"
"""Matches a closing quote, unless the string continues on the next line. Such a string is left to the parser."""
_CAST: Final = r'::[\w ."]++(?>(?:\([0-9, ]++\)[a-zA-Z ]*+)?)(?>(?:\[\])*)'
_TOKEN: Final = rf"""
      [eE]'(?>(?:[^'\\{_NOT_TEXT}]++|''|\\[^{_NOT_TEXT}])*){_STRING_END}
    | '{_CHARACTERS}{_STRING_END} | \w++ | "[^"{_NOT_TEXT}]*+" | \$[0-9]++
    | [ \t\n\r\f\v.:+*<>=|&%^@\#~!?]++ | -(?!-) | /(?!\*)
"""


def _nested(depth: int) -> str:
    """The pattern of a token, or of tokens and commas in brackets up to this depth."""
    return _TOKEN if not depth else rf"{_TOKEN} | [(\[](?>(?:,|{_nested(depth - 1)})*)[)\]]"


_cell = re.compile(
    rf"""
    (?: , | (\){_SPACE},{_SPACE}\() | (?<=\() ) {_SPACE}
    (?: (?: (-[0-9]{{1,19}}+(?!:) | [0-9]{{1,19}}+)
          | ((?:-(?![0-9.]++:))?(?:[0-9]++\.[0-9]*+|\.[0-9]++))
          | ('{_CHARACTERS}')
          | \$([0-9]{{1,5}}+)
        ) ({_CAST})? {_SPACE}
      | ((?>(?:{_nested(3)})+))
    ) (?=[,)])
    """,
    re.VERBOSE,
)


class Kind(enum.IntEnum):
    """The kinds of cells. The value of a number is an integer or its text; that of a parameter is its index."""

    INT4 = 0
    INT8 = 1
    NUMERIC = 2
    STRING = 3
    PARAMETER = 4
    OTHER = 5


class Form(NamedTuple):
    """A cell without its value. `text` is the cast after a literal or parameter, or the full text of any other cell."""

    column: int
    kind: Kind
    text: str

    @property
    def example(self) -> str:
        """An expression to parse for this form. For a literal or parameter, it reveals the type of the cast."""
        return self.text if self.kind is Kind.OTHER else f"NULL{self.text}"


type Block = tuple[list[int], list[Any]]
"""A block of whole rows, flattened: each cell's form number, and each cell's value."""


class Cells:
    """All cells of a VALUES list. They are freed incrementally."""

    __slots__ = ("blocks",)

    def __init__(self) -> None:
        self.blocks: list[Block] = []

    def __del__(self) -> None:
        free_later(self.blocks, _BLOCK_CELLS)


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class LongValues:
    """A long VALUES list, which replaces the parser's nodes for it."""

    forms: tuple[Form, ...]
    """The forms, sorted where their order cannot affect type resolution, so that similar lists get equal tuples."""
    cells: Cells
    width: int
    count: int
    text: str
    """The statement's text from the first cell to the last."""
    location: int = 0
    """The byte offset of that text in the statement."""
    examples: tuple[dict[str, Any], ...] = ()
    """The parser's node of each form's example."""

    @property
    def has_parameters(self) -> bool:
        """Whether a cell is a parameter."""
        return any(form.kind is Kind.PARAMETER for form in self.forms)


def read_values(text: str, start: int, rows_min: int, cells_min: int) -> tuple[int, LongValues | None]:
    """Scan cells from `start`, just after an opening parenthesis.

    Returns their end, and the list if it is long enough and all its rows have the same width.
    """
    numbers: dict[tuple[int, Kind, str], int] = {}
    cells = Cells()
    forms: list[int] = []
    values: list[Any] = []
    at, column, width, count = start, 0, 0, 1
    while found := _next_cells(text, at):
        yield_point()
        at = found[-1].end()
        for match in found:
            begins_row, integer, number, string, parameter, cast, other = match.groups("")
            if begins_row:
                width = width or column
                if column != width:
                    return at, None
                column, count = 0, count + 1
                if len(values) >= _BLOCK_CELLS:
                    cells.blocks.append((forms, values))
                    forms, values = [], []
            value: Any = None
            if integer:
                value = int(integer)
                size = value if value >= 0 else -1 - value
                kind = Kind.INT4 if size <= _INT4_MAX else Kind.INT8 if size <= _INT8_MAX else Kind.NUMERIC
                if kind is Kind.NUMERIC:
                    value = integer
            elif string:
                kind, value = Kind.STRING, string[1:-1].replace("''", "'")
            elif number:
                kind, value = Kind.NUMERIC, number
            elif parameter:
                kind, value = Kind.PARAMETER, int(parameter) - 1
            else:
                kind, cast = Kind.OTHER, other
            forms.append(numbers.setdefault((column, kind, cast), len(numbers)))
            values.append(value)
            column += 1
    if column != width or count < rows_min or count * width < cells_min or not text.startswith(")", at):
        return at, None
    cells.blocks.append((forms, values))
    ordered = _sort_forms([Form(*form) for form in each(numbers)], cells)
    return at, LongValues(ordered, cells, width, count, text[start:at])


def _next_cells(text: str, at: int) -> list[re.Match[str]]:
    """The next batch of consecutive cells, starting at `at`."""
    scanner = _cell.scanner(text, at, at + _WINDOW)  # type: ignore[attr-defined]  # typeshed leaves it out
    return list(islice(iter(scanner.match, None), _BLOCK_CELLS))


def _sort_forms(forms: list[Form], cells: Cells) -> tuple[Form, ...]:
    """Sort the forms and renumber the cells to match. A very large number of forms is left unsorted."""
    if len(forms) > _BLOCK_CELLS:
        return tuple(forms)
    ordered = sorted(forms, key=_rank)
    positions = {form: position for position, form in enumerate(ordered)}
    renumbered = [positions[form] for form in forms]
    for numbers, _ in cells.blocks:
        numbers[:] = map(renumbered.__getitem__, numbers)
        yield_point()
    return tuple(ordered)


def _rank(form: Form) -> tuple[int, int, str]:
    """The sort key of a form. Literals without a cast come first in their column.

    The other forms keep their order, because it may decide the column's common type.
    """
    is_word = form.kind is Kind.OTHER and form.text.upper() in ("NULL", "TRUE", "FALSE", "DEFAULT")
    if is_word or (not form.text and form.kind is not Kind.PARAMETER):
        return form.column, form.kind, form.text
    return form.column, len(Kind), ""
