"""A Query message with many statements behaves as one with a few, and keeps no statement's tree for long."""

from __future__ import annotations

import tracemalloc

import pytest

from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import running_node
from tests.wire import TRUSTING, Wire, fields_of, query

node = async_fixture(lambda: running_node(TRUSTING))

TABLE = query("CREATE TABLE t (id int PRIMARY KEY, name text, price numeric)")


def inserts(count: int) -> str:
    return "".join(f"/* ü */ INSERT INTO t VALUES ({number}, 'a;{number}', 1.5);\n" for number in range(count))


@pytest.mark.parametrize(("wrong", "sqlstate", "done"), [("SELECT 1 +;", "42601", 0), ("SELECT nosuch", "42703", 50)])
async def test_an_error_has_its_position_and_undoes_all(node: Node, wrong: str, sqlstate: str, done: int) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(TABLE)
        text = inserts(50) + wrong
        client.send(query(text))
        assert await client.take(done) == ["C INSERT 0 1"] * done
        kind, body = await client.read()
        error = fields_of(body)
        assert (kind, error["C"], text[int(error["P"]) - 1 :]) == (b"E", sqlstate, "nosuch" if done else ";")
        await client.until(b"Z")
        assert "D 0" in await client.ask(query("SELECT count(*) FROM t"))


async def test_bodies_and_lists_stay_whole(node: Node) -> None:
    rows = ", ".join(f"({number}, ';')" for number in range(100, 200))
    function = "CREATE FUNCTION f() RETURNS bigint BEGIN ATOMIC SELECT 1; SELECT count(*) FROM t; END"
    async with await Wire.connect(node) as client:
        await client.ask(TABLE)
        answers = await client.ask(query(f"{inserts(50)};; INSERT INTO t VALUES {rows}; {function}; SELECT f() -- end"))
        assert answers[50:] == ["C INSERT 0 100", "C CREATE FUNCTION", "T", "D 150", "C SELECT 1", "Z I"]


async def test_memory_stays_near_the_size_of_the_text(node: Node) -> None:
    text = "SELECT WHERE 1 + 2 + 3 + 4 = 5 + 6 + 7 + 8;" * 500
    async with await Wire.connect(node) as client:
        await client.ask(query(text[:4300]))
        tracemalloc.start()
        try:
            answers = await client.ask(query(text))
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert answers.count("C SELECT 0") == 500
    assert peak < 60 * len(text)
