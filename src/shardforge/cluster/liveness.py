"""Tracks whether nodes answer: each is alive, silent, or down for so long that others take its place.

Silence is what the controller did not hear while it listened. A node that was never heard counts from the moment
at which listening began, so a new controller takes nobody for lost; time in which this process stood still is not
held against the others either. Only a node that was heard lately is alive: in between it is neither.
PURE: the caller tells the time. Source: the failure detector of Raft's check-quorum, stretched to `down_after`.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from shardforge.ids import NodeId


class Sight(NamedTuple):
    """The nodes at one moment. `down` are `silent` too; who is in none is not known."""

    alive: frozenset[NodeId]
    silent: frozenset[NodeId] = frozenset()
    down: frozenset[NodeId] = frozenset()


class Liveness:
    """When each node was last heard; all times in seconds of one monotonic clock."""

    def __init__(self, own: NodeId, now: float, *, silent_after: float, down_after: float) -> None:
        self.heard_at: dict[NodeId, float] = {}
        self._heard_of_at: dict[NodeId, float] = {}
        self._own = own
        self._listening_since = now
        self._listened_at = now
        self._silent_after = silent_after
        self.down_after = down_after

    def listen(self, now: float) -> None:
        """Say that this process runs; to be called every round. A long pause restarts the count of silence."""
        if now - self._listened_at > self._silent_after:
            self._listening_since = now
        self._listened_at = now

    def hear(self, node: NodeId, now: float) -> None:
        """The node has answered."""
        self.heard_at[node] = now

    def forget(self, node: NodeId) -> None:
        """The node is no member any more."""
        self.heard_at.pop(node, None)
        self._heard_of_at.pop(node, None)

    def silence(self, node: NodeId, now: float) -> float:
        """The seconds for which this process has listened to the node in vain."""
        if node == self._own:
            return 0.0
        return now - max(self.heard_at.get(node, self._listening_since), self._listening_since)

    def hear_of(self, nodes: Iterable[NodeId], now: float) -> None:
        """Others say that these nodes run. They may be silent behind a cut link, but they are not down."""
        self._heard_of_at.update(dict.fromkeys(nodes, now))

    def sight(self, nodes: Iterable[NodeId], now: float) -> Sight:
        """How these nodes are now."""
        silences = {node: self.silence(node, now) for node in nodes}
        return Sight(
            frozenset(node for node in silences if self._alive(node, now)),
            frozenset(node for node, seconds in silences.items() if seconds > self._silent_after),
            frozenset(node for node, seconds in silences.items() if self._down(node, seconds, now)),
        )

    def _down(self, node: NodeId, silence: float, now: float) -> bool:
        return min(silence, now - self._heard_of_at.get(node, -inf)) > self.down_after

    def _alive(self, node: NodeId, now: float) -> bool:
        heard = now if node == self._own else self.heard_at.get(node)
        return heard is not None and now - heard <= self._silent_after
