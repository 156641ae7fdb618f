"""VACUUM FULL removes deleted values from every node's engines and logs, whatever fails meanwhile."""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.config import Config
from shardforge.ids import Timestamp
from shardforge.node.controller.erasures import TELL_SECONDS
from shardforge.node.controller.shard_map import ShardMap
from shardforge.node.erasure import ProcessErasure
from shardforge.shard.leader.erasure import ShardErasure
from shardforge.shard.leader.sweep import Sweep
from shardforge.shard.replica.erasure import LAG_NS, Eraser
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.replica.merge_copy import Page
from shardforge.shard.state.command import Collect
from shardforge.sim.cluster import SimNode
from shardforge.sql.ddl import erasure
from shardforge.versions import OLDEST
from tests.asynchronous import given_by
from tests.inprocess import run_each
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

SECRET = "ERASEME"
KEPT = "SELECT count(*), count(DISTINCT email) FROM member WHERE email > ''"


async def with_deleted_rows(cluster: Cluster) -> SceneClient:
    client = await cluster.session(2)
    await client.run(
        "CREATE TABLE member (id int PRIMARY KEY, email text UNIQUE)",
        f"INSERT INTO member SELECT g, CASE WHEN g <= 10 THEN '{SECRET}' ELSE 'kept' END || g"
        " FROM generate_series(1, 30) g",
        "ANALYZE member",
        "UPDATE member SET email = 'changed' WHERE id = 10",
        "DELETE FROM member WHERE id < 10",
    )
    return client


def traces(node: SimNode) -> list[str]:
    """The engines and files of a running node that hold the secret."""
    files, secret = node.disk.files, SECRET.encode()

    def under(path: Path) -> list[Path]:
        return (
            [one for entry in files.entries(path) for one in under(entry)] if files.status(path).is_folder else [path]
        )

    engines = [
        f"engine {replica.id}: {key[:1]!r}"
        for replica in node.host.replicas
        for key, value in replica.machine.engine.scan(b"", b"\xff")
        if secret in key + value
    ]
    return engines + [str(path) for path in under(node.disk.directory.path) if secret in files.read(path)]


def events(cluster: Cluster) -> list[str]:
    running = [node for node in cluster.nodes if node.serves]
    return sorted({event.text for node in running for event in node.node.peering.events if "erasure" in event.text})


async def finished(cluster: Cluster, number: int = 1) -> None:
    await until(lambda: f"erasure {number} has finished" in events(cluster), 60)
    left = [trace for node in cluster.nodes for trace in traces(node)]
    assert not left, "the secret is left"


async def with_failover(cluster: Cluster) -> None:
    client = await with_deleted_rows(cluster)
    assert all(traces(node) for node in cluster.nodes)
    await client.run("VACUUM FULL member")
    await cluster.restart(1)
    await until(lambda: any(node.host.replicas[1].machine.engine.get(b"b") for node in cluster.nodes))
    await cluster.restart(3)
    await cluster.lead(1, 3)
    await finished(cluster)
    await cluster.restart(1, 2, 3)
    assert await (await cluster.session(3)).rows(KEPT) == [(21, 21)]


def test_an_erasure_survives_crashes_and_leader_changes() -> None:
    run_scene(with_failover)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (Eraser._run, "await self._drop_log(order, old_end)", "pass"),
        (StateMachine._batch, "if application.drops_notes", "if False"),
        (erasure.request, "await _drop_old_statistics(transaction, catalogs)", "False"),
    ],
    ids=["log", "change notes", "statistics"],
)
def test_a_forgotten_copy_is_noticed(function: object, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match="the secret is left"):
        run_scene(with_failover)


@given_by(run_scene)
async def test_a_node_that_is_down_delays_only_its_own_files(cluster: Cluster) -> None:
    client = await with_deleted_rows(cluster)
    await cluster.crash(3)
    await client.run("VACUUM FULL")
    await asyncio.sleep(LAG_NS / 1e9 + 20)
    assert traces(cluster[1]) + traces(cluster[2]) == []
    await asyncio.sleep(TELL_SECONDS)
    assert events(cluster) == ["erasure 1 is waiting for: on node 3, a response"]
    await cluster.restart(3)
    await finished(cluster)


@given_by(run_scene)
async def test_an_open_snapshot_keeps_its_rows_and_repeated_statements_share_an_erasure(cluster: Cluster) -> None:
    client, reader = await with_deleted_rows(cluster), await cluster.session(3)
    await client.run(f"INSERT INTO member VALUES (99, '{SECRET}')", "CREATE TABLE other (id int)")
    await reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM other")
    await client.run("DELETE FROM member WHERE id = 99", "VACUUM FULL member", "VACUUM FULL other")
    await asyncio.sleep(20)
    assert await reader.value("SELECT email FROM member WHERE id = 99") == SECRET
    assert events(cluster) == []
    await reader.run("COMMIT")
    await finished(cluster)
    assert events(cluster) == ["erasure 1 has finished"]


@given_by(run_scene)
async def test_earlier_layouts_dropped_tables_and_split_shards_are_erased(cluster: Cluster) -> None:
    client = await cluster.session(2)
    await client.run(
        "CREATE TABLE moved (tenant int, email text, PRIMARY KEY (tenant, email)) WITH (shard_key = 'tenant')",
        "CREATE TABLE gone (email text PRIMARY KEY)",
        f"INSERT INTO moved SELECT g, '{SECRET}' FROM generate_series(1, 5) g",
        f"INSERT INTO gone SELECT '{SECRET}' || g FROM generate_series(1, 5) g",
        "ANALYZE",
        "ALTER TABLE moved RESET (shard_key)",
        "DELETE FROM moved",
        "DROP TABLE gone",
        "VACUUM FULL",
    )
    await until(lambda: cluster[1].host.find(2).machine.engine.get(b"b"))
    await cluster.split(2)
    await finished(cluster)


