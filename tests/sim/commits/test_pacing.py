"""Turns keep a gap while the core is full, but not at the cost of writers whom that brings no company."""

from __future__ import annotations

import asyncio
from random import Random
from statistics import mean

import pytest

from shardforge.shard import pacing
from shardforge.shard.turns import Turns
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene

UNPACED_SECONDS = 0.003
"""A commit may wait for the sync before its own, and for a slice of other work."""


async def prepared(cluster: Cluster) -> list[int]:
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t SELECT generate_series(0, 199), 0")
    cluster[1].clock.fill_core(60)
    return cluster.ids_in(1)


async def waits_of(cluster: Cluster, keys: list[int], seconds: float, think_ms: int = 0) -> list[float]:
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
    assert 0.006 < max(await waits_of(cluster, keys, 0.25, think_ms=10)) < 0.008 + UNPACED_SECONDS
    cluster[1].clock.fill_core(0)
    assert max(await waits_of(cluster, keys, 0.25, think_ms=10)) < UNPACED_SECONDS


async def a_lone_writer_on_a_full_core_never_waits(cluster: Cluster) -> None:
    assert max(await waits_of(cluster, (await prepared(cluster))[:1], 0.1)) < UNPACED_SECONDS
    assert cluster[1].host.turns.gap_ns == 0


async def a_few_writers_on_a_full_core_wait_little(cluster: Cluster) -> None:
    assert mean(await waits_of(cluster, (await prepared(cluster))[:4], 0.15)) < 0.002


CROWD = a_crowd_is_paced_while_the_core_is_full
MUTANTS = {
    "no pacing": (CROWD, pacing.next_gap_ns, "busy_share > FULL_SHARE", "False"),
    "a gap without a limit": (CROWD, pacing.next_gap_ns, "GAP_NS_MAX", "1 << 60"),
    "a gap that stays on a free core": (CROWD, pacing.next_gap_ns, "busy_share < FREE_SHARE", "False"),
    "a lone command counts as company": (a_lone_writer_on_a_full_core_never_waits, Turns.want, "elif", "if"),
    "early company counts": (a_few_writers_on_a_full_core_wait_little, pacing.is_late, ">= gap_ns", ">= 0"),
}


@pytest.mark.parametrize("scene", dict.fromkeys(scene for scene, *_ in MUTANTS.values()).keys())
def test_scene(scene) -> None:
    run_scene(scene, nodes=1)


@pytest.mark.interpreted
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scene_notices(name: str) -> None:
    scene, function, *pieces = MUTANTS[name]
    with mutated(function, *pieces), pytest.raises(AssertionError):
        run_scene(scene, nodes=1)
