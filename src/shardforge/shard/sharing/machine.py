"""Gives a process access to the shared-memory pages of all processes on its machine.

Each process is a node of the cluster, and writes one *page* (`shard/copies/boards.py`). The other processes read that
page to get snapshot timestamps and to follow the writer's replicas without sending messages.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.ids import NodeId, ShardId
from shardforge.ports import MachineMemory
from shardforge.shard.calls.stored import Describe
from shardforge.shard.client.client import Shard
from shardforge.shard.copies.boards import Page
from shardforge.storage.engine import MirrorEngine

NAME_BITS: Final = 62

type OpenMirror = Callable[[NodeId, ShardId, str], MirrorEngine]
"""Opens the engine that an owner shares under a given name. It blocks, and raises StorageError."""


class Machine:
    """A machine whose processes share memory."""

    def __init__(self, node: NodeId, memory: MachineMemory, name: int) -> None:
        """Take over this process's page. This must happen before the process opens its replicas.

        `name` is a random number of `NAME_BITS` bits. It seeds the generation numbers of the page's ring buffers
        (`copies/boards.py`), so that they differ from those on a cloned machine.
        """
        self.pages = [Page(page) for page in memory.pages]
        self.own = self.pages[memory.place]
        self.first = self.pages[0]
        """The page of the machine's first process, which is the only one that can be the controller."""
        self.bytes = len(memory.pages[memory.place])
        self.own.take_over(node, name)

    def page_of(self, node: int) -> Page | None:
        """Return the page of another process, or None if the node is this one or on another machine."""
        return next((page for page in self.pages if page.node == node and page is not self.own), None)

    def others_asked_ns(self) -> int:
        """Return when any other process last requested a snapshot."""
        return max([page.asked_ns for page in self.pages if page is not self.own], default=0)


async def owner_of(machine: Machine, shard: Shard) -> NodeId | None:
    """Return a process on this machine that has a replica of the shard, preferably its leader."""
    if machine.page_of(shard.node) is not None:
        return shard.node
    members = (await shard.ask(Describe())).members
    return next((NodeId(one) for one in (*members.voters, *members.learners) if machine.page_of(one)), None)
