"""Large values and long statements of clients whose node does not lead."""

from __future__ import annotations

import pytest

from shardforge.scheduler import sliced
from tests.pairs import Pair, pair
from tests.unit.node.two_nodes.test_sessions import ready


async def test_large_values_are_written_locked_and_read_through_the_leader() -> None:
    size = 3 * sliced.PIECE
    async with pair() as both:
        client = await ready(both)
        for number in (1, 2, 3):
            await client.execute("UPDATE t SET s = repeat($1, $2) WHERE id = $3", str(number), size, number)
        async with client.transaction(isolation="repeatable_read"):
            assert await client.fetchval("UPDATE t SET s = s || 'x' WHERE id = 2 RETURNING s") == "2" * size + "x"
            rows = await client.fetch("SELECT left(s, 1), length(s) FROM t WHERE id BETWEEN 1 AND 3")
        assert [tuple(row) for row in rows] == [("1", size), ("2", size + 1), ("3", size)]
        assert await client.fetchval("SELECT s FROM t WHERE id = 2") == "2" * size + "x"


@pytest.mark.parametrize("what", ["query", "prepared", "parameter"])
async def test_a_long_statement_is_stored(both: Pair, what: str) -> None:
    client = await ready(both)
    long = "x" * (2 * sliced.PIECE if what == "parameter" else 40_000)
    if what == "parameter":
        await client.execute("UPDATE t SET s = $1 WHERE id = 1", long)
    else:
        await (client.execute if what == "query" else client.fetch)(f"UPDATE t SET s = '{long}' WHERE id = 1")
    assert await client.fetchval("SELECT s FROM t WHERE id = 1") == long


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
async def test_many_writes_arrive_all_or_none(both: Pair, key: str) -> None:
    client = await both.connect()
    await client.execute(f"CREATE TABLE t (id int {key})")
    for end, rows in (("ROLLBACK", 0), ("COMMIT", 5000)):
        await client.execute(f"BEGIN; INSERT INTO t SELECT generate_series(1, 5000); SAVEPOINT a; {end}")
        assert await client.fetchval("SELECT count(*) FROM t") == rows
