"""Converts blocks of stored rows to columns and back, with vectorized operations. PURE.

A *layout* is one version of a table's columns. Each row records the layout that it was written with.

A column holds its values in the same encoding as rows do (`rowcodec`): fixed-width values as a numpy array, and all
others as raw bytes. So this works for every type, and only code that inspects values has to interpret them. Converting
100,000 rows of ten columns takes about 50 ms in either direction.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.rows.fields import Columns
from shardforge.storage.rows.valuecodec import filler, fixed, variable

_NUMPY: Final = {
    "?": "?",
    "h": "<i2",
    "i": "<i4",
    "q": "<i8",
    "I": "<u4",
    "Q": "<u8",
    "f": "<f4",
    "d": "<f8",
    "16s": "V16",
    "12s": "V12",
    "24s": "V24",
    "32s": "V32",
}
_INLINE: Final = 12
"""An Arrow binary view stores up to this many bytes inline. Longer values have a 4-byte prefix and an offset."""
MARGIN: Final = 16
"""Padding after the data, because bytes are read this many at a time."""
_WORDS: Final = np.array([0, 4, 8])

type Mask = npt.NDArray[np.bool_]


class Column(NamedTuple):
    """The values of one column. `nulls` marks the NULL values, and is None if there are none."""

    values: Any
    """A numpy array, or an Arrow binary array for a variable-width type."""
    nulls: Mask | None = None

    def taken(self, places: Any) -> Column:
        """Return the values at the given indexes."""
        nulls = None if self.nulls is None else self.nulls[places]
        if isinstance(self.values, np.ndarray):
            return Column(self.values[places], nulls)
        return Column(self.values.take(pa.array(places)), nulls)


class Rows(NamedTuple):
    """Stored rows or other values, as offsets into one buffer that has `MARGIN` bytes of padding at its end."""

    data: npt.NDArray[np.uint8]
    starts: npt.NDArray[np.int64]
    ends: npt.NDArray[np.int64]

    def part(self, start: int, end: int) -> Rows:
        """Return a contiguous slice of the rows."""
        return Rows(self.data, self.starts[start:end], self.ends[start:end])

    def taken(self, places: Any) -> Rows:
        """Return the rows at the given indexes."""
        at = np.asarray(places, np.int64)
        return Rows(self.data, self.starts[at], self.ends[at])


def rows_of(rows: Sequence[bytes]) -> Rows:
    """Concatenate rows into one block."""
    ends = np.cumsum(np.fromiter(map(len, rows), np.int64, len(rows)))
    data = np.frombuffer(b"".join([*rows, bytes(MARGIN)]), np.uint8)
    return Rows(data, np.concatenate((np.zeros(1, np.int64), ends[:-1])), ends)


def joined_rows(parts: Sequence[Rows]) -> Rows:
    """Concatenate blocks of rows."""
    data, starts, ends, size = [], [], [], 0
    for part in parts:
        first, last = int(part.starts.min()), int(part.ends.max())
        data.append(part.data[first:last])
        starts.append(part.starts + (size - first))
        ends.append(part.ends + (size - first))
        size += last - first
    return Rows(np.concatenate([*data, np.zeros(MARGIN, np.uint8)]), np.concatenate(starts), np.concatenate(ends))


def width_of(oid: int) -> str | None:
    """Return the numpy dtype for a fixed-width type, or None for a variable-width one."""
    width = fixed(oid)
    return None if width is None else _NUMPY[width.code]


def constant(oid: int, value: Any, count: int) -> Column:
    """Return a column with the same value in all rows."""
    return column_with(oid, [value]).taken(np.zeros(count, np.int64))


def column_with(oid: int, values: Sequence[Any]) -> Column:
    """Build a column from values in their normal Python representation."""
    nulls = np.array([value is None for value in values], np.bool_)
    width = fixed(oid)
    if width is None:
        encode = variable(oid).encode
        stored = binary([b"" if value is None else encode(value) for value in values])
    else:
        null, pack, kind = filler(width), width.to_packed, _NUMPY[width.code]
        packed = [null if value is None else value if pack is None else pack(value) for value in values]
        stored = np.frombuffer(b"".join(packed), kind) if kind.startswith("V") else np.array(packed, kind)
    return Column(stored, nulls if nulls.any() else None)


class _Layout(NamedTuple):
    head: np.dtype[Any]
    fields: dict[int, str]
    """The header field of each column id. It holds a fixed-width value, or the end offset of a variable-width one."""
    before: dict[int, str]
    """The field with the previous value's end offset, by column id. It is "" for the first variable-width column."""


