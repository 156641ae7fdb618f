"""A row that a statement does not take is not locked, and a statement that begins again keeps no lock twice."""

from __future__ import annotations

import asyncio

import pytest

from tests.pairs import Pair
from tests.three_nodes import until

TAKE = "SELECT id FROM job ORDER BY id FOR UPDATE SKIP LOCKED"
SCHEMA = f"""
    CREATE TABLE job (id int PRIMARY KEY, n int DEFAULT 0); INSERT INTO job SELECT generate_series(1, 50);
    CREATE FUNCTION by_into() RETURNS int LANGUAGE plpgsql AS 'DECLARE n int; BEGIN {TAKE} INTO n; RETURN n; END';
    CREATE FUNCTION by_sql() RETURNS int LANGUAGE sql AS '{TAKE}';
    CREATE FUNCTION by_cursor() RETURNS int LANGUAGE plpgsql AS
        'DECLARE c CURSOR FOR {TAKE}; n int; BEGIN OPEN c; FETCH c INTO n; RETURN n; END';
    CREATE FUNCTION by_loop() RETURNS int LANGUAGE plpgsql AS
        'DECLARE c CURSOR FOR {TAKE}; BEGIN FOR r IN c LOOP RETURN r.id; END LOOP; END'"""
TAKERS = [
    "SELECT by_into()",
    "SELECT by_sql()",
    "SELECT by_cursor()",
    "SELECT by_loop()",
    f"DECLARE c CURSOR FOR {TAKE}; FETCH 1 FROM c",
    f"DECLARE c CURSOR FOR {TAKE} LIMIT 9; FETCH 1 FROM c",
    f"WITH w AS ({TAKE}) SELECT * FROM w LIMIT 1",
    f"SELECT * FROM ({TAKE}) w WHERE id > 0 LIMIT 1",
    f"SELECT EXISTS ({TAKE})",
]


@pytest.mark.parametrize("leads", [True, False])
async def test_the_second_worker_gets_the_second_job(both: Pair, leads: bool) -> None:
    one, two = [await (both.connect_to_leader() if leads else both.connect()) for _ in range(2)]
    await one.execute(SCHEMA)
    for taker in TAKERS:
        await one.execute(f"BEGIN; {taker}")
        assert await two.fetchval(f"{TAKE} LIMIT 1") == 2, taker
        await one.execute("ROLLBACK")
    async with one.transaction():
        assert await (await one.cursor(TAKE)).fetch(2) == [(1,), (2,)]
        assert await two.fetchval(f"{TAKE} LIMIT 1") == 3


async def test_a_cursor_locks_the_newest_version_and_gives_no_row_twice(both: Pair) -> None:
    one, two = await both.connect_to_leader(), await both.connect()
    await one.execute(SCHEMA)
    await one.execute("BEGIN; DECLARE c CURSOR FOR SELECT id, n FROM job WHERE n < 9 ORDER BY id FOR UPDATE")
    assert await one.fetch("FETCH 2 FROM c") == [(1, 0), (2, 0)]
    await two.execute("UPDATE job SET n = 5 WHERE id = 3; UPDATE job SET n = 9 WHERE id = 4")
    await one.execute("DELETE FROM job WHERE id = 5; INSERT INTO job VALUES (0)")
    assert await one.fetch("FETCH 2 FROM c") == [(3, 5), (6, 0)]
    await one.execute("COMMIT")
    await until(lambda: not both.other.instance.store.coordinator.snapshots)


async def test_a_statement_that_begins_again_takes_an_advisory_lock_once(both: Pair) -> None:
    one, two = await both.connect_to_leader(), await both.connect()
    await one.execute(SCHEMA)
    await one.execute("BEGIN; UPDATE job SET n = 1")
    text = "WITH l AS MATERIALIZED (SELECT pg_try_advisory_lock(7) AS ok) UPDATE job SET n = n + 1 FROM l WHERE ok"
    waiting = asyncio.create_task(two.execute(text))
    await until(lambda: len(both.node.instance.store.coordinator.waits))
    await one.execute("COMMIT")
    assert await waiting == "UPDATE 50"
    assert not await one.fetchval("SELECT pg_try_advisory_lock(7)")
    await two.execute("SELECT pg_advisory_unlock(7)")
    assert await one.fetchval("SELECT pg_try_advisory_lock(7)")


async def test_a_statement_that_begins_again_keeps_only_its_last_choice(both: Pair) -> None:
    one, two = await both.connect_to_leader(), await both.connect()
    await one.execute(f"{SCHEMA}; CREATE TABLE tally (n int); INSERT INTO tally VALUES (0)")
    await one.execute("BEGIN; UPDATE tally SET n = 1; INSERT INTO job VALUES (0)")
    await two.execute("BEGIN")
    text = f"WITH w AS ({TAKE} LIMIT 1) UPDATE tally SET n = n + 1 FROM w RETURNING id"
    waiting = asyncio.create_task(two.fetchval(text))
    await until(lambda: len(both.node.instance.store.coordinator.waits))
    await one.execute("COMMIT")
    assert {await waiting, await one.fetchval(f"{TAKE} LIMIT 1")} == {0, 1}


async def test_no_row_of_a_large_transaction_is_locked_once_its_commit_is_answered(both: Pair) -> None:
    one = await both.connect_to_leader()
    await one.execute("CREATE TABLE job (id int PRIMARY KEY); INSERT INTO job VALUES (0)")
    await one.execute("INSERT INTO job SELECT generate_series(1, 20000)")
    assert await one.fetchval("SELECT id FROM job WHERE id = 20000 FOR UPDATE NOWAIT") == 20000
    assert await one.fetchval("SELECT id FROM job WHERE id > 0 ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1") == 1
