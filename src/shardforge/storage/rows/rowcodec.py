"""Encodes and decodes rows, by schema version. PURE.

    layout:2  null bitmap  fixed-width columns  end:4 per variable column  variable bytes

Everything before the variable bytes is one `struct`, the header. An *end* is an offset within the row. A NULL has zeros
in its fixed-width field, or an empty variable part.

A *layout* is one version of a table's columns. Layouts are numbered from 0 in the order in which ALTER TABLE created
them. A row records the layout that it was written with, and is read as if it had the newest one. Columns are matched by
id. Those that the row's layout lacks take their `missing` value, which is the default at the time the column was added.
Those that the newest layout lacks are skipped.

Invariant: decode(encode(row)) equals the row, including numeric scales and array bounds.

The uncompiled build decodes rows with `struct`, and the mypyc build field by field (`fields`). Encoders and decoders
are methods rather than closures, because compiled closures form reference cycles and would outlive their plans.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple, final

from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.storage.rows.fields import Columns, FieldReader, unknown_layout, unreadable
from shardforge.storage.rows.valuecodec import Convert, Fixed, Variable, filler, fixed, null_bitmap, variable
from shardforge.telemetry.counters import COMPILED

Row = tuple[Any, ...]
Encoder = Callable[[Sequence[Any]], bytes]
Decoder = Callable[[bytes], Row]

_CACHED_READERS_MAX: Final = 32
LAYOUTS_MAX: Final = 1 << 16
_LAYOUT: Final = struct.Struct("<H")


def picker(positions: Sequence[int]) -> Callable[[Sequence[Any]], Row]:
    """Return a function that maps a sequence to the tuple of its items at `positions`."""
    if not positions:
        return lambda _: ()
    if len(positions) == 1:
        only = positions[0]
        return lambda values: (values[only],)
    return itemgetter(*positions)


class _Layout(NamedTuple):
    """One schema version, which determines the order of the fields in its rows."""

    number: int
    columns: Columns
    fixed: dict[int, Fixed]
    """The fixed-width columns by their position in the layout, in storage order."""
    variable: dict[int, Variable]
    bitmap_size: int
    header: struct.Struct


def _layout(number: int, columns: Columns) -> _Layout:
    widths: dict[int, Fixed] = {}
    variables: dict[int, Variable] = {}
    for position, (_, oid) in enumerate(columns):
        width = fixed(oid)
        if width is None:
            variables[position] = variable(oid)
        else:
            widths[position] = width
    bitmap_size = (len(columns) + 7) // 8
    codes = "".join([width.code for width in widths.values()])
    header = struct.Struct(f"<H{bitmap_size}s{codes}{'I' * len(variables)}")
    return _Layout(number, columns, widths, variables, bitmap_size, header)


# ---- encoding ------------------------------------------------------------------------------------


@final
class _ColumnWriter:
    """Maps one column from its index in the input values to its field in the header."""

    def __init__(self, layout: _Layout, position: int, slot: int, source: int) -> None:
        self.position = position
        self.bit = 1 << position
        self.slot = slot
        """The index of the header field that holds the column's value or its end offset."""
        self.source = source
        """The index of the column's value among the input values."""
        width = layout.fixed.get(position)
        self.convert: Convert | None = layout.variable[position].encode if width is None else width.to_packed
        self.null: object = b"" if width is None else filler(width)

    def packed(self, value: object) -> Any:
        if value is None:
            return self.null
        return value if self.convert is None else self.convert(value)


