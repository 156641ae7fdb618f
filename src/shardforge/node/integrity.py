"""Implements the server side of `cluster verify --constraints`, which checks stored rows against their constraints.

The command starts a check on the node that it is connected to, and then polls for findings. A check may take hours and
holds a snapshot, so it cancels itself when it is no longer polled. It sends only ordinary reads to other nodes, so it
also works while they run the previous release.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.scheduler.waiting import Signal, cancel_all, ended
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.ddl.integrity.findings import Finding
from shardforge.sql.session.background.integrity import IntegrityCheck
from shardforge.sql.session.instance import Instance

POLL_SECONDS: Final = 1.0
ABANDONED_SECONDS: Final = 30.0
FINDINGS_PER_POLL: Final = 200


class CheckProgress(msgspec.Struct, frozen=True):
    """The number of tables checked so far, and the next batch of findings."""

    tables: int
    checked: int
    findings: list[Finding]
    done: bool


BEGIN_CHECK = Method("constraints.begin", NOTHING, tuple[NodeId, int])
"""Starts a check, and returns its node and its number."""
POLL_CHECK = Method("constraints.poll", tuple[NodeId, int, int], CheckProgress, 20.0)
"""Takes the check's node and number, and the count of findings that the caller already has."""


class IntegrityChecks:
    """The running checks of one node."""

    def __init__(self, node: NodeId, calls: Calls, clock: Clock, instance: Callable[[], Instance | None]) -> None:
        self._node = node
        self._calls = calls
        self._instance = instance
        self._last = clock.wall_us()  # so that a number from before a restart never matches a new check
        self._running: dict[int, tuple[IntegrityCheck, asyncio.Task[None], Signal]] = {}
        calls.answer(BEGIN_CHECK, self._on_begin)
        calls.answer(POLL_CHECK, self._on_poll)

    async def _on_begin(self, _nothing: None) -> tuple[NodeId, int]:
        instance = self._instance()
        if instance is None or instance.is_stale:
            raise ConsensusError(f"node {self._node} does not serve at present", hint="Try again in a moment.")
        self._last += 1
        check = IntegrityCheck(instance)
        self._running[self._last] = check, instance.tasks.spawn(preemptible(check.run())), Signal()
        _ = instance.tasks.spawn(self._end_when_abandoned(self._last))
        return self._node, self._last

    async def _end_when_abandoned(self, number: int) -> None:
        _, task, polled = self._running[number]
        try:
            while await polled.wait(ABANDONED_SECONDS):
                continue
        finally:
            del self._running[number]
        await cancel_all([task])

    async def _on_poll(self, request: tuple[NodeId, int, int]) -> CheckProgress:
        node, number, received = request
        if node != self._node:  # a load balancer routed this call to a different node
            return await self._calls.to(node, POLL_CHECK, request)
        if number not in self._running:
            raise self._interrupted()
        check, task, polled = self._running[number]
        polled.send()
        await ended(task, POLL_SECONDS)
        if task.cancelled():
            raise self._interrupted()
        if task.done():
            task.result()
        end = received + FINDINGS_PER_POLL
        done = task.done() and end >= len(check.findings)
        return CheckProgress(check.tables, check.checked, check.findings[received:end], done)

    def _interrupted(self) -> DatabaseError:
        return ConsensusError(f"the check at node {self._node} was interrupted", hint="Try again in a moment.")
