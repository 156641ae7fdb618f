"""Definitions and table locks with clients on every node, in virtual time. `test_broken_ddl` has further scenes."""

from __future__ import annotations

import asyncio
import random

from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.purge import BUILDING
from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.sharing.remote_locks import RELEASE, REQUEST
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.ddl.backfill import writer
from tests.sim.scenes import now, run_scene, until

LOCK = ("BEGIN", "LOCK t")


def as_scene(scene):
    """Make a test of a scene."""
    return lambda: run_scene(scene)


async def clients_with_table(cluster):
    clients = [await cluster.session(node) for node in (1, 2, 3)]
    await clients[1].run("CREATE TABLE t (id int PRIMARY KEY, n int)")
    await clients[2].run("INSERT INTO t VALUES (1, 1)")
    return clients


async def waiting(task, seconds=0.1):
    await asyncio.sleep(seconds)
    assert not task.done(), task.result()
    return task


def nothing_is_locked(cluster):
    return not any(node.instance.catalog.locks._tables for node in cluster.nodes if node.running)


@as_scene
async def test_every_node_has_a_definition_when_its_statement_is_answered(cluster):
    one, two, three = await clients_with_table(cluster)
    await two.run("CREATE TYPE mood AS ENUM ('sad')", "CREATE TYPE pair AS (a int)")
    await one.run("CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
    query = "SELECT f(), enum_range(NULL::mood)::text, json_populate_record(NULL::pair, '{}')::text, t::text FROM t"
    assert await three.rows(query) == [(1, "{sad}", "()", "(1,1)")]
    await one.run("ALTER TYPE mood ADD VALUE 'glad'", "ALTER TYPE pair ADD ATTRIBUTE b int")
    await two.run("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 2; END'")
    await two.run("ALTER TABLE t ADD m int DEFAULT 7", "ANALYZE t", "CREATE DATABASE copy TEMPLATE shardforge")
    assert await three.rows(query) == [(2, "{sad,glad}", "(,)", "(1,1,7)")]
    assert await three.value("SELECT reltuples::int FROM pg_class WHERE relname = 't'") == 1
    assert cluster[3].instance.catalog.current("copy").relation("public", "t") is not None
    assert cluster[1].instance.catalog.redefined == cluster[3].instance.catalog.redefined


@as_scene
async def test_changes_of_one_object_on_all_nodes_neither_deadlock_nor_get_lost(cluster):
    clients = await clients_with_table(cluster)
    await clients[0].run("CREATE ROLE member", "CREATE TYPE e AS ENUM ()")
    for text in (
        "CREATE ROLE r{}",
        "GRANT r{} TO member",
        "GRANT SELECT ON t TO r{}",
        "ALTER TYPE e ADD VALUE '{}'",
        "ALTER TABLE t ADD c{} int",
        "CREATE TABLE IF NOT EXISTS u (c{} int)",
    ):
        assert await asyncio.gather(*[one.start(text.format(n)) for n, one in enumerate(clients)]) == ["ok"] * 3
    for client in clients:
        assert await client.value("SELECT cardinality(enum_range(NULL::e)) FROM t WHERE c0 + c1 + c2 IS NULL") == 3
        rights = "pg_has_role('member', 'r' || n, 'member') AND has_table_privilege('r' || n, 't', 'select')"
        assert await client.value(f"SELECT count(*) FROM generate_series(0, 2) n WHERE {rights}") == 3


@as_scene
async def test_a_request_that_ends_without_its_lock_leaves_nothing_behind(cluster):
    one, two, three = await clients_with_table(cluster)
    pid = await two.value("SELECT pg_backend_pid()")
    await three.run("BEGIN", "SELECT * FROM t")
    await two.run("BEGIN", "LOCK t IN SHARE MODE", "SAVEPOINT s")
    assert await two.outcome("LOCK t NOWAIT") == "55P03"
    assert await two.outcome("ROLLBACK TO s", "SET LOCAL lock_timeout = 200", "LOCK t") == "55P03"
    lock = await waiting(two.start("ROLLBACK TO s", "LOCK t"))
    behind = await waiting(one.start("SELECT count(*) FROM t"))
    await three.run(f"SELECT pg_cancel_backend({pid})", "COMMIT")
    assert [await lock, await behind] == ["57014", "ok"]
    await two.run("ROLLBACK TO s", "LOCK t", "ROLLBACK TO s")
    await one.run("BEGIN", "LOCK t IN SHARE MODE NOWAIT")
    assert await one.outcome("LOCK t IN ROW EXCLUSIVE MODE NOWAIT") == "55P03"
    await two.run("ROLLBACK")
    assert nothing_is_locked(cluster)


@as_scene
async def test_a_holder_goes_ahead_of_a_request_that_waits_for_it(cluster):
    _, two, three = await clients_with_table(cluster)
    await three.run("BEGIN", "SELECT * FROM t")
    lock = await waiting(two.start(*LOCK))
    await three.run("ALTER TABLE t ADD m int", "COMMIT")
    assert await lock == "ok"


@as_scene
async def test_a_deadlock_over_tables_has_one_victim_and_one_of_queues_has_none(cluster):
    one, two, three = await clients_with_table(cluster)
    await one.run("CREATE TABLE u ()")
    await two.run("BEGIN", "SELECT * FROM t")
    await three.run("BEGIN", "SELECT * FROM u")
    outcomes = await asyncio.gather(two.start("LOCK u"), three.start("LOCK t"))
    assert sorted(outcomes) == ["40P01", "ok"]  # the nodes' clocks say which is younger
    await two.run("ROLLBACK")
    await three.run("ROLLBACK", "BEGIN", "SELECT * FROM u")
    await two.run("BEGIN", "SELECT * FROM t")
    first = await waiting(one.start(*LOCK, "COMMIT"))
    second = await waiting(two.start("LOCK u", "COMMIT"))
    await three.run("LOCK t IN SHARE MODE", "COMMIT")
    assert [await first, await second] == ["ok", "ok"]


@as_scene
async def test_random_locks_exclude_one_another_while_messages_are_late(cluster):
    clients = [*await clients_with_table(cluster), await cluster.session(2)]
    chance, inside = random.Random(1), []
    late = [cluster.hold(what, count=None, when=lambda _: chance.random() < 0.1) for what in (REQUEST, RELEASE)]

    async def work(client):
        for _ in range(12):
            mode = chance.choice(["SHARE", "ROW EXCLUSIVE", "EXCLUSIVE"])
            outcome = await client.outcome("BEGIN", f"LOCK t IN {mode} MODE {chance.choice(['', '', 'NOWAIT'])}")
            if outcome != "55P03":
                assert outcome == "ok"
                assert all(other == mode != "EXCLUSIVE" for other in inside)
                inside.append(mode)
                await asyncio.sleep(chance.random() / 50)
                inside.remove(mode)
            await client.run("ROLLBACK")
            if parcels := chance.choice(late).parcels:
                parcels.pop().deliver()

    await asyncio.gather(*map(work, clients))
    for held in late:
        held.release()
    await asyncio.sleep(1)
    assert nothing_is_locked(cluster)


@as_scene
async def test_a_concurrent_index_outlasts_writers_and_is_hidden_from_older_snapshots(cluster):
    one, two, three = await clients_with_table(cluster)
    old = await cluster.session(3)
    await old.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT * FROM t")
    await three.run("BEGIN", "INSERT INTO t VALUES (2, 1)")
    index = await waiting(two.start("CREATE INDEX CONCURRENTLY i ON t (n)"), 1)
    await one.run("INSERT INTO t VALUES (3, 1)")
    await three.run("COMMIT")
    assert await index == "ok"
    query = "SELECT count(*) FROM t WHERE n = 1"
    assert "using i " in str(await three.rows(f"EXPLAIN {query}"))
    assert [await three.value(query), await old.value(query)] == [3, 1]


@as_scene
async def test_a_paused_process_delays_ddl_for_less_than_five_seconds(cluster):
    _, two, three = await clients_with_table(cluster)
    await three.run("BEGIN", "INSERT INTO t VALUES (2, 1)")
    incarnation, began = cluster[3].store.membership.incarnation, now()
    cluster.pause(3)
    await two.run("CREATE TABLE u (id int)")
    assert now() - began < 5
    await two.run("CREATE UNIQUE INDEX ON t (n)")
    await asyncio.sleep(began + 10 - now())
    cluster.resume(3)
    assert await three.outcome("COMMIT") != "ok"
    await until(lambda: cluster[3].serves and cluster[3].store.membership.incarnation != incarnation)
    assert await (await cluster.session(3)).rows("SELECT id FROM t UNION ALL SELECT id FROM u") == [(1,)]


@as_scene
async def test_a_cancelled_commit_is_published_all_the_same(cluster):
    one, two, three = await clients_with_table(cluster)
    pid = await two.value("SELECT pg_backend_pid()")
    await two.run("BEGIN", "ALTER TABLE t ADD m int")
    held = cluster.hold(OnePhaseCommit, sender=2, answers=True, count=None)
    commit = await waiting(two.start("COMMIT"))
    await one.run(f"SELECT pg_cancel_backend({pid})")
    assert await commit == "40003"
    read = await waiting(three.start("SELECT count(*) FROM t", "SELECT m FROM t"))
    held.release()
    assert await read == "ok"


@as_scene
async def test_a_dead_process_loses_its_locks_and_temporary_tables(cluster):
    one, two, three = await clients_with_table(cluster)
    await two.run("CREATE TEMP TABLE kept (id int)")
    await one.run("CREATE TEMP TABLE lost (id int)", "BEGIN", "DROP TABLE t")
    await cluster.crash(1)
    assert await three.value("SELECT count(*) FROM t") == 1
    await asyncio.sleep(1)
    assert await three.rows("SELECT relname::text FROM pg_class WHERE relpersistence = 't'") == [("kept",)]


def test_temporary_tables_wait_for_nobody_and_a_process_far_behind_reads_the_whole_catalog(monkeypatch):
    async def scene(cluster):
        _, two, three = await clients_with_table(cluster)
        cluster.cut(2, 3)
        began = now()
        await two.run("CREATE TEMP TABLE a (id serial PRIMARY KEY)", "INSERT INTO a DEFAULT VALUES", "ANALYZE a")
        await two.run("CREATE INDEX CONCURRENTLY ON a (id)", "TRUNCATE a", "DROP TABLE a", "DISCARD TEMP")
        assert now() - began < 1
        create = await waiting(two.start("CREATE TABLE u AS SELECT 5"))
        cluster.heal()
        assert await create == "ok"
        assert await three.value("SELECT * FROM u") == 5

    monkeypatch.setattr(journal, "SLOTS", 3)
    run_scene(scene)


def test_the_controller_spares_what_another_process_builds_until_that_fails(monkeypatch):
    async def scene(cluster):
        async def markers():
            return len((await cluster[1].begin(stored_rows(cluster[1].store.coordinator, codec.DROPPED_PREFIX)))[0])

        _, two, three = await clients_with_table(cluster)
        await two.run("INSERT INTO t SELECT g, g FROM generate_series(2, 30) g")
        await two.run("BEGIN", "ALTER TABLE t ALTER n TYPE text")
        await asyncio.sleep(2.5)
        asked = cluster.hold(BUILDING, to=2)
        await asked.caught()  # the controller has read the marker, and asks for it only after the commit
        await two.run("COMMIT")
        asked.release()
        await asyncio.sleep(3)
        assert await three.value("SELECT count(*) FROM t") == 30
        await two.run("BEGIN", "ALTER TABLE t ALTER n TYPE int USING 1")
        assert await markers() == 1
        await cluster.restart(2)
        await asyncio.sleep(3)
        assert await markers() == 0

    monkeypatch.setattr(writer.BulkWriter.__init__, "__defaults__", (10,))
    run_scene(scene)