class _RowEncoder:
    """Encodes rows of one layout."""

    def __init__(self, layout: _Layout, sources: Mapping[int, int]) -> None:
        """`sources` maps the position of each column to be written to the index of its input value."""
        self._pack: Callable[..., bytes] = layout.header.pack
        self._number = layout.number
        self._header_size = layout.header.size
        self._no_nulls = bytes(layout.bitmap_size)
        slots = enumerate([*layout.fixed, *layout.variable], 2)
        writers = [
            _ColumnWriter(layout, position, slot, sources[position]) for slot, position in slots if position in sources
        ]
        self._fixed = [writer for writer in writers if writer.position in layout.fixed]
        self._variable = writers[len(self._fixed) :]

    def encode(self, values: Sequence[Any]) -> bytes:
        row = tuple(values)
        assert len(row) == len(self._fixed) + len(self._variable), "a row has a value for each column"
        fields: list[Any] = [self._number, self._no_nulls]
        nulls = 0
        for writer in self._fixed:
            value = row[writer.source]
            if value is None:
                nulls |= writer.bit
            fields.append(writer.packed(value))
        parts, end = [b""], self._header_size
        for writer in self._variable:
            value = row[writer.source]
            if value is None:
                nulls |= writer.bit
            else:
                parts.append(writer.packed(value))
                end += len(parts[-1])
            fields.append(end)
        return self._assemble(fields, nulls, parts, end)

    def _assemble(self, fields: list[Any], nulls: int, parts: list[bytes], size: int) -> bytes:
        """Assemble the row. The first item of `parts` is a placeholder for the header."""
        fields[1] = nulls.to_bytes(len(self._no_nulls), "little") if nulls else self._no_nulls
        parts[0] = self._pack(*fields)
        return sliced.joined(parts) if size > sliced.PIECE else b"".join(parts)


@final
class RowPatcher(_RowEncoder):
    """Replaces some columns of stored rows, and copies the bytes of the others."""

    def __init__(self, codec: RowCodec, layout: _Layout, sources: Mapping[int, int], required: Sequence[int]) -> None:
        super().__init__(layout, sources)
        self._codec = codec
        self._unpack: Callable[[bytes], Row] = layout.header.unpack_from
        self._first_end = 2 + len(layout.fixed)
        self._places = self._fixed + self._variable
        self._required = sum([1 << position for position in required])

    def patched(self, row: bytes, values: Row) -> bytes | None:
        """Return the row with the new values, or None if a required column would be NULL. Raises XX001."""
        if not self._header_size <= len(row) <= sliced.PIECE or row[0] | row[1] << 8 != self._number:
            return self._patch_by_decoding(row, values)
        old_fields = self._unpack(row)
        nulls = 0 if old_fields[1] == self._no_nulls else int.from_bytes(old_fields[1], "little")
        for writer in self._places:
            if (values[writer.source] is None) != (nulls & writer.bit != 0):
                nulls ^= writer.bit
        if nulls & self._required:
            return None
        fields = list(old_fields)
        for writer in self._fixed:
            fields[writer.slot] = writer.packed(values[writer.source])
        parts, copied, growth, moved = [b""], self._header_size, 0, self._first_end
        for writer in self._variable:
            _move_ends(fields, moved, writer.slot, growth)
            start: int = self._header_size if writer.slot == self._first_end else old_fields[writer.slot - 1]
            parts.append(row[copied:start])
            parts.append(writer.packed(values[writer.source]))
            copied, moved = old_fields[writer.slot], writer.slot
            growth += len(parts[-1]) - (copied - start)
        _move_ends(fields, moved, len(fields), growth)
        parts.append(row[copied:])
        return self._assemble(fields, nulls, parts, len(row) + growth)

    def _patch_by_decoding(self, row: bytes, values: Row) -> bytes | None:
        """Like `patched`, but by decoding and re-encoding the row.

        This handles rows of older layouts, and rows so large that copying them must yield to the event loop.
        """
        new = list(self._codec.decode(row))
        for writer in self._places:
            new[writer.position] = values[writer.source]
        return None if null_bitmap(new) & self._required else self._codec.encode(new)


def _move_ends(fields: list[Any], first: int, stop: int, growth: int) -> None:
    if growth:
        for slot in range(first, stop):
            fields[slot] += growth


# ---- decoding ------------------------------------------------------------------------------------


class _ReadPlan(NamedTuple):
    """Describes how a decoder extracts the wanted columns from rows of one layout.

    `header` unpacks the layout number, the bitmap and only the fields that are needed. The variable-width values are
    appended to its result, in order. A *slot* is an index into that list.
    """

    header: struct.Struct
    conversions: list[tuple[int, Convert]]
    variables: list[tuple[int, int, Callable[[bytes], Any]]]
    """(slot of the start, or -1 for the first variable byte; slot of the end; decode)."""
    slots: dict[int, int]
    """Maps a position in the layout to its slot. Variable-width columns come last, in the order of `variables`."""
    size: int
    """The total number of slots."""


