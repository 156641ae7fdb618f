"""Implements calls between the processes on the roster, the controller's list of live processes.

A process gets a new *incarnation* number each time it joins the roster, and is addressed by that number. Its successor
on the same node is therefore a different destination. `to_process` calls one process, `gather` calls all others once,
and `everywhere` retries until each of them has responded or died.

Invariant: a handler runs only while both its own process and the caller are on the callee's copy of the roster.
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

_HEADER: Final = struct.Struct(">II")
"""The header of each call: the incarnations of the sender and of the intended recipient."""
_WHICHEVER: Final = 0
"""Addresses whichever incarnation is running on the node."""

log = logging.getLogger("shardforge.cluster")


class Process(Protocol):
    """This process, as a member of the roster."""

    incarnation: int
    alive: bool
    calls: ProcessCalls
    listeners: list[Callable[[], None]]
    """Callbacks that run when the roster changes."""

    @property
    def controller_listeners(self) -> list[Callable[[], None]]:
        """Callbacks that run when the controller may have changed."""
        ...

    @property
    def roster(self) -> Mapping[int, NodeId]:
        """The last known roster: the node of each process, by incarnation."""
        ...

    async def refresh(self) -> None:
        """Fetch the current roster. Raises 57P03, or 57P01 if this process is not on it."""
        ...

    async def is_listed(self, incarnation: int) -> bool:
        """Whether a process is on the roster. Refreshes the roster if the process is unknown. Raises 57P03."""
        ...

    def check(self) -> None:
        """Raise 57P01 if this process is not on the last known roster."""
        ...

    def check_in_touch(self) -> None:
        """Like `check`, but also raise 57P03 if no controller has responded for a long time."""
        ...


class ProcessCalls(Caller):
    """The calls that one incarnation makes and handles. Calls to the controller are retried until it responds."""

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
        """`tasks` are cancelled when the incarnation ends."""
        super().__init__(node, network, controller_node)
        self._process = process
        self._clock = clock
        self._gate = gate
        self._tasks = tasks
        self.unanswered: Counter[NodeId] = Counter()
        """How often each node has failed to respond to `gather`.

        A system view uses this to detect incomplete results.
        """

    def answer[A, R](self, method: Method[A, R], handler: Callable[[int, A], Awaitable[R]]) -> None:
        """Register a handler for a method.

        It receives the caller's incarnation, and must tolerate delayed duplicates.
        """
        self._handlers[method.name] = handler
        self._network.serve(method.name, partial(self._on_call, method))

    async def _on_call(self, method: Method[Any, Any], _node: NodeId, body: bytes) -> bytes:
        process, (sender, meant) = self._process, _HEADER.unpack_from(body)
        if not await process.is_listed(sender) or not process.alive or meant not in (_WHICHEVER, process.incarnation):
            raise ConsensusError("one of the two processes has ended")
        return packed(await self._handlers[method.name](sender, unpacked(body[_HEADER.size :], method.takes)))

    async def to[A, R](self, node: NodeId | None, method: Method[A, R], argument: A, meant: int = _WHICHEVER) -> R:
        """Call a node's process once. Raises the handler's error, NetworkError, or 57P03 if the process is absent."""
        process = self._process
        process.check()
        if node is None or (node == self._node and method.name not in self._handlers):
            raise ConsensusError("the process is not there")
        if node == self._node:
            return cast("R", await self._handlers[method.name](process.incarnation, argument))
        body = _HEADER.pack(process.incarnation, meant) + packed(argument)
        response = self._network.call(node, method.name, body, method.seconds)
        # Stop waiting for an unresponsive node once its process is dead, or once the controller changes.
        listeners = process.controller_listeners if meant == _WHICHEVER else process.listeners
        give_up = partial(self._fail_if_dead, meant, response)
        listeners.append(give_up)
        try:
            return unpacked(await response, method.gives)
        finally:
            listeners.remove(give_up)

    def _fail_if_dead(self, meant: int, sent: asyncio.Future[bytes]) -> None:
        if meant not in self._process.roster and not sent.done():
            sent.set_exception(NetworkError("the called process is no longer available", "08006"))

    async def to_process[A, R](self, incarnation: int, method: Method[A, R], argument: A) -> R:
        """Call an incarnation once, at the node that the roster lists for it. Raises the same errors as `to`."""
        return await self.to(self._process.roster.get(incarnation), method, argument, incarnation)

    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        return await retry(attempt, CONTROLLER_BACKOFF, self._clock, when=self._controller_may_answer)

    def _controller_may_answer(self, error: DatabaseError) -> bool:
        if not is_unanswered(error):
            return False
        self._process.check_in_touch()
        return True

    def are_understood[A, R](self, method: Method[A, R]) -> bool:
        """Whether every process supports a method. During an upgrade some may not."""
        return self._gate.allows(method.since)

    # ---- all other processes ---------------------------------------------------------------------

    def _others(self) -> list[int]:
        return [one for one in self._process.roster if one != self._process.incarnation]

    async def gather[A, R](self, method: Method[A, R], argument: A) -> dict[int, R]:
        """Call every other process once and return the successful results.

        Calls no process if some may not support the method.
        """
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
        """Call every other process until it has responded or died (rule R7). Raises a handler's error, or 57P01.

        Unless `only` restricts the recipients, the roster is refreshed at the end, and the calls repeat until no new
        process appears.
        """
        results: dict[int, R] = {}
        fresh = only is not None
        while True:
            pending = [one for one in self._others() if one not in results and (only is None or one in only)]
            if not pending and fresh:
                return results
            tasks = [self._tasks.spawn(self._insist(one, method, argument, results)) for one in pending]
            try:
                if tasks:
                    await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()
            fresh = only is not None or await self._try_refresh()

    async def _try_refresh(self) -> bool:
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
