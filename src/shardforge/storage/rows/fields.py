"""Reads and compares individual columns of stored rows, without decoding the whole row. PURE.

A *layout* is one version of a table's columns, and each row starts with the number of its layout. `rowcodec` describes
the row format.

This module is written for mypyc, which compiles each of librt's reads to a few machine instructions. The uncompiled
build uses the `struct` decoder in `rowcodec` instead.

Invariant: a field's value equals the value that the `struct` decoder returns.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final, final

from librt.strings import read_f64_le, read_i16_le, read_i32_le, read_i64_le
from mypy_extensions import i64

from shardforge.encoding.storedtypes import kind_of
from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.storage.rows.valuecodec import LARGE_JSON, alone, fixed, jsonb_class

Columns = Sequence[tuple[int, int]]
"""(column id, type oid) in attribute order."""
Pairs = list[tuple[bytes, bytes]]
"""(row key, stored row)."""

KEY: Final = -1
"""The pseudo column id that selects the row's key."""
ROW: Final = -2
"""The pseudo column id that selects the stored row itself."""

_INT8: Final = 0
_INT4: Final = 1
_INT2: Final = 2
_BOOL: Final = 3
_TEXT: Final = 4
_FLOAT8: Final = 5
_BYTES: Final = 6
_NUMERIC: Final = 7
_JSONB: Final = 8
_OTHER: Final = 9
_ABSENT: Final = 10
_KEY: Final = 11
_ROW: Final = 12

_KINDS: Final = {
    "int8": _INT8,
    "time": _INT8,
    "timestamp": _INT8,
    "int4": _INT4,
    "date": _INT4,
    "int2": _INT2,
    "bool": _BOOL,
    "text": _TEXT,
    "bpchar": _TEXT,
    "json": _TEXT,
    "citext": _TEXT,
    "float8": _FLOAT8,
    "enum": _FLOAT8,
    "uuid": _BYTES,
    "bytea": _BYTES,
    "numeric": _NUMERIC,
    "jsonb": _JSONB,
}


def is_integer(oid: int) -> bool:
    """Whether values of the type are stored as signed integers or booleans."""
    return _KINDS.get(kind_of(oid), _OTHER) <= _BOOL


def is_text(oid: int) -> bool:
    """Whether values of the type are stored as UTF-8 text."""
    return _KINDS.get(kind_of(oid), _OTHER) == _TEXT


def unreadable(error: Exception) -> StorageError:
    """Return error XX001 for bytes that are not a valid row."""
    return StorageError(f"row cannot be read: {error}", "XX001")


def unknown_layout(number: int) -> StorageError:
    """Return error XX001 for a row with a layout that its table never had."""
    return StorageError(f"row has layout {number}, which the table does not have", "XX001")


@final
class Field:
    """The location of one column in the rows of one layout."""

    def __init__(self, kind: i64, oid: int = 0, constant: object = None) -> None:
        self.kind: i64 = kind
        self.oid: i64 = oid
        """The column's type in this layout, or 0 if the layout lacks the column."""
        self.constant = constant
        """The value to return if the layout lacks the column."""
        self.bit: i64 = 0
        self.at: i64 = 0
        """The offset of a fixed-width value. For a variable-width one, the offset at which its end offset is stored."""
        self.size: i64 = 0
        """The fixed width, or 0 for a variable-width column."""
        self.first: i64 = 0
        """The value's start offset if it is the same in all rows, and otherwise 0."""
        self.decode: Callable[[bytes], Any] = alone(oid).decode if kind in (_JSONB, _OTHER) else bytes
        self._jsonb = jsonb_class()

    def is_null(self, row: bytes) -> bool:
        """Whether the column's bit is set in the null bitmap."""
        bits: i64 = row[2 + (self.bit >> 3)]
        return bits >> (self.bit & 7) & 1 != 0

    def start(self, row: bytes) -> i64:
        """Return the offset of the value's first byte."""
        return self.first or i64(read_i32_le(row, self.at - 4))

    def end(self, row: bytes) -> i64:
        """Return the offset just past the value's last byte."""
        end = self.at + self.size if self.size else i64(read_i32_le(row, self.at))
        if not 0 <= end <= len(row):
            raise ValueError("a value ends outside its row")
        return end

    def integer(self, row: bytes) -> i64:
        """Return the value of a non-NULL column whose type satisfies `is_integer`."""
        kind = self.kind
        if kind == _INT8:
            return read_i64_le(row, self.at)
        if kind == _INT4:
            return i64(read_i32_le(row, self.at))
        if kind == _INT2:
            return i64(read_i16_le(row, self.at))
        return 1 if row[self.at] else 0

    def value(self, row: bytes) -> object:
        """Return the column's value. Raises ValueError or a similar error for a corrupt row."""
        kind = self.kind
        if kind >= _ABSENT:
            return row if kind == _ROW else self.constant
        if self.is_null(row):
            return None
        if kind < _BOOL:
            return self.integer(row)
        if kind == _BOOL:
            return row[self.at] != 0
        if kind == _FLOAT8:
            return read_f64_le(row, self.at)
        data = row[self.start(row) : self.end(row)]
        if kind == _TEXT:
            return sliced.decoded(data)
        if kind == _NUMERIC:
            return Decimal(data.decode())
        if kind == _JSONB and 0 < len(data) <= LARGE_JSON:
            return self._jsonb(None, data)
        return data if kind == _BYTES else self.decode(data)

    def holds(self, row: bytes, text: bytes) -> bool:
        """Whether the column's bytes in this row equal `text`. The column must not be NULL."""
        start, end = self.start(row), self.end(row)
        return end - start == len(text) and row[start:end] == text


