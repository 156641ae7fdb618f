"""Rows answer the queries for which columns lack memory."""

import asyncio
from dataclasses import replace

from shardforge.sql.columnar import database, queries
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import until

COLUMNS_BYTES = 64 << 20
CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=100, wait_ms=60_000, memory=COLUMNS_BYTES))
ROWS = 1500
TABLE = f"CREATE TABLE t AS SELECT g AS n, repeat('x', 1000) AS body FROM generate_series(1, {ROWS}) g"
SORTED = "SELECT n, body FROM t ORDER BY n"


async def test_a_result_that_is_being_read_counts_and_may_leave_no_room_for_another(monkeypatch):
    monkeypatch.setattr(database, "RESULTS_PART", 32)
    begun, goes_on = asyncio.Event(), asyncio.Event()

    async def pause_once():
        if not begun.is_set():
            begun.set()
            await goes_on.wait()

    async with running_node(CONFIG) as node:
        slow, other, budget = session_of(node), session_of(node), node.instance.budget
        await run(slow, TABLE)
        wanted = await run(slow, SORTED)
        at_rest = budget.usage()["columns"]
        monkeypatch.setattr(queries, "yield_now", pause_once)
        reading = asyncio.ensure_future(run(slow, SORTED))
        await begun.wait()
        assert budget.usage()["columns"] > at_rest + ROWS * 1000
        assert await run(other, SORTED) == wanted
        assert await run(other, "SELECT max(n) FROM t") == [(ROWS,)]
        goes_on.set()
        assert await reading == await run(other, SORTED) == wanted
        assert node.telemetry.columnar_refused_for == {database.OUT_OF_MEMORY: 1}
        assert budget.usage()["columns"] == at_rest


async def test_rows_answer_when_duckdb_runs_out_of_memory(monkeypatch):
    first, greedy = database._first, "SELECT len(list(range)) FROM range(50_000_000)"
    monkeypatch.setattr(database, "_first", lambda cursor, _: first(cursor, greedy))
    async with running_node(CONFIG) as node:
        session = session_of(node)
        await run(session, TABLE)
        assert await run(session, "SELECT max(n) FROM t") == [(ROWS,)]
        assert node.telemetry.columnar_refused_for == {database.OUT_OF_MEMORY: 1}


async def test_columns_give_way_to_vectors():
    config = replace(CONFIG, cluster=replace(CONFIG.cluster, memory=1 << 30), columns=replace(CONFIG.columns, memory=0))
    async with running_node(config) as node:
        session, budget = session_of(node), node.instance.budget
        await run(session, TABLE)
        for vectors, columns in ((0, 384), (100, 256), (256, 192), (400, 0), (0, 384)):
            budget.users["vectors"] = lambda size=vectors << 20: size
            await until(lambda: budget.free >= budget.limit // 8)
            assert await run(session, "SELECT max(n) FROM t") == [(ROWS,)]
            assert budget.usage()["columns"] == columns << 20
