"""Many stored rows as Arrow columns, without looking at a row in Python. PURE.

Rows are the bytes that `rowcodec` makes. Their fixed places are read as one numpy view of all rows, and texts become
views into the very bytes of the rows. 100,000 rows of ten columns take a tenth of a second.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge.storage.rows.rowcodec import Columns
from shardforge.storage.rows.valuecodec import fixed, variable
from shardforge.storedtypes import kind_of

DAYS_TO_2000: Final = 10_957
MICROS_TO_2000: Final = 946_684_800_000_000

_NUMPY: Final = {"?": "?", "h": "<i2", "i": "<i4", "q": "<i8", "I": "<u4", "f": "<f4", "d": "<f8", "16s": "V16"}
_ARROW: Final = {
    "bool": pa.bool_(),
    "int2": pa.int16(),
    "int4": pa.int32(),
    "int8": pa.int64(),
    "oid": pa.uint32(),
    "float4": pa.float32(),
    "float8": pa.float64(),
    "enum": pa.float64(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "uuid": pa.binary(16),
}
_TEXTS: Final = ("text", "bpchar", "numeric")
_INLINE: Final = 12
"""A string view holds so many bytes itself; of a longer text it holds the first four and where the text is."""
_WORDS: Final = np.array([0, 4, 8])

Ints = npt.NDArray[np.int64]


class OutOfRangeError(ValueError):
    """A value that an Arrow column cannot hold: an infinite date or timestamp."""

    def __init__(self, column: int) -> None:
        super().__init__(f"column {column}")
        self.column = column


class _Place(NamedTuple):
    """Where a column is in rows of one layout. `variable`: its number among those without a fixed width, or -1."""

    position: int
    variable: int


class _Layout(NamedTuple):
    header: np.dtype[Any]
    places: dict[int, _Place]
    """The place of each column, by id."""


def _layout(columns: Columns) -> _Layout:
    fields: list[tuple[str, str] | tuple[str, str, tuple[int, ...]]] = [
        ("layout", "<u2"),
        ("nulls", "u1", ((len(columns) + 7) // 8,)),
    ]
    places: dict[int, _Place] = {}
    ends: list[tuple[str, str]] = []
    for position, (column, oid) in enumerate(columns):
        width = fixed(oid)
        if width is None:
            places[column] = _Place(position, len(ends))
            ends.append((f"e{len(ends)}", "<u4"))
        else:
            places[column] = _Place(position, -1)
            fields.append((f"f{position}", _NUMPY.get(width.code, f"V{width.code[:-1]}")))
    return _Layout(np.dtype([*fields, *ends]), places)


class RowColumns:
    """Reads some columns of a table's rows. `missing`: by column id, what rows older than the column have there."""

    def __init__(
        self, layouts: Sequence[Columns], wanted: Sequence[int], missing: Mapping[int, Any] | None = None
    ) -> None:
        self._layouts = [_layout(columns) for columns in layouts]
        types = dict(layouts[-1])
        self._wanted = [(column, types[column]) for column in wanted]
        self._missing = missing or {}

    def read(self, rows: Sequence[bytes]) -> list[pa.Array]:
        """The columns, in the order in which they are wanted. Rows of different layouts change their order.

        Raises OutOfRangeError.
        """
        if not rows:
            return [pa.nulls(0, _type_of(oid)) for _, oid in self._wanted]
        newest = len(self._layouts) - 1
        if newest == 0 or all(row[0] | row[1] << 8 == newest for row in rows):
            return self._of_layout(newest, rows)
        groups: dict[int, list[bytes]] = {}
        for row in rows:
            groups.setdefault(row[0] | row[1] << 8, []).append(row)
        parts = [self._of_layout(number, group) for number, group in groups.items()]
        return [pa.concat_arrays(list(pieces)) for pieces in zip(*parts, strict=True)]

    def _of_layout(self, number: int, rows: Sequence[bytes]) -> list[pa.Array]:
        layout, count = self._layouts[number], len(rows)
        data = np.frombuffer(b"".join(rows) + bytes(_INLINE + 4), np.uint8)
        starts = np.zeros(count + 1, np.int64)
        np.cumsum(np.fromiter(map(len, rows), np.int64, count), out=starts[1:])
        starts = starts[:-1]
        size = layout.header.itemsize
        heads = np.ndarray((len(data) - size + 1,), layout.header, data, strides=(1,))[starts]
        some_null = bool(heads["nulls"].any())
        found = []
        for column, oid in self._wanted:
            place = layout.places.get(column)
            if place is None:
                found.append(self._constant(column, oid, count))
                continue
            position, number_of = place
            valid = None
            if some_null:
                present = (heads["nulls"][:, position >> 3] >> (position & 7) & 1) == 0
                if not present.all():
                    valid = present
            if number_of < 0:
                found.append(_fixed_column(column, kind_of(oid), heads[f"f{position}"], valid))
            else:
                begins = starts + (heads[f"e{number_of - 1}"] if number_of else size)
                lengths = starts + heads[f"e{number_of}"] - begins
                found.append(_texts(data, begins, lengths, valid))
        return found

    def _constant(self, column: int, oid: int, count: int) -> pa.Array:
        """The values of a column in rows that are older than it."""
        value, kind = self._missing.get(column), kind_of(oid)
        target = _type_of(oid)
        if value is None:
            return pa.nulls(count, target)
        if kind in _TEXTS:
            return pa.array([variable(oid).encode(value).decode()] * count, target)
        width = fixed(oid)
        assert width is not None, "every type is fixed or a text"
        return _fixed_column(column, kind, np.full(count, value, _NUMPY[width.code]), None)


