"""Many writes of a client of another node reach the leader in steps that none of the two takes long for."""

from __future__ import annotations

import pytest

from shardforge.sql.remote.transaction import TOLD_MAX
from tests.pairs import pair
from tests.unit.sql.remote.test_sessions import asked

ROWS = 2 * TOLD_MAX + 10
FILL = "INSERT INTO t SELECT g FROM generate_series(1, $1::int) g"


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
@pytest.mark.parametrize("then", ["SELECT 1", "UPDATE other SET v = 1 WHERE id BETWEEN 1 AND 2", "SAVEPOINT a"])
@pytest.mark.parametrize(("end", "rows"), [("COMMIT", ROWS), ("ROLLBACK", 0)])
async def test_all_arrive_and_no_step_has_many(key, then, end, rows, monkeypatch):
    async with pair() as both:
        client = await both.connect()
        await client.execute(f"CREATE TABLE t (id int {key}); CREATE TABLE other (id int PRIMARY KEY, v int)")
        await client.execute(FILL, 0)
        steps = asked(monkeypatch)
        await client.execute("BEGIN")
        await client.execute(FILL, ROWS)
        await client.execute(then)
        await client.execute(end)
        assert max(len(step.writes) for step in steps) <= TOLD_MAX
        assert end == "ROLLBACK" or sum(len(step.writes) for step in steps) == ROWS
        assert await client.fetchval("SELECT count(*) FROM t") == rows
