"""The fault `rollback`: a node's disk goes back to a snapshot, at the node's own address (docs/internals/rollbacks.md).

The other members have all seen the disk's later history, so the cluster has to go on without a loss or a quarantine.
`tests/sim/identity/rollback_search.py` plays the cases in which it may have to stop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from shardforge.cluster.history import History
from shardforge.node.membership.record import read_record
from shardforge.sim.clones import comes_true, has_caught_up
from shardforge.sim.cluster import SimNode
from shardforge.sim.disks import SimDisk
from shardforge.sim.world import World
from shardforge.storage.layout import LOCK_FILE

NOTICE_SECONDS: Final = 5.0
PROGRESS_SECONDS: Final = 60.0
"""Other faults go on meanwhile, and floors need an answer of every voter."""


def restore(node: SimNode, snapshot: SimDisk, *, by_file: bool) -> None:
    """Give a node that is down an earlier state of its disk. A copy `by_file` has other inodes."""
    node.disk.close()
    node.disk = snapshot
    if by_file:
        snapshot.files.remove(snapshot.directory.path / LOCK_FILE)


def would_notice(peer: SimNode, node: SimNode, snapshot: SimDisk) -> bool:
    """Whether a peer's disk proves that a node has gone on since a snapshot, even after a loss of power."""
    then = read_record(snapshot.directory).histories.get(node.id, History())
    left = peer.disk.crash()
    known = read_record(left.directory).histories.get(node.id)
    left.close()
    return known is not None and then.loss_shown_by(known) > then.lost


async def roll_back(world: World, nodes: Sequence[SimNode], node: SimNode, seconds: float) -> list[str]:
    """Roll a disk back, at times amid a restart of all nodes. Return the mistakes. Requires: no replica is damaged."""
    snapshot, peers = node.disk.crash(), [one for one in nodes if one is not node]
    await asyncio.sleep(seconds)
    if not await comes_true(lambda: all(would_notice(peer, node, snapshot) for peer in peers), NOTICE_SECONDS):
        snapshot.close()
        return []
    before = node.record.histories[node.id].runs[-1].began
    down = [*peers, node] if world.random.random() < 0.5 else [node]
    for one in down[:-1]:
        await one.crash()
    while node.running or node.is_starting:  # another fault may start it
        await node.crash()
    restore(node, snapshot, by_file=world.random.random() < 0.25)
    for one in world.random.sample(down, len(down)):
        one.start()
        await asyncio.sleep(world.random.uniform(0, 0.3))

    def is_back() -> bool:
        return node.running and node.record.histories.get(node.id, History()).floored > before and has_caught_up(node)

    return [] if await comes_true(is_back, PROGRESS_SECONDS) else [f"node {node.id} has not caught up after a rollback"]
