"""Parses the tuples of a binary COPY FROM into whole columns in stored form. PURE.

Numbers, times and uuids are converted a column at a time. Texts, numerics and jsonb are handled as in a text COPY, and
each value of any other type goes through its receive function. Invalid data is left to the row-by-row reader, which
reports the error.
"""

from __future__ import annotations

import struct
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.sql.bulk.framing import Frames, frames, numeric_text
from shardforge.sql.bulk.texts import FallbackError, TextReader
from shardforge.sql.catalog.descriptors import Column as TableColumn
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import END_DATE, END_TIMESTAMP, MIN_DATE, MIN_TIMESTAMP, USECS_PER_DAY
from shardforge.sql.types.registry import receive_function
from shardforge.storage.rows.rowblocks import MARGIN, Column, Mask, bytes_at, width_of

_FIXED: Final = {
    oids.BOOL: "u1",
    oids.INT2: ">i2",
    oids.INT4: ">i4",
    oids.INT8: ">i8",
    oids.FLOAT4: ">f4",
    oids.FLOAT8: ">f8",
    oids.DATE: ">i4",
    oids.TIME: ">i8",
    oids.TIMESTAMP: ">i8",
    oids.TIMESTAMPTZ: ">i8",
    oids.UUID: "V16",
}
"""The types whose binary format equals their stored form, except for byte order."""
_RANGES: Final = {
    oids.DATE: (MIN_DATE, END_DATE),
    oids.TIME: (0, USECS_PER_DAY + 1),
    oids.TIMESTAMP: (MIN_TIMESTAMP, END_TIMESTAMP),
    oids.TIMESTAMPTZ: (MIN_TIMESTAMP, END_TIMESTAMP),
}
"""The half-open range of finite values of each type."""
_TEXTS: Final = (oids.TEXT, oids.VARCHAR, oids.BPCHAR)
_JSONB_VERSION: Final = "\x01"
"""The binary format of jsonb is this byte followed by the text."""

_Bytes = npt.NDArray[np.uint8]
_Numbers = npt.NDArray[np.int64]


class TupleReader(TextReader):
    """Parses blocks of complete tuples, without the stream's header and trailer."""

    _framed: tuple[bytes, Frames] | None = None

    def _frames(self, data: bytes) -> Frames:
        if self._framed is None or self._framed[0] is not data:
            self._framed = data, frames(data, len(self._columns))
        return self._framed[1]

    def is_whole(self, data: bytes) -> bool:
        """Whether the data consists only of complete tuples."""
        return self._frames(data).end == len(data)

    def read(self, data: bytes) -> tuple[dict[int, Column], int]:
        """Parse a block into columns by column id, and return them with the row count. Raises FallbackError."""
        count, _, offsets = self._frames(data)
        buffer = np.frombuffer(data + bytes(MARGIN), np.uint8)
        field_offsets = np.frombuffer(offsets, "<i4").reshape(count, len(self._columns))
        found = {}
        for number, column in enumerate(self._columns):
            at = field_offsets[:, number].astype(np.int64)
            lengths = _values_at(buffer, at, ">i4").astype(np.int64)
            nulls = lengths < 0
            values = self._fixed(column, buffer, at + 4, lengths, nulls)
            if values is None:
                values = self._variable(column, bytes_at(buffer, at + 4, np.maximum(lengths, 0)), nulls)
            found[column.id] = Column(values, nulls if nulls.any() else None)
        return found, count

    @staticmethod
    def _fixed(column: TableColumn, whole: _Bytes, starts: _Numbers, lengths: _Numbers, nulls: Mask) -> Any:
        """Convert a fixed-width column. Returns None if its values need individual checks."""
        oid = column.type_oid
        kind = _FIXED.get(oid)
        if kind is None or 0 <= column.typmod < 6 or ((lengths != np.dtype(kind).itemsize) & ~nulls).any():
            return None
        values = _values_at(whole, starts, kind)
        values[nulls] = np.zeros((), kind)
        if values.dtype.kind == "f":
            values[np.isnan(values)] = np.nan  # normalize NaNs, because keys encode the bits
        if oid in _RANGES and not _RANGES[oid][0] <= int(values.min()) <= int(values.max()) < _RANGES[oid][1]:
            return None
        return values.astype(width_of(oid))

    def _variable(self, column: TableColumn, values: pa.Array, nulls: Mask) -> Any:
        """Convert binary values to their stored form. Raises FallbackError."""
        oid = column.type_oid
        if oid == oids.BYTEA:
            return values
        given = pc.if_else(pa.array(nulls), None, values) if nulls.any() else values
        if oid in _TEXTS or oid in self._enums:
            return self._column(column, _texts(given)).values
        if oid == oids.JSONB and pc.all(pc.starts_with(given, _JSONB_VERSION)).as_py():
            return self._column(column, _texts(pc.binary_replace_slice(given, 0, 1, b""))).values
        fields = given.to_pylist()
        if oid == oids.NUMERIC:
            texts = pa.array([None if field is None else numeric_text(field) for field in fields], pa.string())
            if texts.null_count == given.null_count:
                return self._column(column, texts).values
        try:
            return self._stored(column, fields, receive_function(oid, self._settings))
        except (ValueError, IndexError, ArithmeticError, struct.error) as error:
            raise FallbackError from error


def _values_at(buffer: _Bytes, starts: _Numbers, kind: str) -> Any:
    return np.ndarray((len(buffer) - np.dtype(kind).itemsize + 1,), kind, buffer, strides=(1,))[starts]


def _texts(values: pa.Array) -> pa.Array:
    """Cast bytes to texts. Raises FallbackError unless they are valid UTF-8 without NUL characters."""
    if pc.any(pc.match_substring(values, b"\0")).as_py():
        raise FallbackError
    try:
        return values.cast(pa.string())
    except pa.ArrowInvalid as error:
        raise FallbackError from error
