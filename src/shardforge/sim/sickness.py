"""Injects gray failures into a simulated cluster, and checks that it makes progress meanwhile.

Other faults could justify any delay, so a run with these trials injects no others. The checks use only what clients and
load balancers observe.

A gray failure (an "ailment", see `ailments.py`) makes a node slow without stopping it. If one node is degraded, the
others must regain their write rate, and the sick node must lead no shard and report itself unready. If all nodes are
degraded equally, all must stay ready and keep writing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.scheduler.waiting import cancel_all
from shardforge.sim.ailments import AILMENTS
from shardforge.sim.cluster import SimNode
from shardforge.sim.cuts import SETTLE_SECONDS, wait_all_recovered
from shardforge.sim.world import World

PROGRESS_SECONDS: Final = 5.0
"""The time after a node degrades by which the other nodes must be back to nearly their previous write rate."""
RATE_SHARE: Final = 0.8
MEASURED_SECONDS: Final = 2.0
SHARED_SECONDS: Final = 20.0
"""The timeout for the clients' writes while all nodes are slow."""
SHARED_AILMENTS: Final = ("crawling-disk", "far", "throttled", "starved")
"""The ailments that a cluster must tolerate on all its nodes at once."""
ALL_NODES_PROBABILITY: Final = 0.25
"""The probability that a trial degrades all nodes instead of one."""
THINK_SECONDS: Final = 0.02
ROWS: Final = 8
TABLE: Final = "beside_sickness"
ENDLESS_SECONDS: Final = 3600.0


async def make_rows(node: SimNode) -> None:
    """Create the table that the checks write to."""
    driver = node.connect()
    await driver.log_in()
    await driver.execute(f"CREATE TABLE {TABLE} (node int, id int, n int, PRIMARY KEY (id, node))")
    await driver.execute(
        f"INSERT INTO {TABLE} SELECT a, b, 0 FROM generate_series(1, 9) a, generate_series(1, {ROWS}) b"
    )
    driver.close()


async def writes_at(nodes: Sequence[SimNode], seconds: float, most: int = 1 << 30) -> list[int]:
    """Return how many rows one client per node updates sequentially within `seconds`."""

    async def write(node: SimNode) -> int:
        driver, done = node.connect(), 0
        with suppress(TimeoutError, DatabaseError):  # a timeout or an error only lowers the count
            async with asyncio.timeout(seconds):
                await driver.log_in()
                while done < most:
                    key = node.id % 9 + 1, done % ROWS + 1
                    await driver.execute(f"UPDATE {TABLE} SET n = n + 1 WHERE node = $1 AND id = $2", key)
                    done += 1
                    await asyncio.sleep(THINK_SECONDS)
        driver.close()
        return done

    return await asyncio.gather(*map(write, nodes))


@asynccontextmanager
async def suffering(world: World, nodes: Sequence[SimNode], ailment: str, severity: float) -> AsyncIterator[None]:
    """Apply an ailment to the nodes for the duration of the context."""
    tasks = [asyncio.ensure_future(AILMENTS[ailment](world, node, ENDLESS_SECONDS, severity)) for node in nodes]
    try:
        yield
    finally:
        await cancel_all(tasks)


async def judge_one(world: World, nodes: Sequence[SimNode], sick: SimNode, ailment: str, severity: float) -> list[str]:
    """Degrade one node, and return the violations.

    The other nodes must regain their previous write rate. That is achievable because work takes no virtual time, so
    losing one node's capacity costs nothing.
    """
    others = [node for node in nodes if node is not sick]
    before, instances = sum(await writes_at(others, MEASURED_SECONDS)), [node.instance for node in others]
    async with suffering(world, [sick], ailment, severity):
        await writes_at(nodes, PROGRESS_SECONDS)
        after = sum(await writes_at(others, MEASURED_SECONDS))
        wrong = [f"no progress: {after} writes in place of {before}"] if after < RATE_SHARE * before else []
        if any(replica.group.is_leader for replica in sick.services.host.live):
            wrong.append("the sick node leads a shard")
        if _is_ready(sick):
            wrong.append("the sick node is ready")
        wrong += [f"node {node.id} is unready, though it is well" for node in others if not _is_ready(node)]
    if [node.instance for node in others] != instances:
        wrong.append("a node that is well has ended its sessions")
    return wrong


async def check_all_degraded(world: World, nodes: Sequence[SimNode], ailment: str, severity: float) -> list[str]:
    """Return the violations while all nodes are equally slow."""
    async with suffering(world, nodes, ailment, severity):
        await writes_at(nodes, PROGRESS_SECONDS)
        counts = await writes_at(nodes, SHARED_SECONDS, most=2)
        violations = [f"no progress at node {node.id}" for node, count in zip(nodes, counts, strict=True) if count < 2]
        return violations + [f"node {node.id} is unready, though all are slow" for node in nodes if not _is_ready(node)]


def _is_ready(node: SimNode) -> bool:
    return node.sessions.connected.ready


class SicknessTrials:
    """Runs gray failure trials in sequence. `voting` lists the nodes that are not observers."""

    def __init__(self, world: World, nodes: Sequence[SimNode], voting: Collection[NodeId]) -> None:
        self.violations: list[str] = []
        self.count = 0
        self._world = world
        self._nodes = nodes
        self._voting = [node for node in nodes if node.id in voting]

    async def run(self, seconds: float) -> None:
        """Start trials for `seconds`, and run at least one. All nodes must be ready again at the end."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while await self._all_are_ready() and not self.violations and (not self.count or loop.time() < end):
            if not self.count:
                await make_rows(self._nodes[0])
            await asyncio.sleep(self._world.random.uniform(1, SETTLE_SECONDS))
            await self._trial()

    async def _all_are_ready(self) -> bool:
        if not await wait_all_recovered(self._nodes, _is_ready):
            self.violations.append("a node stays unready, though it is well again")
            return False
        return True

    async def _trial(self) -> None:
        world, rng = self._world, self._world.random
        self.count += 1
        severity = rng.random()
        if rng.random() < ALL_NODES_PROBABILITY:
            ailment, who = rng.choice(SHARED_AILMENTS), "all nodes"
            violations = await check_all_degraded(world, self._nodes, ailment, severity)
        else:
            ailment, sick = rng.choice(list(AILMENTS)), rng.choice(self._voting)
            violations, who = await judge_one(world, self._voting, sick, ailment, severity), f"node {sick.id}"
        self.violations += [f"{one} ({who}: {ailment}, severity {severity:.2f})" for one in violations]
