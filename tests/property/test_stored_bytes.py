"""The code that works on stored bytes agrees with its twin, which works on values."""

import pickle
import random
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any

import pytest

from shardforge.errors import StorageError
from shardforge.server.formats import encoder
from shardforge.server.grpc import row_writer as grpc_writer
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.line_writer import LineWriter
from shardforge.server.pgwire.row_writer import RowWriter
from shardforge.server.row_cells import Columns
from shardforge.sql.copy.format import CopyFormat, line_writer, plain_lines
from shardforge.sql.functions.json import binary
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.cells import CellWriter, Offsets, json_timestamp
from shardforge.sql.types.datetime.text import format_timestamptz
from shardforge.sql.types.datetime.timezone import session_zone
from shardforge.sql.types.json import stored_text
from shardforge.sql.types.json.codecs import ordered_object
from shardforge.sql.types.json.jsonb import Jsonb, plain_member
from shardforge.sql.types.registry import output_function, type_by_oid
from shardforge.sql.types.values import Array, Interval
from shardforge.storage.rows.packing import VALUE, Packing
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.storage.rows.valuecodec import variable
from shardforge.v1 import database_pb2 as pb
from tests.grpc_sql import result_of

DAY = 86_400_000_000
WORDS = (
    "",
    "a",
    "b",
    "NULL",
    "null",
    "a b",
    'q"',
    "\\",
    "x:y,z",
    "{}",
    "]",
    "é",
    "\u00a0",
    "日本",
    "\n",
    "E",
    "w" * 300,
)


def integer(dice: random.Random, bits: int) -> int:
    limit = 1 << (bits - 1)
    return dice.choice((0, -1, -113, -limit, limit - 1, dice.randrange(-limit, limit) >> dice.randrange(bits)))


def number(dice: random.Random) -> Decimal:
    digits = dice.choice((0, 10 ** dice.randrange(12), dice.randrange(10 ** dice.randrange(1, 30))))
    return Decimal(f"{dice.choice((-1, 1)) * digits}E{-dice.choice((0, 0, 2, 2, 4, 5, 9))}")


def moment(dice: random.Random) -> int:
    days = dice.choice((dice.randrange(-45_000, 20_000), dice.randrange(-800_000, 3_000_000), -730_119, 2_921_939))
    micros = days * DAY + dice.randrange(DAY)
    return dice.choice((micros, micros, micros - micros % 10 ** dice.randrange(8), 2**63 - 1, -(2**63)))


def tree(dice: random.Random, depth: int = 2) -> Any:
    kind = dice.randrange(8 if depth else 4)
    if kind >= 5:
        return ordered_object([(dice.choice(WORDS[:9]), tree(dice, depth - 1)) for _ in range(dice.randrange(5))])
    if kind == 4:
        return [tree(dice, depth - 1) for _ in range(dice.randrange(4))]
    numbers = (Decimal(1), Decimal("1.0"), number(dice))
    return dice.choice(((None, True, False), numbers, WORDS, WORDS[:3])[kind])


SCALARS: dict[int, Callable[[random.Random], Any]] = {
    oids.BOOL: lambda dice: dice.random() < 0.5,
    oids.INT2: lambda dice: integer(dice, 16),
    oids.INT4: lambda dice: integer(dice, 32),
    oids.INT8: lambda dice: integer(dice, 64),
    oids.FLOAT4: lambda dice: dice.randrange(-999, 999) / 8,
    oids.FLOAT8: lambda dice: dice.choice((dice.random(), -113.0, float("inf"))),
    oids.NUMERIC: lambda dice: dice.choice((number(dice), number(dice), Decimal("NaN"), Decimal("-Infinity"))),
    oids.DATE: lambda dice: dice.choice((dice.randrange(-800_000, 3_000_000), 2**31 - 1)),
    oids.TIME: lambda dice: dice.randrange(DAY),
    oids.TIMESTAMP: moment,
    oids.TIMESTAMPTZ: moment,
    oids.INTERVAL: lambda dice: Interval(dice.randrange(30), dice.randrange(30), dice.randrange(DAY)),
    oids.UUID: lambda dice: dice.randbytes(16),
    oids.BYTEA: lambda dice: dice.randbytes(dice.randrange(20)),
    oids.TEXT: lambda dice: dice.choice(WORDS),
    oids.VARCHAR: lambda dice: dice.choice(WORDS),
    oids.JSONB: lambda dice: Jsonb(tree(dice)),
}
ELEMENTS = {type_by_oid(oid).array: oid for oid in SCALARS}
TYPES = [*SCALARS, *SCALARS, *ELEMENTS]


