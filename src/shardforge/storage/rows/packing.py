"""Defines *packed* result rows, which carry stored rows so that a server can send columns without decoding them. PURE.

A packed row is a tuple whose first item is its `Packing`, which maps each result column to a *slot* (an index in the
tuple). A slot holds either a stored row or a computed value. For example, a result row of `SELECT a, b, c + 1 FROM t`
can be `(packing, stored row of t, value of c + 1)`. Either all rows of a batch have the same packing, or none is
packed.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final, final

from shardforge.scheduler.yielding import parts
from shardforge.storage.rows.fields import FieldReader
from shardforge.storage.rows.rowcodec import Decoder, Row, RowCodec

VALUE: Final = -1
"""A pseudo position, for a result column whose slot holds a computed value and not a stored row."""


@final
class Packing:
    """Describes where the columns of a result are located in its packed rows."""

    def __init__(self, codecs: dict[int, RowCodec], columns: Sequence[tuple[int, int]]) -> None:
        """`codecs` has a codec for each slot that holds a stored row.

        `columns` has, for each result column, its slot and its position in the table's current columns, or `VALUE`.
        """
        self._codecs = codecs
        self._positions: dict[int, list[int]] = {slot: [] for slot in codecs}
        self.columns: list[tuple[int, int]] = []
        """For each column, its slot and either its index among the fields of that slot's reader, or VALUE."""
        for slot, position in columns:
            if position == VALUE:
                self.columns.append((slot, VALUE))
            else:
                self.columns.append((slot, len(self._positions[slot])))
                self._positions[slot].append(position)
        self._readers: dict[int, FieldReader] = {}
        self._unpacker: _Unpacker | None = None

    def reader(self, slot: int) -> FieldReader:
        """Return the reader for the stored rows in a slot."""
        if slot not in self._readers:
            self._readers[slot] = self._codecs[slot].reader(self._positions[slot])
        return self._readers[slot]

    def values(self, rows: Sequence[Row]) -> list[Row]:
        """Unpack the rows into plain values."""
        unpacker = self._unpacker
        if unpacker is None:
            unpacker = self._unpacker = _Unpacker(self._codecs, self._positions, self.columns, len(rows[0]))
        return [unpacker.values(row) for part in parts(rows) for row in part]


@final
class _Unpacker:
    """Appends the decoded values of each stored row to the packed row, and then picks the result columns."""

    def __init__(
        self, codecs: dict[int, RowCodec], positions: dict[int, list[int]], columns: list[tuple[int, int]], width: int
    ) -> None:
        self._slots: list[tuple[int, Decoder, Row]] = []
        starts: dict[int, int] = {}
        for slot, wanted in positions.items():
            self._slots.append((slot, codecs[slot].decoder(wanted), (None,) * len(wanted)))
            starts[slot] = width
            width += len(wanted)
        assert len(columns) > 1, "a single column is not packed"
        self._pick: Any = itemgetter(*[slot if index == VALUE else starts[slot] + index for slot, index in columns])

    def values(self, row: Row) -> Row:
        for slot, decode, nulls in self._slots:
            stored = row[slot]
            row += nulls if stored is None else decode(stored)
        picked: Row = self._pick(row)
        return picked


@final
class Trimmer:
    """Shrinks a large stored row to the columns that will be read."""

    def __init__(self, codec: RowCodec, positions: list[int]) -> None:
        self._codec = codec
        self._positions = positions
        self._decode: Decoder | None = None

    def trimmed(self, row: bytes) -> bytes:
        """Re-encode the row in the newest layout, with NULL in all other columns."""
        if self._decode is None:
            self._decode = self._codec.decoder(self._positions)
        values: list[Any] = [None] * self._codec.width
        for position, value in zip(self._positions, self._decode(row), strict=True):
            values[position] = value
        return self._codec.encode(values)


def packing_of(rows: Sequence[Row]) -> Packing | None:
    """Return the packing of a batch, or None if its rows are plain values."""
    if rows and rows[0]:
        first = rows[0][0]
        if isinstance(first, Packing):
            return first
    return None


def unpacked(rows: list[Row]) -> list[Row]:
    """Return a batch as plain values, whether or not it is packed."""
    packing = packing_of(rows)
    return rows if packing is None else packing.values(rows)
