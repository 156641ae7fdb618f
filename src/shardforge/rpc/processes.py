"""Calls between the processes on the roster. A process is named by its incarnation, so its successor is another one.

Invariant: a handler runs only while its own process and the caller are both on the roster, as the callee knows it.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, cast

from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import Clock, Network
from shardforge.rpc.calls import Caller, Method, packed, unpacked
from shardforge.rpc.retry import Backoff, is_unanswered, retry
from shardforge.scheduler.waiting import Tasks
from shardforge.versions import VersionGate

AGAIN_SECONDS: Final = 0.05
CONTROLLER_BACKOFF: Final = Backoff(0.02, 0.1)

_HEAD: Final = struct.Struct(">II")
"""Heads each call: the incarnations of its sender, and of the process that is meant."""
_WHICHEVER: Final = 0
"""Stands for whichever incarnation runs on a node."""

log = logging.getLogger("shardforge.cluster")


class Process(Protocol):
    """This process, as a member of the roster."""

    incarnation: int
    alive: bool
    calls: ProcessCalls
    listeners: list[Callable[[], None]]
    """Each is called when the roster has changed."""

    @property
    def controller_listeners(self) -> list[Callable[[], None]]:
        """Each is called when another node may have become the controller."""
        ...

    @property
    def roster(self) -> Mapping[int, NodeId]:
        """The node of each process, by incarnation, as last heard."""
        ...

    async def refresh(self) -> None:
        """Learn the present roster. Raises 57P03, and 57P01 if this process is not on it."""
        ...

    async def is_listed(self, incarnation: int) -> bool:
        """Whether a process is on the roster, which is read again for a stranger. Raises 57P03."""
        ...

    def check(self) -> None:
        """Raise 57P01 if the last roster lacks this process."""
        ...

    def check_in_touch(self) -> None:
        """Raise as `check` does, and 57P03 if no controller has answered for long."""
        ...


class ProcessCalls(Caller):
    """The calls that one incarnation makes and answers. Those to the controller are repeated until it answers."""

    def __init__(
        self,
        process: Process,
        node: NodeId,
        network: Network,
        controller_node: Callable[[], NodeId | None],
        clock: Clock,
        gate: VersionGate,
        tasks: Tasks,
    ) -> None:
        """The `tasks` end with the incarnation."""
        super().__init__(node, network, controller_node)
        self._process = process
        self._clock = clock
        self._gate = gate
        self._tasks = tasks
        self.unanswered: Counter[NodeId] = Counter()
        """How often `gather` has left each node out. By this a view can tell that it is partial."""

    def answer[A, R](self, method: Method[A, R], handler: Callable[[int, A], Awaitable[R]]) -> None:
        """Let a handler answer a method. It gets the caller's incarnation, and has to bear late copies."""
        self._handlers[method.name] = handler
        self._network.serve(method.name, partial(self._on_call, method))

    async def _on_call(self, method: Method[Any, Any], _node: NodeId, body: bytes) -> bytes:
        process, (sender, meant) = self._process, _HEAD.unpack_from(body)
        if not await process.is_listed(sender) or not process.alive or meant not in (_WHICHEVER, process.incarnation):
            raise ConsensusError("one of the two processes has ended")
        return packed(await self._handlers[method.name](sender, unpacked(body[_HEAD.size :], method.takes)))

    async def to[A, R](self, node: NodeId | None, method: Method[A, R], argument: A, meant: int = _WHICHEVER) -> R:
        """Call a node's process once. Raises what its handler raises, NetworkError, and 57P03 if it is not there."""
        process = self._process
        process.check()
        if node is None or (node == self._node and method.name not in self._handlers):
            raise ConsensusError("the process is not there")
        if node == self._node:
            return cast("R", await self._handlers[method.name](process.incarnation, argument))
        body = _HEAD.pack(process.incarnation, meant) + packed(argument)
        sent = self._network.call(node, method.name, body, method.seconds)
        # The answer of a silent node is not waited for once its process is dead, or another one is the controller.
        ends = process.controller_listeners if meant == _WHICHEVER else process.listeners
        give_up = partial(self._give_up, meant, sent)
        ends.append(give_up)
        try:
            return unpacked(await sent, method.gives)
        finally:
            ends.remove(give_up)

    def _give_up(self, meant: int, sent: asyncio.Future[bytes]) -> None:
        if meant not in self._process.roster and not sent.done():
            sent.set_exception(NetworkError("the process that was asked has gone", "08006"))

    async def to_process[A, R](self, incarnation: int, method: Method[A, R], argument: A) -> R:
        """Call one incarnation once, wherever the roster has it. Raises as `to` does."""
        return await self.to(self._process.roster.get(incarnation), method, argument, incarnation)

    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        return await retry(attempt, CONTROLLER_BACKOFF, self._clock, when=self._controller_may_answer)

    def _controller_may_answer(self, error: DatabaseError) -> bool:
        if not is_unanswered(error):
            return False
        self._process.check_in_touch()
        return True

    def are_understood[A, R](self, method: Method[A, R]) -> bool:
        """Whether every process knows a method. During an upgrade some may not."""
        return self._gate.allows(method.since)

    # ---- all other processes ---------------------------------------------------------------------

    def _others(self) -> list[int]:
        return [one for one in self._process.roster if one != self._process.incarnation]

    async def gather[A, R](self, method: Method[A, R], argument: A) -> dict[int, R]:
        """Call them once, and return the results of those that answer; none while some may not know the method."""
        others = self._others() if self.are_understood(method) else []
        nodes = {one: self._process.roster[one] for one in others}
        asked = {one: self._tasks.spawn(self.to_process(one, method, argument)) for one in others}
        if asked:
            await asyncio.wait(asked.values())
        found = {one: task.result() for one, task in asked.items() if not task.cancelled() and not task.exception()}
        self.unanswered.update([node for one, node in nodes.items() if one not in found])
        return found

    async def everywhere[A, R](
        self, method: Method[A, R], argument: A, only: Collection[int] | None = None
    ) -> dict[int, R]:
        """Call them until each has answered or is dead (rule R7). Raises a handler's refusal, and 57P01.

        Unless `only` some are meant, the roster is read again at the end, until nobody is new.
        """
        found: dict[int, R] = {}
        fresh = only is not None
        while True:
            due = [one for one in self._others() if one not in found and (only is None or one in only)]
            if not due and fresh:
                return found
            tasks = [self._tasks.spawn(self._insist(one, method, argument, found)) for one in due]
            try:
                if tasks:
                    await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()
            fresh = only is not None or await self._refreshed()

    async def _refreshed(self) -> bool:
        with suppress(ConsensusError):
            await self._process.refresh()
            return True
        await self._clock.sleep(AGAIN_SECONDS)
        self._process.check()
        return False

    async def _insist[A, R](self, incarnation: int, method: Method[A, R], argument: A, found: dict[int, R]) -> None:
        async def attempt() -> None:
            if incarnation in self._process.roster:
                found[incarnation] = await self.to_process(incarnation, method, argument)

        def may_answer(error: DatabaseError) -> bool:
            log.debug('"%s" has failed at node %s: %s', method.name, self._process.roster.get(incarnation), error)
            return is_unanswered(error)

        await retry(attempt, Backoff(AGAIN_SECONDS, AGAIN_SECONDS), self._clock, when=may_answer)
