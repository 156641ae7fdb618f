"""Implements the `rollback` fault, which reverts a node's disk to a snapshot (docs/internals/rollbacks.md).

The fault takes the snapshot, and waits until every other member has durably recorded that the node has advanced beyond
it. It then restores the snapshot, and restarts the node at the same address. The peers must detect the rollback, and
the node must catch up without any data loss or unavailable shard.

If some peers have not recorded the later state, the cluster may have to stop serving a shard. That case is covered by
`tests/sim/identity/rollback_search.py`.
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
"""The time within which the node must catch up.

Other faults continue, and the node needs a response from every voter to learn what it may have acknowledged before.
"""


def restore(node: SimNode, snapshot: SimDisk, *, by_file: bool) -> None:
    """Restore an earlier disk state on a stopped node. `by_file` simulates a file-level copy, which has new inodes."""
    node.disk.close()
    node.disk = snapshot
    if by_file:
        snapshot.files.remove(snapshot.directory.path / LOCK_FILE)


def would_notice(peer: SimNode, node: SimNode, snapshot: SimDisk) -> bool:
    """Whether a peer would detect that the node was rolled back to `snapshot`.

    It would if it has durably recorded a later state of the node.
    """
    snapshot_history = read_record(snapshot.directory).histories.get(node.id, History())
    peer_disk = peer.disk.crash()
    known = read_record(peer_disk.directory).histories.get(node.id)
    peer_disk.close()
    return known is not None and snapshot_history.loss_shown_by(known) > snapshot_history.lost


async def roll_back(world: World, nodes: Sequence[SimNode], node: SimNode, seconds: float) -> list[str]:
    """Roll back a disk, sometimes while all nodes restart. Returns the violations. Requires: no replica is corrupt."""
    snapshot, peers = node.disk.crash(), [one for one in nodes if one is not node]
    await asyncio.sleep(seconds)
    if not await comes_true(lambda: all(would_notice(peer, node, snapshot) for peer in peers), NOTICE_SECONDS):
        snapshot.close()
        return []
    before = node.record.histories[node.id].runs[-1].began
    down = [*peers, node] if world.random.random() < 0.5 else [node]
    for one in down[:-1]:
        await one.crash()
    while node.running or node.is_starting:  # another fault may restart the node meanwhile
        await node.crash()
    restore(node, snapshot, by_file=world.random.random() < 0.25)
    for one in world.random.sample(down, len(down)):
        one.start()
        await asyncio.sleep(world.random.uniform(0, 0.3))

    def is_back() -> bool:
        return node.running and node.record.histories.get(node.id, History()).floored > before and has_caught_up(node)

    return [] if await comes_true(is_back, PROGRESS_SECONDS) else [f"node {node.id} has not caught up after a rollback"]
