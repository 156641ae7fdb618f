"""Implements the `clone` fault, which starts a copy of a node's disk at another address (docs/internals/identity.md).

This happens when an operator clones a virtual machine: two processes then have the same node id. The original keeps
running briefly after the copy is made, so the copy lacks some votes and log entries. While the copy starts, the
original keeps running, is down, or is partitioned from it. The clients' histories check safety. This module checks
liveness: one of the two must stop permanently, and the other must serve with all its replicas. The survivor acts as the
node for the rest of the run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from shardforge.node.membership.takeover import SILENCE_SECONDS
from shardforge.shard.host.floors import has_reached
from shardforge.sim.cluster import SimNode
from shardforge.sim.world import World

AWAY_SECONDS_MAX: Final = 6 * SILENCE_SECONDS
"""The maximum time that the original is unavailable. It returns earlier if the copy starts serving or stops."""
PROGRESS_SECONDS: Final = 30.0
"""The liveness timeout. Other faults continue, and a takeover needs a few seconds in which all voters respond."""
TICK_SECONDS: Final = 0.1


class Clones:
    """Injects the clone faults of one simulation, one at a time."""

    def __init__(self, world: World, nodes: Sequence[SimNode], mistakes: list[str]) -> None:
        self.under_way = False
        """Whether a stale copy of a disk exists. The rollback fault also sets this."""
        self.refused = 0
        """The number of copies that stopped permanently."""
        self.takeovers = 0
        """The number of originals that stopped permanently."""
        self._world = world
        self._nodes = nodes
        self._violations = mistakes
        self._made = 0

    async def clone(self, node: SimNode, seconds: float) -> None:
        """Copy a node's disk, and start the copy after `seconds`. Requires: no replica is corrupt."""
        # Real nodes would reject a copy that predates the cluster key.
        if self.under_way or not node.key.required:
            return
        self.under_way, self._made = True, self._made + 1
        twin = node.copy_to(f"copy{self._made}")
        try:
            await asyncio.sleep(seconds)
            await self._world.random.choice((self._beside, self._start_while_down, self._start_partitioned))(node, twin)
            await self._judge(node, twin)
        except TimeoutError as error:
            self._violations.append(f"node {node.id} and its copy: {error}")
        finally:
            await node.forget_copy()
            self.under_way = False

    async def _beside(self, _node: SimNode, twin: SimNode) -> None:
        twin.start()

    async def _start_while_down(self, node: SimNode, twin: SimNode) -> None:
        if node.running:
            await node.crash()
        await self._start_and_wait(twin)

    async def _start_partitioned(self, node: SimNode, twin: SimNode) -> None:
        """Partition the original from its copy. Half of the time, some nodes stay on the original's side."""
        world = self._world
        share = world.random.choice((0.0, 0.5))
        near = {one.address for one in self._nodes if one is node or world.random.random() < share}
        far = {twin.address, *(one.address for one in self._nodes)} - near
        world.apart = {frozenset((one, other)) for one in near for other in far}
        await self._start_and_wait(twin)
        world.apart = set()

    async def _start_and_wait(self, twin: SimNode) -> None:
        twin.start()
        await comes_true(lambda: twin.serves or not twin.running, self._world.random.uniform(0, AWAY_SECONDS_MAX))

    async def _judge(self, node: SimNode, twin: SimNode) -> None:
        def one_has_stopped() -> bool:
            for one in (node, twin):  # as a supervisor would
                if not one.running:
                    one.start()
            if node.running or twin.running:
                return not (node.running and twin.running)
            return not (node.is_starting or twin.is_starting)  # a full disk can make both starts fail

        await _require(one_has_stopped, "both continue")
        if twin.running:
            self.takeovers += 1
            await _require(lambda: twin.serves and has_caught_up(twin), "the copy has taken over, but does not serve")
            await twin.crash()
            node.take_disk_of(twin, twin.address)
            node.start()
        elif node.running:
            self.refused += 1
        else:
            raise TimeoutError("both have stopped")


def has_caught_up(node: SimNode) -> bool:
    """Whether the Raft log of each replica of a running node has reached the replica's *floor*.

    The floor is set when a node starts from a copied or rolled-back disk. It is an upper bound on the log entries that
    the node may have acknowledged before, and that this disk may lack.
    """
    assert node.host is not None, "running"
    floors = node.host.floors
    return all(has_reached(one.group.raft, floors[one.id]) for one in node.host.replicas if one.id in floors)


async def _require(condition: Callable[[], bool], message: str) -> None:
    if not await comes_true(condition, PROGRESS_SECONDS):
        raise TimeoutError(message)


async def comes_true(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait for a condition, and return whether it became true in time."""
    for _ in range(round(seconds / TICK_SECONDS)):
        if condition():
            return True
        await asyncio.sleep(TICK_SECONDS)
    return False
