"""A binary COPY through a worker gives the same tables and the same errors as one that is read row by row."""

from __future__ import annotations

import random
import struct
from decimal import Decimal
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk import choice, tuples
from shardforge.sql.bulk.framing import numeric_text
from shardforge.sql.copy import bulk
from shardforge.sql.copy.binary import HEADER, TRAILER, tuple_writer
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.numeric import receive_numeric, send_numeric
from shardforge.sql.types.registry import send_function, type_by_oid
from tests.inprocess import run, running_node, session_of
from tests.property.test_stored_bytes import SCALARS, number, value
from tests.unit.sql.bulk.test_copy import copied
from tests.written_files import sizes_of

ROWS = 200
Fields = list[bytes | None]


@pytest.fixture
def read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Tuples go to a worker in small blocks; how many it has read of each."""
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(bulk, "TUPLE_BYTES_MAX", 5000)
    return sizes_of(monkeypatch, tuples.TupleReader, "read", lambda found: found[1])


def stream(rows: list[Fields]) -> bytes:
    return HEADER + b"".join(b"".join(tuple_writer([bytes] * len(row))(row)) for row in rows) + TRAILER


async def outcome(session: Session, columns: str, names: str, data: bytes, *, empty: bool) -> Any:
    """The tag and the rows after a COPY into a new table, or its error."""
    await run(session, "BEGIN")
    await run(session, f"CREATE TABLE t ({columns})")
    if not empty:
        await run(session, "INSERT INTO t (id) VALUES (-1)")
    try:
        tag = await copied(session, f"COPY t {names} FROM STDIN (FORMAT binary)", data)
        return tag, await run(session, "SELECT t::text FROM t ORDER BY id")
    except DatabaseError as error:
        return error.sqlstate, error.message, error.context
    finally:
        await run(session, "ROLLBACK")


async def both_ways(session: Session, columns: str, names: str, data: bytes) -> list[Any]:
    """The outcomes for an empty table and for one with a row, which are those without a worker."""
    found = [await outcome(session, columns, names, data, empty=empty) for empty in (True, False)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(choice, "COPY_BYTES", len(data) + 1)
        assert found == [await outcome(session, columns, names, data, empty=empty) for empty in (True, False)]
    return found


async def test_values_of_every_kind_are_stored_as_row_by_row(read: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 10_000)
    dice = random.Random(1)
    declared = {type_by_oid(oid).display: oid for oid in (*SCALARS, type_by_oid(oids.TEXT).array)}
    declared |= {"numeric(40,3)": oids.NUMERIC, "timestamp(1)": oids.TIMESTAMP, "char(300)": oids.TEXT}
    columns = ", ".join(f"c{place} {name}" for place, name in enumerate(declared))

    def field(oid: int) -> bytes | None:
        found = value(dice, oid)
        if oid == oids.NUMERIC and found is not None and found.is_infinite():
            found = Decimal(1)
        return None if found is None else send_function(oid, STORED_TEXT)(found)

    rows = [[struct.pack("!i", row), b"high", *map(field, declared.values())] for row in range(ROWS)]
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TYPE level AS ENUM ('low', 'high')")
        found = await both_ways(session, f"id int PRIMARY KEY, level level, {columns}", "", stream(rows))
    assert found[0][0] == f"COPY {ROWS}"
    assert sum(read) == 2 * ROWS


async def test_errors_name_the_row_that_has_them(session: Session, read: list[int]) -> None:
    columns = "id int PRIMARY KEY, name varchar(20), at timestamp, n serial"

    def with_row(row: Fields | None, place: int = 150) -> bytes:
        rows: list[Fields] = [[struct.pack("!i", n), b"name %d" % n, bytes(8)] for n in range(ROWS)]
        return stream([*rows[:place], *([] if row is None else [row]), *rows[place:]])

    new, whole = struct.pack("!i", 999), with_row(None)
    cases = [
        (f"COPY {ROWS}", whole),
        (f"COPY {ROWS}", whole[:-2]),
        (f"COPY {ROWS + 1}", with_row([new, b"a" + b" " * 9000, None])),
        ("22P04", whole[:-5]),
        ("22P04", whole + b"more"),
        ("22P04", with_row([new, None])),
        ("23505", with_row([bytes(4), None, None])),
        ("23505", with_row([bytes(4), None, None], ROWS)),
        ("23502", with_row([None, None, None])),
        ("22P03", with_row([new + b"x", None, None])),
        ("22021", with_row([new, b"\xff", None])),
        ("22021", with_row([new, b"a\0", None])),
        ("22001", with_row([new, b"a" * 21, None])),
        ("22008", with_row([new, None, struct.pack("!q", 2**63 - 2)])),
    ]
    for expected, data in cases:
        read.clear()
        found = await both_ways(session, columns.replace("serial", "int DEFAULT 1"), "(id, name, at)", data)
        assert [said[0] for said in found] == [expected] * 2
        assert sum(read) >= 100
    await both_ways(session, columns, "(id, name, at)", whole)


def test_the_text_of_a_numeric_is_that_of_its_value() -> None:
    dice = random.Random(2)
    for _ in range(500):
        data = send_numeric(number(dice))
        cut = data[:6] + struct.pack("!h", dice.randrange(12)) + data[8:]
        for sent in (data, cut):
            assert numeric_text(sent).removeprefix("-") == f"{receive_numeric(sent).copy_abs():f}"
        assert Decimal(numeric_text(data)) == receive_numeric(data)
    assert numeric_text(send_numeric(Decimal("NaN"))) is None
    assert numeric_text(struct.pack("!5h", 1, 0, 0, 0, 10_000)) is None
