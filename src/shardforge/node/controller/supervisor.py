"""Keeps the cluster's controller running while this node leads the meta shard.

A mistake of ours ends all its tasks together, and they begin again from what the nodes say then.
Invariant: once `stop` has returned nothing of it works any more, though it failed in the moment that it was stopped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from shardforge.cluster.plan import Settings
from shardforge.config.live import LiveConfig
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ROUND_SECONDS, ClusterController
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.ports import Clock
from shardforge.rpc.retry import Backoff, any_error, retry
from shardforge.scheduler.waiting import cancel_all
from shardforge.txn.store import Store

AGAIN_SECONDS = 1.0
"""How long a controller that ended on a mistake of ours rests before it begins again."""

log = logging.getLogger("shardforge.node")


class Founders(NamedTuple):
    """The members of a cluster that has no record of any yet."""

    addresses: Mapping[NodeId, str]
    observers: Collection[NodeId] = ()
    machines: Mapping[NodeId, NodeId] = {}
    """The first process of each further one."""


class Supervisor:
    """Runs the controller while this node leads the meta shard."""

    def __init__(
        self,
        live: LiveConfig,
        peering: NodeAgent,
        store: Store,
        clock: Clock,
        leaders: ShardLeaders,
        settings: Settings,
        founders: Founders,
        give_way: Callable[[NodeId], None],
    ) -> None:
        """`settings` bound what is moved; `give_way` hands over the meta shard."""
        self.controller: ClusterController | None = None
        """The controller, from the moment that it knows the members."""
        self._live = live
        self._peering = peering
        self._store = store
        self._clock = clock
        self._leaders = leaders
        self._settings = settings
        self._founders = founders
        self._give_way = give_way
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to look after the cluster."""
        self._task = asyncio.create_task(self._run(), name="controller")

    async def stop(self) -> None:
        """End: this node does not lead the meta shard any more."""
        await cancel_all([self._task])

    async def _run(self) -> None:
        while True:
            await self._govern()
            await self._clock.sleep(AGAIN_SECONDS)

    async def _govern(self) -> None:
        controller = ClusterController(
            self._live, self._peering, self._store, self._clock, self._leaders, self._settings, self._give_way
        )
        # No task group: one that fails while it is cancelled loses the cancellation (CPython 3.11).
        tasks = [asyncio.create_task(self._begin(controller))]
        try:
            await asyncio.wait(tasks)
            if self.controller is not None:
                parts = controller, controller.map, controller.splitting, controller.merging
                tasks = [asyncio.create_task(part.run()) for part in parts]
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.controller = None
            ending = [*tasks, *controller.close()]
            await cancel_all(ending)
            for task in ending:
                error = None if task.cancelled() else task.exception()
                if error is not None and not isinstance(error, DatabaseError):
                    log.error("the cluster's controller ended on a mistake", exc_info=error)

    async def _begin(self, controller: ClusterController) -> None:
        founders, address, release = self._founders, self._peering.address(), self._peering.release
        await retry(
            lambda: controller.begin(founders.addresses, address, release, founders.observers, founders.machines),
            Backoff(ROUND_SECONDS, ROUND_SECONDS),
            self._clock,
            when=any_error("the cluster is not looked after yet", logging.WARNING),
        )
        self.controller = controller
