"""Turns keep a gap while the core is full, but not at the cost of writers whom that brings no company."""

from __future__ import annotations

import asyncio
from random import Random
from statistics import mean

import pytest

from shardforge.shard.replica import pacing
from shardforge.shard.replica.replica import Replica
from shardforge.shard.replica.turns import Turns
from shardforge.shard.state.command import Collect, Commit
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene

UNPACED_SECONDS = 0.003
"""A commit may wait for the sync before its own, and for a slice of other work."""


async def prepared(cluster: Cluster) -> list[int]:
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t SELECT generate_series(0, 199), 0")
    cluster[1].clock.fill_core(60)
    return cluster.ids_in(1)


async def waits_of(cluster: Cluster, keys: list[int], seconds: float, think_ms: int) -> list[float]:
    """The waits in the second half of a time in which one client updates each row."""
    end, waits = now() + seconds, []

    async def write(key: int) -> None:
        session, chance = cluster.direct(1), Random(key)
        while (began := now()) < end:
            await session.execute(f"UPDATE t SET n = n + 1 WHERE id = {key}")
            if began > end - seconds / 2:
                waits.append(now() - began)
            await asyncio.sleep(chance.randint(0, think_ms) / 1000)
        await session.close()

    await asyncio.gather(*(cluster[1].begin(write(key)) for key in keys))
    return waits


async def a_crowd_is_paced_while_the_core_is_full(cluster: Cluster) -> None:
    keys = (await prepared(cluster))[:20]
    assert 0.008 < max(await waits_of(cluster, keys, 0.4, think_ms=20)) < 0.012 + UNPACED_SECONDS
    cluster[1].clock.fill_core(0)
    assert max(await waits_of(cluster, keys, 0.4, think_ms=20)) < UNPACED_SECONDS


async def one_shard_of_a_lone_process_is_not_paced(cluster: Cluster) -> None:
    keys = (await prepared(cluster))[:20]
    cluster[1].host.turns.is_alone = cluster[1].services.client.is_alone
    assert max(await waits_of(cluster, keys, 0.25, think_ms=10)) < UNPACED_SECONDS


async def a_lone_writer_on_a_full_core_never_waits(cluster: Cluster) -> None:
    cluster[1].clock.fill_core(60)
    for _ in range(200):
        await cluster[1].host.find(1).ordered(Collect(()))
        assert cluster[1].host.turns.gap_ns == 0


async def propose_for(seconds: float, replica: Replica, size: int, pause: float) -> list[float]:
    """The waits of commands that come at random, whether or not the last one is applied."""
    end, waits, chance = now() + seconds, [], Random(size)
    while now() < end:
        refused = Commit(0, 0, 0, [(b"", bytes(size))])
        replica.propose(refused, lambda _, began=now(): waits.append(now() - began))  # noqa: B008
        await asyncio.sleep(chance.expovariate(1 / pause))
    return waits


async def a_shard_with_few_commits_skips_turns_for_12_ms_at_most(cluster: Cluster) -> None:
    host = cluster[1].host
    busy, quiet = host.find(1), host.find(2)
    host.turns.gap_ns, host.turns._tick_ns = 2_000_000, 1 << 60  # the gap stays as it is
    before = busy.machine.applied, quiet.machine.applied
    _, waits = await asyncio.gather(propose_for(0.1, busy, 500, 0.0005), propose_for(0.1, quiet, 0, 0.001))
    assert 0 < quiet.machine.applied - before[1] < (busy.machine.applied - before[0]) / 2
    assert max(waits) < 0.012


async def writers_that_come_in_step_are_seldom_paced(cluster: Cluster) -> None:
    replica, waits = cluster[1].host.find(1), []
    cluster[1].clock.fill_core(60)
    for _ in range(150):
        await asyncio.sleep(0.003)
        began = now()
        await asyncio.gather(*(replica.ordered(Collect(())) for _ in range(8)))
        waits.append(now() - began)
    assert mean(waits) < 0.001


async def writers_that_all_come_early_keep_the_gap_short(cluster: Cluster) -> None:
    replica = cluster[1].host.find(1)
    cluster[1].clock.fill_core(60)
    for turn in range(60):
        together = [replica.ordered(Collect(())) for _ in range(2 + turn % 2)]
        await asyncio.sleep(0.0001)
        await asyncio.gather(*together, replica.ordered(Collect(())))
        assert cluster[1].host.turns.gap_ns <= 3_000_000


def run_as_if_among_others(scene) -> None:
    """One node paces as it would in a cluster, and no message adds to its waits."""

    async def staged(cluster: Cluster) -> None:
        cluster[1].host.turns.is_alone = lambda: False
        await scene(cluster)

    run_scene(staged, nodes=1)


FEW = a_shard_with_few_commits_skips_turns_for_12_ms_at_most
CROWD = a_crowd_is_paced_while_the_core_is_full
MUTANTS = {
    "no pacing": (CROWD, pacing.next_gap_ns, "busy_share > FULL_SHARE", "False"),
    "a gap without a limit": (CROWD, pacing.next_gap_ns, "GAP_NS_MAX", "1 << 60"),
    "a gap that stays on a free core": (CROWD, pacing.next_gap_ns, "busy_share < FREE_SHARE", "False"),
    "a lone command counts as company": (a_lone_writer_on_a_full_core_never_waits, Turns.want, "elif", "if"),
    "a cheap turn is paced": (one_shard_of_a_lone_process_is_not_paced, Turns._tick, "is_costly and ", ""),
    "early company counts": (writers_that_all_come_early_keep_the_gap_short, pacing.is_late, ">= gap_ns", ">= 0"),
    "vain waits go on": (writers_that_come_in_step_are_seldom_paced, Turns._end_gap, "VAIN_WAITS_MAX", "1 << 60"),
    "no shard skips a turn": (FEW, pacing.skips_turn, "size * FEW < largest", "False"),
    "a shard skips turns without a limit": (FEW, pacing.skips_turn, "GAP_NS_MAX", "1 << 60"),
}


@pytest.mark.parametrize("scene", dict.fromkeys(scene for scene, *_ in MUTANTS.values()).keys())
def test_scene(scene) -> None:
    run_as_if_among_others(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scene_notices(name: str) -> None:
    scene, function, *pieces = MUTANTS[name]
    with mutated(function, *pieces), pytest.raises(AssertionError):
        run_as_if_among_others(scene)
