"""Large values and long statements of clients whose node does not lead."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.server.pgwire import upstream
from tests.pairs import pair
from tests.unit.sql.remote.test_sessions import asked, counted, ready


async def test_large_values_are_written_locked_and_read_through_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    size = 3 * sliced.PIECE
    async with pair() as both:
        client = await ready(both)
        passed = counted(monkeypatch)
        for number in (1, 2, 3):
            await client.execute("UPDATE t SET s = repeat($1, $2) WHERE id = $3", str(number), size, number)
        async with client.transaction(isolation="repeatable_read"):
            assert await client.fetchval("UPDATE t SET s = s || 'x' WHERE id = 2 RETURNING s") == "2" * size + "x"
            rows = await client.fetch("SELECT left(s, 1), length(s) FROM t WHERE id BETWEEN 1 AND 3")
        assert [tuple(row) for row in rows] == [("1", size), ("2", size + 1), ("3", size)]
        assert await client.fetchval("SELECT s FROM t WHERE id = 2") == "2" * size + "x"
        assert passed == [ord("Q")], "only the BEGIN that names a level"


async def test_a_large_commit_that_is_given_up_before_it_leaves_keeps_no_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    def cancelled(*_: object) -> bytes:
        raise QueryError("canceling statement due to user request", "57014")

    async with pair() as both:
        client, other = await ready(both), await both.connect()
        await client.execute("BEGIN")
        await client.execute("UPDATE t SET s = repeat('x', $1) WHERE id = 1", 3 * sliced.PIECE)
        monkeypatch.setattr(upstream, "joined", cancelled)
        with pytest.raises(asyncpg.QueryCanceledError):
            await client.execute("COMMIT")
        assert await other.fetchval("UPDATE t SET v = 0 WHERE id = 1 RETURNING s", timeout=30) == "new"
        assert await client.fetchval("UPDATE t SET v = v + 1 WHERE id = 1 RETURNING v") == 1


@pytest.mark.parametrize("what", ["query", "prepared", "parameter"])
async def test_a_long_statement_is_read_by_the_leader_alone(monkeypatch: pytest.MonkeyPatch, what: str) -> None:
    async with pair() as both:
        client = await ready(both)
        steps, long = asked(monkeypatch), "x" * (2 * sliced.PIECE if what == "parameter" else 40_000)
        if what == "parameter":
            await client.execute("UPDATE t SET s = $1 WHERE id = 1", long)
        else:
            await (client.execute if what == "query" else client.fetch)(f"UPDATE t SET s = '{long}' WHERE id = 1")
        assert not [step for step in steps if step.writes]
        assert await client.fetchval("SELECT s FROM t WHERE id = 1") == long
