"""A further fault for simulations: a node is told to leave, and is taken back.

What moves a replica is the goal that the members' rows give, so a node that is taken back before, while or after its
replicas went is as good as a new one, and harder: it may still hold what it held.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from msgspec.structs import replace

from shardforge.cluster.members import ACTIVE
from shardforge.errors import DatabaseError
from shardforge.sim import run
from shardforge.sim.cluster import SimNode
from shardforge.sim.faults import KINDS, Faults

PATIENCE_SECONDS = 3.0


async def drain(drained: list[int], faults: Faults, node: SimNode, seconds: float) -> None:
    """Tell one node to leave, and take all back after a while."""
    if not all(one.key.required for one in faults._nodes):
        return  # a node that has left gets no key, and only this fault brings such a node back
    for serving in faults._nodes:
        if serving.controller is not None:
            try:
                async with asyncio.timeout(PATIENCE_SECONDS):
                    await serving.controller.drain(node.id)
            except DatabaseError, TimeoutError:
                return
            drained.append(node.id)
    await asyncio.sleep(2 * seconds)
    await take_back(faults._nodes)


async def take_back(nodes: list[SimNode]) -> bool:
    """Have every node stay after all. Whether that is settled."""
    for serving in nodes:
        controller = serving.controller
        if controller is not None and serving.serves:
            leaving = [member for member in controller.members if member.state != ACTIVE]
            try:
                async with asyncio.timeout(PATIENCE_SECONDS), controller._changing:
                    await controller._put(*(replace(member, state=ACTIVE) for member in leaving))
            except DatabaseError, TimeoutError:
                return False
            return True
    return False


async def compare_whole(simulation: run._Cluster) -> None:
    while not await take_back(simulation._nodes):  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(run.COMPARE_SECONDS)
    await COMPARE(simulation)


COMPARE = run._Cluster.compare


@contextmanager
def draining() -> Iterator[list[int]]:
    """Add the fault "drain" to the simulator. The list gets each node that was told to leave."""
    drained: list[int] = []
    with (
        patch.dict(KINDS, {"drain": lambda *fault: drain(drained, *fault)}),
        patch.object(SimNode, "stops_when_dismissed", False),
        patch.object(run._Cluster, "compare", compare_whole),
    ):
        yield drained
