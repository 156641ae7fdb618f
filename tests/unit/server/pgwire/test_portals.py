"""Portals of the protocol and cursors of SQL are one kind, share their names, and end as PostgreSQL 15 ends them."""

from __future__ import annotations

import struct

import pytest

from shardforge.node import Node
from tests.wire import SYNC, Wire, bind, close, describe, execute, message, parse, query, text, with_node

pytestmark = pytest.mark.both_builds

TEN = parse("SELECT * FROM generate_series(1, 10)", "ten")
ABORTED = "ERROR 25P02 current transaction is aborted, commands ignored until end of transaction block"


def answered(*steps: tuple[bytes, list[str]], begun: bool = True) -> None:
    """Each step, sent at once, is answered so."""

    async def test(node: Node) -> None:
        async with await Wire.connect(node) as client:
            await client.ask(TEN + SYNC)
            if begun:
                await client.ask(query("BEGIN"))
            for sent, answers in steps:
                assert await client.ask(sent) == answers, sent

    with_node(test)


def rows(first: int, last: int) -> list[str]:
    return [f"D {number}" for number in range(first, last + 1)]


def test_sql_reads_a_portal_of_the_protocol() -> None:
    answered(
        (bind("p", "ten") + execute("p", 2) + SYNC, ["2", *rows(1, 2), "s", "Z T"]),
        (query("FETCH 2 FROM p"), ["T", *rows(3, 4), "C FETCH 2", "Z T"]),
        (query("MOVE 3 FROM p"), ["C MOVE 3", "Z T"]),
        (execute("p", 1) + SYNC, ["D 8", "s", "Z T"]),
        (query("SELECT name, is_scrollable FROM pg_cursors"), ["T", "D p,f", "C SELECT 1", "Z T"]),
        (execute("p") + execute("p") + SYNC, [*rows(9, 10), "C SELECT 2", "C SELECT 0", "Z T"]),
        (query("CLOSE p"), ["C CLOSE CURSOR", "Z T"]),
        (execute("p") + SYNC, ['ERROR 34000 portal "p" does not exist', "Z E"]),
    )


KEPT = [
    parse("CREATE TABLE kept (id int PRIMARY KEY, v int)"),
    parse("INSERT INTO kept VALUES (1, 10), (2, 20), (3, 30)"),
]
TAGS = ["C CREATE TABLE", "C INSERT 0 3"]
PORTIONS = {
    "SELECT v FROM kept WHERE id = 1": ["D 10", "s", "C SELECT 0", "C SELECT 0"],
    "SELECT v FROM kept WHERE id = 9": ["C SELECT 0", "C SELECT 0", "C SELECT 0"],
    "SELECT v FROM kept ORDER BY id": ["D 10", "s", "D 20", "s", "D 30", "C SELECT 1"],
    "UPDATE kept SET v = v + 1 WHERE id = 1 RETURNING v": ["D 11", "s", "C UPDATE 0", "C UPDATE 0"],
    "UPDATE kept SET v = 5 RETURNING v": ["D 5", "s", "D 5", "s", "D 5", "C UPDATE 1"],
    "INSERT INTO kept VALUES (4, 40) RETURNING id": ["D 4", "s", "C INSERT 0 0", "C INSERT 0 0"],
    "UPDATE kept SET v = 0 WHERE id = 9 RETURNING v": ["C UPDATE 0", "C UPDATE 0", "C UPDATE 0"],
    "UPDATE kept SET v = v WHERE id < 3": ["C UPDATE 2", 'ERROR 55000 portal "" cannot be run'],
}
"""What PostgreSQL 15 answers who wants one row, then another, then the rest."""


@pytest.mark.parametrize("sql", PORTIONS)
def test_the_unnamed_portal_gives_as_many_rows_as_are_wanted(sql: str) -> None:
    answered(
        *((made + bind() + execute() + SYNC, ["1", "2", tag, "Z I"]) for made, tag in zip(KEPT, TAGS, strict=True)),
        (parse(sql) + bind() + execute("", 1) + execute("", 1) + execute() + SYNC, ["1", "2", *PORTIONS[sql], "Z I"]),
        begun=False,
    )


def test_the_protocol_reads_a_cursor_of_sql() -> None:
    answered(
        (query("DECLARE c SCROLL CURSOR FOR SELECT * FROM generate_series(1, 10)"), ["C DECLARE CURSOR", "Z T"]),
        (describe("P", "c") + execute("c", 2) + SYNC, ["T", *rows(1, 2), "s", "Z T"]),
        (query("FETCH 1 FROM c"), ["T", "D 3", "C FETCH 1", "Z T"]),
        (execute("c") + execute("c") + SYNC, [*rows(4, 10), "C SELECT 7", "C SELECT 0", "Z T"]),
        (query("FETCH BACKWARD 2 FROM c"), ["T", "D 10", "D 9", "C FETCH 2", "Z T"]),
        (close("P", "c") + SYNC, ["3", "Z T"]),
        (query("FETCH 1 FROM c"), ['ERROR 34000 cursor "c" does not exist', "Z E"]),
    )


@pytest.mark.parametrize("bound_first", [True, False])
def test_a_name_is_used_once(bound_first: bool) -> None:
    declare = query("DECLARE p CURSOR FOR SELECT 1")
    taken = ['ERROR 42P03 cursor "p" already exists', "Z E"]
    bound = bind("p", "ten") + SYNC
    if bound_first:
        answered((bound, ["2", "Z T"]), (declare, taken))
    else:
        answered((declare, ["C DECLARE CURSOR", "Z T"]), (bound, taken))


