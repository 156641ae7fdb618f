"""Holds the controller's view of the cut network links and the sick nodes, which run but are unusually slow.

The controller takes a snapshot in every round. It records the changes as cluster events, and treats nodes with hung
disks as down when it places replicas.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from shardforge.cluster.links import Link, describe_faults
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.sickness import Cause, Symptom
from shardforge.ids import NodeId


class Troubles(NamedTuple):
    """A snapshot of the cut links and the sick nodes."""

    links: Mapping[Link, bool] = {}
    """The links between running nodes that are cut (True) or were cut recently (False)."""
    sick: Mapping[NodeId, Symptom] = {}
    ailing: Collection[NodeId] = ()
    """The nodes that have been sick, and have not recovered."""

    def slow_disks(self, seconds: float = 0.0) -> frozenset[NodeId]:
        """The sick nodes whose syncs take longer than `seconds`."""
        slow = {node: one for node, one in self.sick.items() if one.cause is Cause.DISK and not one.is_over}
        return frozenset(node for node, one in slow.items() if one.milliseconds > 1000 * seconds)

    def for_placement(self, sight: LivenessSnapshot, down_after: float) -> LivenessSnapshot:
        """Treat a node whose disk has hung for `down_after` seconds as down, because it cannot persist anything."""
        hung = self.slow_disks(down_after)
        return LivenessSnapshot(sight.alive - hung, sight.silent | hung, sight.down | hung)

    def news_since(self, before: Troubles) -> list[str]:
        """Describe the problems that have started, changed or ended since `before`."""
        news = describe_faults({link: cut for link, cut in self.links.items() if cut and not before.links.get(link)})
        if before.links and not self.links:
            news.append("no link between running nodes is cut any more")
        causes = {node: one.cause for node, one in before.sick.items()}  # packet loss may first look like latency
        news += [f"node {node} {one.verdict}" for node, one in self.sick.items() if one.cause != causes.get(node)]
        return news + [f"node {node} is not sick any more" for node in before.ailing if node not in self.ailing]
