"""Rolls disks back in simulated clusters, and demands that no acknowledged commit is lost silently.

    python -m tests.sim.identity.rollback_search --count 2000 --jobs 2

A seed chooses the cluster, the disks, the time of the snapshot, who lags, who restarts, and who returns late.
In the end every node must count all acknowledged rows, or the shard must be quarantined and no node may answer.
A quarantine is wrong if the disk's witnesses were all there in time, and so is any alarm in a seed without a rollback.
The seeds keep to what can be detected: an intact disk has each commit, and has seen the later history.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from random import Random

from shardforge.errors import DatabaseError
from shardforge.sim.cluster import SimNode
from shardforge.sim.rollbacks import restore, would_notice
from shardforge.sim.world import Weather
from tests.sim.scenes import Cluster, SceneClient, now, run_scene

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"
STATEMENT_SECONDS = 1.5
HEAL_SECONDS = 40
NODES = (*[3] * 8, 4, 5)


class Rows:
    """Inserts rows, and remembers those that were acknowledged."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self._last = 0

    async def insert(self, node: SimNode, seconds: float) -> bool:
        """Try until one row is acknowledged, or the time is over."""
        end = now() + seconds
        while now() < end:
            self._last += 1
            if await attempt(node, f"INSERT INTO t VALUES ({self._last})") is not None:
                self.acknowledged.add(self._last)
                return True
        return False


async def attempt(node: SimNode, sql: str) -> list[tuple] | None:
    """The rows of a statement, or None after a pause if it fails or hangs."""
    if node.serves:
        driver = node.connect()
        try:
            async with asyncio.timeout(STATEMENT_SECONDS):
                await driver.log_in()
                return await SceneClient(driver).rows(sql)
        except DatabaseError, TimeoutError:
            pass
        finally:
            driver.close()
    await asyncio.sleep(0.1)
    return None


def quarantined(node: SimNode) -> list[int]:
    return [one.id for one in node.host.replicas if one.files.quarantine] if node.running else []


async def verdict(cluster: Cluster, rows: Rows) -> str:
    """Return "whole" or "quarantined", as soon as all nodes agree. Raises AssertionError."""
    end, waiting = now() + HEAL_SECONDS, list(cluster.nodes)
    while waiting:
        stopped = any(map(quarantined, cluster.nodes))
        found = await attempt(waiting[0], "SELECT id FROM t") if waiting[0].serves or not stopped else None
        if found is not None:
            assert rows.acknowledged <= {key for (key,) in found}, "an acknowledged commit is lost silently"
        if found is not None or stopped:
            waiting.pop(0)
        assert now() < end, "the cluster neither serves nor is quarantined"
    return "quarantined" if any(map(quarantined, cluster.nodes)) else "whole"


async def play(cluster: Cluster, random: Random) -> str:
    victim, witness, laggard, *_ = random.sample(cluster.nodes[:3], 3)
    rows, is_control = Rows(), random.random() < 0.1
    await (await cluster.session(witness.id)).run(TABLE)
    leader = random.choice((1, 1, 2, 3))
    if leader != 1:
        await cluster.lead(1, leader)
    await rows.insert(witness, 10)
    lag = random.choice(("none", "down", "down", "cut", "down later", "rolled back"))
    if lag == "down":
        await laggard.crash()
    elif lag == "cut":
        cluster.cut(laggard.id)
    await asyncio.sleep(random.uniform(0, 0.1))
    snapshots = {one: one.disk.crash() for one in ([victim, laggard] if lag == "rolled back" else [victim])}
    if random.random() < 0.5:
        await victim.crash()
        victim.start()
    if lag in ("down later", "rolled back"):
        await asyncio.sleep(random.uniform(0, 0.01))
        await laggard.crash()
    await rows.insert(witness, 20)
    while not would_notice(witness, victim, snapshots[victim]):  # noqa: ASYNC110 - each look copies a disk
        await asyncio.sleep(0.25)
    for _ in range(random.choice((0, 1, 3, 35))):  # the last makes the log too short for the snapshot
        await rows.insert(random.choice((witness, victim)), 20)

    absence = random.choice(("none", "restart", "down", "down", "cut"))
    if absence == "cut":
        cluster.heal()
        cluster.cut(witness.id)
    elif absence != "none":
        await witness.crash()
    if absence != "cut" and lag != "cut" and random.random() < 0.5:
        await laggard.crash()
    for node, snapshot in snapshots.items():
        await node.crash()
        if not is_control:
            restore(node, snapshot, by_file=random.random() < 0.15)
    if absence != "cut":
        cluster.heal()
    is_stormy = random.random() < 0.25
    if is_stormy:
        cluster.world.weather = Weather(loss=0.2, duplicates=0.1, delay_seconds=0.005, spike=0.05)
    for node in random.sample(cluster.nodes, len(cluster.nodes)):
        if node is not witness or absence == "restart":
            node.start()
            await asyncio.sleep(random.uniform(0, 0.1))
    if absence in ("down", "cut"):
        if await rows.insert(victim, random.uniform(1, 8)):
            for _ in range(random.choice((0, 0, 35))):
                await rows.insert(victim, 1)
            if random.random() < 0.25:
                again = random.choice((victim, laggard))
                await again.crash()
                again.start()
        cluster.heal()
        witness.start()
    await asyncio.sleep(0.3 * is_stormy)
    cluster.world.weather = Weather()
    await asyncio.sleep(1.2)  # the histories have met; until then, a node cannot know
    outcome = await verdict(cluster, rows)
    if is_control:
        alarms = [one for node in cluster.nodes for one in node.record.histories.values() if one.lost]
        assert outcome == "whole", "a false alarm"
        assert not alarms, "a false alarm"
        return "no rollback"
    assert outcome == "whole" or absence in ("down", "cut") or is_stormy, "a needless quarantine"
    return outcome


def outcome_of(seed: int) -> str:
    """Raises AssertionError, or RuntimeError for an internal error of a node."""
    random, outcomes = Random(f"rollback {seed}"), []

    async def scene(cluster: Cluster) -> None:
        outcomes.append(await play(cluster, random))

    run_scene(scene, seed=seed, shards=1, nodes=random.choice(NODES))
    return outcomes[0]


def _reported(seed: int) -> str:
    logging.disable(logging.WARNING)
    logging.getLogger("shardforge").addHandler(logging.NullHandler())
    try:
        return outcome_of(seed)
    except (AssertionError, RuntimeError, TimeoutError) as error:
        print(f"seed {seed}: {error!r}", flush=True)
        return "WRONG"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--jobs", type=int, default=1)
    given = parser.parse_args()
    seeds, began = range(given.first, given.first + given.count), time.monotonic()
    with ProcessPoolExecutor(given.jobs) as pool:
        outcomes = Counter(pool.map(_reported, seeds) if given.jobs > 1 else map(_reported, seeds))
    print(f"{given.count} seeds in {time.monotonic() - began:.0f} s: {dict(outcomes)}")
    return int("WRONG" in outcomes)


if __name__ == "__main__":
    sys.exit(main())