def value(dice: random.Random, oid: int) -> Any:
    if dice.random() < 0.1:
        return None
    if oid in SCALARS:
        return SCALARS[oid](dice)
    items = [value(dice, ELEMENTS[oid]) for _ in range(dice.choice((0, 1, 2, 4)))]
    if items and dice.random() < 0.2:
        return Array(items, *dice.choice((((1, len(items)), (1, 1)), ((len(items),), (0,)))))
    return Array(items)


def table(dice: random.Random, count: int) -> tuple[RowCodec, list[int], list[bytes]]:
    """A table that has gained and lost columns: its codec, its types, and rows of each of its layouts."""
    pool = [(column, dice.choice(TYPES)) for column in range(14)]
    layouts = [[column for column in pool if dice.random() < 0.85] for _ in range(dice.randint(1, 3))]
    rows = [
        RowCodec(layouts[: age + 1]).encode([value(dice, oid) for _, oid in layouts[age]])
        for age in dice.choices(range(len(layouts)), k=count)
    ]
    missing = {column: value(dice, oid) for column, oid in pool if dice.random() < 0.7}
    return RowCodec(layouts, missing), [oid for _, oid in layouts[-1]], rows


def test_fields_have_the_values_of_the_plain_decoder() -> None:
    for seed in range(60):
        dice = random.Random(seed)
        codec, types, rows = table(dice, 10)
        positions = dice.choices(range(len(types)), k=dice.randrange(12))
        reader, decode = codec.reader(positions), codec.plain_decoder(positions)
        assert repr([reader.decode(row) for row in rows]) == repr([decode(row) for row in rows]), seed


def test_a_damaged_row_raises_nothing_but_a_storage_error() -> None:
    codec = RowCodec([[(1, oids.INT8), (2, oids.TEXT), (3, oids.NUMERIC), (4, oids.JSONB)]])
    row = codec.encode((1, "text", Decimal("1.5"), Jsonb({"a": "b"})))
    packing = Packing({1: codec}, [(1, position) for position in range(4)])
    writer = writer_of([oids.INT8, oids.TEXT, oids.NUMERIC, oids.JSONB], [0] * 4, STORED_TEXT)[0]
    for size in range(len(row)):
        with pytest.raises(StorageError):
            codec.reader(range(4)).decode(row[:size])
        with pytest.raises(StorageError):
            writer.write([(packing, row[:size])], [], b"D")
    with pytest.raises(StorageError):
        Jsonb(None, b'{"a":').sort_key()


def writer_of(types: list[int], forms: list[int], settings: Any) -> tuple[RowWriter, list[Any]]:
    encoders = [encoder(oid, form, settings) for oid, form in zip(types, forms, strict=True)]
    cells = [CellWriter(oid, form == 1, settings) for oid, form in zip(types, forms, strict=True)]
    return RowWriter(cells, encoders), encoders


def written(writer: RowWriter, rows: list[Any]) -> bytes:
    pieces: list[bytes] = []
    size = writer.write(rows, pieces, b"D")
    assert size == sum(map(len, pieces))
    return b"".join(pieces)


def plainly_written(encoders: list[Any], rows: list[Any]) -> bytes:
    pieces: list[bytes] = []
    backend.data_rows(rows, encoders, pieces)
    return b"".join(pieces)


def as_trees(row: tuple[Any, ...]) -> tuple[Any, ...]:
    """The row without stored texts, whose output would be written by the code under test."""
    return tuple(Jsonb(item.value) if isinstance(item, Jsonb) else item for item in row)


ZONES = ("UTC", "Europe/Amsterdam", "America/St_Johns", "Australia/Lord_Howe", "5.5", "A3B,M3.2.0/2,M3.2.0/9", "X-120")


