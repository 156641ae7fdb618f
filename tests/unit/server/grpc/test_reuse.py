"""Calls reuse sessions. Nothing of one call reaches the next, and an idle session neither admits nor blocks anybody."""

import asyncio
from dataclasses import replace

import pytest

from shardforge.errors import TransactionError
from shardforge.server.grpc import idle
from tests.asynchronous import given_by
from tests.grpc_node import check, failure, gateway_of, served
from tests.grpc_sql import Rpc
from tests.inprocess import MEMORY
from tests.peers import until


def pool_of(node):
    (service,) = gateway_of(node)._servers.values()
    return service._sql.idle


def kept(node):
    return [one.session for alike in pool_of(node)._by_key.values() for one in alike]


def ann_at(node, **options):
    return Rpc(node.advertised, **{"user": "ann", "database": "shardforge", **options})


async def answer(client, sql, **fields):
    """All that a caller can see of a statement."""
    try:
        result = await client.execute(sql, **fields)
    except Exception as error:  # noqa: BLE001
        return error.sqlstate
    return result.rows, result.notices


SETUP = [
    "CREATE USER ann",
    "CREATE ROLE staff ROLE ann",
    "CREATE SEQUENCE s",
    "GRANT ALL ON s TO ann",
    "CREATE FUNCTION audited() RETURNS void SECURITY DEFINER LANGUAGE sql AS $$ SET pgaudit.log = ddl $$",
    "CREATE FUNCTION portal() RETURNS text LANGUAGE plpgsql AS"
    " $$ DECLARE c refcursor; BEGIN OPEN c FOR SELECT 1; RETURN c; END $$",
]
TRACES = [
    # what a call does, what would show it to the next one, and whether the session can be kept
    ("SET TimeZone = 'Asia/Tokyo'", "SELECT timestamptz '2020-01-01 00:00+00'", True),
    ("SET default_transaction_read_only = on", "SHOW transaction_read_only", True),
    ("SET default_transaction_isolation = serializable", "SHOW transaction_isolation", True),
    ("SET search_path = nowhere", "SELECT 's'::regclass", True),
    ("SET ROLE staff", "SELECT current_user", True),
    ("SET app.tenant = 7", "SELECT current_setting('app.tenant', true)", True),
    ("SELECT set_config('app.tenant', '7', true)", "SHOW app.tenant", True),
    ("PREPARE p AS SELECT 1", "EXECUTE p", True),
    ("SELECT nextval('s')", "SELECT currval('s')", True),
    ("SELECT nextval('s')", "SELECT lastval()", True),
    ("SELECT portal()", "SELECT portal()", True),
    ("DO $$ BEGIN RAISE NOTICE 'secret'; END $$", "SELECT 1", True),
    ("NOTIFY news", "SELECT pg_listening_channels()", True),
    ("SELECT pg_advisory_xact_lock(1)", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", True),
    ("SELECT pg_advisory_lock(1)", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", False),
    ("CREATE TEMP TABLE mine AS SELECT 1", "TABLE mine", False),
    ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", "FETCH c", False),
    ("SELECT audited()", "SHOW pgaudit.log", False),
]


@given_by(check)
async def test_nothing_of_a_call_reaches_the_next(node, client):
    await client.transaction(SETUP)
    async with ann_at(node) as ann:
        for act, probe, is_kept in TRACES:
            pool_of(node).clear()
            fresh = await answer(ann, probe)
            await ann.execute("SELECT 1")
            (session,) = kept(node)
            await ann.execute(act)
            assert kept(node) == [session] * is_kept, act
            assert await answer(ann, probe) == fresh, act
        assert (await failure(ann.execute("LISTEN news"))).sqlstate == "0A000"


@given_by(check)
async def test_nothing_of_a_superuser_reaches_the_next_call(node, client):
    await client.execute("CREATE USER ann")
    await client.execute("SET SESSION AUTHORIZATION ann")
    who = "SELECT session_user, current_user, current_setting('is_superuser')"
    assert (await client.execute(who)).rows == [("shardforge", "shardforge", "on")]
    await client.execute("SELECT pg_create_logical_replication_slot('mine', 'pgoutput', true)")
    assert not kept(node)
    drawn = set()
    for _ in range(3):
        await client.execute("SELECT setseed(0.5)")
        drawn.update((await client.execute("SELECT random()")).rows)
    assert len(drawn) == 3


@given_by(check)
async def test_each_call_has_its_own_identity_and_settings(node, client):
    await client.transaction(["CREATE USER ann", "CREATE ROLE staff ROLE ann"])
    sql = "SELECT pid, client_port, backend_start FROM pg_stat_activity WHERE pid = pg_backend_pid()"
    async with Rpc(node.advertised) as other, ann_at(node) as ann:
        (first,), (session,) = (await client.execute(sql)).rows, kept(node)
        (second,) = (await other.execute(sql)).rows
        assert kept(node) == [session]
        assert all(a != b for a, b in zip(first, second, strict=True))
        assert session.origin.port == second[1]
        shown = "SELECT current_user, current_setting('app.n', true)"
        for _ in range(2):
            assert (await ann.execute(shown, settings={"role": "staff", "app.n": "1"})).rows == [("staff", "1")]
            assert (await ann.execute(shown, settings={"app.n": "2"})).rows == [("ann", "2")]
            assert (await ann.execute(shown)).rows == [("ann", None)]
        await client.execute("REVOKE staff FROM ann")
        assert await answer(ann, shown, settings={"role": "staff", "app.n": "1"}) == "42501"


CHANGES = [
    ("ALTER ROLE ann NOLOGIN", "28000"),
    ("ALTER ROLE ann PASSWORD 'other'", "28P01"),
    ("ALTER ROLE ann CONNECTION LIMIT 0", "53300"),
    ("DROP ROLE ann", "28000"),
    ("REVOKE CONNECT ON DATABASE d FROM PUBLIC", "42501"),
    ("ALTER DATABASE d CONNECTION LIMIT 0", "53300"),
    ("ALTER DATABASE d RENAME TO e", "3D000"),
    ("DROP DATABASE d", "3D000"),
    ("ALTER ROLE ann SET lock_timeout = '7s'", ([("7s",)], [])),
    ("ALTER ROLE ann IN DATABASE d SET lock_timeout = '7s'", ([("7s",)], [])),
    ("ALTER SYSTEM SET lock_timeout = '7s'", ([("7s",)], [])),
]


@given_by(check)
async def test_an_idle_session_neither_blocks_nor_escapes_a_change(node, client, *, monkeypatch):
    monkeypatch.setattr("shardforge.server.authentication.WAIT_SECONDS_MAX", 0)
    for change, expected in CHANGES:
        for sql in ("DROP DATABASE IF EXISTS d", "DROP ROLE IF EXISTS ann", "CREATE DATABASE d"):
            await client.execute(sql)
        await client.execute("CREATE USER ann PASSWORD 'hers' CONNECTION LIMIT 1")
        async with ann_at(node, password="hers", database="d") as ann:
            for application in ("one", "another", "one"):
                await ann.execute("SELECT 1", settings={"application_name": application})
            assert (await client.execute("SELECT count(*) FROM pg_stat_activity WHERE usename = 'ann'")).rows == [(0,)]
            await client.execute(change)
            assert await answer(ann, "SHOW lock_timeout", settings={"application_name": "one"}) == expected, change


@given_by(check)
async def test_cached_descriptions_follow_the_catalog(_node, client):
    await client.transaction(["CREATE TYPE mood AS ENUM ('sad')", "CREATE TABLE t AS SELECT 'sad'::mood AS m"])
    await client.execute("TABLE t")
    await client.transaction(["ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", "ALTER TYPE mood RENAME TO colour"])
    result = await client.execute("TABLE t")
    assert (result.columns[0].type, result.rows) == ("colour", [("blue",)])


async def test_idle_sessions_are_bounded_take_no_connection_and_delay_no_drain(monkeypatch):
    monkeypatch.setattr(idle, "IDLE_MAX", 4)
    async with served(replace(MEMORY, sql=replace(MEMORY.sql, max_connections=1))) as (node, client):
        for number in range(6):
            await client.execute("SELECT 1", settings={"app.n": str(number)})
        await client.execute("SELECT 1", settings={"app.n": "x" * 5000})
        assert [one.settings.show("app.n") for one in kept(node)] == ["2", "3", "4", "5"]
        instance, node.sessions.serving_seconds = node.instance, 0.01
        assert not node.sessions.clients
        await node.sessions.end_incarnation(TransactionError("another node leads", "57P01"))
        assert await answer(client, "SELECT 1", settings={"app.n": "5"}) == "57P03"
        node.sessions.serve(instance)
        monkeypatch.setattr(idle, "IDLE_SECONDS", 0)
        pool_of(node).clear()
        await client.execute("SELECT 1")
        await until(lambda: not kept(node))


@given_by(check)
async def test_a_dropped_session_keeps_no_catalog_alive(node, client, *, monkeypatch):
    """A session has cycles, so only the collector frees it."""
    monkeypatch.setattr(idle, "IDLE_MAX", 1)

    async def idle_after(**settings):
        await client.execute("SELECT 1", settings=settings)
        return kept(node)[0]

    outdated = await idle_after()
    await client.execute("ALTER ROLE shardforge SET lock_timeout = '7s'")
    evicted, expired = await idle_after(), await idle_after(application_name="other")
    pool_of(node).clear()
    assert [one._known_names for one in (outdated, evicted, expired)] == [None] * 3


@pytest.mark.parametrize("function", ["pg_cancel_backend", "pg_terminate_backend"])
@given_by(check)
async def test_a_call_that_interrupts_itself_is_answered(node, client, *, function):
    await asyncio.wait_for(answer(client, f"SELECT {function}(pg_backend_pid())"), 30)
    assert not kept(node)
