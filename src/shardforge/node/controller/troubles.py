"""The cut links and the sick nodes, as the controller sees them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from shardforge.cluster.links import Link, in_words
from shardforge.cluster.liveness import Sight
from shardforge.cluster.sickness import Cause, Symptom
from shardforge.ids import NodeId


class Troubles(NamedTuple):
    """Those of one moment."""

    links: Mapping[Link, bool] = {}
    """The distrusted links between running nodes, and whether each is cut now."""
    sick: Mapping[NodeId, Symptom] = {}
    ailing: Collection[NodeId] = ()
    """The nodes that have been sick, and have not recovered."""

    def slow_disks(self, seconds: float = 0.0) -> frozenset[NodeId]:
        """The sick nodes whose syncs take longer than that."""
        slow = {node: one for node, one in self.sick.items() if one.cause is Cause.DISK and not one.is_over}
        return frozenset(node for node, one in slow.items() if one.milliseconds > 1000 * seconds)

    def for_placement(self, sight: Sight, down_after: float) -> Sight:
        """A node whose disk hangs stores as little as a dead one, so its replicas are replaced after the same time."""
        hung = self.slow_disks(down_after)
        return Sight(sight.alive - hung, sight.silent | hung, sight.down | hung)

    def news_since(self, before: Troubles) -> list[str]:
        """What has begun, changed or ended, in words."""
        news = in_words({link: cut for link, cut in self.links.items() if cut and not before.links.get(link)})
        if before.links and not self.links:
            news.append("no link between running nodes is cut any more")
        causes = {node: one.cause for node, one in before.sick.items()}  # at first, loss may look like distance
        news += [f"node {node} {one.verdict}" for node, one in self.sick.items() if one.cause != causes.get(node)]
        return news + [f"node {node} is not sick any more" for node in before.ailing if node not in self.ailing]