def test_messages_are_those_of_the_plain_writer() -> None:
    for seed in range(120):
        dice = random.Random(seed)
        settings = replace(
            STORED_TEXT,
            timezone=dice.choice(ZONES),
            datestyle=dice.choice(("ISO, MDY",) * 5 + ("German, DMY",)),
            bytea_output=dice.choice(("hex", "hex", "escape")),
            client_encoding=dice.choice(("UTF8",) * 5 + ("GB18030",)),
        )
        codec, types, rows = table(dice, 12)
        width = len(types)
        writer, encoders = writer_of([*types, oids.TEXT], dice.choices((0, 1), k=width + 1), settings)
        decode = codec.plain_decoder(range(width))
        values = [*((*decode(row), "computed") for row in rows), (None,) * (width + 1)]
        packing = Packing({2: codec}, [*((2, position) for position in range(width)), (1, VALUE)])
        packed = [*((packing, "computed", row) for row in rows), (packing, None, None)]
        from_values, from_bytes = written(writer, values), written(writer, packed)
        assert from_values == from_bytes == plainly_written(encoders, list(map(as_trees, values))), seed
        assert repr(packing.values(packed)) == repr(values), seed


def grpc_rows(types: list[int], settings: Any, rows: list[Any], *, writes_cells: bool) -> list[Any]:
    writer, data, written = grpc_writer.RowWriter(types, settings, writes_cells=writes_cells), b"", 0
    while written < len(rows):
        piece, written = writer.piece(rows, written)
        data += piece
    message = pb.QueryResult.FromString(data)
    assert message.SerializeToString() == data
    return result_of(message).rows


def test_rows_of_grpc_have_the_values_or_their_text_forms() -> None:
    native = (oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.FLOAT4, oids.FLOAT8, oids.BYTEA)
    for seed in range(60):
        dice = random.Random(seed)
        settings = replace(STORED_TEXT, timezone=dice.choice(ZONES), client_encoding=dice.choice(("UTF8", "LATIN1")))
        codec, types, rows = table(dice, 12)
        values = list(map(codec.plain_decoder(range(len(types))), rows))
        outputs = [None if oid in native else output_function(oid, settings) for oid in types]
        expected = [
            tuple(v if v is None or text is None else text(v) for v, text in zip(as_trees(row), outputs, strict=True))
            for row in values
        ]
        packing = Packing({1: codec}, [(1, position) for position in range(len(types))])
        for batch in (values, [(packing, row) for row in rows]):
            for writes_cells in (False, True):
                assert repr(grpc_rows(types, settings, batch, writes_cells=writes_cells)) == repr(expected), seed


def test_large_values_of_grpc_stand_among_small_rows() -> None:
    types = [oids.INT4, oids.TEXT, oids.BYTEA]
    codec = RowCodec([list(enumerate(types))])
    values = [(-size, "x" * size, bytes(size)) for size in (0, 125, 126, 128, 16_384, 600_000, 1, 1_100_000, 2)]
    packing = Packing({1: codec}, [(1, 0), (1, 1), (1, 2)])
    for batch in (values, [(packing, codec.encode(row)) for row in values]):
        assert grpc_rows(types, STORED_TEXT, batch, writes_cells=True) == values


COPY_FORMATS = (
    CopyFormat(),
    CopyFormat(delimiter="-", null=""),
    CopyFormat(csv=True, delimiter=",", null=""),
    CopyFormat(csv=True, delimiter=",", null="t", force_quote=frozenset({1})),
    CopyFormat(csv=True, delimiter=" ", null="0", quote=":", escape="\\"),
    CopyFormat(csv=True, delimiter=";", null="NULL", force_quote=None),
)


