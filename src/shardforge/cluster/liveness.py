"""Classifies nodes as alive, silent, or down (silent for long enough that their replicas are replaced).

Silence is measured only while the controller is listening. A node that has never responded counts from when listening
began, so a new controller does not immediately declare nodes down. Time during which this process was paused does not
count either. A node is alive only if it has responded recently, so it may be neither alive nor silent.

PURE: the caller passes in the time. Source: the failure detector of Raft's check-quorum, extended to `down_after`.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from shardforge.ids import NodeId


class LivenessSnapshot(NamedTuple):
    """A snapshot of node liveness.

    `down` is a subset of `silent`. A node in none of the sets is in an unknown state.
    """

    alive: frozenset[NodeId]
    silent: frozenset[NodeId] = frozenset()
    down: frozenset[NodeId] = frozenset()


class Liveness:
    """Tracks when each node last responded. All times are in seconds of one monotonic clock."""

    def __init__(self, own: NodeId, now: float, *, silent_after: float, down_after: float) -> None:
        self.heard_at: dict[NodeId, float] = {}
        self._indirect_contact_at: dict[NodeId, float] = {}
        self._own = own
        self._listening_since = now
        self._listened_at = now
        self._silent_after = silent_after
        self.down_after = down_after

    def listen(self, now: float) -> None:
        """Record that this process is running. Call it every round. A long pause resets the silence timers."""
        if now - self._listened_at > self._silent_after:
            self._listening_since = now
        self._listened_at = now

    def hear(self, node: NodeId, now: float) -> None:
        """Record a response from the node."""
        self.heard_at[node] = now

    def forget(self, node: NodeId) -> None:
        """Forget a node that is no longer a member."""
        self.heard_at.pop(node, None)
        self._indirect_contact_at.pop(node, None)

    def silence(self, node: NodeId, now: float) -> float:
        """The seconds for which this process has been listening without a response from the node."""
        if node == self._own:
            return 0.0
        return now - max(self.heard_at.get(node, self._listening_since), self._listening_since)

    def record_indirect_contact(self, nodes: Iterable[NodeId], now: float) -> None:
        """Record that peers report these nodes as running. They may be silent behind a cut link, but are not down."""
        self._indirect_contact_at.update(dict.fromkeys(nodes, now))

    def sight(self, nodes: Iterable[NodeId], now: float) -> LivenessSnapshot:
        """Classify these nodes as of `now`."""
        silences = {node: self.silence(node, now) for node in nodes}
        return LivenessSnapshot(
            frozenset(node for node in silences if self._is_alive(node, now)),
            frozenset(node for node, seconds in silences.items() if seconds > self._silent_after),
            frozenset(node for node, seconds in silences.items() if self._is_down(node, seconds, now)),
        )

    def _is_down(self, node: NodeId, silence: float, now: float) -> bool:
        return min(silence, now - self._indirect_contact_at.get(node, -inf)) > self.down_after

    def _is_alive(self, node: NodeId, now: float) -> bool:
        heard = now if node == self._own else self.heard_at.get(node)
        return heard is not None and now - heard <= self._silent_after
