"""COPY into tables that have rows and rules: what a worker encodes ends as what lines give one by one."""

from __future__ import annotations

import re
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.copy import bulk, from_stdin
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, running_node, session_of
from tests.refusals import fails_with
from tests.unit.sql.bulk.test_copy import copied
from tests.written_files import sizes_of

SCHEMA = (
    "CREATE TABLE town (name text PRIMARY KEY, code int UNIQUE)",
    "INSERT INTO town SELECT 'town ' || g, g FROM generate_series(0, 9) g",
    "CREATE DOMAIN share AS numeric(5,2) CHECK (VALUE >= 0)",
    "CREATE TABLE t (id int PRIMARY KEY, name text NOT NULL, town text REFERENCES town,"
    " code int REFERENCES town (code), part share, at timestamptz DEFAULT '2020-01-01', n serial,"
    " CHECK (id <> 666), UNIQUE (name, code))",
    "CREATE INDEX ON t (town, id)",
    "CREATE INDEX ON t (lower(name))",
    "CREATE UNIQUE INDEX even ON t (part) WHERE part < 3",
    "CREATE TABLE log (id int, name text)",
    "CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
    " IF NEW.id % 100 = 0 THEN INSERT INTO log VALUES (NEW.id, NEW.name); END IF; RETURN NULL; END $$",
    "CREATE TRIGGER after AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION noted()",
    "INSERT INTO t (id, name) SELECT -g, 'old ' || g FROM generate_series(1, 50) g",
)
COMMAND = "COPY t (id, name, town, code, part) FROM STDIN"
ROWS = 600
LINES = [f"{n}\tName {n}\ttown {n % 10}\t{n % 7}\t{n % 90 + 3}.25\n" for n in range(1, ROWS + 1)]
EVERYTHING = ("SELECT id, name, town, code, part, at, n FROM t ORDER BY id", "SELECT * FROM log ORDER BY id")
BY_INDEX = (
    "SELECT count(*) FROM t WHERE lower(name) = 'name 77'",
    "SELECT id FROM t WHERE town = 'town 3' AND id < 30",
)


@pytest.fixture
def encoded(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Lines go to a worker in small blocks; how many rows it has made of each."""
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(encoding, "PORTION_ROWS", 20)
    return sizes_of(monkeypatch, encoding.Encode, "encode", lambda block: sum(len(one.keys) for one in block.portions))


async def outcome(session: Session, command: str, data: str) -> Any:
    """What a COPY says, and what is stored afterwards."""
    try:
        said: Any = await copied(session, command, data)
    except DatabaseError as error:
        detail = re.sub(r", \d+\)\.$", ")", error.detail)  # a serial number, of which more were drawn at once
        said = error.sqlstate, error.message, detail, error.context, error.constraint
    return said, [await run(session, query) for query in (*EVERYTHING, *BY_INDEX)]


async def outcome_anew(command: str, data: str) -> Any:
    async with running_node() as node:
        session = session_of(node)
        for statement in SCHEMA:
            await run(session, statement)
        return await outcome(session, command, data)


def with_line(line: str, at: int = 400) -> str:
    return "".join([*LINES[:at], line + "\n", *LINES[at:]])


@pytest.mark.parametrize(
    "line",
    [
        "700\tx\ttown 1\t1\t3.5",
        "701\ta\\tb\\\\\\x41\t\\N\t\\N\t\\N",
        "702\tx\ttown 99\t1\t3.5",
        "703\tx\ttown 1\t99\t3.5",
        "704\tx\ttown 1\t1\t-3.5",
        "666\tx\ttown 1\t1\t3.5",
        "-7\tx\ttown 1\t1\t3.5",
        "77\tx\ttown 1\t1\t3.5",
        "705\tName 8\ttown 1\t1\t3.5",
        "706\t\\N\ttown 1\t1\t3.5",
        "707\tx\ttown 1\t1\tmany",
        "708\tx\ttown 1",
        "\\.",
    ],
)
async def test_a_worker_and_lines_one_by_one_come_to_the_same(
    encoded: list[int], monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    data = with_line(line)
    by_worker = await outcome_anew(COMMAND, data)
    assert sum(encoded) > 300
    encoded.clear()
    monkeypatch.setattr(choice, "COPY_BYTES", 1 << 30)
    monkeypatch.setattr(from_stdin, "BATCH_ROWS", 20)
    by_lines = await outcome_anew(COMMAND, data)
    assert not encoded
    if line == "\\.":
        assert by_lines[0] == "COPY 400"
    assert by_worker == by_lines


async def test_inside_a_block_and_beside_others(session: Session, other: Session, encoded: list[int]) -> None:
    await run(session, "CREATE TABLE t (a int, b text)")
    await run(session, "INSERT INTO t VALUES (0, 'first')")
    await run(session, "BEGIN")
    lines = "".join(f"{n}\ttext {n}\n" for n in range(1, ROWS + 1))
    assert await copied(session, "COPY t FROM STDIN", lines) == f"COPY {ROWS}"
    assert sum(encoded) == ROWS
    await run(session, "INSERT INTO t VALUES (-1, 'last')")
    assert await run(other, "SELECT count(*) FROM t") == [(1,)]
    await run(other, "INSERT INTO t VALUES (0, 'beside')")
    await run(session, "COMMIT")
    assert await run(other, "SELECT count(*), sum(a) FROM t") == [(ROWS + 3, ROWS * (ROWS + 1) // 2 - 1)]
    await run(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    await copied(session, "COPY t FROM STDIN WITH (FORMAT csv, HEADER)", "a,b\n" + lines.replace("\t", ","))
    await run(session, "ROLLBACK")
    assert await run(other, "SELECT count(*) FROM t") == [(ROWS + 3,)]


async def test_a_key_that_another_transaction_has_just_inserted(
    session: Session, other: Session, encoded: list[int]
) -> None:
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    await run(session, "INSERT INTO t VALUES (0, 'first')")
    await run(other, "BEGIN")
    await run(other, "INSERT INTO t VALUES (500, 'other')")
    await run(session, "SET lock_timeout = 50")
    lines = "".join(f"{n}\ttext {n}\n" for n in range(1, ROWS + 1))
    with fails_with("55P03"):
        await copied(session, "COPY t FROM STDIN", lines)
    await run(other, "COMMIT")
    with pytest.raises(DatabaseError) as failed:
        await copied(session, "COPY t FROM STDIN", lines)
    assert failed.value.context == "COPY t, line 500"
    assert (await failure(session, "INSERT INTO t VALUES (500, 'x')")).sqlstate == "23505"
    assert await run(session, "SELECT count(*) FROM t") == [(2,)]


async def test_lines_that_end_in_another_way(session: Session, encoded: list[int]) -> None:
    await run(session, "CREATE TABLE t (a int, b text)")
    data = "a,b\r" + "".join(f"{n},text {n}\r" for n in range(1, ROWS + 1))
    for count in (1, 2):  # into an empty table, and beside rows
        tag = await copied(session, "COPY t FROM STDIN WITH (FORMAT csv, HEADER)", data)
        assert tag == f"COPY {ROWS}"
        assert await run(session, "SELECT count(*) FROM t") == [(count * ROWS,)]


async def test_an_exclusion_constraint_holds_for_an_empty_table_too(session: Session, encoded: list[int]) -> None:
    await run(session, "CREATE TABLE t (a int, b int4range, EXCLUDE USING gist (b WITH &&))")
    lines = "".join(f"{n}\t[{n},{n + 1})\n" for n in (*range(ROWS), 77))
    with fails_with("23P01"):
        await copied(session, "COPY t FROM STDIN", lines)
    assert encoded
