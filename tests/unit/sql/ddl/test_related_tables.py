"""DDL on one table beside statements that reach it through a foreign key, a partition tree or inheritance."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from shardforge.errors import DatabaseError
from tests.inprocess import failure, run, run_each, running_node, session_of
from tests.locks import begin_waiting
from tests.peers import until

SCHEMA = (
    "CREATE TABLE old_sale (shop int, year int)",  # older than its table, so it has the lower oid
    "CREATE TABLE shop (id int PRIMARY KEY) PARTITION BY RANGE (id)",
    "CREATE TABLE north PARTITION OF shop FOR VALUES FROM (0) TO (10)",
    "CREATE TABLE south PARTITION OF shop FOR VALUES FROM (10) TO (20)",
    "CREATE TABLE west (id int PRIMARY KEY)",
    "CREATE TABLE sale (shop int REFERENCES shop, year int) PARTITION BY LIST (year)",
    "ALTER TABLE sale ATTACH PARTITION old_sale FOR VALUES IN (1)",
    "CREATE TABLE new_sale PARTITION OF sale FOR VALUES IN (2)",
    "CREATE TABLE next_sale (shop int, year int)",
    "CREATE TABLE clerk (id int PRIMARY KEY, shop int REFERENCES shop ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO shop VALUES (1), (11)",
    "INSERT INTO clerk VALUES (7, 1)",
)
DETACH = "ALTER TABLE shop DETACH PARTITION south CONCURRENTLY"


@asynccontextmanager
async def sessions(count=2):
    async with running_node() as node:
        made = [session_of(node) for _ in range(count)]
        await run_each(made[0], *SCHEMA)
        yield made


async def until_behind(session, holder, task):
    def is_behind():
        waiter = session.lock_owner.waiting_for
        return waiter is not None and holder.lock_owner.transaction in waiter.wait.blockers()

    await until(lambda: task.done() or is_behind())


@pytest.mark.parametrize("ddl", ["CREATE INDEX ON clerk (shop)", "ALTER TABLE clerk ALTER id TYPE text"])
@pytest.mark.parametrize(("change", "left"), [("DELETE FROM north", []), ("UPDATE north SET id = 2", [(2,)])])
async def test_an_action_that_begins_at_a_partition_is_not_lost_to_ddl_on_the_referring_table(ddl, change, left):
    async with sessions() as (writer, changing):
        await run_each(writer, "BEGIN", change)
        task = asyncio.create_task(run(changing, ddl))
        await until_behind(changing, writer, task)
        await run(writer, "COMMIT")
        await task
        assert await run(writer, "SELECT shop FROM clerk WHERE shop IN (1, 2)") == left


@pytest.mark.parametrize(
    ("ddl", "change"),
    [
        ("CREATE INDEX ON shop (id)", "INSERT INTO clerk VALUES (8, 1)"),
        ("CREATE INDEX ON sale (shop)", "DELETE FROM shop"),
        ("ALTER TABLE sale ATTACH PARTITION next_sale FOR VALUES IN (3)", "INSERT INTO sale VALUES (1, 2)"),
    ],
)
async def test_the_check_of_a_foreign_key_passes_ddl_that_only_keeps_writers_out(ddl, change):
    async with sessions() as (changing, writer):
        await run_each(changing, "BEGIN", ddl)
        await run_each(writer, "SET lock_timeout = 1", change)


@pytest.mark.parametrize(
    ("first", "other", "then"),
    [
        ("ALTER TABLE clerk ADD note text", "INSERT INTO clerk VALUES (8, 1)", "ALTER TABLE shop ADD note text"),
        ("LOCK clerk", "SELECT FROM clerk, west WHERE clerk.id = 7 AND west.id = 1", "LOCK west"),
        ("LOCK ONLY sale", "SELECT shop FROM sale", "DROP TABLE old_sale"),
        (
            "INSERT INTO sale VALUES (1, 2)",
            "ALTER TABLE shop ATTACH PARTITION west FOR VALUES FROM (20) TO (30)",
            "INSERT INTO sale VALUES (1, 1)",
        ),
    ],
)
async def test_the_order_in_which_tables_were_made_causes_no_deadlock(first, other, then):
    async with sessions() as (holder, waiter):
        await run_each(holder, "BEGIN", first)
        task = await begin_waiting(waiter, other)
        await run_each(holder, then, "COMMIT")
        await task


async def test_a_statement_gives_an_awaited_lock_back_when_it_has_to_wait_for_another():
    async with sessions(3) as (holder, reader, changing):
        await run_each(holder, "BEGIN", "LOCK north")
        reading = await begin_waiting(reader, "SELECT count(*) FROM shop")
        change = await begin_waiting(changing, "ALTER TABLE shop ADD note text")
        await run(holder, "COMMIT")
        assert await asyncio.gather(reading, change) == [[(2,)], []]


async def test_a_concurrent_detach_does_not_deadlock_with_a_writer_of_two_referring_partitions():
    async with sessions(3) as (older, changing, writer):
        await run_each(older, "BEGIN", "SELECT FROM shop")
        change = await begin_waiting(changing, DETACH)
        await run_each(writer, "BEGIN", "INSERT INTO sale VALUES (1, 2)")
        await run(older, "COMMIT")
        await until_behind(changing, writer, change)
        await run_each(writer, "INSERT INTO sale VALUES (1, 1)", "COMMIT")
        await change


async def test_rows_do_not_vanish_from_a_snapshot_when_their_partition_is_detached():
    async with sessions(5) as (older, changing, reader, elsewhere, committed):
        await run_each(older, "BEGIN", "LOCK ONLY shop IN ACCESS SHARE MODE")
        change = await begin_waiting(changing, DETACH)
        await run_each(committed, "BEGIN", "SELECT FROM shop")
        await run(older, "COMMIT")
        await until_behind(changing, committed, change)
        await run_each(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM shop")
        await run_each(elsewhere, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM shop WHERE id = 1")
        await run_each(older, "BEGIN", "SELECT FROM shop")
        await run(committed, "COMMIT")
        await until_behind(changing, reader, change)
        assert await run(reader, "SELECT id FROM south") == [(11,)]
        assert (await failure(reader, "SELECT FROM shop")).sqlstate == "40001"
        for session in (elsewhere, older):
            assert await run(session, "SELECT id FROM shop") == [(1,)]
            await run(session, "COMMIT")
        await change


async def test_a_row_in_the_way_of_a_new_partition_is_reported_with_the_table_that_holds_it():
    async with sessions(1) as (session,):
        await run(session, "CREATE TABLE rest PARTITION OF sale DEFAULT PARTITION BY LIST (shop)")
        await run_each(session, "CREATE TABLE leaf PARTITION OF rest DEFAULT", "INSERT INTO sale VALUES (1, 3)")
        with pytest.raises(DatabaseError, match='default partition "leaf" would be violated'):
            await run(session, "ALTER TABLE sale ATTACH PARTITION next_sale FOR VALUES IN (3)")


@pytest.mark.parametrize("around", [("BEGIN", "COMMIT"), ("SELECT", "SELECT")], ids=["in a block", "alone"])
async def test_a_referenced_row_stays_locked_when_its_partition_is_rewritten(around):
    async with sessions() as (writer, changing):
        await run_each(writer, "BEGIN", "INSERT INTO clerk VALUES (8, 11)")
        rewrite = "ALTER TABLE south SET (shard_key = 'id')"
        task = asyncio.create_task(run_each(changing, around[0], rewrite, around[1], "DELETE FROM south"))
        await until_behind(changing, writer, task)
        await run(writer, "COMMIT")
        await task
        assert await run(writer, "SELECT id FROM clerk") == [(7,)]


async def test_the_drop_of_a_partition_does_not_hold_it_while_it_waits_for_its_table():
    async with sessions() as (writer, dropping):
        await run_each(writer, "BEGIN", "INSERT INTO sale VALUES (1, 2)")
        drop = await begin_waiting(dropping, "DROP TABLE old_sale")
        await run_each(writer, "SELECT FROM sale", "COMMIT")
        await drop


async def test_the_drop_of_a_child_does_not_wait_for_writers_of_its_parent():
    async with sessions() as (writer, dropping):
        await run_each(writer, "CREATE TABLE heir () INHERITS (west)", "INSERT INTO heir VALUES (2)", "TABLE west")
        await run_each(writer, "BEGIN", "INSERT INTO west VALUES (1)")
        await run_each(dropping, "SET lock_timeout = 1", "DROP TABLE heir")
        assert await run(writer, "TABLE west") == [(1,)]


async def test_detach_does_not_wait_for_a_reader_of_another_partition():
    async with sessions() as (reader, changing):
        await run_each(reader, "BEGIN", "TABLE north")
        await run_each(changing, "SET lock_timeout = 1", "ALTER TABLE shop DETACH PARTITION south")
        assert await run(reader, "SELECT id FROM shop ORDER BY id") == [(1,)]


async def test_a_check_becomes_local_when_its_last_parent_drops_the_column(session):
    """PostgreSQL still counts the parent, so the CHECK can be neither dropped nor dumped."""
    for name in ("mother", "father"):
        await run(session, f"CREATE TABLE {name} (a int CONSTRAINT positive CHECK (a > 0))")
    await run(session, "CREATE TABLE child (a int) INHERITS (mother, father)")
    descent = "SELECT coninhcount, conislocal FROM pg_constraint WHERE conrelid = 'child'::regclass"
    await run(session, "ALTER TABLE mother DROP a")
    assert await run(session, descent) == [(1, False)]
    await run(session, "ALTER TABLE father DROP a")
    assert await run(session, descent) == [(0, True)]
