"""Other sessions run between any two rows of a catalog table, and change what the rows are made from."""

from __future__ import annotations

import asyncio
from time import perf_counter

import pytest

from shardforge.scheduler import slices, yielding
from shardforge.sql.virtual.base import all_tables
from tests.inprocess import run, run_script, running_node, session_of
from tests.yields import Counting

pytestmark = pytest.mark.interpreted  # the length of a turn is a constant in the compiled build


@pytest.fixture(autouse=True)
def no_pacer_is_left():
    yield
    yielding.use(None)


@pytest.mark.parametrize("table", ["pg_proc", "pg_timezone_names", "pg_depend", "information_schema.routines"])
async def test_each_row_is_followed_by_a_yield(table):
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id serial PRIMARY KEY)")
        yielding.use(pacer := Counting())
        [(count,)] = await run(session, f"SELECT count(*) FROM {table}")
    assert pacer.yields >= count > 0


async def test_rows_about_sessions_and_locks_are_made_while_these_come_and_go(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1.0)
    views = [name for _, name in all_tables(15) if name.startswith(("pg_lock", "pg_stat_"))]
    async with running_node() as node:
        holder, reader = session_of(node), session_of(node)
        await run_script(holder, "; ".join(f"CREATE TABLE t{n} (id int PRIMARY KEY)" for n in range(6)))
        await run_script(holder, "BEGIN; INSERT INTO t0 VALUES (0); LOCK t1, t2 IN SHARE MODE")
        await run(holder, "SELECT pg_advisory_lock(0)")
        yielding.use(slices.Scheduler(perf_counter))

        async def read():
            found = {view: await run(reader, f"SELECT FROM {view}") for view in views}
            return len(found["pg_locks"])

        reading = asyncio.ensure_future(yielding.preemptible(read()))
        while not reading.done():
            other = session_of(node)
            await run_script(other, "BEGIN; SELECT FROM t1, t3; INSERT INTO t4 VALUES (1); SELECT pg_advisory_lock(1)")
            for _ in range(slices.LOOP_TURNS):
                await asyncio.sleep(0)
            await other.close()
            for _ in range(slices.LOOP_TURNS):
                await asyncio.sleep(0)
        assert reading.result() >= 5


async def test_the_listed_time_zones_are_those_that_can_be_used(node):
    wrong = "SELECT name FROM pg_timezone_names WHERE timezone(name, now()) - timezone('UTC', now()) <> utc_offset"
    assert await run(session_of(node), wrong) == []
    berlin = "SELECT abbrev, is_dst, utc_offset::text FROM pg_timezone_names WHERE name = 'Europe/Berlin'"
    assert await run(session_of(node), berlin) in ([("CET", False, "01:00:00")], [("CEST", True, "02:00:00")])
