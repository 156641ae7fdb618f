"""The type of a column of cells: the narrowest that takes every value. PURE.

A column keeps the forms that all of its values have. Where two forms are left that read the same text differently, the
user has to choose.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.importer.choices import Choices, FileError, counted, shown
from shardforge.importer.columns import Target
from shardforge.importer.forms import (
    COMMA,
    MOMENTS,
    NUMBERS,
    OPPOSITE,
    POINT,
    TEXT,
    Exact,
    Form,
    forms,
    has_short_year,
    is_value,
)

MISSING: Final = frozenset(
    ("NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NaT", "NULL", "null", "None", "\\N"),
)
"""Words of programs for a missing value. They are NULL unless the column is text: NA is also Namibia."""
_CODE: Final = re.compile(r"\+[\d ]+|\d+[eE]\d+", re.ASCII).fullmatch
"""Phone numbers and part numbers that can be read as numbers."""
_NO_CODE: Final = re.compile(r"^-|[.,]|[eE][+-]").search
_SMALL_INTEGER: Final = re.compile(r"[1-9]\d{0,8}", re.ASCII).fullmatch
_SHORT_DECIMAL: Final = re.compile(r"-?(0|[1-9]\d{0,8})\.\d{1,8}", re.ASCII).fullmatch
_DAY_AND_MONTH: Final = re.compile(r"\d\d?[-/.]\d\d?[-/.]\d", re.ASCII).match
_STRINGS: Final = "S"
_READ_CATEGORIES: Final = ("B", "D", "N", "T")
"""The pg_type categories of booleans, dates, numbers and intervals. Other columns get the cells as they are written."""
_REMEMBERED_MAX: Final = 1000
_ANY_CENTURY: Final = 2000
"""Serves until a column with years of two digits is refused."""


class Found(NamedTuple):
    """A value, and where it stands."""

    line: int
    value: str

    def __str__(self) -> str:
        return f"{shown(self.value)} in line {self.line}"


class Kind:
    """One column. It `see`s every cell, is `settle`d, and then `read`s the cells."""

    def __init__(self, name: str, choices: Choices, target: Target | None, *, typed: bool, as_text: bool) -> None:
        """`target`: the table's column, if it is there. `typed`: the file has types. `as_text`: the user says so."""
        self.name = name
        self.form = TEXT
        self._choices = choices
        self._typed = typed
        self._no_text = target is not None and (target.category in _READ_CATEGORIES or target.type == "uuid")
        self._keeps_blanks = target is None or target.category == _STRINGS
        self._as_text = as_text or (target is not None and not self._no_text)
        self._forms = [] if self._as_text else list(forms(choices.years_from or _ANY_CENTURY, typed=typed))
        self._nulls = frozenset(MISSING if choices.nulls is None else choices.nulls)
        self._takes_nulls = choices.nulls is not None
        self._remembered: set[str] = set()
        self._values = 0
        self._missing = 0
        self._first_missing: Found | None = None
        self._unclear: Found | None = None
        """The first value that forms of opposite styles read differently."""
        self._odd: Found | None = None
        """The value that made a text of what looked like another type."""
        self._code: Found | None = None
        self._has_no_codes = self._no_text
        self._short_year: Found | None = None
        self._day_and_month: Found | None = None
        self._changed: dict[Form, Found] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no cell holds anything."""
        return not self._values and not self._missing

    def see(self, cell: str, line: int) -> None:
        """Take a cell into account."""
        exact = isinstance(cell, Exact)
        value = cell if exact else cell.strip()
        if not value:
            return
        if not exact and value in self._nulls:
            self._missing += 1
            self._first_missing = self._first_missing or Found(line, value)
            return
        self._values += 1
        if self._no_text and self._day_and_month is None and _DAY_AND_MONTH(value):
            self._day_and_month = Found(line, value)
        if not self._forms and self._values == 2 and not (isinstance(value, Exact) if self._typed else is_value(value)):
            self._odd = None  # it is a column of words
        if not self._forms or (not exact and value in self._remembered):
            return
        if not exact and len(self._remembered) < _REMEMBERED_MAX:
            self._remembered.add(value)
        if self._values == 1 or not self._tells_nothing_new(value):
            self._narrow(Found(line, value))

    def _tells_nothing_new(self, value: str) -> bool:
        """Whether every form that is left reads a value as it stands. Most values need no more than this test."""
        first = self._forms[0]
        if first.type in MOMENTS:
            return not first.style and first.read(value) == value
        if first.type not in NUMBERS or (self._typed and not isinstance(value, Exact)):
            return False
        if "." not in value:
            return _SMALL_INTEGER(value) is not None
        has_point = first.type not in ("integer", "bigint") and self._has_no_codes and COMMA not in self.styles
        return has_point and _SHORT_DECIMAL(value) is not None

    def _narrow(self, found: Found) -> None:
        texts = {form: text for form in self._forms if (text := form.read(found.value)) is not None}
        self._forms = list(texts)
        if not texts:
            self._odd = found
            return
        for form, text in texts.items():
            if text != found.value and form.type != "boolean":
                self._changed.setdefault(form, found)
        if self._unclear is None and len({text for form, text in texts.items() if form.style}) > 1:
            self._unclear = found
        if self._forms[0].type in MOMENTS:
            if self._short_year is None and has_short_year(found.value):
                self._short_year = found
        elif isinstance(found.value, Exact) or _NO_CODE(found.value):
            self._has_no_codes = True
        elif self._code is None and _CODE(found.value):
            self._code = found

    @property
    def styles(self) -> set[str]:
        """The styles in which the column may be written."""
        return {form.style for form in self._forms if form.style} if self._values else set()

    def settle(self, file: str, told: Collection[str]) -> None:
        """Choose the form. `told`: the styles of the file's other columns. Raises FileError where the user has to."""
        chosen = self._choices.styles
        left = [form for form in self._forms if OPPOSITE.get(form.style) not in chosen]
        if self._forms and not left:
            self._odd = self._changed.get(self._forms[0])
        left = [form for form in left if OPPOSITE.get(form.style) not in told] or left
        if not self._values or not left or self._are_names(left[0]):
            self._takes_nulls |= self._no_text
            if self._day_and_month is not None and not self._as_text:  # the server would take the month first
                hint = f"Write its dates in one form, such as 2024-03-14.{f' See {self._odd}.' if self._odd else ''}"
                raise self._error(file, self._day_and_month, "is not in the form of the column's other dates", hint)
            return
        self.form, self._takes_nulls = left[0], True
        keep = f"To keep it as it is written: --text {shown(self.name)}."
        if self._unclear is not None and any(form.style == OPPOSITE.get(self.form.style) for form in left):
            numbers = POINT in self.styles
            option = "--decimal point (1.5) or --decimal comma (1,5)" if numbers else "--dates dmy or --dates mdy"
            raise self._error(file, self._unclear, "can be read in two ways", f"Say which it is: {option}. {keep}")
        if self._short_year is not None and self._choices.years_from is None:
            hint = f"Say which hundred years are meant: --years-from 1950 is 1950 to 2049. {keep}"
            raise self._error(file, self._short_year, "does not say its century", hint)

    def _are_names(self, form: Form) -> bool:
        if form.type == "boolean":  # only both letters tell that they are PostgreSQL's booleans
            return self._remembered in ({"t"}, {"f"})
        return form.type in NUMBERS and self._code is not None and not self._has_no_codes

    def _error(self, file: str, found: Found, fault: str, hint: str) -> FileError:
        return FileError(f"{file}, line {found.line}: {shown(found.value)} in column {shown(self.name)} {fault}", hint)

    def read(self, cell: str | None) -> str | None:
        """SQL's text of a cell."""
        if cell is None:
            return None
        if isinstance(cell, Exact):
            return str(cell)
        value = cell.strip()
        if self._takes_nulls and value in self._nulls:
            return None
        if self.form is TEXT:
            return cell if value or self._keeps_blanks else None
        return self.form.read(value) if value else None

    def notes(self) -> Iterator[str]:
        """Notes on cells that are read otherwise than written, and on why a column stays text."""
        column = f"column {shown(self.name)}"
        if self._first_missing is not None and self._takes_nulls:
            yield f"{column}: NULL in {counted(self._missing, 'cell')}, such as {self._first_missing}; see --null"
        elif self._first_missing is not None and not self._as_text:
            option = f"--null {shown(self._first_missing.value)}"
            yield f"{column}: {self._first_missing} stays a text; {option} makes it NULL"
        if (changed := self._changed.get(self.form)) is not None:
            yield f"{column}: {changed} is read as {self.form.read(changed.value)}; see --text"
        if self.form is not TEXT or self._no_text:
            return
        if self._odd is not None and self._values > 1:
            yield f"{column} stays text because of {self._odd}"
        elif self._code is not None and self._forms:
            yield f"{column} stays text, because {self._code} may be a code; --append loads it into a column of numbers"


def styles_told(kinds: Sequence[Kind]) -> set[str]:
    """The styles that some columns must have and none contradicts: a file is written in one."""
    told = {style for kind in kinds for style in kind.styles if OPPOSITE[style] not in kind.styles}
    return {style for style in told if OPPOSITE[style] not in told}
