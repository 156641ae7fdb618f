"""A subquery in a branch runs only for the rows that get to it, and still reads by the batch for those."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.node import Node
from shardforge.sql.execute.read_ahead import ReadAhead
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, running_node, session_of

TABLES = """
    SET shardforge.columnar = off;
    CREATE TABLE t (id int PRIMARY KEY, cached int);
    CREATE TABLE u (id int PRIMARY KEY, n int);
    CREATE SEQUENCE s;
    INSERT INTO t SELECT g, CASE WHEN g % 10 > 0 THEN 0 END FROM generate_series(1, 300) g;
    INSERT INTO u SELECT g, -g FROM generate_series(1, 300) g"""


@pytest.mark.interpreted
async def test_only_the_rows_that_get_to_a_subquery_are_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    batches: set[tuple[int, ...]] = set()
    read = ReadAhead._points

    def noted(self: ReadAhead, rows: list[Any], run: Any) -> Any:
        batches.add(tuple(key for (key,) in rows))
        return read(self, rows, run)

    monkeypatch.setattr(ReadAhead, "_points", noted)
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, TABLES)
        for _ in range(2):
            rows = await run(session, "SELECT coalesce(cached, (SELECT n FROM u WHERE u.id = t.id)) FROM t")
            assert rows == [(0 if n % 10 else -n,) for n in range(1, 301)]
    # A plan's first row shows how much the subquery reads. A statement that is declined at once runs twice.
    assert batches == {tuple(range(20, 301, 10)), tuple(range(10, 301, 10))}


async def test_rows_that_come_out_of_turn_or_twice_get_their_own_values(session: Session) -> None:
    await run_script(session, TABLES)
    drawing = "(SELECT n + 0 * nextval('s') FROM u WHERE u.id = t.id)"
    shuffled = sorted(range(1, 301), key=lambda n: n * 37 % 301)
    assert await run(session, f"SELECT {drawing} FROM t ORDER BY id * 37 % 301") == [(-n,) for n in shuffled]
    pairs = f"SELECT count(g) FROM t LEFT JOIN generate_series(1, 2) g ON {drawing} < g - t.id"
    assert await run(session, pairs) == [(600,)]


async def test_a_worker_locks_only_the_job_that_it_takes(node: Node) -> None:
    workers = session_of(node), session_of(node)
    await run_script(workers[0], "CREATE TABLE job (id int PRIMARY KEY, urgent bool, taken bool DEFAULT false)")
    await run(workers[0], "INSERT INTO job VALUES (1, false), (2, true)")
    first = "(SELECT id FROM job WHERE {} AND NOT taken LIMIT 1 FOR UPDATE SKIP LOCKED)"
    chosen = f"coalesce({first.format('urgent')}, {first.format('NOT urgent')})"
    for claim in (f"SELECT {chosen}", f"UPDATE job SET taken = true WHERE id = {chosen} RETURNING id"):
        for worker, job in zip(workers, (2, 1), strict=True):
            await run(worker, "BEGIN")
            assert await run(worker, claim) == [(job,)]
        for worker in workers:
            await run(worker, "ROLLBACK")


async def test_an_in_list_of_outer_columns_computes_all_its_items(session: Session) -> None:
    await run(session, "CREATE SEQUENCE calls")
    await run(session, "SELECT (SELECT n IN (n, n + nextval('calls'))) FROM generate_series(1, 3) n")
    await run(session, "SELECT n IN (n, n + nextval('calls')) FROM generate_series(1, 3) n")
    assert await run(session, "SELECT nextval('calls')") == [(4,)]
