"""EXPLAIN of statements that only run a query shows the plan of that query."""

from __future__ import annotations

import pytest

from tests.inprocess import failure, run, run_script

QUERY = "SELECT n FROM t WHERE id = 1"
SETUP = f"CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0); PREPARE q AS {QUERY}"


@pytest.mark.parametrize(
    "statement",
    [
        "EXECUTE q",
        f"DECLARE c CURSOR FOR {QUERY}",
        f"CREATE TABLE u AS {QUERY}",
        "CREATE TABLE u AS EXECUTE q",
        QUERY.replace("FROM", "INTO u FROM"),
    ],
)
async def test_the_plan_is_the_query_s_and_nothing_is_done(session, statement):
    await run_script(session, SETUP)
    assert await run(session, f"EXPLAIN {statement}") == await run(session, f"EXPLAIN {QUERY}")
    assert (await failure(session, "TABLE u")).sqlstate == "42P01"


async def test_with_analyze_the_statement_is_carried_out(session):
    await run_script(session, f"{SETUP}; PREPARE change (int) AS UPDATE t SET n = $1")
    for statement in ("EXECUTE change (7)", f"CREATE TABLE u AS {QUERY}"):
        assert (await run(session, f"EXPLAIN ANALYZE {statement}"))[-1][0].startswith("Execution Time")
    assert await run(session, "TABLE u") == [(7,)]
    assert (await failure(session, "EXPLAIN EXECUTE missing")).sqlstate == "26000"