def test_a_portal_ends_with_its_transaction() -> None:
    gone = ['ERROR 34000 portal "p" does not exist', "Z I"]
    answered(
        (bind("p", "ten") + execute("p", 2) + SYNC, ["2", *rows(1, 2), "s", "Z T"]),
        (query("COMMIT"), ["C COMMIT", "Z I"]),
        (execute("p") + SYNC, gone),
        (query("BEGIN"), ["C BEGIN", "Z T"]),
        (bind("p", "ten") + SYNC, ["2", "Z T"]),
        (query("ROLLBACK"), ["C ROLLBACK", "Z I"]),
        (describe("P", "p") + SYNC, gone),
        (bind("p", "ten") + execute("p", 2) + SYNC, ["2", *rows(1, 2), "s", "Z I"]),
        (execute("p") + SYNC, gone),
        (query("BEGIN"), ["C BEGIN", "Z T"]),
        (
            parse("COMMIT", "end") + bind("", "ten") + bind("p", "end") + execute("p") + execute("") + SYNC,
            ["1", "2", "2", "C COMMIT", 'ERROR 34000 portal "" does not exist', "Z I"],
        ),
    )


def test_a_failed_portal_stays_failed() -> None:
    zero = parse("SELECT 10 / (5000 - x) FROM generate_series(1, 6000) x", "zero")
    answered(
        (zero + bind("p", "zero") + execute("p", 1) + SYNC, ["1", "2", "D 0", "s", "Z T"]),
        (query("SAVEPOINT a"), ["C SAVEPOINT", "Z T"]),
        (query("MOVE ALL FROM p"), ["ERROR 22012 division by zero", "Z E"]),
        (execute("p", 1) + SYNC, [ABORTED, "Z E"]),
        (query("ROLLBACK TO a"), ["C ROLLBACK", "Z T"]),
        (execute("p", 1) + SYNC, ['ERROR 55000 portal "p" cannot be run', "Z E"]),
    )


def test_what_a_savepoint_takes_back_has_no_portals() -> None:
    answered(
        (bind("old", "ten") + SYNC, ["2", "Z T"]),
        (query("SAVEPOINT a"), ["C SAVEPOINT", "Z T"]),
        (bind("new", "ten") + SYNC, ["2", "Z T"]),
        (query("DECLARE c CURSOR FOR SELECT 1"), ["C DECLARE CURSOR", "Z T"]),
        (query("ROLLBACK TO a"), ["C ROLLBACK", "Z T"]),
        (execute("old", 1) + SYNC, ["D 1", "s", "Z T"]),
        (query("SELECT name FROM pg_cursors"), ["T", "D old", "C SELECT 1", "Z T"]),
    )


def test_a_statement_without_rows_runs_once() -> None:
    answered(
        (query("CREATE TEMP TABLE t (a int)"), ["C CREATE TABLE", "Z T"]),
        (
            parse("INSERT INTO t VALUES (1) RETURNING a", "r") + bind("", "r") + execute() + execute() + SYNC,
            ["1", "2", "D 1", "C INSERT 0 1", "C INSERT 0 0", "Z T"],
        ),
        (
            parse("INSERT INTO t VALUES (1)", "i") + bind("", "i") + execute() + execute() + SYNC,
            ["1", "2", "C INSERT 0 1", 'ERROR 55000 portal "" cannot be run', "Z E"],
        ),
    )


def test_a_failed_block_takes_only_its_end() -> None:
    answered(
        (parse("SELECT 1", "s") + bind("p", "s") + SYNC, ["1", "2", "Z T"]),
        (query("SELECT 1/0"), ["ERROR 22012 division by zero", "Z E"]),
        (parse("SELECT 1") + SYNC, [ABORTED, "Z E"]),
        (parse("SELEC") + SYNC, ['ERROR 42601 syntax error at or near "SELEC"', "Z E"]),
        (bind("", "s") + SYNC, [ABORTED, "Z E"]),
        (describe("S", "s") + SYNC, [ABORTED, "Z E"]),
        (describe("P", "p") + SYNC, [ABORTED, "Z E"]),
        (execute("p") + SYNC, [ABORTED, "Z E"]),
        (parse("ROLLBACK") + bind() + describe("P") + execute() + SYNC, ["1", "2", "n", "C ROLLBACK", "Z I"]),
    )


def test_a_binary_cursor_gives_binary_values_unless_bind_says_otherwise() -> None:
    answered(
        (query("DECLARE c BINARY CURSOR FOR SELECT generate_series(65, 66)::int2"), ["C DECLARE CURSOR", "Z T"]),
        (query("FETCH c"), ["T", "D \0A", "C FETCH 1", "Z T"]),
        (parse("FETCH c") + bind() + execute() + SYNC, ["1", "2", "D 66", "C FETCH 1", "Z T"]),
        (query("SELECT is_binary FROM pg_cursors WHERE name = 'c'"), ["T", "D t", "C SELECT 1", "Z T"]),
    )


def test_an_unknown_format_code_is_an_invalid_parameter() -> None:
    with_format_2 = message(b"B", text("", "ten") + struct.pack("!HHHH", 0, 0, 1, 2))
    answered((with_format_2 + SYNC, ["ERROR 22023 unsupported format code: 2", "Z E"]))


def test_a_function_call_message_cannot_return_a_set() -> None:
    unnest = message(b"F", struct.pack("!IHHH", 2331, 0, 0, 0))
    answered((unnest, ['ERROR 0A000 cannot call function "unnest" via fastpath interface', "Z E"]))
