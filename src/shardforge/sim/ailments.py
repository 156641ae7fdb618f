"""The ways in which a simulated node is sick: it runs and answers, but its disk, its links or its processor are bad."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.sim.cluster import SimNode
from shardforge.sim.world import World

type Ailment = Callable[[World, SimNode, float, float], Awaitable[None]]
"""It lets a node suffer for the given seconds. The last argument says how badly, from 0 to 1."""

CRAWL_SECONDS: Final = (0.3, 1.5)
DISTANCE_SECONDS: Final = (0.06, 0.2)
"""Each way."""
LOSS: Final = (0.1, 0.3)
QUOTA_SECONDS: Final = (0.1, 0.3)
"""The period of a limit of processor time."""
QUOTA_SHARE: Final = 0.1
STALL_SECONDS: Final = (0.3, 0.8)


def _between(bounds: tuple[float, float], severity: float) -> float:
    return bounds[0] + severity * (bounds[1] - bounds[0])


async def _keep[T](setting: dict[T, float], key: T, value: float, seconds: float) -> None:
    setting[key] = value
    try:
        await asyncio.sleep(seconds)
    finally:
        setting.pop(key, None)


async def hung_disk(world: World, node: SimNode, seconds: float, _severity: float) -> None:
    """No call to the disk returns."""
    await _keep(world.disk_delays, node.id, math.inf, seconds)


async def crawling_disk(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Each call to the disk takes a good part of a second, or more."""
    await _keep(world.disk_delays, node.id, _between(CRAWL_SECONDS, severity), seconds)


async def far(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """All messages to and from the node are late by the same time."""
    await _keep(world.distances, node.id, _between(DISTANCE_SECONDS, severity), seconds)


async def lossy(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """The node's links lose packets, which TCP sends again."""
    await _keep(world.losses, node.id, _between(LOSS, severity), seconds)


async def throttled(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """The process is stopped for most of each short period."""
    period = _between(QUOTA_SECONDS, severity)
    await _in_turns(world, node, seconds, stands=(1 - QUOTA_SHARE) * period, runs=QUOTA_SHARE * period)


async def starved(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """As `throttled`, but the kernel counts that time as a wait for a core, as it does in a container."""
    node.clock.fill_core(seconds)
    try:
        await throttled(world, node, seconds, severity)
    finally:
        node.clock.fill_core(0)


async def pausing(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """The process stands still again and again, for about an election timeout."""
    await _in_turns(world, node, seconds, stands=_between(STALL_SECONDS, severity), runs=0.7)


async def _in_turns(world: World, node: SimNode, seconds: float, *, stands: float, runs: float) -> None:
    for _ in range(math.ceil(seconds / (stands + runs))):
        world.pause(node.id)
        try:
            await asyncio.sleep(stands)
        finally:
            world.resume(node.id)
        await asyncio.sleep(runs)


AILMENTS: Final[dict[str, Ailment]] = {
    "hung-disk": hung_disk,
    "crawling-disk": crawling_disk,
    "far": far,
    "lossy": lossy,
    "throttled": throttled,
    "starved": starved,
    "pausing": pausing,
}
