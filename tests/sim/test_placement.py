"""Scenes of the controller: it spreads work, splits for load, and settles what its predecessor left half done."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from shardforge.cli import cluster_tables
from shardforge.cluster import size_limit, usage, work
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.config import Config
from shardforge.errors import ConsensusError
from shardforge.node.admin import SCATTER
from shardforge.node.controller import splits
from shardforge.node.membership.join import JoinRequest
from shardforge.node.reports import STATUS
from shardforge.node.shard_leaders import COPY, CUT, HAND_OVER, ORDER, SEAL
from shardforge.rpc.calls import Method
from shardforge.sim.cluster import SimNode
from shardforge.sim.network import Parcel
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until

DEFAULTS = Settings(Balance(0.2))
ROWS = 200


def sharding(**settings: int) -> Callable[[Config], Config]:
    return lambda config: replace(config, sharding=replace(config.sharding, **settings))


async def filled(cluster: Cluster, node: int) -> SceneClient:
    client = await cluster.session(node)
    await client.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int)", f"INSERT INTO t SELECT generate_series(1, {ROWS}), 0"
    )
    return client


async def read_for(seconds: float, client: SceneClient, keys: list[int]) -> None:
    """Read about 100 rows a second."""
    end, random = now() + seconds, Random(1)
    while now() < end:
        await client.run(f"SELECT n FROM t WHERE id = {random.choice(keys)}")
        await asyncio.sleep(0.008)


def keep_busy(cluster: Cluster, node: int, share: float) -> None:
    clock = cluster[node].clock
    before, since = clock.busy_ns()[0], now()
    clock.busy_ns = lambda: (before + int((now() - since) * share * 1e9), 0)


def events(cluster: Cluster, words: str) -> list[str]:
    return [one.text for one in cluster[cluster.controller].controller.events if words in one.text]


@given_by(run_scene, nodes=6, shards=6, led=1, settings=DEFAULTS)
async def test_idle_shards_are_spread_within_seconds_and_every_node_shows_them(cluster: Cluster) -> None:
    await asyncio.sleep(4)
    shown = [await (await cluster.session(node)).rows("SHOW SHARDS") for node in (1, 6)]
    assert [row[:6] for row in shown[0]] == [row[:6] for row in shown[1]]
    assert Counter(row[4] for row in shown[0][:-1]) == dict.fromkeys(range(1, 7), 1)
    assert max(Counter(node for row in shown[0][:-1] for node in row[5].split(",")).values()) <= 4
    moves = events(cluster, "moves from")
    await asyncio.sleep(8)
    assert events(cluster, "moves from") == moves, "background work moves nothing"


@given_by(run_scene, shards=1, settings=DEFAULTS)
async def test_the_only_shard_follows_the_controller(cluster: Cluster) -> None:
    await cluster.lead(0, 2)
    await until(lambda: cluster.leader_of(1) == 2, 1)
    lost = cluster.hold(HAND_OVER)
    await cluster.lead(0, 3)
    await lost.caught()
    lost.drop()
    await until(lambda: cluster.leader_of(1) == 3, 4)


@pytest.mark.interpreted
def test_a_busy_leader_gives_half_away_until_the_load_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(splits, "FIRST_BUSY_TICKS", 2)
    monkeypatch.setattr(work, "BUSY_LOAD_MIN", usage.LOAD_MIN)

    async def scene(cluster: Cluster) -> None:
        client = await filled(cluster, 2)
        keep_busy(cluster, 1, 0.98)
        await read_for(14, client, list(range(ROWS)))
        assert len(events(cluster, "shard 1 is split for its load")) == 1
        for node in cluster.nodes:
            keep_busy(cluster, node.id, 0.45)
        await read_for(10, client, list(range(ROWS)))
        assert not events(cluster, "merged")
        assert cluster.leader_of(1) != cluster.leader_of(2)
        await until(lambda: events(cluster, "merged") and cluster.leader_of(1) == 1, 90)
        assert await client.value("SELECT count(*) FROM t") == ROWS

    run_scene(
        scene,
        nodes=4,
        shards=1,
        settings=DEFAULTS,
        configure=sharding(max_shard_load=2500, merge_after_sec=1, initial_shard_count=1),
    )


@pytest.mark.interpreted
def test_a_machine_that_joins_gets_its_share_of_one_large_shard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(size_limit, "FLOOR_BYTES", 1000)

    def share_of(cluster: Cluster, node: int) -> float:
        shards = [sight.state for sight in cluster[cluster.controller].controller.shards() if sight.state.id]
        return sum(one.size_bytes for one in shards if node in one.members.voters) / sum(s.size_bytes for s in shards)

    async def scene(cluster: Cluster) -> None:
        client = await cluster.session(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY, v text)")
        await client.run(f"INSERT INTO t SELECT generate_series(1, {ROWS}), repeat('v', 500)")
        await asyncio.sleep(5)
        assert not events(cluster, "split")
        cluster.nodes.append(new := SimNode(cluster.world, 4, 3, seeds=[cluster[2].address], **how))
        new.start()
        await until(lambda: share_of(cluster, 4) > 0.5, 60)
        await asyncio.sleep(15)
        assert 3 <= len(events(cluster, "split")) <= 7
        assert not events(cluster, "merged")
        assert await client.value("SELECT count(*) FROM t") == ROWS

    how = {
        "settings": Settings(Balance(0.2, slack_bytes=1000, small_bytes=1000), rest_seconds=2),
        "configure": sharding(merge_after_sec=1, initial_shard_count=1),
    }
    run_scene(scene, shards=1, **how)


@given_by(run_scene, configure=sharding(max_shard_load=40))
async def test_a_shard_beyond_max_shard_load_is_split_where_its_requests_halve(cluster: Cluster) -> None:
    keys = cluster.ids_in(2)
    await read_for(13, await filled(cluster, 2), keys)
    [event] = events(cluster, "is split")
    assert event.startswith("shard 2 is split for its load, ")
    assert 0.35 < len(cluster.ids_in(2)) / len(keys) < 0.65


@pytest.mark.interpreted
def test_a_leader_goes_to_its_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "USER_SECONDS", 2)

    async def scene(cluster: Cluster) -> None:
        await asyncio.sleep(5)
        shard = next(shard for shard in (1, 2, 3) if cluster.leader_of(shard) == 2)
        keep_busy(cluster, 2, 0.3)
        await read_for(9, await filled(cluster, 3), cluster.ids_in(shard))
        assert cluster.leader_of(shard) == 3

    run_scene(scene, shards=3, settings=DEFAULTS)


@given_by(run_scene, configure=sharding(max_shard_size=100_000))
async def test_large_shards_are_split_once_each_wherever_they_are_led(cluster: Cluster) -> None:
    await cluster.lead(2, 2)
    client = await cluster.session(3)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, note text)")
    await client.run("INSERT INTO t SELECT generate_series(1, 600), repeat('x', 450)")
    await asyncio.sleep(8)
    assert [event[:7] for event in events(cluster, "is split")] == ["shard 1", "shard 2"]


@given_by(run_scene, nodes=5, shards=1)
async def test_a_shard_without_a_leader_is_still_shown(cluster: Cluster) -> None:
    await until(lambda: len(cluster[1].host.meta.group.members.voters) == 5)
    await asyncio.sleep(1)
    await cluster.crash(2)
    await cluster.crash(3)
    await until(lambda: not cluster.leader_of(1))
    assert [(row[0], row[4]) for row in await (await cluster.session(5)).rows("SHOW SHARDS")] == [(1, None), (0, 1)]


@pytest.mark.parametrize("crash", [False, True])
@pytest.mark.parametrize("answers", [False, True])
@pytest.mark.parametrize("step", ["cut", "seal", "page", "merge"])
def test_a_step_that_is_lost_or_late_is_settled(step: str, answers: bool, crash: bool) -> None:
    method: Method[Any, Any] = {"cut": CUT, "seal": SEAL, "page": COPY, "merge": ORDER}[step]
    skipped = iter(range({"page": 1, "merge": 6}.get(step, 0)))

    async def scene(cluster: Cluster) -> None:
        await cluster.lead(1, 2)
        await cluster.lead(2, 3)
        client, shards = await filled(cluster, 2), cluster[1].controller.map
        await asyncio.sleep(1)
        await client.run("BEGIN", "UPDATE t SET n = 1")
        held = cluster.hold(method, answers=answers, when=lambda _: next(skipped, None) is None)
        work = cluster[1].begin(shards.split(1, b"h\x00\x10") if step == "cut" else shards.merge(1))
        await held.caught()
        if crash:
            await cluster.crash(1)
        else:
            held.time_out()
        await asyncio.gather(work, return_exceptions=True)
        await asyncio.sleep(3)
        held.release()
        await client.run("COMMIT", "UPDATE t SET n = n + 1")
        assert await client.value("SELECT sum(n) FROM t") == 2 * ROWS
        expected = {"cut": [1, 3, 2, 0], "merge": [1, 0]}.get(step if answers else "", [1, 2, 0])
        assert [row[0] for row in await client.rows("SHOW SHARDS")] == expected
        rows = cluster[cluster.controller].controller.map.rows.values()
        assert {row.id: row.is_decided for row in rows if not row.ended} == dict.fromkeys(expected, True)

    run_scene(scene)


@given_by(run_scene)
async def test_repeated_steps_of_a_merge_lose_nothing(cluster: Cluster) -> None:
    seen: list[Parcel] = []

    def repeat_earlier(parcel: Parcel) -> bool:
        for earlier in seen:
            asyncio.get_running_loop().call_soon(earlier.deliver)
        seen[:] = [*seen, parcel][:3]  # these clear the place of the copy
        return False

    await cluster.lead(1, 2)
    client = await filled(cluster, 3)
    cluster.hold(ORDER, when=repeat_earlier)
    assert await cluster[1].begin(cluster[1].controller.merging.merge(1)) == 2
    assert await client.value("SELECT count(*) FROM t") == ROWS


@given_by(run_scene)
async def test_a_former_controller_admits_nobody(cluster: Cluster) -> None:
    former = cluster[1].controller
    await cluster.lead(0, 2)
    with pytest.raises(ConsensusError, match="not the controller"):
        await cluster[1].begin(former.admit(JoinRequest("token", "somewhere:1", former.members[0].version)))


def test_the_status_says_why_a_new_node_is_empty_until_its_command_has_helped() -> None:
    async def status(cluster: Cluster) -> dict[str, Any]:
        return json.loads(await cluster[2].ask(STATUS, b""))

    async def scene(cluster: Cluster) -> None:
        await filled(cluster, 1)
        await asyncio.sleep(1)
        found = await status(cluster)
        assert found["health"] == "healthy"
        [note] = found["placement_notes"]
        assert (note["nodes"], note["reason"]) == ([4], "too_few_shards")
        assert note["message"] in [str(cell) for cell in cluster_tables.summary(found).columns[1].cells]
        await cluster.split(1)
        assert [note["reason"] for note in (await status(cluster))["placement_notes"]] == ["resting"]
        await cluster[1].ask(SCATTER, ("", "", ""))
        await until(lambda: not cluster[1].controller.history.moving())
        assert (await status(cluster))["placement_notes"] == []

    run_scene(scene, nodes=4, shards=1, settings=DEFAULTS)
