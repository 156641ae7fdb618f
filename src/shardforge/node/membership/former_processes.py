"""Further processes that this machine had when it was started with more: they leave the cluster, and their folders go.

Invariant: a folder is removed only when no shard counts on the replica in it.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from pathlib import Path

from shardforge.cluster.processes import surplus
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId
from shardforge.node.node import Node
from shardforge.storage.layout import DataDirectory

LOOK_SECONDS = 0.2
RETRY_SECONDS = 2.0

log = logging.getLogger("shardforge.cluster")


async def forget_processes(node: Node, count: int) -> None:
    """Remove what belonged to processes beyond the first `count`. `node` is the machine's first one, and runs."""
    if node.config.storage.engine == "memory":
        return
    for folder in _folders(Path(node.config.cluster.data_directory), count):
        try:
            directory = DataDirectory.take(folder)
        except StorageError as error:
            log.warning("a folder of a former process stays: %s", error)
            continue
        try:
            if directory.node.cluster_id == node.cluster_id:
                await _let_leave(node, NodeId(directory.node.node_id))
            await asyncio.to_thread(shutil.rmtree, directory.path)
            log.info("%s was removed: the machine has fewer processes now", folder.name)
        finally:
            directory.close()


def _folders(path: Path, count: int) -> list[Path]:
    return [path / name for name in surplus([entry.name for entry in path.iterdir()], count)]


async def _let_leave(node: Node, former: NodeId) -> None:
    """Return when a node that does not run is no member any more."""
    assert node.operations is not None, "running"
    assert node.peering is not None, "running"
    asked = False
    while not asked:
        try:
            await node.operations.leave(former)
            asked = True
        except DatabaseError as error:
            if error.sqlstate == "42704":
                return  # it has left already
            log.debug("node %d cannot leave now: %s", former, error)
            await node.clock.sleep(RETRY_SECONDS)
    while former in dict(node.peering.book.nodes):
        await node.clock.sleep(LOOK_SECONDS)
