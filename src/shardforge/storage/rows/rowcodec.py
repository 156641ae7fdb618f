"""Rows as bytes, by schema version. PURE.

    layout:2  null bitmap  fixed-width columns  end:4 per variable column  variable bytes

All of it but the variable bytes is one `struct`. A table's layouts are numbered from 0 in the order in which
ALTER TABLE made them; a row names the layout that it was written with, and is read as the newest one:
columns are matched by id, those that the row's layout lacks take their `missing` value (the default at
the time when the column was added), and those that the newest layout lacks are skipped.

An end is an offset in the row. A null's fixed place holds zeros and its variable part is empty.
Invariant: decode(encode(row)) equals the row, numeric scale and array bounds included.
The plain build decodes rows by `struct`, and the compiled one field by field (`fields`).
Encoders and decoders are methods, not closures. Compiled closures are cycles, and would outlive their plans.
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

_READERS_KEPT: Final = 32
LAYOUTS_MAX: Final = 1 << 16
_LAYOUT: Final = struct.Struct("<H")


def _picker(positions: Sequence[int]) -> Callable[[Sequence[Any]], Row]:
    """A function from a sequence to the tuple of its items at `positions`."""
    if not positions:
        return lambda _: ()
    if len(positions) == 1:
        only = positions[0]
        return lambda values: (values[only],)
    return itemgetter(*positions)


class _Layout(NamedTuple):
    """One schema version: the order of places in its rows."""

    number: int
    columns: Columns
    fixed: dict[int, Fixed]
    """The fixed-width columns by position in the row, in the order of their places."""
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
class _Place:
    """Where a column is written, and where its value is found."""

    def __init__(self, layout: _Layout, position: int, slot: int, source: int) -> None:
        self.position = position
        self.bit = 1 << position
        self.slot = slot
        """The place of its value, or of its end, among the fields of the header."""
        self.source = source
        """The place of its value among those that are given."""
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
        """`sources` has the positions of the columns that are written, each with the place of its value."""
        self._pack: Callable[..., bytes] = layout.header.pack
        self._number = layout.number
        self._header_size = layout.header.size
        self._no_nulls = bytes(layout.bitmap_size)
        slots = enumerate([*layout.fixed, *layout.variable], 2)
        places = [_Place(layout, position, slot, sources[position]) for slot, position in slots if position in sources]
        self._fixed = [place for place in places if place.position in layout.fixed]
        self._variable = places[len(self._fixed) :]

    def encode(self, values: Sequence[Any]) -> bytes:
        row = tuple(values)
        assert len(row) == len(self._fixed) + len(self._variable), "a row has a value for each column"
        fields: list[Any] = [self._number, self._no_nulls]
        nulls = 0
        for place in self._fixed:
            value = row[place.source]
            if value is None:
                nulls |= place.bit
            fields.append(place.packed(value))
        parts, end = [b""], self._header_size
        for place in self._variable:
            value = row[place.source]
            if value is None:
                nulls |= place.bit
            else:
                parts.append(place.packed(value))
                end += len(parts[-1])
            fields.append(end)
        return self._joined(fields, nulls, parts, end)

    def _joined(self, fields: list[Any], nulls: int, parts: list[bytes], size: int) -> bytes:
        """The row. The first of its `parts` is left for the header."""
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
        """The row with the new values; None if a required column would be NULL. Raises: XX001."""
        if not self._header_size <= len(row) <= sliced.PIECE or row[0] | row[1] << 8 != self._number:
            return self._rewritten(row, values)
        before = self._unpack(row)
        nulls = 0 if before[1] == self._no_nulls else int.from_bytes(before[1], "little")
        for place in self._places:
            if (values[place.source] is None) != (nulls & place.bit != 0):
                nulls ^= place.bit
        if nulls & self._required:
            return None
        fields = list(before)
        for place in self._fixed:
            fields[place.slot] = place.packed(values[place.source])
        parts, copied, growth, moved = [b""], self._header_size, 0, self._first_end
        for place in self._variable:
            _move_ends(fields, moved, place.slot, growth)
            start: int = self._header_size if place.slot == self._first_end else before[place.slot - 1]
            parts.append(row[copied:start])
            parts.append(place.packed(values[place.source]))
            copied, moved = before[place.slot], place.slot
            growth += len(parts[-1]) - (copied - start)
        _move_ends(fields, moved, len(fields), growth)
        parts.append(row[copied:])
        return self._joined(fields, nulls, parts, len(row) + growth)

    def _rewritten(self, row: bytes, values: Row) -> bytes | None:
        """The same for a row of an older layout, and for a large one, whose decoding yields."""
        new = list(self._codec.decode(row))
        for place in self._places:
            new[place.position] = values[place.source]
        return None if null_bitmap(new) & self._required else self._codec.encode(new)


def _move_ends(fields: list[Any], first: int, behind: int, growth: int) -> None:
    if growth:
        for slot in range(first, behind):
            fields[slot] += growth


# ---- decoding ------------------------------------------------------------------------------------


class _ReadPlan(NamedTuple):
    """How a decoder takes its picks out of rows of one layout.

    `header` unpacks the layout number, the bitmap and only the places that are needed. The variable
    values are appended to what it gives, in order; a slot is an index into that list.
    """

    header: struct.Struct
    conversions: list[tuple[int, Convert]]
    variables: list[tuple[int, int, Callable[[bytes], Any]]]
    """(slot of the start, or -1 for the first variable byte; slot of the end; decode)."""
    slots: dict[int, int]
    """Position in the layout -> slot; the variable ones last, in the order of `variables`."""
    size: int
    """Slots in all."""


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
    places = list(layout.variable)
    ends: dict[int, int] = {}
    for index, position in enumerate(places):
        if wanted.isdisjoint(places[index : index + 2]):  # nor the start of a wanted one
            codes.append("4x")
            continue
        codes.append("I")
        ends[position] = size
        size += 1
    variables = []
    for index, position in enumerate(places):
        if position in wanted:
            start = ends[places[index - 1]] if index else -1
            variables.append((start, ends[position], layout.variable[position].decode))
            slots[position] = size
            size += 1
    return _ReadPlan(struct.Struct("".join(codes)), conversions, variables, slots, size)


class _RowDecoder:
    """Decodes rows of one layout to the columns with the ids `wanted`. One that the layout lacks is its constant."""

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
        self._ordered = _picker([next(extra_slots) if pick is None else slots[pick] for pick in picks])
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
    """Decodes rows of several layouts. A layout's decoding is made for its first row."""

    def __init__(self, layouts: list[_Layout], wanted: Sequence[int], constants: Sequence[Any]) -> None:
        self._layouts = layouts
        self._wanted = wanted
        self._constants = constants
        self._made: dict[int, _RowDecoder] = {}

    def decode(self, data: bytes) -> Row:
        if len(data) < _LAYOUT.size:
            raise StorageError("row cannot be read: it names no layout", "XX001")
        number: int = _LAYOUT.unpack_from(data)[0]
        decoding = self._made.get(number)
        if decoding is None:
            if number >= len(self._layouts):
                raise unknown_layout(number)
            decoding = self._made[number] = _RowDecoder(self._layouts[number], self._wanted, self._constants)
        return decoding.decode(data)