def test_lines_of_copy_are_those_of_the_plain_writer() -> None:
    for seed in range(90):
        dice = random.Random(seed)
        form = COPY_FORMATS[seed % len(COPY_FORMATS)]
        settings = replace(STORED_TEXT, timezone=dice.choice(ZONES), datestyle=dice.choice(("ISO, MDY", "SQL, DMY")))
        codec, types, rows = table(dice, 12)
        if seed < 2 * len(COPY_FORMATS):
            codec, types = RowCodec([[(0, oids.TEXT)]]), [oids.TEXT]
            rows = [codec.encode((text,)) for text in ("\\.", "", "t", "\b\f\n\r\t\v\\", 'a",-:', None)]
        width = len(types)
        encoders = [encoder(oid, 0, settings) for oid in types]
        values = list(map(codec.plain_decoder(range(width)), rows))
        packing = Packing({1: codec}, [(1, position) for position in range(width)])
        texts = [
            [None if item is None else encode(item).decode() for item, encode in zip(row, encoders, strict=True)]
            for row in map(as_trees, values)
        ]
        lines = list(map(line_writer(form), texts))
        wanted = b"".join(backend.copy_data(line.encode()) for line in lines), len(rows)
        writer = LineWriter(Columns([CellWriter(oid, False, settings) for oid in types], encoders), form, width)
        assert writer.write([(packing, row) for row in rows], 0) == writer.write(values, 0) == wanted, seed
        for fields, line in zip(texts, lines, strict=True):
            assert plain_lines([[field] for field in fields], form) in (line, None), seed


def test_large_values_go_out_among_small_rows() -> None:
    types = [oids.INT4, oids.TEXT, type_by_oid(oids.BYTEA).array]
    codec = RowCodec([list(enumerate(types))])
    large = 1_100_000
    values = [(1, "a", None), (2, "b" * large, None), (3, "c", Array([bytes(large)])), (4, "d" * 200_000, None)]
    packing = Packing({1: codec}, [(1, 0), (1, 1), (1, 2)])
    writer, encoders = writer_of(types, [0, 0, 1], STORED_TEXT)
    packed = [(packing, codec.encode(row)) for row in values]
    assert written(writer, packed) == written(writer, values) == plainly_written(encoders, values)


@pytest.mark.parametrize("name", ZONES)
def test_offsets_are_right_on_the_days_when_they_change(name: str) -> None:
    offsets, zone = Offsets(name), session_zone(name)
    for half_hours in (*range(8830 * 48, 8870 * 48), *range(-23_100 * 48, -22_700 * 48, 7)):  # 2024; 1936 and 1937
        micros = half_hours * DAY // 48
        assert offsets.at(micros) == zone.offset_at(micros)
        if half_hours % 16 == 0 and name != "X-120":
            assert json_timestamp(micros, offsets) == format_timestamptz(micros, zone, "T")


def stored(document: Jsonb) -> Jsonb:
    encode, decode = variable(oids.JSONB)
    found: Jsonb = decode(encode(document))
    assert found.stored
    return found


def part_of(dice: random.Random, whole: Any) -> Any:
    """A pattern that the document contains, or nearly."""
    if dice.random() < 0.1:
        return tree(dice, 0)
    if isinstance(whole, dict):
        return {key: part_of(dice, item) for key, item in whole.items() if dice.random() < 0.6}
    if isinstance(whole, list):
        return [part_of(dice, item) for item in whole if dice.random() < 0.6]
    return whole + Decimal("0.0") if isinstance(whole, Decimal) and dice.random() < 0.5 else whole


def test_stored_jsonb_answers_as_its_tree_does() -> None:
    dice = random.Random(1)
    for _ in range(1500):
        document = Jsonb(tree(dice))
        key, path = dice.choice(WORDS[:9]), Array(dice.choices((*WORDS[:4], "0"), k=dice.randrange(3)))
        part = Jsonb(part_of(dice, document.value))
        for function, argument in (
            (Jsonb.member, key),
            (Jsonb.member_text, key),
            (binary.exists, key),
            (binary.extract_path, path),
            (binary.extract_path_text, path),
            (binary.contains, part),
        ):
            assert repr(function(stored(document), argument)) == repr(function(document, argument)), document
        text = stored(document).stored
        assert stored_text.output(text) in (document.text(), *([None] if b"E-" in text else []))
        assert pickle.loads(pickle.dumps(stored(document))) == document
        if document.is_object():
            assert stored_text.member(text, encode_basestring(key).encode()) == plain_member(text, key)


def test_the_text_decides_common_cases_of_containment() -> None:
    document = Jsonb(None, b'{"a":"x","b":{"c":true}}')
    assert document.contains_by_text(Jsonb({"a": "x"})) is True
    assert document.contains_by_text(Jsonb({"b": {"c": False}})) is False
    assert document.contains_by_text(Jsonb({"b": {"c": True}})) is None
