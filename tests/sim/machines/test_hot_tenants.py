"""Scenes of `tenant top` and `tenant isolate`: every kind of read counts, and isolation survives failovers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import pytest

from shardforge.errors import ConsensusError
from shardforge.node.controller.splits import ShardSplitter
from shardforge.node.reports import STATUS
from shardforge.node.shard_leaders import CUT
from shardforge.node.tenants.boundaries import ISOLATE, Isolation
from shardforge.node.tenants.samples import SAMPLE
from shardforge.node.tenants.top import TOP
from shardforge.shard.client.client import ShardClient
from shardforge.sql.session.cluster.tenants import tenant_of
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until
from tests.sim.test_placement import DEFAULTS, events, sharding

LARGE = 9
POINT = "SELECT n FROM t WHERE tenant = {} AND id = 1"
RANGE = "SELECT sum(n) FROM t WHERE tenant = {}"
SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ; {}; COMMIT"
STALE = "SET shardforge.consistency_level = 'bounded'; {}"
WORK = {
    1: (1, POINT),
    2: (1, RANGE),
    3: (2, RANGE),
    4: (2, SNAPSHOT.format(POINT)),
    5: (3, "UPDATE t SET n = n + 1 WHERE tenant = {} AND id = 1"),
    6: (3, STALE.format(POINT)),
    7: (3, STALE.format(RANGE)),
}
"""For each tenant, its client's node and statements. Node 1 is the leader."""


async def create_tenants(cluster: Cluster) -> SceneClient:
    client = await cluster.session(3)
    await client.run(
        "CREATE TABLE t (tenant int, id int, n int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')",
        "INSERT INTO t SELECT tenant, id, 0 FROM generate_series(1, 8) tenant, generate_series(1, 3) id",
        f"INSERT INTO t SELECT {LARGE}, generate_series(1, 100), 0",
    )
    return client


@asynccontextmanager
async def working(cluster: Cluster, work: dict[int, tuple[int, str]], pause: float) -> AsyncIterator[None]:
    async def repeat(client: SceneClient, statements: list[str]) -> None:
        while not is_over:
            await client.run(*statements)
            await asyncio.sleep(pause)

    is_over = False
    clients = [(await cluster.session(node), sql.format(tenant).split("; ")) for tenant, (node, sql) in work.items()]
    tasks = [asyncio.create_task(repeat(*one)) for one in clients]
    try:
        yield
    finally:
        is_over = True
        await asyncio.gather(*tasks)


async def every_kind_of_request_counts(cluster: Cluster) -> None:
    await create_tenants(cluster)
    await asyncio.sleep(2)
    async with working(cluster, WORK, 0.1):
        await asyncio.sleep(1)
        found = await cluster[2].ask(TOP, 10)
    assert {one.value for one in found.busiest if one.amount >= 5} == set(map(str, WORK)), "a tenant is missing"
    assert (found.largest[0].value, found.largest[0].shards) == (str(LARGE), [(1, 1)])
    assert (found.silent_nodes, found.unweighed_shards) == ([], [])
    assert (await cluster[2].ask(TOP, 10)).busiest == [], "no sample is kept"


def test_every_kind_of_request_counts() -> None:
    run_scene(every_kind_of_request_counts, shards=1)


@pytest.mark.mutant
def test_a_sample_of_leaders_alone_is_noticed() -> None:
    with (
        mutated(ShardClient.note_read, "self.on_reads is not None", "False"),
        pytest.raises(AssertionError, match="a tenant is missing"),
    ):
        run_scene(every_kind_of_request_counts, shards=1)


@given_by(run_scene, shards=1)
async def test_a_node_that_does_not_answer_is_reported(cluster: Cluster) -> None:
    await create_tenants(cluster)
    await cluster.lead(1, 3)
    cluster.hold(SAMPLE, to=3)
    found = await cluster[2].ask(TOP, 10)
    assert (found.silent_nodes, found.unweighed_shards, found.largest) == ([3], [1], [])
    await cluster.crash(3)
    await until(lambda: cluster.leader_of(1))
    await asyncio.sleep(2)
    found = await cluster[2].ask(TOP, 1)
    assert (found.silent_nodes, found.unweighed_shards, found.largest[0].value) == ([3], [], str(LARGE))


