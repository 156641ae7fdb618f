"""Simulates gray failures ("ailments"): a node runs and responds, but its disk, links or CPU are degraded.

Such a node is harder to detect than one that has crashed. Each function in `AILMENTS` changes a setting of the
simulated `World`, or pauses the process repeatedly, and restores normal operation when the time is up.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.sim.cluster import SimNode
from shardforge.sim.world import World

type Ailment = Callable[[World, SimNode, float, float], Awaitable[None]]
"""Degrades a node for the given number of seconds. The last argument is the severity, from 0 to 1."""

CRAWL_SECONDS: Final = (0.3, 1.5)
DISTANCE_SECONDS: Final = (0.06, 0.2)
"""One-way latency."""
LOSS: Final = (0.1, 0.3)
QUOTA_SECONDS: Final = (0.1, 0.3)
"""The period of a container's CPU quota. The process runs for only `QUOTA_SHARE` of each period."""
QUOTA_SHARE: Final = 0.1
STALL_SECONDS: Final = (0.3, 0.8)


def _interpolate(bounds: tuple[float, float], severity: float) -> float:
    return bounds[0] + severity * (bounds[1] - bounds[0])


async def _set_temporarily[T](setting: dict[T, float], key: T, value: float, seconds: float) -> None:
    setting[key] = value
    try:
        await asyncio.sleep(seconds)
    finally:
        setting.pop(key, None)


async def hung_disk(world: World, node: SimNode, seconds: float, _severity: float) -> None:
    """Make every disk call hang."""
    await _set_temporarily(world.disk_delays, node.id, math.inf, seconds)


async def crawling_disk(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Make every disk call take a large fraction of a second or longer."""
    await _set_temporarily(world.disk_delays, node.id, _interpolate(CRAWL_SECONDS, severity), seconds)


async def far(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Add a constant latency to all messages to and from the node."""
    await _set_temporarily(world.distances, node.id, _interpolate(DISTANCE_SECONDS, severity), seconds)


async def lossy(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Make the node's links lose packets, which TCP retransmits."""
    await _set_temporarily(world.losses, node.id, _interpolate(LOSS, severity), seconds)


async def throttled(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Stop the process for most of each short period, as an exhausted CPU quota does."""
    period = _interpolate(QUOTA_SECONDS, severity)
    await _pause_repeatedly(world, node, seconds, stands=(1 - QUOTA_SHARE) * period, runs=QUOTA_SHARE * period)


async def starved(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Like `throttled`, but the kernel counts the time as waiting for a core, as it does in a container."""
    node.clock.fill_core(seconds)
    try:
        await throttled(world, node, seconds, severity)
    finally:
        node.clock.fill_core(0)


async def pausing(world: World, node: SimNode, seconds: float, severity: float) -> None:
    """Pause the process repeatedly, each time for about an election timeout."""
    await _pause_repeatedly(world, node, seconds, stands=_interpolate(STALL_SECONDS, severity), runs=0.7)


async def _pause_repeatedly(world: World, node: SimNode, seconds: float, *, stands: float, runs: float) -> None:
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
