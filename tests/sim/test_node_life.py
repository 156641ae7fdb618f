"""Incarnations: what the loss or the stop of a node costs which sessions, and what a minority still answers."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.node.incarnation import Incarnation
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.inprocess import failure, run
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until

TABLE = ("CREATE TABLE t (id int PRIMARY KEY, v int)", "INSERT INTO t SELECT g, 0 FROM generate_series(1, 100) g")
TEMPORARY = "SELECT count(*) FROM pg_class WHERE relname = 'own'"


async def busy_client(cluster: Cluster, node: int) -> SceneClient:
    """A client with everything that a session can have, amid a transaction."""
    client = await cluster.session(node)
    await client.run(
        f"CREATE TEMP TABLE own AS SELECT {node} AS n",
        "PREPARE mine AS SELECT n FROM own",
        "DECLARE held CURSOR WITH HOLD FOR SELECT 7",
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        f"SELECT pg_advisory_lock({node})",
        f"UPDATE t SET v = {node} WHERE id % 10 = {node}",
        "DECLARE open CURSOR FOR SELECT id FROM t ORDER BY id",
        "FETCH open",
    )
    return client


async def goes_on(client: SceneClient, node: int) -> None:
    assert [await client.value(sql) for sql in ("FETCH open", "FETCH held", "EXECUTE mine")] == [2, 7, node]
    await client.run("COMMIT")
    assert await client.value(f"SELECT count(*) FROM t WHERE v = {node}") == 10
    assert await client.value(f"SELECT pg_advisory_unlock({node})")


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@pytest.mark.parametrize("lost", [1, 2], ids=["controller", "leader"])
@given_by(run_scene, nodes=4)
async def test_a_lost_node_ends_only_its_own_sessions(cluster: Cluster, *, lost: int, how: str) -> None:
    watcher = await cluster.session(3)
    await watcher.run(*TABLE)
    await cluster.lead(2, 2)
    clients = {node: await busy_client(cluster, node) for node in (1, 2, 3, 4)}
    gone, earlier = clients.pop(lost), cluster[lost].instance
    if how == "crash":
        await cluster.crash(lost)
    else:
        getattr(cluster, how)(lost)
    await watcher.run(f"UPDATE t SET v = -1 WHERE id = {lost}", f"SELECT pg_advisory_lock({lost})")
    for node, client in clients.items():
        assert not await watcher.value(f"SELECT pg_try_advisory_lock({node})")
        assert await watcher.outcome(f"SELECT FROM t WHERE id = {node} FOR UPDATE NOWAIT") == "55P03"
        await goes_on(client, node)
    cluster.heal()
    cluster.resume(lost)
    if how == "crash":
        await cluster.restart(lost)
    await until(lambda: cluster[lost].serves and cluster[lost].instance is not earlier)
    assert await gone.outcome("COMMIT") in ("57P01", "08006")
    await asyncio.sleep(2)
    again = await cluster.session(lost)
    assert await again.value(f"SELECT count(*) FROM t WHERE v = {lost}") == 0
    assert await again.value(TEMPORARY) == 3


@given_by(run_scene)
async def test_a_change_of_the_controller_ends_no_session(cluster: Cluster) -> None:
    await (await cluster.session(1)).run(*TABLE)
    clients = {node: await busy_client(cluster, node) for node in (1, 2, 3)}
    for node in (2, 3, 1, 2):
        await cluster.lead(0, node)
        await until(lambda node=node: [one.id for one in cluster.nodes if one.controller] == [node])
    for node, client in clients.items():
        await goes_on(client, node)


@given_by(run_scene)
async def test_sessions_outlive_a_short_loss_of_the_majority_but_no_long_one(cluster: Cluster) -> None:
    await (await cluster.session(1)).run(*TABLE)
    client = await busy_client(cluster, 3)
    for seconds in (6, 12):
        cluster.cut(1)
        cluster.cut(2)
        await asyncio.sleep(seconds)
        assert (cluster[3].instance is None) == (seconds == 12)
        assert await (await cluster.session(3)).value("SHOW in_hot_standby") == "on"
        cluster.heal()
        await until(lambda: all(node.serves for node in cluster.nodes))
        if seconds == 6:
            await goes_on(client, 3)
    assert await client.outcome("SELECT 1") in ("57P01", "08006")
    await (await cluster.session(3)).run("DELETE FROM t")


@given_by(run_scene, nodes=4)
async def test_a_node_without_its_lease_admits_nobody_by_its_old_catalog(cluster: Cluster) -> None:
    client = await cluster.session(1)
    cluster.cut(4)
    await client.run("ALTER ROLE shardforge NOLOGIN")
    assert cluster[4].instance.catalog.role_named("shardforge").login
    login = asyncio.create_task(cluster[4].sessions.connected.serving())
    await asyncio.sleep(1)
    assert not login.done()
    cluster.heal()
    assert not (await login).catalog.role_named("shardforge").login
    with pytest.raises(DatabaseError):
        await cluster.session(4)


@given_by(run_scene, configure=lambda c: replace(c, replication=replace(c.replication, max_staleness_ms=10_000)))
async def test_a_minority_reads_the_past_and_writes_nothing(cluster: Cluster) -> None:
    client, stale = await cluster.session(1), cluster[3].lifecycle.stale_reads
    await client.run(*TABLE)
    await asyncio.sleep(1.5)
    cluster.cut(3)
    await client.run("INSERT INTO t SELECT generate_series(101, 200)")
    await until(lambda: stale.standby)
    past = Session(stale.standby, user="shardforge", database="shardforge")
    reads = ("SELECT count(*) FROM t", "SELECT id FROM t WHERE id = 7")
    for sql in (*reads, f"EXPLAIN ANALYZE {reads[1]}", "SELECT * FROM may_exist_by_now"):
        with pytest.raises(ConsensusError, match="majority") as caught:
            await run(past, sql)
        assert "consistency_level" in caught.value.hint
    await run(past, "SET shardforge.consistency_level = bounded")
    assert [await run(past, sql) for sql in reads] == [[(100,)], [(7,)]]
    await asyncio.sleep(7)
    assert "max_staleness_ms" in (await failure(past, reads[0])).detail
    await run(past, "SET shardforge.consistency_level = eventual")
    assert [await run(past, sql) for sql in reads] == [[(100,)], [(7,)]]
    for sql in ("INSERT INTO t VALUES (-1)", "DELETE FROM t", "CREATE TABLE u (a int)", "TRUNCATE t"):
        assert (await failure(past, sql)).sqlstate == "25006"
    connected = await cluster.session(3)
    for replica in cluster[3].host.replicas:  # as when the node is back, and what was removed meanwhile arrives
        replica.machine.gc_threshold = stale.standby.stale_store.timestamp + 1
    assert [(await failure(past, sql)).sqlstate for sql in reads] == ["72000"] * 2
    cluster.heal()
    await until(lambda: stale.standby is None)
    assert await connected.outcome("SELECT 1") in ("57P01", "08006")
    assert await (await cluster.session(3)).value(reads[0]) == 200


@given_by(run_scene, shards=1)
async def test_a_minority_grants_no_advisory_lock_and_hides_old_sequences(cluster: Cluster) -> None:
    holder = await cluster.session(1)
    await holder.run("CREATE SEQUENCE s START 7", "SELECT pg_advisory_lock(1)")
    await asyncio.sleep(1.5)
    cluster.cut(3)
    await holder.run("SELECT setval('s', 500)")
    await until(lambda: cluster[3].standby)
    past = await cluster.session(3)
    locks = "SELECT pg_try_advisory_lock(1)", "SELECT pg_advisory_xact_lock_shared(1)"
    reads = "SELECT last_value FROM s", "SELECT last_value FROM pg_sequences", "SELECT pg_sequence_last_value('s')"
    assert [await past.outcome(sql) for sql in (*locks, *reads)] == ["57P03"] * 5
    await past.run("SET shardforge.consistency_level = eventual", "SELECT pg_advisory_unlock_all()")
    assert await past.value(reads[0]) == 7
    assert [await past.outcome(sql) for sql in locks] == ["57P03"] * 2


DEFINITIONS = (
    "CREATE TABLE t (id int)",
    "CREATE TYPE mood AS ENUM ('old')",
    "CREATE FUNCTION inlined() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    "CREATE FUNCTION called() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
    "CREATE CAST (text AS uuid) WITH INOUT AS IMPLICIT",  # each call looks through the casts
)
READS_OF_DEFINITIONS = (
    "SELECT inlined()",
    "SELECT called()",
    "SELECT count(*) FROM pg_class",
    "SELECT table_name FROM information_schema.tables LIMIT 1",
    "SELECT 'old'::mood",
    "SELECT 't'::regclass::oid",
    "SELECT (random() + 16384)::int::regclass::text",
    "SELECT to_regclass('may_exist_by_now')",
    "SELECT has_table_privilege('t', 'SELECT')",
    "EXPLAIN SELECT inlined()",
    "DO 'BEGIN ASSERT inlined() = 1; END'",
    "EXECUTE echo(called())",
)
PROBES = (
    "SELECT 1",
    "SELECT pg_is_in_recovery(), version(), now(), current_user, current_schema(), lower('A') || 1::text",
    "SELECT set_config('application_name', 'probe', false), pg_last_xact_replay_timestamp()",
    "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'in_hot_standby'",
    "SHOW transaction_read_only",
    "EXECUTE echo(1)",
)
ECHO = "PREPARE echo(int) AS SELECT $1"


@given_by(run_scene, shards=1)
async def test_a_minority_shows_old_definitions_only_to_sessions_that_accept_them(cluster: Cluster) -> None:
    await (await cluster.session(1)).run(*DEFINITIONS)
    await asyncio.sleep(1.5)
    follower = await cluster.session(3, **{"shardforge.consistency_level": "bounded"})
    await follower.run(ECHO, *READS_OF_DEFINITIONS)
    cluster.cut(3)
    await until(lambda: cluster[3].standby)
    past = await cluster.session(3)
    await past.run("SET shardforge.consistency_level = eventual", ECHO, *READS_OF_DEFINITIONS)
    await past.run("RESET shardforge.consistency_level", *PROBES, "SHOW SHARDS", "SELECT * FROM pg_stat_activity")
    await asyncio.sleep(10)
    for client in (past, follower):
        assert [sql for sql in READS_OF_DEFINITIONS if await client.outcome(sql) != "57P03"] == []
        await client.run(*PROBES)


@given_by(run_scene, shards=1)
async def test_a_session_whose_node_was_declared_dead_shows_no_old_definitions(cluster: Cluster) -> None:
    root = await cluster.session(1)
    await root.run(*DEFINITIONS)
    clients = {sql: await cluster.session(3) for sql in (*READS_OF_DEFINITIONS, *PROBES)}
    for sql, client in clients.items():
        await client.run(ECHO, sql)
    cluster.cut(3)
    await root.run("DROP TABLE t", "DROP TYPE mood", "DROP FUNCTION inlined, called")
    outcomes = await asyncio.gather(*(client.start(sql) for sql, client in clients.items()))
    assert tuple(sql for sql, outcome in zip(clients, outcomes, strict=True) if outcome == "ok") == PROBES


@pytest.mark.parametrize("seed", range(2))
def test_a_node_that_stops_shares_out_its_shards_and_nobody_waits_for_it(seed: int) -> None:
    async def scene(cluster: Cluster) -> None:
        writer = await cluster.session(3)
        await writer.run(*TABLE)
        client = await busy_client(cluster, 2)
        terms, began = [replica.group.term for replica in cluster[2].host.replicas], now()
        writing = writer.start(*["UPDATE t SET v = v - 1 WHERE id % 10 = 0"] * 10)
        await cluster[1].stop()
        assert await writing == "ok"
        await writer.run("CREATE TABLE u (a int)")
        assert now() - began < 2
        await goes_on(client, 2)
        assert [replica.group.term - 1 for replica in cluster[2].host.replicas] == terms, "one transfer each"
        assert {cluster.leader_of(shard) for shard in range(5)} == {2, 3}
        assert await writer.value("SELECT count(*) FROM t WHERE v = -10") == 10

    run_scene(scene, shards=4, seed=seed)


def test_an_incarnation_ends_though_the_node_stops_amid_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(cluster: Cluster) -> None:
        incarnation, steps = cluster[3].lifecycle.incarnation, []

        async def slowly() -> None:
            steps.append("begun")
            await asyncio.sleep(1)
            await Incarnation.end(incarnation)
            steps.append("ended")

        monkeypatch.setattr(incarnation, "end", slowly)
        cluster.cut(3)
        await until(lambda: steps)
        await cluster[3].lifecycle.stop()
        assert steps == ["begun", "ended"]

    run_scene(scene)


def test_a_failure_to_begin_is_told_and_the_next_attempt_serves(monkeypatch: pytest.MonkeyPatch) -> None:
    begin, failures = Incarnation.begin, [ZeroDivisionError("unforeseen")]

    async def failing(*arguments: object, **options: object) -> Incarnation:
        if failures:
            raise failures.pop()
        return await begin(*arguments, **options)

    async def scene(cluster: Cluster) -> None:
        with pytest.raises(ZeroDivisionError):
            await asyncio.gather(*(node.lifecycle.first_incarnation() for node in cluster.nodes))
        await (await cluster.session(1)).run(*TABLE)

    monkeypatch.setattr(Incarnation, "begin", failing)
    with pytest.raises(RuntimeError, match='"incarnations" has failed'):
        run_scene(scene)
