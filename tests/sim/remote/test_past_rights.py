"""Feeds and reads of the past obey changes of rights that another node has committed."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.copy.feed_guard import FeedGuard
from shardforge.sql.session.reading.stale_reads import StaleReading
from shardforge.sql.session.session import Session
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene
from tests.unit.sql.session.test_changefeed import follow
from tests.unit.sql.session.test_feed_guard import rest_of

GRANT, REVOKE = "GRANT staff TO dev", "REVOKE staff FROM dev"
READS = "SELECT id FROM t WHERE id = 1", "SELECT sum(id) FROM t"


async def administrator(cluster: Cluster) -> SceneClient:
    root = await cluster.session(2)
    await root.run("CREATE ROLE dev LOGIN", "CREATE ROLE staff", "CREATE TABLE t (id int PRIMARY KEY)")
    await root.run("GRANT SELECT ON t TO staff", "INSERT INTO t VALUES (1)")
    return root


async def follower(cluster: Cluster, user: str = "dev") -> SceneClient:
    await asyncio.sleep(3)
    reader = await cluster.session(3, user=user, database="shardforge", **{"shardforge.consistency_level": "eventual"})
    assert await reader.value("SELECT pg_is_in_recovery()")
    return reader


async def a_feed_shows_no_row_of_a_time_without_rights(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await root.run(GRANT)
    events = follow(Session(cluster[3].instance, user="dev", database="shardforge"))
    await anext(events)
    await root.run(REVOKE, "INSERT INTO t VALUES (2)", GRANT)
    assert await rest_of(events) == ["42501"]


async def a_new_grant_does_not_open_the_past(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await asyncio.sleep(30)
    await root.run(GRANT)
    await cluster.restart(3)
    await asyncio.sleep(2)
    for node in (1, 3):
        reader = await cluster.session(node, user="dev", database="shardforge")
        assert await reader.outcome("SET shardforge.as_of_system_time = '-25s'", READS[0]) == "42501"
        assert await reader.outcome("SET shardforge.as_of_system_time = '-1s'", READS[0]) == "ok"


async def a_follower_obeys_a_revocation_at_once(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await root.run(GRANT)
    by_key, scanning, in_block = [await follower(cluster) for _ in range(3)]
    await in_block.run("BEGIN ISOLATION LEVEL REPEATABLE READ", *READS)
    await root.run("CREATE TABLE other (id int)")
    await in_block.run(*READS)
    await by_key.run(*READS)
    await root.run(REVOKE)
    outcomes = await asyncio.gather(by_key.start(READS[0]), scanning.start(READS[1]), in_block.start(READS[0]))
    assert outcomes == ["42501"] * 3


async def a_follower_obeys_it_for_functions_sequences_and_catalogs(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await root.run("CREATE FUNCTION total() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT sum(id) FROM t'")
    await root.run("CREATE SEQUENCE s", "ALTER ROLE dev SUPERUSER")
    reads = "SELECT total()", "SELECT last_value FROM s", "SELECT rolpassword FROM pg_authid"
    readers = {sql: await follower(cluster) for sql in reads}
    assert [await reader.outcome(sql) for sql, reader in readers.items()] == ["ok"] * 3
    await root.run("BEGIN", "REVOKE ALL ON FUNCTION total FROM PUBLIC", "ALTER ROLE dev NOSUPERUSER", "COMMIT")
    assert await asyncio.gather(*(reader.start(sql) for sql, reader in readers.items())) == ["42501"] * 3


async def a_follower_obeys_it_for_rights_that_a_running_statement_checks(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await root.run("CREATE ROLE boss LOGIN SUPERUSER", GRANT, "GRANT pg_monitor TO dev", "ANALYZE t")
    await root.run("CREATE SEQUENCE s", "SELECT nextval('s')", "GRANT SELECT ON s, t TO dev")
    await root.run("CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
    cases = {
        "SELECT pg_stat_reset()": "boss",
        "SET log_min_duration_statement = 5": "boss",
        "SET SESSION AUTHORIZATION dev": "boss",
        "COPY t TO PROGRAM 'true'": "boss",
        "SELECT pg_ls_tmpdir()": "dev",
        "SHOW data_directory": "dev",
        "SET ROLE staff": "dev",
        "DO 'BEGIN ASSERT f() = 1; END'": "dev",
    }
    shown = "SELECT count(*) FROM pg_stats WHERE tablename = 't'", "SELECT count(last_value) FROM pg_sequences"
    readers = {sql: await follower(cluster, user) for sql, user in (cases | dict.fromkeys(shown, "dev")).items()}
    for sql, reader in readers.items():
        await reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", READS[0], "SAVEPOINT s")
        assert await (reader.value(sql) if sql in shown else reader.outcome(sql)) in (1, "ok", "0A000"), sql
        await reader.run("ROLLBACK TO s")
    await root.run("ALTER ROLE boss NOSUPERUSER", "REVOKE staff, pg_monitor FROM dev", "REVOKE ALL ON s, t FROM dev")
    await root.run("REVOKE ALL ON FUNCTION f FROM PUBLIC")
    kept = [sql for sql in cases if await readers[sql].outcome(sql) != "42501"]
    assert kept + [sql for sql in shown if await readers[sql].value(sql)] == []


async def a_follower_refuses_a_login_at_once(cluster: Cluster) -> None:
    root = await administrator(cluster)
    for change in ("REVOKE CONNECT ON DATABASE shardforge FROM PUBLIC", "ALTER ROLE dev NOLOGIN"):
        await root.run("GRANT CONNECT ON DATABASE shardforge TO PUBLIC")
        await follower(cluster)
        await root.run(change)
        with pytest.raises(DatabaseError):
            await cluster.session(3, user="dev", database="shardforge", **{"shardforge.consistency_level": "eventual"})


async def a_follower_waits_for_a_new_policy(cluster: Cluster) -> None:
    root = await administrator(cluster)
    await root.run(GRANT, "INSERT INTO t VALUES (2)", "CREATE POLICY p ON t USING (id = 2)")
    reader = await follower(cluster)
    assert await reader.value(READS[1]) == 3
    await root.run("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    assert await reader.value(READS[1]) == 2


@pytest.mark.parametrize(
    "scene",
    [
        a_feed_shows_no_row_of_a_time_without_rights,
        a_new_grant_does_not_open_the_past,
        a_follower_obeys_a_revocation_at_once,
        a_follower_obeys_it_for_functions_sequences_and_catalogs,
        a_follower_obeys_it_for_rights_that_a_running_statement_checks,
        a_follower_refuses_a_login_at_once,
        a_follower_waits_for_a_new_policy,
    ],
)
def test_rights_hold_at_every_node(scene) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "function", "old", "new"),
    [
        (a_feed_shows_no_row_of_a_time_without_rights, FeedGuard.advance, "self._check_then()", "pass"),
        (a_follower_obeys_a_revocation_at_once, StaleReading._newest, "newest = instance.catalog", "pass"),
    ],
)
def test_a_missing_check_is_noticed(scene, function, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError):
        run_scene(scene)
