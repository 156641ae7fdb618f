"""Rows taken apart and put together many at a time are the rows that the codec makes one by one."""

from __future__ import annotations

import random

import numpy as np
import pytest

from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function
from shardforge.storage.rows.rowblocks import BlockReader, BlockWriter
from shardforge.storage.rows.rowblocks import rows_of as stored_rows
from shardforge.storage.rows.rowcodec import RowCodec

SAMPLES = {
    oids.INT2: ("-32768", "7", "32767"),
    oids.INT4: ("-1", "0", "2147483647"),
    oids.INT8: ("-9223372036854775808", "5"),
    oids.BOOL: ("t", "f"),
    oids.FLOAT4: ("1.5", "NaN", "-0"),
    oids.FLOAT8: ("0.1", "Infinity"),
    oids.OID: ("0", "4294967295"),
    oids.XID8: ("18446744073709551615", "1"),
    oids.DATE: ("2020-02-29", "infinity", "4713-01-01 BC"),
    oids.TIME: ("23:59:59.999999", "00:00"),
    oids.TIMETZ: ("12:00+01", "12:00-11:30"),
    oids.TIMESTAMP: ("2020-02-29 12:00:00.5", "-infinity"),
    oids.INTERVAL: ("1 year 2 days 03:04:05", "-1 mon"),
    oids.UUID: ("00112233-4455-6677-8899-aabbccddeeff",),
    oids.POINT: ("(1.5,-2)", "(0,0)"),
    oids.BOX: ("(1,2),(3,4)",),
    oids.CIRCLE: ("<(1,2),0.5>",),
    oids.POLYGON: ("((0,0),(1,1),(2,0))", "((1,2))"),
    oids.TEXT: ("", "short", "a text that is longer than twelve bytes", "ä" * 9),
    oids.BYTEA: ("\\x00ff", "\\x"),
    oids.NUMERIC: ("1.50", "NaN", "0.00000001"),
    oids.JSONB: ('{"a": [1, 2.50]}', "null"),
    1007: ("{1,NULL,3}", "{}"),
}


def rows_of(columns: list[int], count: int, seed: int, nulls: float) -> list[tuple[object, ...]]:
    pick = random.Random(seed)
    read = {oid: input_function(oid, STORED_TEXT) for oid in columns}
    return [
        tuple(None if pick.random() < nulls else read[oid](pick.choice(SAMPLES[oid])) for oid in columns)
        for _ in range(count)
    ]


@pytest.mark.parametrize("nulls", [0.0, 0.3])
@pytest.mark.parametrize("seed", range(4))
def test_all_types_there_and_back(seed: int, nulls: float) -> None:
    columns = random.Random(seed).sample(sorted(SAMPLES), 5 + 4 * seed)
    layout = [(number, oid) for number, oid in enumerate(columns, 1)]
    stored = [RowCodec([layout]).encode(row) for row in rows_of(columns, 50, seed, nulls)]
    found = BlockReader([layout], {}).read(stored_rows(stored))
    assert BlockWriter([layout]).rows(found, 50).to_pylist() == stored


def test_rows_of_older_layouts_are_read_in_their_order_and_written_anew() -> None:
    old = [(1, oids.INT4), (2, oids.TEXT), (3, oids.INT8)]
    new = [(1, oids.INT4), (3, oids.INT8), (4, oids.TEXT), (5, oids.DATE), (6, oids.INTERVAL)]
    interval = input_function(oids.INTERVAL, STORED_TEXT)("1 day")
    missing = {4: "added", 6: interval}
    older, codec = RowCodec([old]), RowCodec([old, new], missing)
    stored = [
        codec.encode((n, None, f"new {n}", 5, None)) if n % 3 else older.encode((n, "gone", n * 10)) for n in range(30)
    ]
    found = BlockReader([old, new], missing).read(stored_rows(stored))
    written = BlockWriter([old, new]).rows(found, 30).to_pylist()
    assert [codec.decode(row) for row in written] == [codec.decode(row) for row in stored]
    assert {row[0] for row in written} == {1}


def test_some_of_the_rows() -> None:
    layout = [(1, oids.INT4), (2, oids.TEXT)]
    codec = RowCodec([layout])
    stored = [codec.encode((n, None if n % 2 else str(n))) for n in range(10)]
    found = BlockReader([layout], {}).read(stored_rows(stored))
    places = np.array([7, 2, 2])
    some = {column: values.taken(places) for column, values in found.items()}
    assert BlockWriter([layout]).rows(some, 3).to_pylist() == [stored[7], stored[2], stored[2]]
