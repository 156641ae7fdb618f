"""Carries calls to the replicas of other nodes, and ends those that wait for a leader that was replaced.

A node that falls silent breaks no connection, so a call to it would wait for its whole time limit. While a call is
overdue, the shard's other replicas are asked whether they lead. Once one does, the call is answered with its name.

Invariant: ending a call early is as safe as losing its answer, which every caller has to bear.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Network
from shardforge.shard.remote import calls
from shardforge.shard.remote.calls import Answer, Call, Head, NotLeader, Reached, Where
from shardforge.shard.remote.service import ShardService

ANSWER_SECONDS: Final = 5.0
PROBE_SECONDS: Final = 1.0
LOOK_SECONDS: Final = 0.1
"""A call is overdue at the second look that finds it unanswered."""
HOLDERS_MAX: Final = 5
"""So many of the likeliest holders of a shard are asked."""

log = logging.getLogger("shardforge.shard")


class _Asked(NamedTuple):
    node: NodeId
    head: Head
    look: int
    """The number of the last look before the call."""


class Asker:
    """The calls of one leader term."""

    def __init__(
        self,
        node: NodeId,
        service: ShardService,
        network: Network,
        holders: Callable[[ShardId], Sequence[NodeId]],
    ) -> None:
        """`holders` lists the nodes that may have a replica of a shard, the likeliest first."""
        self._node = node
        self._service = service
        self._network = network
        self._holders = holders
        self._unanswered: dict[asyncio.Future[bytes], _Asked] = {}
        self._probes: dict[tuple[ShardId, NodeId], asyncio.Task[None]] = {}
        self._looks = 0
        self._timer: asyncio.TimerHandle | None = None

    async def ask(self, node: NodeId, call: Call) -> Answer:
        """Have a node, this one included, answer a call. Raises DatabaseError."""
        if node == self._node:
            return await self._service.answer(call)
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()
        sent = self._network.call(node, calls.METHOD, calls.encode(call), ANSWER_SECONDS)
        sent.add_done_callback(partial(_pass_on, answer))
        self._unanswered[answer] = _Asked(node, call.head, self._looks)
        if self._timer is None:
            self._timer = loop.call_later(LOOK_SECONDS, self._look)
        try:
            return calls.decode_answer(await answer)
        finally:
            del self._unanswered[answer]
            sent.cancel()

    def _look(self) -> None:
        self._looks += 1
        overdue = {(one.node, one.head.shard): one for one in self._unanswered.values() if one.look < self._looks - 1}
        for (silent, shard), asked in overdue.items():
            for node in [node for node in self._holders(shard) if node != silent][:HOLDERS_MAX]:
                if (shard, node) not in self._probes:
                    self._probes[shard, node] = asyncio.create_task(self._probe(node, asked.head), name="probe")
        self._timer = asyncio.get_running_loop().call_later(LOOK_SECONDS, self._look) if self._unanswered else None

    async def _probe(self, node: NodeId, head: Head) -> None:
        """End the shard's calls to other nodes if this one leads it."""
        try:
            answer = await self._unwatched(node, Where(head))
        except DatabaseError as error:
            log.debug("shard %d: node %d does not say whether it leads: %s", head.shard, node, error)
            return
        finally:
            del self._probes[head.shard, node]
        # Only its own word counts: a follower may name a leader of long ago.
        if isinstance(answer, Reached) or answer == NotLeader(node):
            for waiting, asked in self._unanswered.items():
                if asked.head.shard == head.shard and asked.node != node and not waiting.done():
                    waiting.set_result(calls.encode(NotLeader(node)))

    async def _unwatched(self, node: NodeId, call: Call) -> Answer:
        if node == self._node:
            return await self._service.answer(call)
        return calls.decode_answer(await self._network.call(node, calls.METHOD, calls.encode(call), PROBE_SECONDS))


def _pass_on(answer: asyncio.Future[bytes], sent: asyncio.Future[bytes]) -> None:
    error = NetworkError("the call was given up", "08006") if sent.cancelled() else sent.exception()
    if answer.done():
        return
    if error is None:
        answer.set_result(sent.result())
    else:
        answer.set_exception(error)
