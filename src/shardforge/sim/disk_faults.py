"""Injects faults into one simulated node's files: sporadic I/O errors, power loss mid-operation, and bit rot.

`sim.faults` calls each function with a node and a duration. The node must survive without losing acknowledged commits.
"""

from __future__ import annotations

import asyncio
import errno
from typing import get_args

from shardforge.ids import META_SHARD
from shardforge.sim.cluster import SimNode
from shardforge.sim.files import Operation
from shardforge.sim.world import World
from shardforge.storage.files import matching

WAIT_SECONDS = 3.0
"""Extra time that a fault lasts, to catch the rare file operations of splits, snapshots and new log segments."""
FAILING_SHARE = 0.2


async def flaky_disk(world: World, node: SimNode, seconds: float) -> None:
    """Fail a fraction of some kinds of file operation, so that multi-step procedures abort partway."""
    rng = world.random
    kinds, code = rng.sample(get_args(Operation), 2), rng.choice((errno.ENOSPC, errno.EIO))
    if node.id not in world.failing:
        world.failing[node.id] = lambda kind: code if kind in kinds and rng.random() < FAILING_SHARE else None
        await asyncio.sleep(WAIT_SECONDS + seconds)
        del world.failing[node.id]


async def crash_mid_operation(world: World, node: SimNode, seconds: float) -> None:
    """Cut the power between two directory operations. Other crashes occur only between blocking calls."""
    power_off = asyncio.Event()

    def fails(kind: Operation) -> int | None:
        if kind not in ("grow", "overwrite", "sync") and world.random.random() < FAILING_SHARE:
            power_off.set()
        return errno.EIO if power_off.is_set() else None

    if node.running and node.id not in world.failing:
        world.failing[node.id] = fails
        asyncio.get_running_loop().call_later(WAIT_SECONDS + seconds, power_off.set)
        await power_off.wait()
        await node.crash()
        del world.failing[node.id]
        await asyncio.sleep(seconds)
        node.start()


async def bit_rot(world: World, node: SimNode, _seconds: float) -> None:
    """Corrupt data that the node can recover, and restart it so that it detects the corruption.

    Any node can restore a .toml file from the second copy that it keeps. A single-node cluster has no peer to repair
    from, so it must also regenerate some of those files if both copies are corrupt, and salvage a corrupt log header or
    catalog.
    """
    host, rng = node.host, world.random
    if host is None or not host.replicas or not node.serves or node.id in world.failing.keys() | world.broken:
        return
    directory, shard = node.disk.directory, rng.choice(host.replicas).id
    damage = rng.choice(("file", "both", "log", "catalog")) if directory.identity.members == (node.id,) else "file"
    if damage == "log":
        node.disk.spoil_log(shard, header=True)
    elif damage == "catalog":
        node.spoil(META_SHARD, log=False, compacted=False)
    else:
        folder = rng.choice((directory.path / "cluster", directory.shard(shard).path))
        path = rng.choice(matching(directory.files, folder, "*.toml"))
        copy = path.with_suffix(".toml.copy")
        if directory.files.exists(copy) and directory.files.read(copy) == directory.files.read(path):
            for one in (path, copy) if damage == "both" and path.stem in ("cluster", "metadata") else (path,):
                node.disk.files.flip(one, 0)
    await node.crash()
    node.start()
