"""A cluster whose nodes start together, with their shards already in place. Growing to 96 nodes would take too long."""

from __future__ import annotations

import uuid
from pathlib import Path

from bench.cores.cluster import SETUP_WORK, Cluster
from bench.cores.layout import Layout
from bench.cores.loop import World
from shardforge.adapters.files import raise_open_file_limit
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.ids import NodeId, ShardId
from shardforge.node.membership.identity import Founding

_REPAIRS_ONLY = Settings(Balance(threshold=1.0, slack_bytes=1 << 40), balancing=False)
"""The controller does not balance, but still moves whatever breaks its rules of placement."""
_TRANSFER_SECONDS = 0.2
_TRANSFERS_MAX = 100


class FoundedCluster(Cluster):
    """A cluster that keeps a layout."""

    def __init__(self, world: World, folder: Path, layout: Layout) -> None:
        super().__init__(world, folder, max(member.process for member in layout.members), _REPAIRS_ONLY)
        self.layout = layout
        raise_open_file_limit()
        founding = Founding(
            cluster_id=str(uuid.UUID(int=len(world.cores), version=4)),
            nodes={member.id: self.address_of(member.id) for member in layout.members},
            machines={member.id: member.machine for member in layout.members if member.machine},
            shards=layout.shards,
        )
        with world.timed(work=SETUP_WORK):
            nodes = {member.id: self.add(member, founding) for member in layout.members}
            for start in [self.cores[number].create_task(node.start()) for number, node in nodes.items()]:
                world.run_until(start.done)
                start.result()
            for node in nodes.values():
                world.run_until(lambda node=node: node.instance is not None and node.reservations is not None)
            self._place_leaders()
        self.check_layout()

    def check_layout(self) -> None:
        """Raise AssertionError if the controller disagrees with the layout, or if a leader has changed."""
        if (reserved := self.nodes[NodeId(1)].reservations.reserved) != self.layout.reserved:
            raise AssertionError(f"the controller reserves {reserved} instead of {self.layout.reserved}")
        if misplaced := self._misplaced():
            raise AssertionError(f"these shards have lost their leaders: {misplaced}")

    def _misplaced(self) -> dict[ShardId, NodeId]:
        wanted = self.layout.leaders.items()
        return {shard: node for shard, node in wanted if shard not in self.nodes[node].services.leaders.led}

    def _place_leaders(self) -> None:
        voters = {shard.id: shard.voters for shard in self.layout.shards}
        for _ in range(_TRANSFERS_MAX):
            if not (misplaced := self._misplaced()):
                return
            for shard, wanted in misplaced.items():
                for voter in set(voters[shard]) - {wanted}:
                    replica = self.nodes[voter].host.find(shard)
                    if replica is not None and replica.group.is_leader:
                        self.cores[voter].call_soon(replica.group.hand_over, wanted)
            self.world.rest(_TRANSFER_SECONDS)
