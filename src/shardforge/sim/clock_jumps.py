"""Injects temporary jumps of the nodes' wall clocks.

Either one clock jumps, which the other nodes can outvote, or possibly enough clocks jump that the cluster's time
becomes wrong. In the second case, `TrueTime` suspends its checks until the cluster has recovered the true time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from shardforge.sim.cluster import FACTOR, SimNode
from shardforge.sim.true_time import MARGIN_US
from shardforge.sim.world import World

JUMPS_US = (120_000_000, 2 * 86_400_000_000)
SMALL_JUMPS_US = (100_000, 400_000, 3_000_000)
"""Additional jump sizes for the case in which the wrong clocks cannot be outvoted.

They are too small for the nodes' stored state to reveal a slow clock after all nodes restart.
"""
ONE_CLOCK_PROBABILITY = 0.7
TOGETHER = 0.6
"""The probability that several clocks jump by the same amount."""
TICK_SECONDS = 0.1


class ClockJumps:
    """Injects clock jumps, one fault at a time."""

    def __init__(self, world: World, nodes: Sequence[SimNode]) -> None:
        self._world = world
        self._nodes = nodes
        self._busy = False
        self._recovering: asyncio.Task[None] | None = None

    async def jump(self, node: SimNode, seconds: float) -> None:
        """Offset a node's clock for a while, and sometimes the clocks of other nodes too."""
        if self._busy or (self._recovering is not None and not self._recovering.done()):
            return
        rng = self._world.random
        outvoted = len(self._nodes) >= FACTOR and rng.random() < ONE_CLOCK_PROBABILITY
        nodes = [node] if outvoted else rng.sample(self._nodes, rng.randint(1, len(self._nodes)))
        sizes = JUMPS_US if outvoted else JUMPS_US + SMALL_JUMPS_US
        jumps = [rng.choice((-1, 1)) * rng.choice(sizes) for _ in nodes]
        if rng.random() < TOGETHER:
            jumps = [jumps[0]] * len(nodes)
        self._busy = True
        if not outvoted:
            self._world.time.mislead()
        for one, jump_us in zip(nodes, jumps, strict=True):
            one.clock.wall_offset_us += jump_us
        await asyncio.sleep(2 * seconds)
        for one, jump_us in zip(nodes, jumps, strict=True):
            one.clock.wall_offset_us -= jump_us
        self._busy = False
        if not outvoted:
            self._recovering = asyncio.create_task(self._recover())

    async def _recover(self) -> None:
        """Wait until the nodes' clocks and the cluster's time are correct, then resume the time checks."""
        while not self._has_true_time():  # noqa: ASYNC110 - polls several nodes from outside
            await asyncio.sleep(TICK_SECONDS)
        self._world.time.recover()

    def _has_true_time(self) -> bool:
        if not all(node.running for node in self._nodes):
            return False
        services = [node.services for node in self._nodes]
        states = [state for one in services if (state := one.authority.state) is not None]
        offsets = [state.time.steady_us() - self._world.time.now_us() for state in states if state.is_dated]
        return bool(offsets) and max(map(abs, offsets + [one.timekeeper.offset_us for one in services])) < MARGIN_US / 4
