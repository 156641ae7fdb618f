"""Maintenance beside other transactions: whom it waits for, and who waits behind it."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from tests.inprocess import run, running_node, session_of
from tests.peers import until

SCHEMA = (
    "CREATE TABLE whole (k int) PARTITION BY LIST (k)",
    "CREATE TABLE one PARTITION OF whole FOR VALUES IN (1)",
    "CREATE TABLE two PARTITION OF whole FOR VALUES IN (2)",
    "CREATE INDEX whole_k ON whole (k)",
    "CREATE INDEX own ON two ((k + 1))",
    "INSERT INTO whole VALUES (1), (2), (2)",
)
COUNTED = "SELECT reltuples FROM pg_class WHERE relname IN ('one', 'two') ORDER BY relname"


@asynccontextmanager
async def sessions():
    async with running_node() as node:
        three = [session_of(node) for _ in range(3)]
        await each_of(three[0], *SCHEMA)
        yield three


async def each_of(session, *statements):
    for statement in statements:
        await run(session, statement)


async def waiting(session, statement):
    task = asyncio.create_task(run(session, statement))
    await until(lambda: session.lock_owner.waiting_for is not None or task.done())
    assert not task.done()
    return task


def warnings(session):
    return [notice.message for severity, notice in session.notices if severity == "WARNING"]


@pytest.mark.parametrize("statement", ["DROP INDEX CONCURRENTLY own"])
async def test_nobody_waits_behind_a_concurrent_command_before_older_transactions_have_ended(statement):
    async with sessions() as (older, changing, newer):
        await each_of(older, "BEGIN", "SELECT * FROM whole")
        change = await waiting(changing, statement)
        await each_of(newer, "SET lock_timeout = 1", "INSERT INTO whole VALUES (2)", "BEGIN", "SELECT * FROM whole")
        await run(older, "COMMIT")
        await until(lambda: changing.instance.catalog.locks.blockers(changing.lock_owner) == [newer.lock_owner])
        behind = await waiting(older, "SELECT * FROM whole")  # or a busy table would never be changed
        await run(newer, "COMMIT")
        await asyncio.gather(change, behind)


async def test_analyze_counts_the_partitions_too():
    async with sessions() as (session, *_):
        await run(session, "VACUUM (ANALYZE false) whole")
        assert await run(session, COUNTED) == [(-1,), (-1,)]
        await run(session, "ANALYZE whole")
        assert await run(session, COUNTED) == [(1,), (2,)]


async def test_analyze_skips_locked_tables_when_it_is_told_to():
    async with sessions() as (holder, session, _):
        await each_of(holder, "BEGIN", "LOCK one IN SHARE MODE")
        await run(session, "ANALYZE (SKIP_LOCKED) one, two")
        assert warnings(session) == ['skipping analyze of "one" --- lock not available']
        assert await run(session, COUNTED) == [(-1,), (2,)]


@pytest.mark.parametrize(
    ("statement", "told"),
    [("ANALYZE", []), ("ANALYZE apart", ['skipping analyze of "apart" --- relation no longer exists'])],
)
async def test_analyze_passes_a_table_that_is_dropped_meanwhile(statement, told):
    async with sessions() as (dropping, session, _):
        await each_of(dropping, "CREATE TABLE apart ()", "BEGIN", "DROP TABLE apart")
        analysis = await waiting(session, statement)
        await run(dropping, "COMMIT")
        await analysis
        assert warnings(session) == told


@pytest.mark.parametrize("word", ["vacuum", "analyze"])
async def test_tables_of_others_are_skipped_with_a_warning(word):
    async with sessions() as (session, *_):
        await each_of(session, "CREATE ROLE guest", "SET ROLE guest", f"{word} one")
        assert warnings(session) == [f'skipping "one" --- only table or database owner can {word} it']


async def test_a_partitioned_table_can_be_clustered_and_no_index_is_marked():
    async with sessions() as (session, *_):
        await run(session, "CLUSTER whole USING whole_k")
        assert await run(session, "SELECT count(*) FROM pg_index WHERE indisclustered") == [(0,)]
