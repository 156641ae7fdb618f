"""Wraps the nodes' real network to simulate partitions, by dropping the messages that would cross one."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, refused
from shardforge.server.peer.network import PeerNetwork


class Cuts:
    """Which nodes cannot reach each other."""

    def __init__(self) -> None:
        self._side: dict[int, int] = {}

    def partition(self, sides: Sequence[set[int]]) -> None:
        """Assign the nodes to sides that cannot reach each other."""
        self._side = {node: number for number, side in enumerate(sides) for node in side}

    def heal(self) -> None:
        """Remove the partition."""
        self._side = {}

    def apart(self, one: NodeId, other: NodeId) -> bool:
        """Whether two nodes cannot reach each other."""
        return bool(self._side) and self._side.get(one) != self._side.get(other)


class CuttableNetwork(PeerNetwork):
    """A node's network, subject to its cluster's partition."""

    def __init__(self, cuts: Cuts, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._cuts = cuts

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send a frame, unless it would cross the partition."""
        if not self._cuts.apart(self.node, node):
            super().send(node, frame)

    def is_clear(self, node: NodeId) -> bool:
        """Whether the link to a node is believed to work. Always False for a link across the partition."""
        return not self._cuts.apart(self.node, node) and super().is_clear(node)

    def take_frame(self, node: NodeId, frame: bytes) -> None:
        """Receive a frame, unless the sender is now across the partition."""
        if not self._cuts.apart(self.node, node):
            super().take_frame(node, frame)

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Make a call, unless it would cross the partition."""
        if self._cuts.apart(self.node, node):
            return refused(_cut_off(node))
        return super().call(node, method, body, seconds)


def _cut_off(node: NodeId) -> NetworkError:
    return NetworkError(f"node {node} cannot be reached", "08006")
