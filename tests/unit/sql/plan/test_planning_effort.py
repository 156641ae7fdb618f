"""The work of planning grows no faster than the statement, however its subqueries are nested."""

from __future__ import annotations

import pytest

from shardforge.sql.plan.build import Builder
from tests.inprocess import run, running_node, session_of


@pytest.mark.parametrize(
    "level",
    [
        "SELECT x.id, max(y.a) AS a FROM t x LEFT JOIN ({}) y ON y.id = x.a WHERE x.b = 1 GROUP BY x.id",
        "SELECT x.id, y.a FROM t x JOIN ({}) y ON y.id = x.id ORDER BY x.id LIMIT 15",
    ],
)
async def test_nested_subqueries_are_planned_a_few_times_each(level: str, monkeypatch: pytest.MonkeyPatch) -> None:
    built, build, depth = [], Builder._build, 14
    monkeypatch.setattr(Builder, "_build", lambda *args: built.append(None) or build(*args))
    query = "SELECT id, a FROM t"
    for _ in range(depth):
        query = level.format(query)
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int, b int)")
        await run(session, "INSERT INTO t SELECT n, n, 1 FROM generate_series(1, 5) n")
        built.clear()
        assert sorted(await run(session, query)) == [(n, n) for n in range(1, 6)]
    assert len(built) < 100 * depth
