"""The times on the page of guarantees hold with the default settings, beside writers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from math import inf

import pytest

from shardforge.backup.schedule.series import spans_of
from shardforge.config import Config
from shardforge.sim.workloads.moments import as_time
from shardforge.sim.workloads.scheduled import DESTINATION, FlakyDestination
from tests.asynchronous import given_by
from tests.sim import scenes
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until

MINUTE = 60
HOUR = 60 * MINUTE
ROWS = 20


def with_defaults(config: Config) -> Config:
    return replace(config, storage=replace(config.storage, gc_retention_sec=Config().storage.gc_retention_sec))


play = partial(run_scene, shards=1, configure=with_defaults)


@pytest.fixture(autouse=True)
def long_scenes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scenes, "SCENE_SECONDS_MAX", 3 * HOUR)


@asynccontextmanager
async def written(cluster: Cluster, pause: float, node: int = 1) -> AsyncIterator[SceneClient]:
    """Another client of a node at which one adds to all rows of `t`, again and again."""
    writer, ended = await cluster.session(node), asyncio.Event()
    await writer.run(f"CREATE TABLE t AS SELECT id, 0 AS n FROM generate_series(1, {ROWS}) id")

    async def write() -> None:
        while not ended.is_set():
            await writer.run("UPDATE t SET n = n + 1")
            await asyncio.sleep(pause)

    writing = asyncio.create_task(write())
    try:
        yield await cluster.session(node)
    finally:
        ended.set()
        await writing


async def pin_the_present(cluster: Cluster, reader: SceneClient) -> None:
    await reader.run(f"SET shardforge.as_of_system_time = '{as_time(cluster.world.time.now_us()).isoformat(' ')}'")


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@pytest.mark.parametrize("lost", [1, 2], ids=["controller", "other"])
@pytest.mark.parametrize("statement", ["LOCK TABLE u", "SELECT pg_advisory_lock(1)", "ALTER TABLE u ADD b int"])
@given_by(play)
async def test_the_locks_of_a_lost_node_are_free_within_six_seconds(cluster, *, how, lost, statement) -> None:
    async with written(cluster, 0.05, node=3) as waiter:
        await waiter.run("CREATE TABLE u (a int)")
        await (await cluster.session(lost)).run("BEGIN", "LOCK TABLE u", "SELECT pg_advisory_lock(1)")
        began = now()
        if how == "crash":
            await cluster.crash(lost)
        else:
            getattr(cluster, how)(lost)
        await waiter.run("BEGIN", statement, "COMMIT")
        assert 1 < now() - began < 6


@given_by(play, nodes=5)
async def test_a_shard_without_a_majority_refuses_after_ten_seconds(cluster: Cluster) -> None:
    await until(lambda: len(cluster[1].host.meta.group.members.voters) == 5)
    client = await cluster.session(4)
    await client.run("CREATE TABLE t AS SELECT 1 AS n")
    await asyncio.gather(cluster.crash(1), cluster.crash(2))
    began, clients = now(), [await cluster.session(node) for node in (3, 4, 5)]
    assert await asyncio.gather(*[one.start("UPDATE t SET n = 2") for one in clients]) == ["57P03"] * 3
    assert 10 <= now() - began < 12


@pytest.mark.slow
@given_by(play, nodes=1)
async def test_old_versions_are_kept_for_ten_minutes(cluster: Cluster) -> None:
    async with written(cluster, 0.5) as reader:
        await asyncio.sleep(5)
        await pin_the_present(cluster, reader)
        then = await reader.value("SELECT sum(n) FROM t")
        await asyncio.sleep(10 * MINUTE - 1)
        assert await reader.value("SELECT sum(n) FROM t") == then
        await asyncio.sleep(MINUTE)
        assert await reader.outcome("SELECT sum(n) FROM t") == "72000"


@given_by(play, nodes=1)
async def test_a_nearly_full_disk_keeps_them_for_five_seconds(cluster: Cluster) -> None:
    cluster[1].host.lacks_space = lambda: True
    async with written(cluster, 0.1) as reader:
        await asyncio.sleep(10)
        await pin_the_present(cluster, reader)
        then = await reader.value("SELECT sum(n) FROM t")
        await asyncio.sleep(4.9)
        assert await reader.value("SELECT sum(n) FROM t") == then
        await asyncio.sleep(15)
        assert await reader.outcome("SELECT sum(n) FROM t") == "72000"


@pytest.mark.slow
@pytest.mark.parametrize(("minutes", "spans"), [(89, 1), (100, 2)])
@given_by(play, nodes=1)
async def test_an_outage_leaves_a_gap_after_an_hour_and_three_intervals(cluster, *, minutes, spans) -> None:
    place = FlakyDestination(cluster.world.places, cluster.world.random)

    async def backed_up() -> float:
        last = cluster[1].lifecycle.backup_status().get("last_backup")
        while cluster[1].lifecycle.backup_status().get("last_backup") == last:  # noqa: ASYNC110 - `until` asks too often
            await asyncio.sleep(1)
        return now()

    async with written(cluster, 5) as client:
        await client.run(f"ALTER SYSTEM SET backup.destination = '{DESTINATION}'")
        first = await backed_up()
        assert await backed_up() - first < 10 * MINUTE + 2
        place.away_until = inf
        await asyncio.sleep(minutes * MINUTE)
        place.away_until = 0
        await backed_up()
    assert len(spans_of(await place.reliable_archive().backups())) == spans


@given_by(play)
async def test_moments_are_exact_while_clocks_agree_within_half_a_second(cluster: Cluster) -> None:
    cluster[2].clock.wall_offset_us += 450_000
    cluster[3].clock.wall_offset_us += 2 * HOUR * 1_000_000
    async with written(cluster, 0.05):
        writer = await cluster.session(2)
        await writer.run("CREATE TABLE u (a int)")
        for count, node in enumerate((1, 2, 3) * 3):
            await asyncio.sleep(1)
            await writer.run("INSERT INTO u VALUES (1)")
            await asyncio.sleep(0.1)
            await pin_the_present(cluster, reader := await cluster.session(node))
            await asyncio.sleep(0.1)
            await writer.run("INSERT INTO u VALUES (1)")
            assert await reader.value("SELECT count(*) FROM u") == 2 * count + 1
