"""A statement that changes nothing holds no lock and waits for none, at the leader's node and at another."""

from __future__ import annotations

import asyncio

import asyncpg
import pytest

from tests.pairs import Pair
from tests.peers import until

SCHEMA = """
    CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0);
    CREATE TABLE u (id int PRIMARY KEY, n int UNIQUE); INSERT INTO u VALUES (1, 0);
    CREATE TABLE c (t int REFERENCES t)"""
PAIRS = [  # the first statement, the second, and what the second gives
    ("DELETE FROM t WHERE id = 5", "DELETE FROM t WHERE id = 5", "DELETE 0"),
    ("DELETE FROM t WHERE id IN (5, 6)", "INSERT INTO t VALUES (6, 0)", "INSERT 0 1"),
    ("UPDATE t SET n = 1 WHERE id = 6", "INSERT INTO t VALUES (6, 0)", "INSERT 0 1"),
    ("UPDATE u SET n = 1 WHERE id = 6", "INSERT INTO u VALUES (6, 6)", "INSERT 0 1"),
    ("INSERT INTO t VALUES (7, 0)", "UPDATE t SET n = 1 WHERE id = 7", "UPDATE 0"),
    ("INSERT INTO u VALUES (7, 7)", "DELETE FROM u WHERE id = 7", "DELETE 0"),
    ("UPDATE t SET n = 1 WHERE id = 1 AND n = 99", "UPDATE t SET n = 2 WHERE id = 1", "UPDATE 1"),
    ("DELETE FROM u WHERE id = 1 AND n = 99", "UPDATE u SET n = 2 WHERE id = 1", "UPDATE 1"),
    ("UPDATE t SET n = 2 WHERE id = 1", "UPDATE t SET n = 1 WHERE id = 1 AND n = 99", "UPDATE 0"),
    ("SELECT FROM t WHERE id = 1 FOR UPDATE", "INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING", "INSERT 0 0"),
    ("SELECT FROM t WHERE id = 1 FOR UPDATE", "INSERT INTO t VALUES (1, 0)", "23505"),
    ("INSERT INTO c VALUES (1)", "INSERT INTO t VALUES (1, 0)", "23505"),
    ("DELETE FROM u WHERE id = 1", "INSERT INTO u VALUES (1, 5)", "55P03"),
    ("SELECT FROM u WHERE id = 1 FOR UPDATE; DELETE FROM u WHERE id = 1", "INSERT INTO u VALUES (1, 5)", "55P03"),
    ("SELECT FROM t WHERE id = 1 FOR UPDATE", "UPDATE t SET n = 2 WHERE id = 1 AND n = 0", "55P03"),
]


async def outcome(client: asyncpg.Connection, sql: str) -> str:
    try:
        return await client.execute(sql)
    except asyncpg.PostgresError as error:
        return error.sqlstate


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("leads", [True, False])
async def test_only_changes_make_others_wait(both: Pair, leads: bool, isolation: str) -> None:
    one, two = [await (both.connect_to_leader() if leads else both.connect()) for _ in range(2)]
    await one.execute(SCHEMA)
    await two.execute("SET lock_timeout = '20ms'")
    for first, second, expected in PAIRS:
        await one.execute(f"BEGIN ISOLATION LEVEL {isolation}")
        for statement in first.split("; "):
            await one.execute(statement)
        await two.execute(f"BEGIN ISOLATION LEVEL {isolation}")
        assert await outcome(two, second) == expected, (first, second)
        for client in (one, two):
            await client.execute("ROLLBACK")


async def test_repeatable_read_fails_only_for_a_row_that_matches_in_its_snapshot(both: Pair) -> None:
    one, two = await both.connect_to_leader(), await both.connect_to_leader()
    await one.execute(SCHEMA)
    await one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM t")
    await two.execute("UPDATE t SET n = 5; INSERT INTO t VALUES (3, 0)")
    assert await outcome(one, "UPDATE t SET n = 1 WHERE id = 1 AND n = 77") == "UPDATE 0"
    assert await outcome(one, "UPDATE t SET n = 1 WHERE id = 3") == "UPDATE 0"
    assert await outcome(one, "UPDATE t SET n = 1 WHERE id = 1 AND n = 0") == "40001"


async def test_a_row_that_was_waited_for_is_tested_again(both: Pair) -> None:
    one, two = await both.connect_to_leader(), await both.connect()
    await one.execute(SCHEMA)
    await one.execute("BEGIN; UPDATE t SET n = 1 WHERE id = 1")
    waiting = asyncio.create_task(two.execute("UPDATE t SET n = 2 WHERE id = 1 AND n = 0"))
    await until(lambda: len(both.node.instance.store.coordinator.waits))
    await one.execute("COMMIT")
    assert await waiting == "UPDATE 0"