@given_by(run_scene, nodes=4, shards=4)
async def test_the_shards_of_one_node_are_not_taken_for_all(cluster: Cluster) -> None:
    """Without the controller's answer, a node's status lists only the shards that it has replicas of."""
    await create_tenants(cluster)
    assert len(cluster[4].host.replicas) < len(cluster[cluster.controller].controller.map.shards)
    cluster.hold(STATUS, sender=4)
    with pytest.raises(ConsensusError, match="not every shard is known"):
        await cluster[4].ask(TOP, 10)
    assert len((await cluster[4].ask(TOP, 10)).largest) == LARGE


async def isolate(cluster: Cluster, node: int, tenant: int) -> Isolation:
    return await cluster[node].ask(ISOLATE, ("shardforge", "public", "t", [str(tenant)]))


async def assert_alone(cluster: Cluster, tenant: int, shard: int) -> None:
    session = cluster.direct(3)
    start, end = tenant_of(session.catalog.table("public", "t", ()), [str(tenant)], session.settings).span
    await session.close()
    spans = {one.id: one.span.bounds for one in cluster[cluster.controller].controller.map.shards}
    assert spans.get(shard) == (start, end), "the tenant is not alone"


async def isolation_survives(earlier_cuts: int, victim: int, cluster: Cluster, *, answers: bool) -> None:
    """Node 1 is the controller, node 2 leads the shard, and node 3 has the command and the writer."""

    async def write() -> None:
        for key in count(1000):
            if isolating.done():
                return
            if await client.outcome(f"INSERT INTO t VALUES (4, {key}, 1), (5, {key}, 1)") == "ok":
                written.add(key)
            await asyncio.sleep(0.1)

    client, written, cuts = await create_tenants(cluster), set(), count()
    await cluster.lead(1, 2)
    held = cluster.hold(CUT, answers=answers, when=lambda _: next(cuts) == earlier_cuts)
    isolating = asyncio.create_task(isolate(cluster, 3, 4))
    writing = asyncio.create_task(write())
    await held.caught()
    await cluster.crash(victim)
    held.drop()
    [(shard, _)], _ = await isolating
    await writing
    await cluster.restart(victim)
    await asyncio.sleep(12)  # long enough for automatic merges
    await assert_alone(cluster, 4, shard)
    assert [shard for shard, _ in (await isolate(cluster, victim, 4)).shards] == [shard]
    rows = dict(await client.rows("SELECT id, count(*) FROM t WHERE id >= 1000 GROUP BY id"))
    assert written
    assert written <= rows.keys()
    assert set(rows.values()) == {2}


MERGING = sharding(merge_after_sec=2, initial_shard_count=1)


@pytest.mark.parametrize(
    ("earlier_cuts", "victim", "answers"), [(0, 1, False), (0, 1, True), (1, 1, False), (1, 1, True), (1, 2, True)]
)
def test_isolation_survives_a_failover_and_is_not_merged_back(earlier_cuts: int, victim: int, answers: bool) -> None:
    run_scene(partial(isolation_survives, earlier_cuts, victim, answers=answers), shards=1, configure=MERGING)


@pytest.mark.mutant
def test_a_boundary_that_is_not_sticky_is_noticed() -> None:
    with (
        mutated(ShardSplitter.ensure_boundary, "self.split(shard.id, at)", "self._split(shard.id, at)"),
        pytest.raises(AssertionError, match="the tenant is not alone"),
    ):
        run_scene(partial(isolation_survives, 1, 1, answers=False), shards=1, configure=MERGING)


@given_by(run_scene, shards=1, settings=DEFAULTS)
async def test_an_isolated_tenant_gets_a_node_of_its_own_and_stays_there(cluster: Cluster) -> None:
    await create_tenants(cluster)
    async with working(cluster, {4: (3, POINT)}, 0.008), working(cluster, {5: (2, POINT)}, 0.03):
        [(shard, _)], _ = await isolate(cluster, 3, 4)
        others = [one.id for one in cluster[1].controller.map.shards if one.id not in (0, shard)]
        await until(lambda: cluster.leader_of(shard) not in [0, *map(cluster.leader_of, others)])
        before = cluster.leader_of(shard), events(cluster, "moves from")
        for _ in range(10):
            await asyncio.sleep(1)
            assert (cluster.leader_of(shard), events(cluster, "moves from")) == before
