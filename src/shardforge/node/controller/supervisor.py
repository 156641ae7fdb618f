"""Keeps the cluster's controller running while this node leads the meta shard.

A mistake of ours ends all its tasks together, and they begin again from what the nodes say then.
Invariant: once its job has ended nothing of it works any more, though it failed in the moment that it was stopped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import NamedTuple

from shardforge.cluster.plan import Settings
from shardforge.config.live import LiveConfig
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ROUND_SECONDS, ClusterController
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.txn.store import Store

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
        self._begun: ClusterController | None = None
        """The same, also while it reads them."""
        self._broken = asyncio.Event()

    def job(self) -> Job:
        """The job that makes a controller, and another one whenever a bug has ended it."""
        return Job(
            "controller",
            Lifetime.CONTROLLER,
            self._begin,
            self._broken.wait,
            at_once=True,
            backoff=(ROUND_SECONDS, ROUND_SECONDS),
            end=self._end,
        )

    async def _begin(self) -> None:
        await self._end()
        self._broken.clear()
        log.info("this node leads the meta shard, and is the controller")
        self._begun = controller = ClusterController(
            self._live, self._peering, self._store, self._clock, self._leaders, self._settings, self._give_way
        )
        founders, address, release = self._founders, self._peering.address(), self._peering.release
        await controller.begin(founders.addresses, address, release, founders.observers, founders.machines)
        self.controller = controller
        for part in (controller, controller.map, controller.splitting, controller.merging):
            _ = self._store.host.jobs.start(replace(part.job(), stop_owner=self._broken.set), controller.tasks)

    async def _end(self) -> None:
        controller, self._begun, self.controller = self._begun, None, None
        if controller is not None:
            await controller.close()
