"""A commit across shards survives whatever happens to a shard while its intents there are one pair."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from unittest.mock import patch

import pytest

from shardforge.node.admin import MOVE
from shardforge.shard.calls.commits import Finish
from shardforge.shard.disk import split
from shardforge.shard.leader import recovery
from shardforge.shard.state.application import Application
from shardforge.shard.state.parcels import parcels_in
from shardforge.sim.run import leftovers
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until

ROWS = 12
Event = Callable[[Cluster], Awaitable[None]]


def parcels(cluster: Cluster, shard: int) -> int:
    return len(parcels_in(cluster[cluster.leader_of(shard)].host.find(shard).machine.engine))


async def commit_unfinished(cluster: Cluster, shard: int) -> None:
    """The other shard has the anchor, because the client's node leads it. This one never hears the outcome."""
    await cluster.lead(3 - shard, 1)
    await cluster.lead(shard, 2)
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)")
    await client.run(f"INSERT INTO t SELECT g, 0 FROM generate_series(0, {ROWS}) g")
    await until(lambda: not parcels(cluster, shard))
    cluster.finishes = cluster.hold(Finish, count=None)
    await client.run("BEGIN", "UPDATE t SET n = 1", "DELETE FROM t WHERE id = 0", "COMMIT")


def play(event: Event, shard: int) -> None:
    async def scene(cluster: Cluster) -> None:
        await commit_unfinished(cluster, shard)
        assert parcels(cluster, shard) == 1
        await event(cluster)
        cluster.finishes.release()
        reader = await cluster.session(3)
        assert await reader.rows("SELECT count(*), sum(n) FROM t") == [(ROWS, ROWS)], "a part of the commit is lost"
        await reader.run("UPDATE t SET n = 2")
        await until(lambda: not leftovers(cluster.nodes), 60)
        assert await reader.rows("SELECT count(*), sum(n) FROM t") == [(ROWS, 2 * ROWS)]

    run_scene(scene, nodes=4 if event is a_new_member_leads else 3)


async def the_leader_crashes(cluster: Cluster) -> None:
    await cluster.restart(2)


async def the_shard_is_split(cluster: Cluster) -> None:
    await cluster.split(2)


async def the_shards_merge(cluster: Cluster) -> None:
    await cluster[1].begin(cluster[1].controller.merging.merge(1))


async def a_new_member_leads(cluster: Cluster) -> None:
    voters = cluster[2].host.find(2).group.members.voters
    [source, *_], [target] = {*voters} - {2}, {1, 2, 3, 4} - {*voters}
    await asyncio.sleep(1)
    await cluster[1].ask(MOVE, (2, source, target), 30.0)
    await cluster.lead(2, target)


def without_parcels(module: object) -> object:
    return patch.object(module, "parcels_in", lambda _: [])


SCENES = {
    "a new leader": (the_leader_crashes, 2, partial(without_parcels, recovery)),
    "a snapshot": (a_new_member_leads, 2, partial(without_parcels, recovery)),
    "the child of a split": (the_shard_is_split, 2, partial(mutated, split.begin, "intent[0] in span", "False")),
    "the parent of a split": (the_shard_is_split, 2, partial(mutated, Application._put_intents, "key < end", "False")),
    "the right shard of a merge": (
        the_shards_merge,
        2,
        partial(mutated, Application._seal, "self._unpack_parcels()", "pass"),
    ),
    "the left shard of a merge": (
        the_shards_merge,
        1,
        partial(mutated, Application._put_intents, "key < end", "False"),
    ),
}


@pytest.mark.parametrize("name", [name for name in SCENES if "parent" not in name])
def test_the_whole_commit_is_there(name: str) -> None:
    play(*SCENES[name][:2])


@pytest.mark.mutant
@pytest.mark.parametrize("name", SCENES)
def test_a_build_that_overlooks_the_parcel_is_noticed(name: str) -> None:
    event, shard, broken = SCENES[name]
    with broken(), pytest.raises(AssertionError, match="a part of the commit is lost"):
        play(event, shard)
