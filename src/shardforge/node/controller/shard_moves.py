"""Runs operator-requested replica moves, and leadership transfers.

Requested moves start in the controller's rounds, under the same concurrency limit as automatic ones
(`plan.MoveTracker`). They are lost when the controller changes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple

from shardforge.cluster.events import Event
from shardforge.cluster.leaders import Transfer
from shardforge.cluster.manual_moves import check_move, scattering
from shardforge.cluster.placement import Move
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.scheduler.waiting import shielded

if TYPE_CHECKING:
    from shardforge.node.controller.loop import ClusterController

SERIES_SECONDS = 10.0
"""Leadership transfers to one node that are at most this far apart share one entry in the event log.

A node that returns to the cluster can receive hundreds of them.
"""

log = logging.getLogger("shardforge.cluster")


class _Series(NamedTuple):
    """The latest transfers to one node."""

    event: Event
    shards: set[ShardId]
    last_at: float


class ShardMoves:
    """The requested moves and the transfers of one controller."""

    def __init__(self, controller: ClusterController, node: NodeId, leaders: ShardLeaders) -> None:
        self._controller = controller
        self._leaders = leaders
        self._node = node
        self._asked: dict[Move, asyncio.Future[bool]] = {}
        """The moves for which a caller is waiting."""
        self._transfers: dict[ShardId, asyncio.Task[None]] = {}
        self._series: dict[NodeId, _Series] = {}

    # ---- operator requests -----------------------------------------------------------------------

    async def move(self, shard: ShardId, source: NodeId, target: NodeId) -> None:
        """Move a replica, and wait until the move has finished. Raises QueryError, ConsensusError."""
        controller, move = self._controller, Move(shard, source, target)
        state = controller.overview_of(shard).state
        check_move(controller.view(), state, move, self._node, controller.history.moving())
        self._asked[move] = finished = asyncio.get_running_loop().create_future()
        controller.history.asked.append(move)
        controller.wake()
        if not await shielded(finished):
            raise ConsensusError(
                f"shard {shard} did not move: its nodes or the controller changed meanwhile",
                "55000",
                hint="See cluster events and cluster shards.",
            )

    def scatter(self, only: Collection[ShardId] | None) -> tuple[int, int]:
        """Start spreading the given shards, or all, evenly. Returns the numbers of moves and leader transfers."""
        controller, history = self._controller, self._controller.history
        chosen = [one.state for one in controller.shards() if only is None or one.descriptor.id in only]
        in_progress = {move.shard: move for move in history.asked} | history.under_way
        moves, transfers = scattering(controller.view(), chosen, in_progress, controller.settings.balance.small_bytes)
        history.asked += moves
        for transfer in transfers:
            history.transfers[transfer] = controller.now()
            self.hand_over(transfer)
        controller.event(f"replicas are scattered: {len(moves)} moves, {len(transfers)} leadership transfers")
        controller.wake()
        return len(moves), len(transfers)

    def tick(self, sights: Mapping[ShardId, ShardOverview]) -> None:
        """Notify the callers whose moves have ended."""
        moving = self._controller.history.moving()
        for move in [move for move in self._asked if move.shard not in moving]:
            overview = sights.get(move.shard)
            self._asked.pop(move).set_result(overview is not None and move.target in overview.members.voters)

    # ---- leaderships -----------------------------------------------------------------------------

    def busy(self, shard: ShardId) -> bool:
        """Whether a transfer of the shard's leadership is in progress."""
        return shard in self._transfers

    def hand_over(self, transfer: Transfer) -> None:
        """Start a transfer, unless the shard already has one in progress."""
        if transfer.shard not in self._transfers:
            task = self._controller.tasks.spawn(self._carry_out(transfer), f"hand-over-{transfer.shard}")
            self._transfers[transfer.shard] = task
            task.add_done_callback(lambda _: self._transfers.pop(transfer.shard, None))

    async def _carry_out(self, transfer: Transfer) -> None:
        controller, (shard, source, target) = self._controller, transfer
        forced = source not in controller.view().ready or source in controller.health.problems.get(shard, ())
        try:
            await self._leaders.hand_over(source, shard, target, forced=forced)
        except DatabaseError as error:
            log.debug("shard %d is not handed over now: %s", shard, error)
        else:
            self._tell(shard, target)

    def _tell(self, shard: ShardId, target: NodeId) -> None:
        controller, text = self._controller, f"shard {shard}: node {target} will lead"
        series, now = self._series.get(target), controller.now()
        if series is None or now - series.last_at > SERIES_SECONDS:
            self._series[target] = _Series(controller.event(text), {shard}, now)
            return
        log.info("%s", text)
        series.shards.add(shard)
        event = series.event
        if len(series.shards) > 1:
            event = controller.events.amend(event, f"node {target} will lead {len(series.shards)} more shards")
        self._series[target] = _Series(event, series.shards, now)

    def close(self) -> None:
        """Fail all awaited moves, because the controller is stopping."""
        while self._asked:
            self._asked.popitem()[1].set_result(False)
