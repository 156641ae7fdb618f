"""Converts many stored rows to typed Arrow columns, without per-row work in Python. PURE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from shardforge.encoding.storedtypes import kind_of
from shardforge.storage.rows.fields import Columns
from shardforge.storage.rows.rowblocks import BlockReader, Column, Rows, constant

DAYS_TO_2000: Final = 10_957
MICROS_TO_2000: Final = 946_684_800_000_000  # stored times count from 2000, and Arrow's from 1970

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
    "text": pa.string(),
    "bpchar": pa.string(),
    "numeric": pa.string(),
}


class OutOfRangeError(ValueError):
    """A value that an Arrow column cannot hold: an infinite date or timestamp."""

    def __init__(self, column: int) -> None:
        super().__init__(f"column {column}")
        self.column = column


class RowColumns:
    """Reads selected columns of a table's rows. `missing` maps a column id to its value in rows that predate it."""

    def __init__(
        self, layouts: Sequence[Columns], wanted: Sequence[int], missing: Mapping[int, Any] | None = None
    ) -> None:
        types = dict(layouts[-1])
        self._wanted = [(column, kind_of(types[column])) for column in wanted]
        self._reader = BlockReader(layouts, missing or {}, set(wanted))

    def read(self, rows: Rows) -> list[pa.Array]:
        """Return the columns in the order of `wanted`. Raises OutOfRangeError."""
        if not len(rows.ends):
            return [pa.nulls(0, _ARROW[kind]) for _, kind in self._wanted]
        block = self._reader.read(rows)
        return [_array(column, kind, block[column]) for column, kind in self._wanted]


def constant_column(column: int, oid: int, value: Any) -> pa.Array:
    """Return one value as a single-element array of the type that `RowColumns` uses. Raises OutOfRangeError."""
    return _array(column, kind_of(oid), constant(oid, value, 1))


def _array(column: int, kind: str, found: Column) -> pa.Array:
    values, nulls = found
    valid = None if nulls is None else pa.py_buffer(np.packbits(~nulls, bitorder="little"))
    if not isinstance(values, np.ndarray):
        assert not values.offset, "the reader has made it"
        return pa.Array.from_buffers(_ARROW[kind], len(values), [valid, *values.buffers()[1:]])
    if kind in ("date", "timestamp"):
        shift, limit = (DAYS_TO_2000, 2**31 - 1) if kind == "date" else (MICROS_TO_2000, 2**63 - 1)
        if not -limit < int(values.min()) <= int(values.max()) < limit - shift:
            raise OutOfRangeError(column)
        values = values + values.dtype.type(shift)
    data = np.packbits(values, bitorder="little") if kind == "bool" else np.ascontiguousarray(values)
    return pa.Array.from_buffers(_ARROW[kind], len(values), [valid, pa.py_buffer(data)])