def _fields(columns: Columns, wanted: Sequence[int], constants: Sequence[Any]) -> list[Field]:
    """Return the fields for the column ids `wanted` in one layout."""
    locations: dict[int, tuple[int, int, int]] = {}
    at = 2 + (len(columns) + 7) // 8
    variables: list[int] = []
    for position, (column, oid) in enumerate(columns):
        width = fixed(oid)
        if width is None:
            variables.append(position)
        else:
            size = struct.calcsize("<" + width.code)
            locations[column] = position, at, size
            at += size
    for number, position in enumerate(variables):
        locations[columns[position][0]] = position, at + 4 * number, 0
    found: list[Field] = []
    for column, constant in zip(wanted, constants, strict=True):
        if column not in locations:
            found.append(Field(_KEY if column == KEY else _ROW if column == ROW else _ABSENT, 0, constant))
            continue
        position, offset, size = locations[column]
        oid = columns[position][1]
        field = Field(_KINDS.get(kind_of(oid), _OTHER), oid)
        field.bit, field.at, field.size = position, offset, size
        field.first = offset if size else at + 4 * len(variables) if offset == at else 0
        found.append(field)
    return found


@final
class FieldReader:
    """Reads selected columns from rows of any layout of a table. All methods raise XX001 for an invalid row."""

    def __init__(self, layouts: Sequence[Columns], wanted: Sequence[int], constants: Sequence[Any]) -> None:
        """`wanted` lists the column ids, and `constants` their values in the layouts that lack them."""
        self._layouts = layouts
        self._wanted = wanted
        self._constants = constants
        self._number: i64 = len(layouts) - 1
        self.newest = _fields(layouts[-1], wanted, constants)
        self._older: dict[int, list[Field]] = {}

    def fields(self, row: bytes) -> list[Field]:
        """Return the fields for this row's layout."""
        if len(row) < 2:
            raise StorageError("row cannot be read: it has no layout number", "XX001")
        number = i64(read_i16_le(row, 0)) & 0xFFFF
        if number == self._number:
            return self.newest
        found = self._older.get(number)
        if found is None:
            if number > self._number:
                raise unknown_layout(number)
            found = self._older[number] = _fields(self._layouts[number], self._wanted, self._constants)
        return found

    def decode(self, row: bytes) -> tuple[Any, ...]:
        """Return the selected values of one row."""
        return self.row(b"", row)

    def row(self, key: bytes, row: bytes) -> tuple[Any, ...]:
        """Return the selected values of one row. If `KEY` is selected, its value is `key`."""
        fields = self.fields(row)
        try:
            return tuple(key if field.kind == _KEY else field.value(row) for field in fields)
        except (struct.error, ValueError, IndexError, ArithmeticError) as error:
            raise unreadable(error) from error

    def rows(self, pairs: Pairs) -> list[tuple[Any, ...]]:
        """Return the selected values of many rows."""
        return [self.row(key, row) for key, row in pairs]

    def value(self, row: bytes, place: i64) -> object:
        """Return the value of the selected column at index `place`."""
        try:
            return self.fields(row)[place].value(row)
        except (struct.error, ValueError, IndexError, ArithmeticError) as error:
            raise unreadable(error) from error

    def within(self, pairs: Pairs, place: i64, low: i64, high: i64, inside: bool) -> Pairs:
        """Filter rows by whether an integer column is within the bounds or, if not `inside`, outside them."""
        found: list[Any] = []
        listed: list[Any] = pairs  # otherwise mypyc would unbox and rebox each pair
        try:
            for pair in listed:
                row: bytes = pair[1]
                field = self.fields(row)[place]
                if field.kind <= _BOOL:
                    if not field.is_null(row) and (low <= field.integer(row) <= high) == inside:
                        found.append(pair)
                else:
                    value: Any = field.value(row)
                    if value is not None and (low <= value <= high) == inside:
                        found.append(pair)
        except (ValueError, IndexError) as error:
            raise unreadable(error) from error
        return found

    def equal(self, pairs: Pairs, place: i64, text: str, wanted: bool) -> Pairs:
        """Filter rows by whether a text column equals `text` or, if not `wanted`, differs from it."""
        found: list[Any] = []
        listed: list[Any] = pairs
        encoded = sliced.encoded(text)
        try:
            for pair in listed:
                row: bytes = pair[1]
                field = self.fields(row)[place]
                if field.kind == _TEXT:
                    if not field.is_null(row) and field.holds(row, encoded) == wanted:
                        found.append(pair)
                else:
                    value = field.value(row)
                    if value is not None and (value == text) == wanted:
                        found.append(pair)
        except (ValueError, IndexError) as error:
            raise unreadable(error) from error
        return found

    def null(self, pairs: Pairs, index: i64, keep_null: bool) -> Pairs:
        """Filter rows by whether a column is NULL or, if not `keep_null`, is not NULL."""
        found: list[Any] = []
        listed: list[Any] = pairs
        try:
            for pair in listed:
                row: bytes = pair[1]
                field = self.fields(row)[index]
                if (field.constant is None if field.kind == _ABSENT else field.is_null(row)) == keep_null:
                    found.append(pair)
        except IndexError as error:
            raise unreadable(error) from error
        return found
