"""Infers the type of a file's column: the narrowest type that can hold every value. PURE.

A *form* is one notation for a type's values, such as decimals with a comma (see `forms`). Its *style* is its decimal
separator or its order of day and month. Inference starts with all forms, and keeps those that match every value. If two
remaining forms interpret the same text differently, the user must choose a style.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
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
    Trimmed,
    forms,
    has_short_year,
    is_value,
)
from shardforge.losses import Loss

MISSING: Final = frozenset(
    ("NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NaT", "NULL", "null", "None", "\\N"),
)
"""Common markers of a missing value. They are NULL except in a text column, where NA could mean Namibia."""
_NANS: Final = frozenset(("NaN", "nan"))
_HAS_NAN: Final = re.compile(r"numeric|real|double precision").match
_OCTET: Final = r"(25[0-5]|2[0-4]\d|1?\d?\d)"
_CODE: Final = re.compile(rf"\+[\d ]+|\d{{3}}( \d{{3}}){{2,}}|\d+[eE]\d+|{_OCTET}(\.{_OCTET}){{3}}", re.ASCII).fullmatch
"""Matches *codes*: phone numbers, part numbers and IP addresses that would also parse as numbers."""
_NOT_A_CODE: Final = re.compile(r"^-|[.,]|[eE][+-]|^\d{1,3} \d").search
_SMALL_INTEGER: Final = re.compile(r"[1-9]\d{0,8}", re.ASCII).fullmatch
_SHORT_DECIMAL: Final = re.compile(r"-?(?=.{3,16}$)(0|[1-9]\d*)\.\d+", re.ASCII).fullmatch
"""Matches decimals of up to 15 digits, which double precision preserves."""
_THOUSANDS_OR_DECIMAL: Final = re.compile(r"[^\d.,]*[1-9]\d{0,2}\.\d{3}[^\d.,]*", re.ASCII).fullmatch
_DAY_AND_MONTH: Final = re.compile(r"\d\d?[-/.]\d\d?[-/.]\d", re.ASCII).match
_BLANK_CATEGORIES: Final = ("E", "S", "V")
_BLANK_TYPES: Final = '"char" bytea hstore int2vector ltree oidvector refcursor tsquery tsvector xml'.split()
"""Enums, strings, bit strings and these types allow empty or blank values. For other types, a blank cell is NULL."""
_READ_CATEGORIES: Final = ("B", "D", "N", "T")
"""The pg_type categories whose cells we parse: booleans, dates, numbers and intervals. Others are passed unchanged."""
_SEEN_MAX: Final = 1000
_ANY_CENTURY: Final = 2000
"""The default for --years-from. It never affects data, because two-digit years are rejected without that option."""


class Found(NamedTuple):
    """A value and its line number."""

    line: int
    value: str

    def __str__(self) -> str:
        return f"{shown(self.value)} in line {self.line}"


class ColumnInference:
    """Type inference for one column. Call `see` for every cell, then `settle`, then `read` to convert the cells."""

    def __init__(self, name: str, choices: Choices, target: Target | None, *, typed: bool, as_text: bool) -> None:
        """`target` is the table's column, if it exists.

        `typed` means that the file format has types, and `as_text` that the user has forced the column to text.
        """
        self.name = name
        self.form = TEXT
        self._choices = choices
        self._typed = typed
        self._target = target
        self._no_text = target is not None and (target.category in _READ_CATEGORIES or target.type == "uuid")
        self._keeps_blanks = target is None or target.category in _BLANK_CATEGORIES or target.type in _BLANK_TYPES
        self._as_text = as_text or (target is not None and not self._no_text)
        self._forms = [] if self._as_text else list(forms(choices.years_from or _ANY_CENTURY, typed=typed))
        self._nulls = frozenset(MISSING if choices.nulls is None else choices.nulls)
        self._takes_nulls = choices.nulls is not None
        self._seen: set[str] = set()
        self._values = 0
        self._missing: Counter[str] = Counter()
        self._first_missing: dict[str, Found] = {}
        self._nans: frozenset[str] = frozenset()
        """The spellings of NaN that are real values in this column, not missing-value markers."""
        self._ambiguous: Found | None = None
        """The first value that forms of opposite styles interpret differently."""
        self._text_cause: Found | None = None
        """The value that ruled out the last remaining form, and so forced the column to be text."""
        self._code: Found | None = None
        self._has_no_codes = self._no_text
        self._short_year: Found | None = None
        self._open_to_guess: Found | None = None
        """The first number or date that would be ambiguous if the cells were sent to the server unchanged."""
        self._changed: dict[Form, Found] = {}
        self._trimmed: Found | None = None

    @property
    def is_empty(self) -> bool:
        """Whether every cell is empty."""
        return not self._values and not self._missing

    def see(self, cell: str, line: int) -> None:
        """Narrow the candidate forms with one cell."""
        exact = isinstance(cell, Exact)
        value = cell if exact else cell.strip()
        if not value:
            return
        if self._trimmed is None and isinstance(cell, Trimmed):
            self._trimmed = Found(line, value)
        if self._is_missing(value):
            self._missing[value] += 1
            self._first_missing.setdefault(value, Found(line, value))
            return
        self._values += 1
        if self._no_text and not exact and self._open_to_guess is None and self._is_ambiguous_for_server(value):
            self._open_to_guess = Found(line, value)
        if not self._forms and self._values == 2 and not (isinstance(value, Exact) if self._typed else is_value(value)):
            self._text_cause = None  # an ordinary text column
        if not self._forms or (not exact and value in self._seen):
            return
        if not exact and len(self._seen) < _SEEN_MAX:
            self._seen.add(value)
        if self._values == 1 or not self._reads_unchanged(value):
            self._narrow(Found(line, value))

    def _is_missing(self, value: str) -> bool:
        return value in self._nulls and (self._choices.nulls is not None or not isinstance(value, Exact))

    def _is_ambiguous_for_server(self, value: str) -> bool:
        category = self._target and self._target.category
        if category == "N":
            return POINT not in self._choices.styles and _THOUSANDS_OR_DECIMAL(value) is not None
        return category == "D" and (_DAY_AND_MONTH(value) is not None or has_short_year(value))

    def _reads_unchanged(self, value: str) -> bool:
        """Whether every remaining form reads the value unchanged. This fast check is enough for most values."""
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
            self._text_cause = found
            return
        for form, text in texts.items():
            if text != found.value and form.type != "boolean":
                self._changed.setdefault(form, found)
        if self._ambiguous is None and len({text for form, text in texts.items() if form.style}) > 1:
            self._ambiguous = found
        if self._forms[0].type in MOMENTS:
            if self._short_year is None and has_short_year(found.value):
                self._short_year = found
        elif not isinstance(found.value, Exact) and _CODE(found.value):
            self._code = self._code or found
        elif isinstance(found.value, Exact) or _NOT_A_CODE(found.value):
            self._has_no_codes = True

    @property
    def styles(self) -> set[str]:
        """The styles that are still possible for the column."""
        return {form.style for form in self._forms if form.style} if self._values else set()

    def settle(self, file: str) -> None:
        """Choose the column's form. Raises FileError if the user must choose."""
        self._choose_form(file)
        has_nan = self.form.type in NUMBERS if self._target is None else _HAS_NAN(self._target.type)
        if has_nan and self._choices.nulls is None:
            self._nans = _NANS.intersection(self._missing)

    @property
    def type(self) -> str:
        """The column's SQL type, after `settle`."""
        return "numeric" if self._nans and self.form.type in ("integer", "bigint") else self.form.type

    def _choose_form(self, file: str) -> None:
        chosen = self._choices.styles
        remaining = [form for form in self._forms if OPPOSITE.get(form.style) not in chosen]
        if self._forms and not remaining:
            self._text_cause = self._changed.get(self._forms[0])
        if not self._values or not remaining or self._is_really_text(remaining[0]):
            self._takes_nulls |= self._no_text
            if self._open_to_guess is not None and not self._as_text:
                hint = "Write dates in one form, such as 2024-03-14. For numbers such as 1.5, add --decimal point."
                hint += f" See {self._text_cause}." if self._text_cause else ""
                raise self._error(file, self._open_to_guess, "is not in the form of the column's other values", hint)
            return
        self.form, self._takes_nulls = remaining[0], True
        keep_hint = f"To keep it as it is written: --text {shown(self.name)}."
        if self._ambiguous is not None and any(form.style == OPPOSITE.get(self.form.style) for form in remaining):
            numbers = POINT in self.styles
            option = "--decimal point (1.5) or --decimal comma (1,5)" if numbers else "--dates dmy or --dates mdy"
            raise self._error(file, self._ambiguous, "can be read in two ways", f"Specify {option}. {keep_hint}")
        if self._short_year is not None and self._choices.years_from is None:
            hint = f"Specify the range of years: --years-from 1950 means 1950 to 2049. {keep_hint}"
            raise self._error(file, self._short_year, "has a two-digit year", hint)

    def _is_really_text(self, form: Form) -> bool:
        if form.type == "boolean":  # assume PostgreSQL booleans only if both letters occur
            return self._seen in ({"t"}, {"f"})
        return form.type in NUMBERS and self._code is not None and not self._has_no_codes

    def _error(self, file: str, found: Found, fault: str, hint: str) -> FileError:
        return FileError(f"{file}, line {found.line}: {shown(found.value)} in column {shown(self.name)} {fault}", hint)

    def read(self, cell: str | None) -> str | None:
        """Convert a cell to SQL text."""
        if cell is None:
            return None
        value = cell if isinstance(cell, Exact) else cell.strip()
        if self._takes_nulls and self._is_missing(value):
            return "NaN" if value in self._nans else None
        if isinstance(cell, Exact):
            return str(cell)
        if self.form is TEXT:
            return cell if value or self._keeps_blanks else None
        if not value:
            return None
        if (text := self.form.read(value)) is None:
            raise FileError(f"the file changed while it was being read: {shown(value)} is not a valid {self.type}")
        return text

    def losses(self) -> Iterator[Loss]:
        """Report leading spaces that a text column would lose. For other types they are insignificant."""
        if self._trimmed is not None and self.form is TEXT and self._keeps_blanks:
            what = f"column {shown(self.name)} has blanks before {self._trimmed}; --keep-blanks loads them"
            yield Loss("blanks", what, "--skip-blanks")

    def notes(self) -> Iterator[str]:
        """Yield notes about cells that were reinterpreted, and about why a column stays text."""
        column = f"column {shown(self.name)}"
        words = self._first_missing.values()
        nulls = [found for found in words if self._takes_nulls and found.value not in self._nans]
        if nulls:
            count = sum(self._missing[found.value] for found in nulls)
            yield f"{column}: NULL in {counted(count, 'cell')}, such as {nulls[0]}; see --null"
        if not self._as_text and (kept := next((found for found in words if found not in nulls), None)):
            yield f"{column}: {kept} stays as written; --null {shown(kept.value)} makes it NULL"
        if (changed := self._changed.get(self.form)) is not None:
            yield f"{column}: {changed} is read as {self.form.read(changed.value)}; see --text"
        if self.form is not TEXT or self._no_text:
            return
        if self._text_cause is not None and self._values > 1:
            yield f"{column} stays text because of {self._text_cause}"
        elif self._code is not None and self._forms:
            yield f"{column} stays text, because {self._code} may be a code; --append loads it into a column of numbers"
