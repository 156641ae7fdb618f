"""A machine's answers to whoever restarts machines: whether it has caught up, and whether it may stop.

`cluster.safety` decides. Nothing here runs unless somebody asks.
Invariant: two machines never have leave to stop at once. Each says that it wants to stop before it asks the others, so
at least one of two hears of the other. No controller has to remember anything.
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
"""An operator's question, which nodes do not send. The answer is the reason against it, or ""."""
CHECK_STOP: Final = Method("stop.check", NOTHING, str, 30.0)
"""The same question, whose answer gives no leave."""
IS_STOPPING: Final = Method("stop.intended", NOTHING, bool, 1.0)
IS_OTHER_STOPPING: Final = Method("stop.intended.by", NodeId, bool, 3.0)
"""An excluded node asks a machine through a node that serves."""
CATCH_UP_SECONDS: Final = 0.5
"""The time between the two looks at the cluster."""
LOOK_AGAIN_SECONDS: Final = 1.0
PERMIT_SECONDS: Final = 60.0
"""A machine that has not begun to stop so long after a yes holds the others back no longer."""
UNKNOWN: Final = "it is not known yet whether this node has caught up"


class Safety:
    """The answers of one node for its `machine`. `is_stopping`: whether it has been told to stop."""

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
        self._lack = UNKNOWN
        self._caught_up_among = 0
        """The machines that shards could use when this one was found to have caught up; 0: it has not."""
        self._looking: asyncio.Task[None] | None = None
        self._askers = 0
        self._permitted_until = -math.inf
        peering.calls.answer(MAY_STOP, self._on_may_stop)
        peering.calls.answer(CHECK_STOP, self._on_check_stop)
        peering.calls.answer(IS_STOPPING, self._on_is_stopping)
        peering.calls.answer(IS_OTHER_STOPPING, self._may_be_stopping)

    def why_not_caught_up(self, incarnation: int) -> str:
        """What the last look has found. It begins another look if that is needed.

        A yes lasts as long as the node's `incarnation`: a busy machine must not drop out of a load balancer.
        A cluster that grows towards its replication factor has new work for it, so it is looked at again then.
        """
        if incarnation != self._incarnation:
            self._incarnation, self._lack, self._caught_up_among = incarnation, UNKNOWN, 0
        machines = min(machine_count(self._peering.book.members), self._live.now.replication.factor)
        if self._caught_up_among < machines and (self._looking is None or self._looking.done()):
            self._looking = spawn(self._look(incarnation, machines), name="catching up")
        return self._lack

    async def _look(self, incarnation: int, machines: int) -> None:
        before = await self._first_look()
        now = await self._document()
        if incarnation == self._incarnation and not (before["read_only"] or now["read_only"]):
            self._lack = Outlook(before, now).why_not_caught_up(self._machine)
            self._caught_up_among = 0 if self._lack else machines
        if self._lack:
            await self._clock.sleep(LOOK_AGAIN_SECONDS)

    async def _first_look(self) -> Mapping[str, Any]:
        before = await self._document()
        await self._clock.sleep(CATCH_UP_SECONDS)
        return before

    async def why_needed(self) -> str:
        """Why this machine should not stop now. After "", the others are refused until it is back and has caught up."""
        before = await self._first_look()
        self._askers += 1
        try:
            reason = await self._why_needed_since(before)
            if not reason:
                self._permitted_until = self._now() + PERMIT_SECONDS
            return reason
        finally:
            self._askers -= 1

    async def check(self) -> str:
        """Say what `why_needed` would say, and hold no other machine back."""
        return await self._why_needed_since(await self._first_look())

    async def _why_needed_since(self, before: Mapping[str, Any]) -> str:
        stopping = await self._stopping_machines()
        # In this order: a machine that has stopped and started again says no, and is then seen to be behind.
        return Outlook(before, await self._document()).why_needed(self._machine, stopping)

    def _go_between(self) -> NodeId | None:
        """If this node is excluded, a node that it reaches and that serves. Such a node reaches all that serve."""
        watch = self._peering.link_watch
        if self._machine not in watch.verdict.excluded:
            return None
        apart = {end for link in watch.links.faults() if self._machine in link for end in link}
        return min(watch.links.running.difference(apart, watch.verdict.excluded), default=None)

    async def _document(self) -> Mapping[str, Any]:
        """The status, also if the link to the controller is cut."""
        if (go_between := self._go_between()) is None:
            return await self._status()
        try:
            answer = await self._peering.calls.to(go_between, STATUS, b"")
        except DatabaseError:
            return await self._status()
        found: dict[str, Any] = json.loads(answer)
        return found

    async def _stopping_machines(self) -> list[NodeId]:
        others = sorted({member.first for member in self._peering.book.members} - {self._machine})
        go_between = self._go_between()
        answers = await asyncio.gather(*(self._may_be_stopping(machine, go_between) for machine in others))
        return [machine for machine, answer in zip(others, answers, strict=True) if answer]

    async def _may_be_stopping(self, machine: NodeId, through: NodeId | None = None) -> bool:
        try:
            if through is not None:
                return await self._peering.calls.to(through, IS_OTHER_STOPPING, machine)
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
        """End the look that is under way."""
        await cancel_all([self._looking])
