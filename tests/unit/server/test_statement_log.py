"""pg_stat_statements, query.log, and the defaults that ALTER SYSTEM gives them."""

from __future__ import annotations

import logging
from random import Random

import asyncpg
import pytest

from shardforge.telemetry import statement_tallies
from shardforge.telemetry.statement_metrics import Identity, Work
from shardforge.telemetry.statement_tallies import StatementTable, Tally
from tests.pairs import pair

FIGURES = "SELECT query, calls, rows FROM pg_stat_statements WHERE query LIKE $1 ORDER BY 1"


async def test_statements_are_counted_without_their_constants_over_all_nodes(both):
    here, there = await both.connect_to_leader(), await both.connect()
    await here.execute("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (a int PRIMARY KEY, b text)")
    for number in range(10):
        await (here, there)[number % 2].execute(f"INSERT INTO t VALUES ({number}, 'secret {number}')")
    await here.execute("SELECT b FROM t WHERE a < 3 ORDER BY 1")
    await there.fetch("select b  from T where a < $1 /* other words */ order by 1;", 4)
    await there.fetchrow("SELECT b FROM t WHERE a < $1 ORDER BY 1", 9)
    await there.execute("CREATE ROLE ann LOGIN PASSWORD 'secret'")
    assert [tuple(row) for row in await here.fetch(FIGURES, "% t %")] == [
        ("CREATE TABLE t (a int PRIMARY KEY, b text)", 1, 0),
        ("INSERT INTO t VALUES ($1, $2)", 10, 10),
        ("SELECT b FROM t WHERE a < $1 ORDER BY 1", 3, 8),
    ]
    assert not await there.fetch(FIGURES, "%secret%")
    times = "SELECT bool_and(0 < min_exec_time AND min_exec_time <= mean_exec_time * 1.001) FROM pg_stat_statements"
    assert await there.fetchval(times)

    ann = await both.connect(user="ann", password="secret")
    others = "SELECT DISTINCT query, queryid FROM pg_stat_statements WHERE userid = 10"
    assert [tuple(row) for row in await ann.fetch(others)] == [("<insufficient privilege>", None)]
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        await ann.execute("SELECT pg_stat_statements_reset()")

    await here.execute("SELECT pg_stat_statements_reset(0, 0, queryid) FROM pg_stat_statements WHERE calls = 10")
    await there.execute("INSERT INTO t VALUES (10, 'secret')")
    assert [row["calls"] for row in await here.fetch(FIGURES, "% t %")] == [1, 1, 3]
    await here.execute("SELECT pg_stat_statements_reset()")
    assert not await there.fetch(FIGURES, "% t %")
    assert await there.fetchval("SELECT stats_reset > pg_postmaster_start_time() FROM pg_stat_statements_info")


@pytest.mark.interpreted
def test_rare_statements_make_room(monkeypatch):
    monkeypatch.setattr(statement_tallies, "STATEMENTS_MAX", 40)
    table = StatementTable()
    frequent = table.tally(Identity("u", "d", 0), "", "")
    for number in range(1, 200):
        frequent.count(0.1, "SELECT 1", 0)
        frequent.count(0.3, "SELECT 3", 0)
        table.tally(Identity("u", "d", number), "", "").count(0.1, "BEGIN", 0)
    assert (len(table.tallies), frequent.dropped, table.evictions) == (40, False, 80)
    assert (frequent.metrics().rows, frequent.metrics().deviation) == (4 * 199, pytest.approx(0.1))


@pytest.mark.parametrize("busy", [1.0, 0.5, 0.05])
def test_a_window_has_the_work_of_its_minutes_from_few_marks(busy):
    dice, tally, runs = Random(busy), Tally(Identity("u", "d", 1), "", ""), {}
    for minute in range(3, 300):
        tally.mark(minute)
        if dice.random() < busy:
            runs[minute] = dice.randrange(100)
            tally.count(0.5, "SELECT 2", runs[minute])
        for window, start in {0: 0, 1: minute - 1, 5: minute - 5, 60: (minute - 60) // 10 * 10}.items():
            keys = [count for at, count in runs.items() if at >= start]
            assert tally.work(window, minute) == Work(len(keys), 2 * len(keys), sum(keys), len(keys) / 2)
        assert len(tally.marks) <= 13


@pytest.mark.parametrize(("level", "count"), [("none", 0), ("ddl", 1), ("mod", 3), ("all", 4)])
async def test_log_statement_reaches_sessions_that_are_open_at_other_nodes(level, count, caplog):
    caplog.set_level(logging.INFO)
    statements = [
        "CREATE TABLE t (a text)",
        "INSERT INTO t VALUES ('secret')",
        "WITH gone AS (DELETE FROM t) SELECT 'secret'",
        "SELECT a FROM t",
    ]
    async with pair() as both:
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE ann LOGIN; GRANT CREATE ON SCHEMA public TO ann")
        await admin.execute("ALTER SYSTEM SET log_min_duration_statement = -1")
        ann = await both.connect(user="ann")
        await admin.execute(f"ALTER SYSTEM SET log_statement = '{level}'")
        for statement in statements:
            await ann.execute(statement)
        logged = [one.fields for one in caplog.records if one.name == "shardforge.query"]
        assert [one["statement"] for one in logged if one["user"] == "ann"] == [
            statement.replace("'secret'", "?") for statement in statements[:count]
        ]
        for evasion in ("SET log_statement = 'none'", "ALTER ROLE ann RESET log_statement", "ALTER SYSTEM RESET ALL"):
            with pytest.raises(asyncpg.InsufficientPrivilegeError):
                await ann.execute(evasion)


async def test_a_default_of_alter_system_yields_to_the_role_the_client_and_set(both):
    admin = await both.connect_to_leader()
    await admin.execute("CREATE ROLE ann LOGIN; ALTER ROLE ann SET lock_timeout = '1s'")
    given = await both.connect(server_settings={"lock_timeout": "2s"})
    sessions = [await both.connect(user="ann"), given, await both.connect(), await both.connect()]
    await sessions[2].execute("SET lock_timeout = '3s'")
    await admin.execute("ALTER SYSTEM SET lock_timeout = '4s'")
    assert [await one.fetchval("SHOW lock_timeout") for one in sessions] == ["1s", "2s", "3s", "4s"]
    await sessions[2].execute("RESET lock_timeout")
    assert await sessions[2].fetchval("SHOW lock_timeout") == "4s"
    await admin.execute("ALTER SYSTEM RESET lock_timeout")
    assert [await one.fetchval("SHOW lock_timeout") for one in sessions] == ["1s", "2s", "0", "0"]
    assert await admin.fetchval("SELECT pg_reload_conf()") is True


async def test_alter_system_refuses_what_it_cannot_change(both):
    admin = await both.connect()
    for statement, sqlstate in {
        "ALTER SYSTEM SET nothing = 1": "42704",
        "ALTER SYSTEM SET sql.nothing = 1": "42704",
        "ALTER SYSTEM SET replication.factor = 2": "22023",
        "ALTER SYSTEM SET statement_timeout = 'soon'": "22023",
        "ALTER SYSTEM SET security.rules = 'host all'": "22023",
        "ALTER SYSTEM SET sql.python_functions = on": "55P02",
        "ALTER SYSTEM SET server_version = 1": "55P02",
        "ALTER SYSTEM SET role = x": "55P02",
        "SET replication.factor = 5": "55P02",
        "BEGIN; ALTER SYSTEM RESET ALL": "25001",
    }.items():
        with pytest.raises(asyncpg.PostgresError) as caught:
            await admin.execute(statement)
        assert caught.value.sqlstate == sqlstate, statement