async def with_slow_merge(cluster: Cluster) -> None:
    await with_deleted_rows(cluster)
    copy, resumed = ShardMap._copy, asyncio.Event()

    async def slow(*arguments: Any, is_sealed: bool) -> Page:
        page = await copy(*arguments, is_sealed=is_sealed)
        await resumed.wait()
        return page

    with patch.object(ShardMap, "_copy", slow):
        merging = cluster[1].begin(cluster[1].controller.merging.merge(1))
        await (await cluster.session(2)).run("VACUUM FULL member")
        await asyncio.sleep(30)
        if events(cluster):
            await finished(cluster)
        resumed.set()
        await merging
    await finished(cluster)


async def with_slow_sweep(cluster: Cluster) -> None:
    client = await with_deleted_rows(cluster)
    step, resumed = Sweep.step, asyncio.Event()

    async def slow(sweep: Sweep, horizon: Timestamp, deletions_since: Timestamp) -> int:
        if not sweep._until:  # the erasure's own
            return await step(sweep, horizon, deletions_since)
        keys = sweep._next_garbage(deleted)
        await resumed.wait()
        await sweep._replica.ordered(Collect(keys))
        return len(keys)

    deleted = await cluster[1].store.oracle.next()
    with patch.object(Sweep, "step", slow):
        node = cluster[cluster.leader_of(1)]
        leaders = node.store.services.leaders
        sweeping = node.begin(leaders.garbage.sweep(leaders.led[1]))
        await client.run("VACUUM FULL member")
        await asyncio.sleep(30)
        resumed.set()
        await sweeping
    await finished(cluster)


@pytest.mark.interpreted
@pytest.mark.parametrize("scene", [with_slow_merge, with_slow_sweep])
def test_an_erasure_waits_for_work_that_has_read_deleted_rows(scene: Any) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "function", "old", "new"),
    [
        (with_slow_merge, ProcessErasure._advance_replica, "replica.machine.merge_copy is not None", "False"),
        (with_slow_sweep, ShardErasure._sweep, "self._garbage.step(leader, sweep, until)", "sweep.step(until, 0)"),
    ],
    ids=["merge", "sweep"],
)
def test_an_erasure_that_does_not_wait_is_noticed(scene: Any, function: object, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match="the secret is left"):
        run_scene(scene)


@given_by(run_scene)
async def test_only_the_keys_wait_for_the_next_backup(cluster: Cluster) -> None:
    protected = cluster[1].store.protected_timestamps
    since = await protected.begin("backup", 1000)
    await protected.keep("backup", since, 1000, versions=False)
    client = await with_deleted_rows(cluster)
    await client.run("VACUUM FULL member")
    await until(lambda: events(cluster), TELL_SECONDS + 30)
    assert "the next full backup" in events(cluster)[0]
    assert {trace[-4:] for trace in traces(cluster[2])} == {"b't'"}
    await protected.release("backup")
    await finished(cluster)


@given_by(run_scene, nodes=1)
async def test_only_an_owner_gets_an_erasure_and_its_time(cluster: Cluster) -> None:
    session = cluster.direct(1)
    await run_each(session, "CREATE TABLE t (a int)", "CREATE ROLE guest", "SET ROLE guest")
    await run_each(session, "CREATE TEMP TABLE own (a int)", "VACUUM FULL", "VACUUM FULL t, own")
    assert {severity for severity, _ in session.notices} == {"WARNING"}
    await run_each(session, "RESET ROLE", "VACUUM FULL t")
    notice = session.notices[-1][1].message
    assert re.fullmatch(r"erasure 1 will remove deleted values from all files by [-\d]{10} [:\d]{8} UTC", notice)


@given_by(run_scene, nodes=1)
async def test_the_stated_times_allow_for_what_backups_retain(cluster: Cluster) -> None:
    session, protected = cluster.direct(1), cluster[1].store.protected_timestamps

    async def stated() -> list[datetime]:
        await run_each(session, "VACUUM FULL")
        notice = session.notices[-1][1]
        return [datetime.fromisoformat(one) for one in re.findall(r"([-\d :]{19}) UTC", notice.message + notice.detail)]

    [usual] = await stated()
    since = await protected.begin("backup", 3 * 86400)
    assert [round((one - usual) / timedelta(days=1)) for one in await stated()] == [38, 3], "keys, and other values"
    await protected.keep("backup", since, 35 * 86400, versions=False)
    assert [round((one - usual) / timedelta(days=1)) for one in await stated()] == [35, 0]


def test_vacuum_full_only_warns_during_an_upgrade() -> None:
    async def scene(cluster: Cluster) -> None:
        session = cluster.direct(1)
        await run_each(session, "VACUUM FULL")
        assert [(severity, notice.sqlstate) for severity, notice in session.notices] == [("WARNING", "55000")]
        await asyncio.sleep(20)
        assert events(cluster) == []

    def hold(config: Config) -> Config:
        return replace(config, cluster=replace(config.cluster, hold_version=True))

    run_scene(scene, nodes=1, version=OLDEST, configure=hold)
