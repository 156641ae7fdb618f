"""Implements the `loader` fault, which kills a process while it commits a bulk load.

Random crashes rarely hit those few milliseconds. This fault therefore watches the simulated network for a process that
sends files to a shard, and crashes it on one of its commit messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.scheduler.waiting import settle
from shardforge.shard.calls.commits import Decide, Finish, OnePhaseCommit, Order
from shardforge.shard.state.command import Ingest, PrepareFile
from shardforge.sim.cluster import SimNode
from shardforge.sim.network import Parcel
from shardforge.sim.world import World

WAIT_SECONDS = 3.0
CRASH_PROBABILITY = 0.5


async def crash_loader(world: World, nodes: Sequence[SimNode], seconds: float) -> None:
    """Kill the next process that commits loaded files, and restart it later.

    Another node reports the exit to the controller at once, as happens on a machine with several processes.
    """
    loaders: set[NodeId] = set()
    victim: asyncio.Future[NodeId] = asyncio.get_running_loop().create_future()

    def watch(parcel: Parcel) -> None:
        call = parcel.call
        if isinstance(call, Order) and isinstance(call.command, PrepareFile | Ingest):
            loaders.add(parcel.sender)
        is_committing = isinstance(call, Decide | OnePhaseCommit | Finish) and parcel.sender in loaders
        if is_committing and world.random.random() < CRASH_PROBABILITY:
            settle(victim, parcel.sender)

    world.watchers.append(watch)
    await asyncio.wait({victim}, timeout=WAIT_SECONDS)
    world.watchers.remove(watch)
    node = next((one for one in nodes if victim.done() and one.id == victim.result() and one.serves), None)
    if node is None:
        return
    incarnation = node.store.membership.incarnation
    await node.crash()
    if witnesses := [one for one in nodes if one.serves]:
        witness = world.random.choice(witnesses)
        await asyncio.wait({witness.begin(_report(witness, incarnation))}, timeout=seconds)
    await asyncio.sleep(seconds)
    if not node.running:
        node.start()


async def _report(witness: SimNode, incarnation: int) -> None:
    with suppress(DatabaseError):  # the controller detects the exit later
        await witness.services.oracle.report_exit(incarnation)
