"""What a parent gives to the processes of its machine."""

from __future__ import annotations

from typing import Any

from shardforge.cluster.processes import RESERVING_PROCESSES
from shardforge.node.node import Node
from shardforge.server.siblings import Siblings


def shared_memory(processes: int) -> list[dict[str, Any]]:
    """The arguments by which the nodes of one machine share their pages.

    The leases on a page need one clock. The cores' clocks count the same virtual time, and the earliest core runs
    next. So a reader's clock is never behind the moment at which a note was posted.
    """
    return [{"siblings": siblings} for siblings in Siblings.for_each_of(processes)]


def is_spared(node: Node, processes: int) -> bool:
    """Whether a node gets no clients, because it is the first process of a large machine."""
    return node.machine is None and processes >= RESERVING_PROCESSES
