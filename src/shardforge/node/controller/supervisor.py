"""Keeps the cluster's controller running while this node leads the meta shard.

A bug in any of the controller's tasks stops all of them. They then restart from the nodes' current reports.

Invariant: once the supervisor's job has ended, no part of the controller is running, even if it failed just as it was
being stopped.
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
    """The initial members of a cluster that has no member rows yet."""

    addresses: Mapping[NodeId, str]
    observers: Collection[NodeId] = ()
    machines: Mapping[NodeId, NodeId] = {}
    """For machines that run several processes: maps each of the other processes to the machine's first one."""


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
        transfer_meta: Callable[[NodeId], None],
    ) -> None:
        """`settings` limit the moves. `transfer_meta` transfers the meta shard's leadership."""
        self.controller: ClusterController | None = None
        """The controller, once it has loaded the members."""
        self._live = live
        self._peering = peering
        self._store = store
        self._clock = clock
        self._leaders = leaders
        self._settings = settings
        self._founders = founders
        self._transfer_meta = transfer_meta
        self._created: ClusterController | None = None
        """The controller, including while it is still loading the members."""
        self._broken = asyncio.Event()

    def job(self) -> Job:
        """The job that creates a controller, and replaces it whenever a bug has stopped it."""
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
        self._created = controller = ClusterController(
            self._live, self._peering, self._store, self._clock, self._leaders, self._settings, self._transfer_meta
        )
        founders, address, release = self._founders, self._peering.address(), self._peering.release
        await controller.begin(founders.addresses, address, release, founders.observers, founders.machines)
        self.controller = controller
        for part in (controller, controller.map, controller.splitting, controller.merging):
            _ = self._store.host.jobs.start(replace(part.job(), stop_owner=self._broken.set), controller.tasks)

    async def _end(self) -> None:
        controller, self._created, self.controller = self._created, None, None
        if controller is not None:
            await controller.close()