def _type_of(oid: int) -> pa.DataType:
    kind = kind_of(oid)
    return pa.string_view() if kind in _TEXTS else _ARROW[kind]


def _fixed_column(column: int, kind: str, values: npt.NDArray[Any], valid: npt.NDArray[np.bool_] | None) -> pa.Array:
    if kind in ("date", "timestamp"):
        shift, limit = (DAYS_TO_2000, 2**31 - 1) if kind == "date" else (MICROS_TO_2000, 2**63 - 1)
        if len(values) and not -limit < int(values.min()) <= int(values.max()) < limit - shift:
            raise OutOfRangeError(column)
        values = values + values.dtype.type(shift)
    target = _ARROW[kind]
    if kind == "bool":
        return pa.array(values, target, mask=None if valid is None else ~valid)
    bits = None if valid is None else pa.py_buffer(np.packbits(valid, bitorder="little"))
    return pa.Array.from_buffers(target, len(values), [bits, pa.py_buffer(np.ascontiguousarray(values))])


def _texts(data: npt.NDArray[np.uint8], begins: Ints, lengths: Ints, valid: npt.NDArray[np.bool_] | None) -> pa.Array:
    """String views into `data`."""
    count = len(begins)
    inline = np.ndarray((len(data) - _INLINE + 1,), f"V{_INLINE}", data, strides=(1,))[begins]
    words = inline.view("<u4").reshape(count, 3)
    bits = (np.clip(lengths[:, None] - _WORDS, 0, 4) * 8).astype(np.uint64)  # of each word that belong to the text
    views = np.zeros((count, 4), "<u4")
    views[:, 0] = lengths
    views[:, 1:] = words & ((np.uint64(1) << bits) - np.uint64(1)).astype("<u4")
    long = lengths > _INLINE
    views[long, 2] = 0  # the only buffer
    views[long, 3] = begins[long]
    null_bits = None if valid is None else pa.py_buffer(np.packbits(valid, bitorder="little"))
    return pa.Array.from_buffers(pa.string_view(), count, [null_bits, pa.py_buffer(views), pa.py_buffer(data)])