# ---- the codec of a table ------------------------------------------------------------------------


class RowCodec:
    """Rows of one table: written in its newest layout, read from any.

    `missing` gives, by column id, the value of a column for rows written before it was added; the
    default is None.
    """

    __slots__ = ("_constants", "_decoders", "_layouts", "_readers", "decode", "encode")

    encode: Encoder
    """Values of the newest layout, in its order -> bytes."""
    decode: Decoder
    """Bytes of any layout -> the values of the newest layout's columns."""

    def __init__(self, layouts: Sequence[Columns], missing: Mapping[int, Any] | None = None) -> None:
        assert 0 < len(layouts) <= LAYOUTS_MAX, "a table has a layout"
        self._layouts = [_layout(number, columns) for number, columns in enumerate(layouts)]
        self._readers: dict[tuple[int, ...], FieldReader] = {}
        self._decoders: dict[tuple[int, ...], Decoder] = {}
        """Both are by their positions, because many plans read the same columns."""
        absent = missing or {}
        self._constants = [absent.get(column_id) for column_id, _ in layouts[-1]]
        self.encode = _RowEncoder(self._layouts[-1], {place: place for place in range(len(layouts[-1]))}).encode
        self.decode = self.decoder(range(len(layouts[-1])))

    @property
    def width(self) -> int:
        """The number of columns in the newest layout."""
        return len(self._constants)

    def decoder(self, positions: Sequence[int]) -> Decoder:
        """A decoder to the newest layout's columns at `positions`, in that order; the rest is skipped.

        Raises: StorageError XX001 from the decoder, for bytes that are no row of this table.
        """
        key = tuple(positions)
        found = self._decoders.get(key)
        if found is None:
            found = self.reader(positions).decode if COMPILED else self.plain_decoder(positions)
            if len(self._decoders) < _READERS_KEPT:
                self._decoders[key] = found
        return found

    def patcher(self, sources: Mapping[int, int], required: Sequence[int]) -> RowPatcher:
        """A patcher of the columns at some positions. `sources` gives the place of each one's new value.

        `required` are the positions of the columns that must not be NULL.
        """
        return RowPatcher(self, self._layouts[-1], sources, required)

    def reader(self, positions: Sequence[int]) -> FieldReader:
        """The reader of the columns at `positions`, among which `fields.KEY` and `fields.ROW` may stand."""
        key = tuple(positions)
        found = self._readers.get(key)
        if found is None:
            wanted, constants = self._wanted(positions)
            found = FieldReader([layout.columns for layout in self._layouts], wanted, constants)
            if len(self._readers) < _READERS_KEPT:
                self._readers[key] = found
        return found

    def _wanted(self, positions: Sequence[int]) -> tuple[list[int], list[Any]]:
        """The ids of some columns, and their values in rows that lack them."""
        # By number alone: a change from varchar to text, say, leaves older layouts as they are.
        columns = self._layouts[-1].columns
        wanted = [position if position < 0 else columns[position][0] for position in positions]
        return wanted, [None if position < 0 else self._constants[position] for position in positions]

    def plain_decoder(self, positions: Sequence[int]) -> Decoder:
        """The decoder of the plain build."""
        wanted, constants = self._wanted(positions)
        if len(self._layouts) == 1:
            return _RowDecoder(self._layouts[0], wanted, constants).decode
        return _Decodings(self._layouts, wanted, constants).decode
