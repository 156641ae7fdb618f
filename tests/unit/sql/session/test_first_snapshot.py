"""Which statement takes the snapshot of a transaction above READ COMMITTED. The answers are PostgreSQL 15's."""

from __future__ import annotations

import asyncio

import pytest

from tests.pairs import pair

SCHEMA = (
    "CREATE TABLE watched (n int)",
    "CREATE TABLE keyed (k int PRIMARY KEY, v int)",
    "CREATE TABLE plain (v int)",
    "CREATE TABLE ignored (v int)",
    "CREATE RULE nothing AS ON INSERT TO ignored DO INSTEAD NOTHING",
    "CREATE SEQUENCE numbers",
    "CREATE PROCEDURE idle() LANGUAGE plpgsql AS 'BEGIN END'",
    "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
    "PREPARE one AS SELECT 1",
)
TAKE = (
    "SELECT 1",
    "VALUES (now())",
    "SELECT set_config('app.tenant', 'a', true)",
    "SELECT pg_advisory_xact_lock(1)",
    "SELECT nextval('numbers')",
    "SELECT * FROM generate_series(1, 2)",
    "SELECT count(*) FROM pg_namespace",
    "SELECT v FROM keyed WHERE k = 1",
    "SELECT v FROM keyed WHERE k = 5000000000",
    "SELECT v FROM keyed WHERE k > 1 LIMIT 0",
    "INSERT INTO plain VALUES (1)",
    "INSERT INTO keyed VALUES (1, 1)",
    "INSERT INTO ignored VALUES (1)",
    "DELETE FROM keyed WHERE k = 5000000000",
    "EXPLAIN SELECT 1",
    "EXECUTE one",
    "PREPARE two AS SELECT 2",
    "DEALLOCATE two",
    "DECLARE fresh CURSOR FOR SELECT 1",
    "DO 'BEGIN END'",
    "CALL idle()",
    "CREATE TEMP TABLE scratch (v int)",
    "COMMENT ON TABLE plain IS 'x'",
    "TRUNCATE plain",
    "ANALYZE plain",
    "DISCARD PLANS",
)
LEAVE = (
    "LOCK plain",
    "SET LOCAL work_mem = '8MB'",
    "RESET work_mem",
    "SHOW work_mem",
    "SET CONSTRAINTS ALL IMMEDIATE",
    "SAVEPOINT s",
    "FETCH held",
    "LISTEN news",
    "NOTIFY news",
    "UNLISTEN news",
    "CHECKPOINT",
)


@pytest.mark.parametrize(("level", "at_leader"), [("REPEATABLE READ", False), ("SERIALIZABLE", True)])
async def test_only_the_statements_that_leave_the_snapshot_open_let_later_commits_show(level, at_leader):
    async with pair() as both:
        writer = await both.connect_to_leader()
        session = await (both.connect_to_leader() if at_leader else both.connect())
        for statement in SCHEMA:
            await session.execute(statement)
        left_open = []
        for number, statement in enumerate((*TAKE, *LEAVE)):
            await session.execute(f"BEGIN ISOLATION LEVEL {level}")
            await session.execute(statement)
            await writer.execute(f"INSERT INTO watched VALUES ({number})")
            if await session.fetch(f"SELECT n FROM watched WHERE n = {number}"):
                left_open.append(statement)
            await session.execute("ROLLBACK")
        assert left_open == list(LEAVE)


async def test_a_query_without_a_table_takes_the_timestamp_of_stale_reads():
    async with pair(replicas=True) as both:
        writer = await both.connect_to_leader()
        stale = {"shardforge.consistency_level": "eventual"}
        reader, witness = await both.connect(server_settings=stale), await both.connect(server_settings=stale)

        async def replicated(query):
            while not await witness.fetchval(query):  # noqa: ASYNC110  # nothing announces a closed timestamp
                await asyncio.sleep(0.01)

        await writer.execute("CREATE TABLE watched (n int)")
        await replicated("SELECT to_regclass('watched')")
        await reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        await writer.execute("INSERT INTO watched VALUES (1)")
        await replicated("SELECT count(*) FROM watched")
        assert await reader.fetchval("SELECT count(*) FROM watched") == 0
