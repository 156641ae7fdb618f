"""Answers the questions of a rolling restart: whether this machine has caught up, and whether it may stop.

The HTTP health probe asks the first, and an operator asks the second before stopping a machine. Each check fetches the
cluster's status twice, `CATCH_UP_SECONDS` apart, and `cluster.safety` decides from the two documents. A check for
stopping also asks every other machine whether it is about to stop. Nothing here runs except on request.

Invariant: two machines never have permission to stop at the same time. Each announces its intent to stop before it asks
the others, so of any two, at least one sees the other. The controller holds no state for this.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from shardforge.cluster.members import machine_count
from shardforge.cluster.safety import Outlook
from shardforge.config.live import LiveConfig
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.reports import STATUS
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.waiting import cancel_all, spawn

MAY_STOP: Final = Method("stop.may", NOTHING, str, 30.0)
"""Requests permission to stop. Only operators send it. Returns the reason against stopping, or ""."""
CHECK_STOP: Final = Method("stop.check", NOTHING, str, 30.0)
"""The same check as `MAY_STOP`, but it grants no permission."""
IS_STOPPING: Final = Method("stop.intended", NOTHING, bool, 1.0)
IS_OTHER_STOPPING: Final = Method("stop.intended.by", NodeId, bool, 3.0)
"""`IS_STOPPING`, relayed through a serving node, for a caller that is excluded because of a cut link."""
CATCH_UP_SECONDS: Final = 0.5
"""The interval between the two status snapshots."""
RECHECK_SECONDS: Final = 1.0
PERMIT_SECONDS: Final = 60.0
"""A permission to stop expires after this long if the machine has not started stopping, and no longer blocks others."""
UNKNOWN: Final = "it is not known yet whether this node has caught up"


class Safety:
    """Runs these checks for one node's `machine`. `is_stopping` returns whether the node has been asked to stop."""

    def __init__(
        self,
        machine: NodeId,
        live: LiveConfig,
        peering: NodeAgent,
        clock: Clock,
        status: Callable[[], Awaitable[Mapping[str, Any]]],
        is_stopping: Callable[[], bool],
    ) -> None:
        self._machine = machine
        self._live = live
        self._peering = peering
        self._clock = clock
        self._status = status
        self._is_stopping = is_stopping
        self._incarnation = 0
        self._lag_reason = UNKNOWN
        self._caught_up_among = 0
        """The cluster's machine count, capped at the replication factor, when this machine last passed the check.

        0 if it has not passed yet.
        """
        self._check_task: asyncio.Task[None] | None = None
        self._askers = 0
        self._permitted_until = -math.inf
        peering.calls.answer(MAY_STOP, self._on_may_stop)
        peering.calls.answer(CHECK_STOP, self._on_check_stop)
        peering.calls.answer(IS_STOPPING, self._on_is_stopping)
        peering.calls.answer(IS_OTHER_STOPPING, self._may_be_stopping)

    def why_not_caught_up(self, incarnation: int) -> str:
        """Return the result of the last check, and start a new check in the background if one is needed.

        A positive result lasts for the node's whole `incarnation`, so that a busy machine does not drop out of a load
        balancer. The check is repeated if the cluster grows toward its replication factor, because that gives the
        machine new work.
        """
        if incarnation != self._incarnation:
            self._incarnation, self._lag_reason, self._caught_up_among = incarnation, UNKNOWN, 0
        machines = min(machine_count(self._peering.book.members), self._live.now.replication.factor)
        if self._caught_up_among < machines and (self._check_task is None or self._check_task.done()):
            self._check_task = spawn(self._look(incarnation, machines), name="catching up")
        return self._lag_reason

    async def _look(self, incarnation: int, machines: int) -> None:
        before = await self._baseline_status()
        now = await self._document()
        if incarnation == self._incarnation and not (before["read_only"] or now["read_only"]):
            self._lag_reason = Outlook(before, now).why_not_caught_up(self._machine)
            self._caught_up_among = 0 if self._lag_reason else machines
        if self._lag_reason:
            await self._clock.sleep(RECHECK_SECONDS)

    async def _baseline_status(self) -> Mapping[str, Any]:
        before = await self._document()
        await self._clock.sleep(CATCH_UP_SECONDS)
        return before

    async def why_needed(self) -> str:
        """Return the reason why this machine should not stop now, or "" to grant it permission to stop.

        After a permission, other machines are refused until this one has restarted and caught up, or the permission has
        expired.
        """
        before = await self._baseline_status()
        self._askers += 1
        try:
            reason = await self._why_needed_since(before)
            if not reason:
                self._permitted_until = self._now() + PERMIT_SECONDS
            return reason
        finally:
            self._askers -= 1

    async def check(self) -> str:
        """Return what `why_needed` would, without blocking any other machine from stopping."""
        return await self._why_needed_since(await self._baseline_status())

    async def _why_needed_since(self, before: Mapping[str, Any]) -> str:
        stopping = await self._stopping_machines()
        # Fetch the status last. A machine that has just restarted reports that it is not stopping, but the later status
        # shows that it lags.
        return Outlook(before, await self._document()).why_needed(self._machine, stopping)

    def _relay_node(self) -> NodeId | None:
        """Return a serving node to relay calls through if a cut link has excluded this node, otherwise None.

        A serving node can reach all other serving nodes.
        """
        watch = self._peering.link_watch
        if self._machine not in watch.verdict.excluded:
            return None
        apart = {end for link in watch.links.faults() if self._machine in link for end in link}
        return min(watch.links.running.difference(apart, watch.verdict.excluded), default=None)

    async def _document(self) -> Mapping[str, Any]:
        """Fetch the status document, even if the link to the controller is cut."""
        if (relay := self._relay_node()) is None:
            return await self._status()
        try:
            answer = await self._peering.calls.to(relay, STATUS, b"")
        except DatabaseError:
            return await self._status()
        found: dict[str, Any] = json.loads(answer)
        return found

    async def _stopping_machines(self) -> list[NodeId]:
        others = sorted({member.first for member in self._peering.book.members} - {self._machine})
        relay = self._relay_node()
        answers = await asyncio.gather(*(self._may_be_stopping(machine, relay) for machine in others))
        return [machine for machine, answer in zip(others, answers, strict=True) if answer]

    async def _may_be_stopping(self, machine: NodeId, relay: NodeId | None = None) -> bool:
        try:
            if relay is not None:
                return await self._peering.calls.to(relay, IS_OTHER_STOPPING, machine)
            return await self._peering.calls.to(machine, IS_STOPPING, None)
        except DatabaseError:
            return True

    async def _on_may_stop(self, _nothing: None) -> str:
        return await self.why_needed()

    async def _on_check_stop(self, _nothing: None) -> str:
        return await self.check()

    async def _on_is_stopping(self, _nothing: None) -> bool:
        return bool(self._askers) or self._now() < self._permitted_until or self._is_stopping()

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9

    async def stop(self) -> None:
        """Cancel the check that is in progress."""
        await cancel_all([self._check_task])
