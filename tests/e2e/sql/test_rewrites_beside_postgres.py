"""The queries at the edges of the planner's rewrites have PostgreSQL's answers."""

from __future__ import annotations

import psycopg
import pytest

from bench.servers import start_postgres
from tests.inprocess import run_script, running_node, session_of
from tests.unit.sql.plan.rewrite_cases import EDGES, SCHEMA, first_rows_of_windows, nested_subqueries, rows_of, steps_of


def their_rows(postgres: psycopg.Connection, query: str) -> list[list[str | None]]:
    result = [postgres.execute(step.encode()).pgresult for step in steps_of(query)][-1]
    postgres.execute("ROLLBACK")
    assert result is not None, "the last step gives rows"
    cells = ([result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples))
    return sorted(([None if cell is None else cell.decode() for cell in row] for row in cells), key=repr)


@pytest.mark.slow
@pytest.mark.needs("initdb")
async def test_rewritten_queries_answer_as_on_postgresql() -> None:
    queries = [query for query in EDGES if " -- " not in query]
    queries += [make(seed) for make in (nested_subqueries, first_rows_of_windows) for seed in range(300)]
    with start_postgres("fsync=off", "jit=off") as server, psycopg.connect(server.dsn, autocommit=True) as postgres:
        postgres.execute(SCHEMA.encode())
        async with running_node() as node:
            session = session_of(node)
            await run_script(session, SCHEMA)
            differing = [query for query in queries if await rows_of(session, query) != their_rows(postgres, query)]
    assert not differing