def _reading(layout: _Layout, wanted: set[int]) -> _ReadPlan:
    codes = [f"<H{layout.bitmap_size}s"]
    slots: dict[int, int] = {}
    conversions: list[tuple[int, Convert]] = []
    size = 2
    for position, width in layout.fixed.items():
        if position not in wanted:
            codes.append(f"{struct.calcsize('<' + width.code)}x")
            continue
        codes.append(width.code)
        slots[position] = size
        if width.from_packed is not None:
            conversions.append((size, width.from_packed))
        size += 1
    variable_positions = list(layout.variable)
    ends: dict[int, int] = {}
    for index, position in enumerate(variable_positions):
        # A column's end offset is also the next column's start, so skip it only if neither column is wanted.
        if wanted.isdisjoint(variable_positions[index : index + 2]):
            codes.append("4x")
            continue
        codes.append("I")
        ends[position] = size
        size += 1
    variables = []
    for index, position in enumerate(variable_positions):
        if position in wanted:
            start = ends[variable_positions[index - 1]] if index else -1
            variables.append((start, ends[position], layout.variable[position].decode))
            slots[position] = size
            size += 1
    return _ReadPlan(struct.Struct("".join(codes)), conversions, variables, slots, size)


class _RowDecoder:
    """Decodes the columns with the ids `wanted` from rows of one layout. A missing column takes its constant."""

    def __init__(self, layout: _Layout, wanted: Sequence[int], constants: Sequence[Any]) -> None:
        position_of = {column: position for position, (column, _) in enumerate(layout.columns)}
        picks = [position_of.get(column) for column in wanted]
        header, conversions, variables, slots, size = _reading(layout, {pick for pick in picks if pick is not None})
        self._number = layout.number
        self._first_byte = layout.header.size
        self._no_nulls = bytes(layout.bitmap_size)
        self._unpack: Callable[[bytes], Row] = header.unpack_from
        self._conversions = conversions
        self._variables = variables
        self._extras = [constant for pick, constant in zip(picks, constants, strict=True) if pick is None]
        self._fixed_only = not (conversions or variables or self._extras)
        extra_slots = iter(range(size, size + len(self._extras)))
        self._ordered = picker([next(extra_slots) if pick is None else slots[pick] for pick in picks])
        self._variable_positions = [position for position in slots if position in layout.variable]
        self._fixed_slots = [(position, slot) for position, slot in slots.items() if position in layout.fixed]

    def decode(self, data: bytes) -> Row:
        try:
            unpacked = self._unpack(data)
            if unpacked[0] != self._number:
                raise unknown_layout(unpacked[0])
            if unpacked[1] != self._no_nulls:
                return self._with_nulls(data, [*unpacked])
            if self._fixed_only:
                return self._ordered(unpacked)
            values = [*unpacked]
            for slot, from_packed in self._conversions:
                values[slot] = from_packed(values[slot])
            for start, end, decode_value in self._variables:
                at = values[start] if start >= 0 else self._first_byte
                values.append(decode_value(data[at : values[end]]))
            values += self._extras
            return self._ordered(values)
        except (struct.error, ValueError, ArithmeticError) as error:
            raise unreadable(error) from error

    def _with_nulls(self, data: bytes, values: list[Any]) -> Row:
        nulls = int.from_bytes(values[1], "little")
        for slot, from_packed in self._conversions:
            values[slot] = from_packed(values[slot])
        for position, (start, end, decode_value) in zip(self._variable_positions, self._variables, strict=True):
            if nulls >> position & 1:
                values.append(None)
            else:
                at = values[start] if start >= 0 else self._first_byte
                values.append(decode_value(data[at : values[end]]))
        values += self._extras
        for position, slot in self._fixed_slots:
            if nulls >> position & 1:
                values[slot] = None
        return self._ordered(values)


