"""A COPY's bytes as whole columns are what its lines give one by one, or they are refused."""

from __future__ import annotations

import random
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk.messages import Settings, TextFormat
from shardforge.sql.bulk.texts import FallbackError, TextReader
from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.copy.fields import field_reader
from shardforge.sql.copy.format import CopyFormat
from shardforge.sql.copy.lines import LineReader
from shardforge.sql.types import oids
from shardforge.sql.types.registry import coercion, input_function
from shardforge.storage.rows.rowblocks import BlockWriter
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.versions import NEWEST

SETTINGS = Settings("Europe/Berlin", "ISO, DMY", "postgres", 1, "hex", "UTF8", None, 0, 15, NEWEST, False, {})
TEXT, CSV = CopyFormat(), CopyFormat(csv=True, delimiter=",", null="")

TRIES = 100
NUMERIC_5_2, NUMERIC_38_0, NUMERIC_38_6 = (((p << 16) | s) + 4 for p, s in ((5, 2), (38, 0), (38, 6)))
WRITTEN: dict[tuple[int, int], tuple[str, ...]] = {
    (oids.INT2, -1): ("7", "-32768", " 5 ", "0x10", "40000", "1_0", "+3", "", "007"),
    (oids.INT4, -1): ("1", "2147483647", "2147483648", "0X1F", "-0", "1.0"),
    (oids.INT8, -1): ("9223372036854775807", "9223372036854775808", "12"),
    (oids.FLOAT8, -1): (
        "1.5",
        "1e400",
        "1e-400",
        "nan",
        "Infinity",
        "0",
        "-0",
        "0x1p3",
        "1e-310",
        "0." + "0" * 400 + "1",
    ),
    (oids.FLOAT4, -1): ("1.1", "3.4e39", "1e-50", "16777217", "0"),
    (oids.BOOL, -1): ("t", "yes", "of", "o", "1", "TRUE"),
    (oids.DATE, -1): ("2020-02-29", "2021-02-29", "0000-01-01", "1.2.2020", "2020-1-2", "infinity", "12020-01-01"),
    (oids.TIMESTAMP, -1): (
        "2020-01-01 10:00:00",
        "2020-01-01 10",
        "2020-01-01 10:00:00.1234567",
        "2020-01-01 24:00:00",
        "2020-01-01T10:00:00",
        "2020-01-01 10:00:60",
        "2020-06-01 10:00:00+05",
    ),
    (oids.TIMESTAMPTZ, -1): (
        "2020-07-01 10:00:00",
        "2020-01-01 10:00:00+00",
        "2020-01-01 10:00:00.5-11",
        "2020-01-01 10:00:00+05:30",
        "2020-01-01 10:00:00+15",
        "0001-01-01 00:00:00+14",
    ),
    (oids.NUMERIC, -1): (
        "1.50",
        "007",
        "-0.0",
        "1e5",
        "NaN",
        ".5",
        "0.0000000",
        "1.",
        "0.000001",
        "1e" + "0" * 9 + "9" * 20,
    ),
    (oids.NUMERIC, NUMERIC_5_2): ("1.50", "999.99", "1000.00", "1.5", "1.555", "-0.00", "-0.01", "1e+-2"),
    (oids.NUMERIC, NUMERIC_38_0): ("1" + "0" * 39, "9" * 38, str(2**128 + 5), "-7", "1e38", "1e39", "0.4"),
    (oids.NUMERIC, NUMERIC_38_6): ("9" * 32, "9" * 33, str(2**128 // 10**6 + 1), "-0.000001", "1." + "0" * 40 + "1"),
    (oids.TEXT, -1): ("", "plain", "ä€", "a b", "null", "NULL"),
    (oids.VARCHAR, 7): ("abc", "abcd", "äöü", "abc  "),
    (oids.BPCHAR, 7): ("a", "abc", "abcd", "ab     ", "äöü"),
    (oids.UUID, -1): ("00112233-4455-6677-8899-aabbccddeeff", "{00112233445566778899aabbccddeeff}", "0011"),
    (oids.JSONB, -1): ('{"a": 1}', "{", "[1.50]", "1e" + "9" * 20),
    (oids.INTERVAL, -1): ("1 day", "soon"),
    (1007, -1): ("{1,2}", "{1,2"),
}


def one_by_one(form: CopyFormat, columns: list[Column], data: bytes) -> list[bytes] | None:
    """The stored rows; None where there is an error."""
    codec = RowCodec([[(column.id, column.type_oid) for column in columns]])
    lines, fields = LineReader(form), field_reader(form)
    rows = []
    try:
        for line in [*lines.feed(data), *lines.finish()]:
            found = fields(line)
            if len(found) != len(columns):
                return None
            values: list[Any] = []
            for field, column in zip(found, columns, strict=True):
                value = None if field is None else input_function(column.type_oid, SETTINGS)(field)
                fit = coercion(column.type_oid, column.typmod, explicit=False)
                values.append(value if fit is None or value is None else fit(value))
            rows.append(codec.encode(values))
    except DatabaseError:
        return None
    return None if lines.failure is not None else rows


def at_once(form: CopyFormat, columns: list[Column], data: bytes) -> list[bytes] | None:
    reader = TextReader(TextFormat(form.csv, form.delimiter, form.null, form.quote, "\n"), columns, SETTINGS, {})
    try:
        found, count = reader.read(data)
    except FallbackError:
        return None
    layout = [(column.id, column.type_oid) for column in columns]
    rows: list[bytes] = BlockWriter([layout]).rows(found, count).to_pylist()
    return rows


@pytest.mark.parametrize("kind", sorted(WRITTEN), ids=str)
def test_each_value_is_read_as_one_by_one_or_not_at_all(kind: tuple[int, int]) -> None:
    columns = [Column(1, "n", oids.INT4), Column(2, "v", *kind)]
    for text in WRITTEN[kind]:
        for data in (f"1\t{text}\n2\t\\N\n".encode(), f"1\t{text}\n3\t{text}\n".encode()):
            assert at_once(TEXT, columns, data) == one_by_one(TEXT, columns, data), text


CHARACTERS = ["a", "b", ",", '"', "\n", "\\", "\t", "\r", "N", ".", "x", " ", "\\N", '""', ",,", "1", "\r\n"]


@pytest.mark.parametrize("form", [TEXT, CSV, CopyFormat(null="x"), CopyFormat(csv=True, delimiter=";", null="\\N")])
def test_any_line_is_cut_as_one_by_one_or_not_at_all(form: CopyFormat) -> None:
    columns = [Column(1, "a", oids.TEXT), Column(2, "b", oids.TEXT)]
    pick, read = random.Random(5), 0
    for _ in range(1000):
        text = "".join(pick.choice([*CHARACTERS, form.delimiter]) for _ in range(pick.randint(1, 9)))
        if pick.random() < 0.7:
            text = f"u{form.delimiter}{text}"
        data = f"first{form.delimiter}one\n{text}\n".encode()
        found = at_once(form, columns, data)
        read += found is not None
        assert found is None or found == one_by_one(form, columns, data), data
    assert read > 50


def misspelled(pick: random.Random, text: str) -> str:
    """The text with up to three slips: a character is left out, put in, or repeated many times."""
    for _ in range(pick.randint(0, 3)):
        at = pick.randint(0, len(text))
        put = pick.choice(["", pick.choice("0019+-.eE xX_:TZ\v\ufeff\u0663"), pick.choice("019") * pick.randint(1, 45)])
        text = text[:at] + put + text[at + (pick.random() < 0.4) :]
    return text


@pytest.mark.parametrize("kind", sorted(WRITTEN), ids=str)
def test_a_misspelled_value_is_read_as_one_by_one_or_not_at_all(kind: tuple[int, int]) -> None:
    columns, pick = [Column(1, "v", *kind), Column(2, "n", oids.INT4)], random.Random(str(kind))
    for _ in range(TRIES):
        data = f"{misspelled(pick, pick.choice(WRITTEN[kind]))}\t1\n".encode()
        assert at_once(TEXT, columns, data) in (None, one_by_one(TEXT, columns, data)), data
