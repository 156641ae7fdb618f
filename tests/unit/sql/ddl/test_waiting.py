"""Maintenance beside other transactions: whom it waits for, and who waits behind it."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from tests.inprocess import run, run_each, running_node, session_of
from tests.locks import begin_waiting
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
async def sessions(count=3):
    async with running_node() as node:
        made = [session_of(node) for _ in range(count)]
        await run_each(made[0], *SCHEMA)
        yield made


def warnings(session):
    return [notice.message for severity, notice in session.notices if severity == "WARNING"]


READER, WRITER = "SELECT * FROM whole", "INSERT INTO whole VALUES (2)"


@pytest.mark.parametrize(
    ("statement", "use"),
    [
        ("CREATE UNIQUE INDEX CONCURRENTLY ON one (k)", "DELETE FROM one"),
        ("REINDEX INDEX CONCURRENTLY own", READER),
        ("REINDEX TABLE CONCURRENTLY whole", WRITER),
        ("DROP INDEX CONCURRENTLY own", READER),
        ("ALTER TABLE whole DETACH PARTITION one CONCURRENTLY", READER),
    ],
)
async def test_no_writer_ever_waits_behind_a_concurrent_command(statement, use):
    """One transaction is always open, so that every step of the command has one to wait for."""
    async with sessions(4) as (older, changing, newer, writer):
        await run(writer, "SET lock_timeout = 1")
        await run_each(older, "BEGIN", use)
        change = await begin_waiting(changing, statement)

        def is_awaited(session):
            waiter = changing.lock_owner.waiting_for
            return waiter is not None and session.lock_owner.transaction in waiter.wait.blockers()

        while not change.done():
            await run(writer, WRITER)
            await run_each(newer, "BEGIN", "LOCK TABLE whole IN ROW EXCLUSIVE MODE")
            await run(older, "COMMIT")
            older, newer = newer, older
            await until(lambda open_one=older: change.done() or is_awaited(open_one))
        await change
        assert await run(writer, "SELECT count(*) FROM pg_index WHERE NOT indisvalid") == [(0,)]


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER TABLE whole ATTACH PARTITION three FOR VALUES IN (3)",
        "ALTER TABLE two SET (fillfactor = 70), ALTER k SET STATISTICS 5, SET WITHOUT CLUSTER",
        "ALTER TABLE whole VALIDATE CONSTRAINT positive",
        "ALTER INDEX own RENAME TO renamed",
        "ALTER INDEX whole_k SET (fillfactor = 70)",
    ],
)
async def test_a_command_that_only_notes_something_runs_beside_open_writers(statement):
    async with sessions() as (older, changing, newer):
        await run_each(changing, "CREATE TABLE three (k int CONSTRAINT positive CHECK (k > 0))", "SET lock_timeout = 1")
        await run(changing, "ALTER TABLE whole ADD CONSTRAINT positive CHECK (k > 0) NOT VALID")
        await run_each(older, "BEGIN", WRITER)
        await run_each(changing, "BEGIN", statement)
        await run_each(newer, "SET lock_timeout = 1", WRITER)
        await run(changing, "COMMIT")
        await run_each(older, WRITER, "COMMIT")
        assert await run(newer, "SELECT count(*) FROM whole") == [(6,)]


async def test_analyze_counts_the_partitions_too():
    async with sessions() as (session, *_):
        await run(session, "VACUUM (ANALYZE false) whole")
        assert await run(session, COUNTED) == [(-1,), (-1,)]
        await run(session, "ANALYZE whole")
        assert await run(session, COUNTED) == [(1,), (2,)]


async def test_analyze_skips_locked_tables_when_it_is_told_to():
    async with sessions() as (holder, session, _):
        await run_each(holder, "BEGIN", "LOCK one IN SHARE MODE")
        await run(session, "ANALYZE (SKIP_LOCKED) one, two")
        assert warnings(session) == ['skipping analyze of "one" --- lock not available']
        assert await run(session, COUNTED) == [(-1,), (2,)]


@pytest.mark.parametrize(
    ("statement", "told"),
    [("ANALYZE", []), ("ANALYZE apart", ['skipping analyze of "apart" --- relation no longer exists'])],
)
async def test_analyze_passes_a_table_that_is_dropped_meanwhile(statement, told):
    async with sessions() as (dropping, session, _):
        await run_each(dropping, "CREATE TABLE apart ()", "BEGIN", "DROP TABLE apart")
        analysis = await begin_waiting(session, statement)
        await run(dropping, "COMMIT")
        await analysis
        assert warnings(session) == told


@pytest.mark.parametrize("word", ["vacuum", "analyze"])
async def test_tables_of_others_are_skipped_with_a_warning(word):
    async with sessions() as (session, *_):
        await run_each(session, "CREATE ROLE guest", "SET ROLE guest", f"{word} one")
        assert warnings(session) == [f'skipping "one" --- only table or database owner can {word} it']


async def test_a_partitioned_table_can_be_clustered_and_no_index_is_marked():
    async with sessions() as (session, *_):
        await run(session, "CLUSTER whole USING whole_k")
        assert await run(session, "SELECT count(*) FROM pg_index WHERE indisclustered") == [(0,)]


@pytest.mark.parametrize("statement", ["ANALYZE whole", "ANALYZE two, one", "VACUUM ANALYZE whole", "ANALYZE"])
async def test_analyze_holds_no_table_while_it_waits_for_the_next(statement):
    async with sessions() as (holder, session, _):
        await run_each(holder, "BEGIN", "LOCK one IN SHARE MODE")
        analysis = await begin_waiting(session, statement)
        await run_each(holder, "DROP TABLE two", "COMMIT")
        await analysis
        assert await run(session, COUNTED) == [(1,)]
        assert warnings(session) == []


async def test_analyze_commits_nothing_inside_a_block_or_a_routine():
    async with sessions() as (session, *_):
        await run_each(session, "BEGIN", "ANALYZE whole", "DELETE FROM whole", "ROLLBACK")
        await run(session, "DO 'BEGIN DELETE FROM whole; ANALYZE whole; ROLLBACK; END'")
        assert await run(session, "SELECT count(*) FROM whole") == [(3,)]
