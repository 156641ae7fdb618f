"""The shards of an application without shard keys spread by its writes, and leave the controller's process free."""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from typing import Any

import pytest

from shardforge.cluster import forecast, usage, work
from shardforge.cluster.reserving import reservations_of
from shardforge.node.controller import splits
from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.replica.turns import Turns
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until
from tests.sim.test_placement import DEFAULTS, events, keep_busy, sharding

ACCOUNTS = 200
TABLES = (
    "CREATE TABLE account (id int PRIMARY KEY, n int) WITH (sharding = 'range')",
    f"INSERT INTO account SELECT generate_series(1, {ACCOUNTS}), 0",
    "CREATE TABLE entry (id int PRIMARY KEY, a int, b int) WITH (sharding = 'range')",
    *(f"CREATE INDEX ON entry ({columns})" for columns in ("a", "b", "a, b")),
)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(splits, "FIRST_BUSY_TICKS", 2)
    monkeypatch.setattr(work, "BUSY_LOAD_MIN", usage.LOAD_MIN)


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch, impatient: None) -> None:
    """Virtual time has no full cores, so no leader's turns would reach their longest gap."""
    monkeypatch.setattr(Turns, "gathers_most", True)


async def write_for(seconds: float, client: SceneClient, *, together: bool) -> int:
    """Change 6 accounts and append 3 entries, in one transaction or in two, ten times a second; how often."""
    end, random = now() + seconds, Random(1)
    for done in count():
        if now() > end:
            break
        ids = ", ".join(map(str, random.sample(range(1, ACCOUNTS + 1), 6)))
        changes = (
            f"UPDATE account SET n = n + 1 WHERE id IN ({ids})",
            f"INSERT INTO entry SELECT g, g % 7, g % 5 FROM generate_series({3 * done}, {3 * done + 2}) g",
        )
        await client.run(*(("BEGIN", *changes, "COMMIT") if together else changes))
        await asyncio.sleep(0.1)
    return done


def holders(cluster: Cluster) -> set[int]:
    """The nodes that vote in a data shard."""
    replicas = [replica for node in cluster.nodes if node.running for replica in node.host.replicas]
    return {node for one in replicas if one.id and one.led_term for node in one.group.members.voters}


async def write_beside_a_busy_controller(cluster: Cluster, seconds: float, *, together: bool) -> SceneClient:
    client = await cluster.session(4)
    await client.run(*TABLES)
    keep_busy(cluster, 1, 0.95)
    assert cluster.leader_of(1) == 1, "the only shard is the controller's"
    done = await write_for(seconds, client, together=together)
    assert await client.rows("SELECT sum(n), (SELECT count(*) FROM entry) FROM account") == [(6 * done, 3 * done)]
    return client


async def separate_writes(cluster: Cluster) -> None:
    client = await write_beside_a_busy_controller(cluster, 21, together=False)
    assert len(events(cluster, "is split for its load")) == 1, "not split"
    entries = b"r" + (await client.value("SELECT 'entry'::regclass::oid::bigint")).to_bytes(4)
    assert entries.startswith(cluster[1].controller.map.find(2).span.start), "a table is cut"
    assert len(holders(cluster) - {1}) == 2, "the controller keeps data"


async def joint_writes(cluster: Cluster) -> None:
    await write_beside_a_busy_controller(cluster, 15, together=True)
    assert not events(cluster, "is split"), "every commit crosses"


async def separate_writes_with_headroom(cluster: Cluster) -> None:
    await write_beside_a_busy_controller(cluster, 15, together=False)
    assert not events(cluster, "is split"), "the leader was not full"


def play(scene: Any) -> None:
    configure = sharding(max_shard_load=2500, initial_shard_count=1)
    run_scene(scene, nodes=6, processes=6, shards=1, settings=DEFAULTS, configure=configure)


@pytest.mark.interpreted
@pytest.mark.usefixtures("full")
def test_writes_split_the_only_shard_between_tables_and_both_halves_leave_the_controller() -> None:
    play(separate_writes)


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.usefixtures("full")
def test_a_shard_stays_whole_if_its_commits_would_cross() -> None:
    play(joint_writes)


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.usefixtures("impatient")
def test_a_shard_stays_whole_while_its_leader_can_gather_more_commits() -> None:
    play(separate_writes_with_headroom)


@pytest.mark.mutant
@pytest.mark.usefixtures("full")
@pytest.mark.parametrize(
    ("function", "old", "new", "scene", "noticed"),
    [
        (RequestRate.count_commit, "add_commit(keys, locked)", "add_requests(keys)", joint_writes, "crosses"),
        (forecast.Forecast.pays, "self.gain >= GAIN_MIN", "bool(self.at)", joint_writes, "crosses"),
        (reservations_of, ">= LARGE_MACHINE", "> LARGE_MACHINE", separate_writes, "keeps data"),
    ],
)
def test_a_build_that_spreads_badly_is_noticed(function: Any, old: str, new: str, scene: Any, noticed: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match=noticed):
        play(scene)


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.usefixtures("impatient")
@given_by(run_scene, nodes=6, processes=6, shards=1, settings=DEFAULTS, configure=sharding(max_shard_load=2500))
async def test_reads_of_copies_split_nothing(cluster: Cluster) -> None:
    client, random = await cluster.session(4), Random(1)
    await client.run(*TABLES[:2])
    keep_busy(cluster, 1, 0.9)
    end = now() + 10
    while now() < end:
        await client.run(f"SELECT n FROM account WHERE id = {random.randint(1, ACCOUNTS)}")
        await asyncio.sleep(0.008)
    assert not events(cluster, "is split")


@pytest.mark.slow
@given_by(run_scene, nodes=18, processes=6, shards=3, led=1, settings=DEFAULTS)
async def test_no_shard_of_three_large_machines_moves_when_the_controller_changes(cluster: Cluster) -> None:
    client = await cluster.session(7)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t SELECT generate_series(1, 100)")
    await until(lambda: min(holders(cluster), default=0) > 3, 30)
    await asyncio.sleep(4)
    before = [(row[0], row[4], row[5]) for row in await client.rows("SHOW SHARDS") if row[0]]
    await cluster.lead(0, 2)
    await asyncio.sleep(5)
    await cluster.restart(2)
    await asyncio.sleep(5)
    assert [(row[0], row[4], row[5]) for row in await client.rows("SHOW SHARDS") if row[0]] == before
    assert await client.value("SELECT count(*) FROM t") == 100
