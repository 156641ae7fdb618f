"""Transfers a stopping node's leaderships, so that none of its shards has to wait for an election."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from shardforge.ids import NodeId, ShardId
from shardforge.shard.host.host import Host
from shardforge.shard.replica.replica import Replica

ROUNDS: Final = 6
ROUND_SECONDS: Final = 0.5
"""How long a voter has to take over before another one is tried."""

log = logging.getLogger("shardforge.node")


async def hand_over(host: Host, alive: Collection[NodeId]) -> None:
    """Transfer the leadership of each shard that this node leads to an `alive` voter, spreading them evenly.

    Returns once other nodes lead those shards, or after `ROUNDS` attempts.
    """
    asked: Counter[tuple[ShardId, NodeId]] = Counter()
    given: Counter[NodeId] = Counter()

    def heirs(replica: Replica) -> list[NodeId]:
        others = [NodeId(node) for node in replica.group.members.voters if node != host.node and node in alive]
        # If the other live voters are not a majority, the shard is unavailable whichever node leads it.
        return others if 2 * len(others) > len(replica.group.members.voters) else []

    def heir(replica: Replica) -> NodeId:
        match, committed = replica.group.followers(), replica.group.commit_index
        lag = {node: max(0, committed - match.get(node, 0)) for node in heirs(replica)}
        return min(
            lag,
            key=lambda node: (node in host.surroundings.sick, asked[replica.id, node], lag[node], given[node], node),
        )

    for _ in range(ROUNDS):
        led = [replica for replica in host.live if replica.group.is_leader and heirs(replica)]
        if not led:
            return
        for replica in led:
            node = heir(replica)
            asked[replica.id, node] += 1
            given[node] += 1
            replica.group.hand_over(node)
        with suppress(TimeoutError):
            async with asyncio.timeout(ROUND_SECONDS):
                while any(replica.group.lead in (None, host.node) for replica in led):
                    await host.heard()
    log.warning("not all shards were taken over within %.1f s", ROUNDS * ROUND_SECONDS)
