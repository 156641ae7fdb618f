"""How the leading node reaches shards that are led by another node, and how it knows whom to ask."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.ports import Clock, Network
from shardforge.shard.host import Host
from shardforge.shard.remote.asker import Asker
from shardforge.shard.remote.replica import Neighbours
from shardforge.shard.remote.service import ShardService


def neighbours(
    host: Host,
    service: ShardService,
    network: Network,
    peering: NodeAgent,
    clock: Clock,
    controller: Callable[[], ClusterController | None],
) -> Callable[[int], Neighbours]:
    """The neighbours of a leader term, by its number."""

    def holders(shard: ShardId) -> Sequence[NodeId]:
        here = host.find(shard)
        found: dict[NodeId, None] = {}
        if here is not None:
            if here.lead is not None:
                found[here.lead] = None
            found.update((NodeId(node), None) for node in here.members.voters)
        supervisor = controller()
        reports = {} if supervisor is None else supervisor.reports
        told = [(r, s) for r in reports.values() for s in r.shards if s.shard == shard]
        found.update((s.lead, None) for _, s in told if s.lead)
        found.update((report.node, None) for report, _ in told)
        found.update((node, None) for node, _ in peering.book.nodes)
        return list(found)

    asker = Asker(host.node, service, network, holders)
    return lambda serving_term: Neighbours(serving_term, asker.ask, holders, clock, host.hear_serving_term)
