"""Five nodes whose shards lie apart, with a writer at each: what the clients of the others feel of a lost node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import pairwise

import pytest
from msgspec.structs import replace

from shardforge.shard.client.client import Shard
from shardforge.sim.cluster import founding_shards
from shardforge.sim.network import RAFT
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until

VOTERS = (1, 2, 3), (1, 4, 5), (2, 3, 4), (3, 1, 5)
"""Those of the meta shard and of three others, each with its leader first. The meta shard grows to five."""
SEEDS = range(2)
CONTROLLER, LEADER = 1, 2


class Writer:
    """Adds one to a row in each of some shards, again and again."""

    def __init__(self, client: SceneClient, rows: list[int]) -> None:
        self.commits = [now()]
        self.errors: list[str] = []
        self._client = client
        self._where = f"id IN ({', '.join(map(str, rows))})"
        self._stops = False
        self._task = asyncio.create_task(self._write())

    async def _write(self) -> None:
        while not (self._stops or self._client.driver.is_closing()):
            outcome = await self._client.outcome(f"UPDATE t SET n = n + 1 WHERE {self._where}")
            if outcome == "ok":
                self.commits.append(now())
            else:
                self.errors.append(outcome)
            await asyncio.sleep(0.04)

    async def longest_pause(self) -> float:
        """Stop. The writer has had no error, and exactly the commits that it was told of."""
        self._stops = True
        await self._task
        assert not self.errors
        assert await self._client.value(f"SELECT DISTINCT n FROM t WHERE {self._where}") == len(self.commits) - 1
        return max(later - earlier for earlier, later in pairwise(self.commits))


def pause_beside(
    fault: Callable[[Cluster], Awaitable[None]], *lost: int, seed: int = 0, shards: tuple[int, ...] = (1, 2, 3)
) -> float:
    """The longest pause of the writers at the nodes that are not lost."""
    pauses = []

    async def scene(five: Cluster) -> None:
        await until(lambda: len(five[1].host.meta.group.members.voters) == 5)
        client, rows = await five.session(1), [five.ids_in(shard)[:5] for shard in shards]
        await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)")
        await client.run(f"INSERT INTO t SELECT unnest(ARRAY{rows}), 0")
        writers = {n + 1: Writer(await five.session(n + 1), [ids[n] for ids in rows]) for n in range(5)}
        await asyncio.sleep(0.2 + five.world.random.random() / 10)
        await fault(five)
        await asyncio.sleep(1.5)
        pauses.extend([await writer.longest_pause() for node, writer in writers.items() if node not in lost])

    spread = [replace(shard, voters=VOTERS[shard.id]) for shard in founding_shards(3, 5)]
    run_scene(scene, nodes=5, shards=spread, seed=seed)
    return max(pauses)


@pytest.mark.parametrize("silent", [CONTROLLER, LEADER])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_silent_node_stops_writes_for_two_seconds_at_most(seed: int, silent: int) -> None:
    async def fault(five: Cluster) -> None:
        five.pause(silent)

    assert pause_beside(fault, silent, seed=seed) < 2


@pytest.mark.parametrize("lost", [CONTROLLER, LEADER])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_crash_costs_the_others_a_short_pause_and_no_error(seed: int, lost: int) -> None:
    assert pause_beside(lambda five: five.crash(lost), lost, seed=seed) < 1


def test_the_meta_shard_bears_the_loss_of_two_nodes() -> None:
    async def fault(five: Cluster) -> None:
        await five.crash(CONTROLLER)
        await five.crash(LEADER)

    assert pause_beside(fault, CONTROLLER, LEADER) < 2


def test_an_election_disturbs_no_other_shard() -> None:
    async def fault(five: Cluster) -> None:
        five.hold(RAFT, sender=LEADER, count=None)
        await until(lambda: five.leader_of(2) not in (0, LEADER))

    assert pause_beside(fault, shards=(1, 3)) < 0.1


@pytest.mark.mutant
def test_a_build_that_waits_for_a_replaced_leader_is_noticed() -> None:
    with mutated(Shard.retire, "remote.moved()", "remote.framed or remote.moved()"), pytest.raises(AssertionError):
        test_a_silent_node_stops_writes_for_two_seconds_at_most(0, LEADER)