def _layout(columns: Columns) -> _Layout:
    widths: list[tuple[str, str]] = []
    ends: list[tuple[str, str]] = []
    fields: dict[int, str] = {}
    before: dict[int, str] = {}
    for column, oid in columns:
        width = width_of(oid)
        fields[column] = f"c{column}"
        if width is None:
            before[column] = ends[-1][0] if ends else ""
            ends.append((f"c{column}", "<u4"))
        else:
            widths.append((f"c{column}", width))
    head = np.dtype([("layout", "<u2"), ("nulls", "u1", ((len(columns) + 7) // 8,)), *widths, *ends])
    return _Layout(head, fields, before)


# ---- rows to columns -----------------------------------------------------------------------------


class BlockReader:
    """Splits a table's rows into columns. `missing` maps a column id to its value in rows that predate the column."""

    def __init__(
        self, layouts: Sequence[Columns], missing: Mapping[int, Any], wanted: Collection[int] | None = None
    ) -> None:
        """`wanted` lists the columns to read, or is None for all."""
        self._columns = layouts
        self._wanted = [(column, oid) for column, oid in layouts[-1] if wanted is None or column in wanted]
        self._layouts = [_layout(columns) for columns in layouts]
        self._missing = missing

    def read(self, rows: Rows) -> dict[int, Column]:
        """Read the wanted columns of the newest layout, by column id."""
        newest = len(self._layouts) - 1
        if newest == 0:
            return self._read_layout(0, rows)
        numbers = np.ndarray((len(rows.data) - 1,), "<u2", rows.data, strides=(1,))[rows.starts]
        found = np.unique(numbers).tolist()
        if found == [newest]:
            return self._read_layout(newest, rows)
        indexes = [np.flatnonzero(numbers == number) for number in found]
        parts = [self._read_layout(number, rows.taken(at)) for number, at in zip(found, indexes, strict=True)]
        original_order = np.argsort(np.concatenate(indexes))
        return {column: joined([part[column] for part in parts]).taken(original_order) for column, _ in self._wanted}

    def _read_layout(self, number: int, rows: Rows) -> dict[int, Column]:
        layout, count, data, starts = self._layouts[number], len(rows.starts), rows.data, rows.starts
        size = layout.head.itemsize
        # Gather the headers as raw bytes rather than field by field.
        heads = np.ndarray((len(data) - size + 1,), f"V{size}", data, strides=(1,))[starts].view(layout.head)
        some_null = bool(heads["nulls"].any())
        positions = {column: position for position, (column, _) in enumerate(self._columns[number])}
        found = {}
        for column, oid in self._wanted:
            position = positions.get(column)
            if position is None:
                found[column] = constant(oid, self._missing.get(column), count)
                continue
            nulls = (heads["nulls"][:, position >> 3] >> (position & 7) & 1) == 1 if some_null else None
            if nulls is not None and not nulls.any():
                nulls = None
            values = heads[layout.fields[column]]
            if column in layout.before:
                before = layout.before[column]
                begins = starts + (heads[before] if before else size)
                found[column] = Column(bytes_at(data, begins, starts + values - begins), nulls)
            else:
                found[column] = Column(np.ascontiguousarray(values), nulls)
        return found


def bytes_at(data: npt.NDArray[np.uint8], begins: npt.NDArray[np.int64], lengths: npt.NDArray[np.int64]) -> pa.Array:
    """Extract byte ranges as an Arrow binary array. `data` must end with `MARGIN` bytes of padding."""
    count = len(begins)
    width = int(lengths[0]) if count else 0
    if width and (lengths == width).all():
        found = np.ndarray((len(data) - width + 1,), f"V{width}", data, strides=(1,))[begins]
        return of_matrix(found.view(np.uint8).reshape(count, width))
    inline = np.ndarray((len(data) - _INLINE + 1,), f"V{_INLINE}", data, strides=(1,))[begins]
    words = inline.view("<u4").reshape(count, 3)
    bits = (np.clip(lengths[:, None] - _WORDS, 0, 4) * 8).astype(np.uint64)  # the value's bits in each word
    views = np.zeros((count, 4), "<u4")
    views[:, 0] = lengths
    views[:, 1:] = words & ((np.uint64(1) << bits) - np.uint64(1)).astype("<u4")
    long = lengths > _INLINE
    views[long, 2] = 0  # the only buffer
    views[long, 3] = begins[long]
    return pa.Array.from_buffers(pa.binary_view(), count, [None, pa.py_buffer(views), pa.py_buffer(data)]).cast(
        pa.binary()
    )


def joined(parts: Sequence[Column]) -> Column:
    """Concatenate columns."""
    if len(parts) == 1:
        return parts[0]
    nulls = None
    if any(part.nulls is not None for part in parts):
        nulls = np.concatenate(
            [np.zeros(len(part.values), np.bool_) if part.nulls is None else part.nulls for part in parts]
        )
    if isinstance(parts[0].values, np.ndarray):
        return Column(np.concatenate([part.values for part in parts]), nulls)
    return Column(pa.concat_arrays([part.values for part in parts]), nulls)


# ---- columns to rows -----------------------------------------------------------------------------


class BlockWriter:
    """Assembles columns into rows of a table's newest layout."""

    def __init__(self, layouts: Sequence[Columns]) -> None:
        self._number = len(layouts) - 1
        self._columns = layouts[-1]
        self._layout = _layout(layouts[-1])

    def rows(self, columns: Mapping[int, Column], count: int) -> pa.Array:
        """Return the stored rows, as an Arrow binary array."""
        layout = self._layout
        heads = np.zeros(count, layout.head)
        heads["layout"] = self._number
        parts = []
        end: Any = layout.head.itemsize
        for position, (column, _) in enumerate(self._columns):
            values, nulls = columns[column]
            if nulls is not None:
                heads["nulls"][:, position >> 3] |= nulls.astype(np.uint8) << np.uint8(position & 7)
            if column in layout.before:
                parts.append(values)
                end = end + pc.binary_length(values).to_numpy(zero_copy_only=False)
                heads[layout.fields[column]] = end
            else:
                heads[layout.fields[column]] = values
        matrices = [matrix_of(part) for part in parts]
        if parts and all(matrix is not None for matrix in matrices):
            return of_matrix(np.hstack([heads.view(np.uint8).reshape(count, -1), *matrices]))  # type: ignore[list-item]
        headers = pa.Array.from_buffers(pa.binary(layout.head.itemsize), count, [None, pa.py_buffer(heads)])
        headers = headers.cast(pa.binary())
        return pc.binary_join_element_wise(headers, *parts, b"") if parts else headers


# ---- values of equal length ----------------------------------------------------------------------


def matrix_of(values: pa.Array) -> npt.NDArray[np.uint8] | None:
    """View an Arrow binary array as a matrix with one value per row, or return None if their lengths differ."""
    count = len(values)
    if not count:
        return None
    _, offsets, data = values.buffers()
    ends = np.frombuffer(offsets, np.int32)[values.offset : values.offset + count + 1]
    width = int(ends[1] - ends[0])
    if not width or (np.diff(ends) != width).any():
        return None
    return np.frombuffer(data, np.uint8)[ends[0] : ends[-1]].reshape(count, width)


def of_matrix(matrix: npt.NDArray[np.uint8]) -> pa.Array:
    """Convert the rows of a matrix to an Arrow binary array."""
    count, width = matrix.shape
    offsets = np.arange(0, (count + 1) * width, width, dtype=np.int32)
    return pa.Array.from_buffers(
        pa.binary(), count, [None, pa.py_buffer(offsets), pa.py_buffer(np.ascontiguousarray(matrix))]
    )


# ---- constructors --------------------------------------------------------------------------------


def numbered(first: int, count: int) -> Column:
    """Return a column of consecutive integers."""
    return Column(np.arange(first, first + count, dtype=np.int64))


def binary(values: Sequence[bytes]) -> pa.Array:
    """Convert byte strings to an Arrow array. This takes half as long as `pa.array`."""
    offsets = np.zeros(len(values) + 1, np.int32)
    np.cumsum(np.fromiter(map(len, values), np.int32, len(values)), out=offsets[1:])
    data = pa.py_buffer(b"".join(values))
    return pa.Array.from_buffers(pa.binary(), len(values), [None, pa.py_buffer(offsets), data])


def no_rows(count: int) -> Mask:
    """Return a mask that excludes all rows."""
    return np.zeros(count, np.bool_)