class _Decodings:
    """Decodes rows of several layouts. Each layout's decoder is created for its first row."""

    def __init__(self, layouts: list[_Layout], wanted: Sequence[int], constants: Sequence[Any]) -> None:
        self._layouts = layouts
        self._wanted = wanted
        self._constants = constants
        self._made: dict[int, _RowDecoder] = {}

    def decode(self, data: bytes) -> Row:
        if len(data) < _LAYOUT.size:
            raise StorageError("row cannot be read: it has no layout number", "XX001")
        number: int = _LAYOUT.unpack_from(data)[0]
        decoding = self._made.get(number)
        if decoding is None:
            if number >= len(self._layouts):
                raise unknown_layout(number)
            decoding = self._made[number] = _RowDecoder(self._layouts[number], self._wanted, self._constants)
        return decoding.decode(data)


# ---- the codec of a table ------------------------------------------------------------------------


class RowCodec:
    """Encodes one table's rows in its newest layout, and decodes them from any layout.

    `missing` maps a column id to the column's value in rows that were written before it was added. The default is None.
    """

    __slots__ = ("_constants", "_decoders", "_layouts", "_readers", "decode", "encode")

    encode: Encoder
    """Encodes the values of the newest layout, given in its column order."""
    decode: Decoder
    """Decodes a row of any layout to the values of the newest layout's columns."""

    def __init__(self, layouts: Sequence[Columns], missing: Mapping[int, Any] | None = None) -> None:
        assert 0 < len(layouts) <= LAYOUTS_MAX, "a table has a layout"
        self._layouts = [_layout(number, columns) for number, columns in enumerate(layouts)]
        self._readers: dict[tuple[int, ...], FieldReader] = {}
        self._decoders: dict[tuple[int, ...], Decoder] = {}
        """Readers and decoders are cached by their positions, because many plans read the same columns."""
        absent = missing or {}
        self._constants = [absent.get(column_id) for column_id, _ in layouts[-1]]
        self.encode = _RowEncoder(self._layouts[-1], {place: place for place in range(len(layouts[-1]))}).encode
        self.decode = self.decoder(range(len(layouts[-1])))

    @property
    def width(self) -> int:
        """The number of columns in the newest layout."""
        return len(self._constants)

    def decoder(self, positions: Sequence[int]) -> Decoder:
        """Return a decoder for the newest layout's columns at `positions`, in that order. Other columns are skipped.

        The decoder raises StorageError XX001 for bytes that are not a row of this table.
        """
        key = tuple(positions)
        found = self._decoders.get(key)
        if found is None:
            found = self.reader(positions).decode if COMPILED else self.plain_decoder(positions)
            if len(self._decoders) < _CACHED_READERS_MAX:
                self._decoders[key] = found
        return found

    def patcher(self, sources: Mapping[int, int], required: Sequence[int]) -> RowPatcher:
        """Return a patcher. `sources` maps the position of each column to replace to the index of its new value.

        `required` lists the positions of the columns that must not be NULL.
        """
        return RowPatcher(self, self._layouts[-1], sources, required)

    def reader(self, positions: Sequence[int]) -> FieldReader:
        """Return a reader for the columns at `positions`, which may include `fields.KEY` and `fields.ROW`."""
        key = tuple(positions)
        found = self._readers.get(key)
        if found is None:
            wanted, constants = self._wanted(positions)
            found = FieldReader([layout.columns for layout in self._layouts], wanted, constants)
            if len(self._readers) < _CACHED_READERS_MAX:
                self._readers[key] = found
        return found

    def _wanted(self, positions: Sequence[int]) -> tuple[list[int], list[Any]]:
        """Return the ids of the columns at `positions`, and their values in rows that lack them."""
        # Match by id alone: a type change such as varchar to text leaves older layouts as they are.
        columns = self._layouts[-1].columns
        wanted = [position if position < 0 else columns[position][0] for position in positions]
        return wanted, [None if position < 0 else self._constants[position] for position in positions]

    def plain_decoder(self, positions: Sequence[int]) -> Decoder:
        """Return the `struct` decoder, which the uncompiled build uses."""
        wanted, constants = self._wanted(positions)
        if len(self._layouts) == 1:
            return _RowDecoder(self._layouts[0], wanted, constants).decode
        return _Decodings(self._layouts, wanted, constants).decode
