"""COPY FROM STDIN as the session takes it: rows read by columns, and what is wrong told by lines."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.errors import QueryError
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler, counted_clock
from shardforge.sql.execute.context import PORTION_ROWS
from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of
from tests.unit.sql.bulk.test_copy import copying


def copied(*pieces: str, command: str = "COPY t FROM STDIN") -> list[Any]:
    """The rows of a table after a COPY of these pieces."""

    async def main() -> list[Any]:
        async with running_node() as node:
            session = session_of(node)
            await run(session, "CREATE TABLE t (id int PRIMARY KEY, name text, amount numeric)")
            async with copying(session, command) as copy:
                for piece in pieces:
                    await copy.feed(piece.encode())
                await copy.finish()
            await session.finish_implicit()
            return await run(session, "SELECT id, name, amount::text FROM t ORDER BY id")

    return asyncio.run(main())


def test_rows_with_and_without_nulls_in_pieces_of_any_size() -> None:
    assert copied("1\ta\t1.50\n2\tb", "\t-0.0\n", "3\t\\N\t\\N\n4\t\\\\N\t7\n", "5\t\t1e3") == [
        (1, "a", "1.50"),
        (2, "b", "0.0"),
        (3, None, None),
        (4, "\\N", "7"),
        (5, "", "1000"),
    ]


def test_a_star_stands_for_all_columns_that_are_copied() -> None:
    lines = '"",1\n,2\n'
    command = "COPY t (name, id) FROM STDIN (FORMAT csv, {})"
    assert copied(lines, command=command.format("FORCE_NULL *")) == [(1, None, None), (2, None, None)]
    assert copied(lines, command=command.format("FORCE_NOT_NULL *")) == [(1, "", None), (2, "", None)]
    with pytest.raises(QueryError, match="must be a list of column names"):
        copied(lines, command=command.format("FORCE_NULL name"))


@pytest.mark.parametrize(
    ("lines", "message", "line"),
    [
        ("1\ta\t1\n2\tb\tx\n3\tc\t1\n", 'invalid input syntax for type numeric: "x"', 2),
        ("1\ta\t1\nx\tb\ty\n", 'invalid input syntax for type integer: "x"', 2),
        ("1\ta\t1\n2\tb\n3\tc\tx\n", 'missing data for column "amount"', 2),
        ("1\ta\tx\n2\tb\n", 'invalid input syntax for type numeric: "x"', 1),
        ("1\ta\t1\n2\tb\t1\n3\tc\t1\t\n", "extra data after last expected column", 3),
        ("1\ta\t1\n1\tb\t1\n", "duplicate key value violates unique constraint", 0),
    ],
)
def test_the_first_line_that_is_wrong_is_named(lines: str, message: str, line: int) -> None:
    with pytest.raises(QueryError, match=message) as failed:
        copied("0\tz\t0\n", lines)
    if line:
        assert failed.value.context.startswith(f"COPY t, line {line + 1}")


def test_one_piece_of_many_rows_lets_others_run_after_each_portion() -> None:
    rows = 20 * PORTION_ROWS
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async def main() -> list[Any]:
        async with running_node() as node:
            session = session_of(node)
            await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
            command = "COPY t FROM STDIN"
            async with copying(session, command) as copy:
                yielding.use(Scheduler(counted_clock(0, 2)))
                beside = asyncio.create_task(others())
                await copy.feed("".join(f"{n}\n" for n in range(rows)).encode())
                await copy.finish()
            beside.cancel()
            await session.finish_implicit()
            return await run(session, "SELECT count(*) FROM t")

    try:
        assert asyncio.run(main()) == [(rows,)]
    finally:
        yielding.use(None)
    assert turns >= 20, "a node that is busy for long sends no heartbeats"


@pytest.mark.parametrize("form", ["text", "csv"])
async def test_an_empty_line_is_a_row_of_a_table_without_columns(session: Session, form: str) -> None:
    await run(session, "CREATE TABLE t ()")
    session.begin_statement(command := f"COPY t FROM STDIN (FORMAT {form})")
    copy = (await session.run(session.prepare(command), ())).copy_in
    await copy.feed(b"\n\n")
    assert await copy.finish() == "COPY 2"
    with pytest.raises(QueryError, match="extra data"):
        await copy.feed(b"x\n")


@pytest.mark.parametrize(("verbosity", "told"), [("verbose", 3), ("default", 1), ("silent", 0)])
async def test_rows_that_a_domain_refuses_are_left_out_and_told(session: Session, verbosity: str, told: int) -> None:
    notices = [
        'skipping row due to data type incompatibility at line 1 for column "a": "0"',
        'skipping row due to data type incompatibility at line 3 for column "a": null input',
        "2 rows were skipped due to data type incompatibility",
    ]
    await run(session, "CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0)")
    await run(session, "CREATE TABLE t (a positive)")
    command = f"COPY t FROM STDIN (ON_ERROR ignore, LOG_VERBOSITY {verbosity})"
    async with copying(session, command) as copy:
        await copy.feed(b"0\n1\n\\N\n")
        assert await copy.finish() == "COPY 1"
    assert [notice.message for _, notice in session.notices] == notices[len(notices) - told :]
