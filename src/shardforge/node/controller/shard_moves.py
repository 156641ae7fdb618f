"""Moves of replicas and leaderships: those that operators ask for, and the leading node's own part in a handover.

Moves that were asked for begin in the rounds of the controller, as many at a time as others do (`plan.History`). When a
shard comes to be led here, or ceases to be, commits stand still for a moment (`txn.shards.leader_change`). A transfer
between two other nodes concerns nobody here. All is forgotten with the leader term.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from shardforge.cluster.byhand import check_move, scattering
from shardforge.cluster.leaders import Transfer
from shardforge.cluster.placement import Move
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.overview import ShardSight
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.ports import Clock
from shardforge.txn.shards import leader_change
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.node.controller.loop import ClusterController

log = logging.getLogger("shardforge.cluster")


class ShardMoves:
    """The moves of one leader term."""

    def __init__(self, controller: ClusterController, store: Store, clock: Clock, leaders: ShardLeaders) -> None:
        self._controller = controller
        self._store = store
        self._clock = clock
        self._leaders = leaders
        self._node = store.host.node
        self._asked: dict[Move, asyncio.Future[bool]] = {}
        """Moves whose end somebody awaits."""
        self._transfers: dict[ShardId, asyncio.Task[None]] = {}

    # ---- asked by people -------------------------------------------------------------------------

    async def move(self, shard: ShardId, source: NodeId, target: NodeId) -> None:
        """Give a replica another home; return when it has. Raises QueryError, ConsensusError."""
        controller, move = self._controller, Move(shard, source, target)
        state = controller.sight_of(shard).state
        check_move(controller.view(), state, move, self._node, controller.history.moving())
        self._asked[move] = over = asyncio.get_running_loop().create_future()
        controller.history.asked.append(move)
        controller.wake()
        if not await asyncio.shield(over):
            raise ConsensusError(
                f"shard {shard} did not move: its nodes or the leading node changed meanwhile",
                "55000",
                hint="See cluster events and cluster shards.",
            )

    def scatter(self, only: Collection[ShardId] | None) -> tuple[int, int]:
        """Begin to make shards even, all of them or some; how many replicas and leaderships move."""
        controller, history = self._controller, self._controller.history
        chosen = [one.state for one in controller.shards() if only is None or one.descriptor.id in only]
        under_way = {move.shard: move for move in history.asked} | history.under_way
        moves, transfers = scattering(controller.view(), chosen, under_way, self._node)
        history.asked += moves
        for transfer in transfers:
            controller.lead_remotely(transfer)
        controller.event(f"replicas are scattered: {len(moves)} move, {len(transfers)} leaderships are handed over")
        controller.wake()
        return len(moves), len(transfers)

    def look(self, sights: Mapping[ShardId, ShardSight]) -> None:
        """Tell those who wait what has ended."""
        on_their_way = self._controller.history.moving()
        for move in [move for move in self._asked if move.shard not in on_their_way]:
            sight = sights.get(move.shard)
            self._asked.pop(move).set_result(sight is not None and move.target in sight.members.voters)

    # ---- leaderships -----------------------------------------------------------------------------

    def busy(self, shard: ShardId) -> bool:
        """Whether the shard's leadership is on its way."""
        return shard in self._transfers

    def hand_over(self, transfer: Transfer) -> None:
        """Begin a transfer, unless one of the shard is under way."""
        if transfer.shard not in self._transfers:
            task = asyncio.create_task(self._carry_out(transfer), name=f"hand-over-{transfer.shard}")
            self._transfers[transfer.shard] = task
            task.add_done_callback(lambda _: self._transfers.pop(transfer.shard, None))

    async def _carry_out(self, transfer: Transfer) -> None:
        try:
            if transfer.target == self._node:
                await leader_change.take_over(self._store, self._clock, transfer.shard)
            elif transfer.source == self._node:
                await leader_change.hand_off(self._store, self._clock, transfer.shard, transfer.target)
            else:
                await self._leaders.hand_over(transfer.source, transfer.shard, transfer.target)
        except DatabaseError as error:
            log.debug("shard %d is not handed over now: %s", transfer.shard, error)
        else:
            self._controller.event(f"shard {transfer.shard}: node {transfer.target} is to lead")

    def keep_up(self, sights: Mapping[ShardId, ShardSight]) -> None:
        """Update the members, sizes and leaders that are known of remote shards."""
        for participant in self._store.participants:
            remote, sight = participant.remote, sights.get(participant.replica.id)
            if remote is None or sight is None:
                continue
            remote.members, remote.size_bytes = sight.members, sight.size_bytes
            if sight.here is not None and sight.here.led_term:  # it came to be led here unasked
                self.hand_over(Transfer(remote.id, self._node, self._node))

    async def close(self) -> None:
        """The leader term has ended."""
        while self._asked:
            self._asked.popitem()[1].set_result(False)
        tasks = list(self._transfers.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
