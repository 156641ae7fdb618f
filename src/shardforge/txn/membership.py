"""One run of a process on the cluster's roster, and its calls to the other processes.

It renews its membership twice a second. By its own clock it stops serving before the controller can declare it dead.
Once it is dead, it commits nothing that was not marked before (rule R8).
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar, cast

from shardforge.errors import ConsensusError, DatabaseError, NetworkError, declared_dead
from shardforge.ids import NodeId
from shardforge.rpc.calls import Method, packed, unpacked
from shardforge.scheduler.waiting import Signal, Tasks, settle
from shardforge.shard.client import PAUSE_SECONDS_MIN, UNREACHABLE_SECONDS
from shardforge.shard.descriptor import META_START
from shardforge.shard.leader.messages import Join, Leave, Renew
from shardforge.shard.oracle.authority import LEASE_SECONDS
from shardforge.shard.services import ShardServices
from shardforge.txn.snapshots import Snapshots

RENEW_SECONDS: Final = 0.5
AGAIN_SECONDS: Final = 0.05
LEAVE_SECONDS: Final = 0.5
LEASE_NS: Final = int(LEASE_SECONDS * 1e9)

A = TypeVar("A")
R = TypeVar("R")

_STARTS: Final = struct.Struct(">II")
"""Heads each call: the incarnations of its sender, and of the process that is meant; 0 is whichever runs there."""

log = logging.getLogger("shardforge.cluster")


async def join(services: ShardServices, snapshots: Snapshots) -> Membership:
    """Enter the roster in the place of the node's last process, however long there is no controller.

    Requires: that process runs no session any more. Raises 57P03 when the meta shard has stopped on its only node.
    """
    oracle, node = services.oracle, services.host.node
    while True:
        asked_ns, former = services.clock.monotonic_ns(), oracle.roster.start_at(node)
        try:
            given = await oracle.ask(Join(node, former))
        except ConsensusError as error:
            if services.client.failure(services.client.router.shard_of(META_START)) is not None:
                raise
            log.debug("this process is no member yet: %s", error)
        else:
            if given and given[0] in oracle.members:
                return Membership(services, snapshots, given[0], asked_ns)
        if oracle.roster.start_at(node) == former:  # it has learned nothing, and a local call never yields
            await services.clock.sleep(AGAIN_SECONDS)


class Membership:
    """Made by `join`."""

    def __init__(self, services: ShardServices, snapshots: Snapshots, start: int, asked_ns: int) -> None:
        self.start = start
        self.listeners: list[Callable[[], None]] = []
        """Each is called when the roster has changed."""
        self.alive = True
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when it is off the roster."""
        self._services = services
        self._oracle = services.oracle
        self._snapshots = snapshots
        self._now_ns = services.clock.monotonic_ns
        self._until_ns = asked_ns + LEASE_NS
        self._renews = True
        self._handlers: dict[str, Callable[[int, Any], Awaitable[Any]]] = {}
        self._changed = Signal()
        self._tasks = Tasks()
        _ = self._tasks.spawn(self._renew_forever())
        self._oracle.listeners.append(self._on_roster)

    @property
    def roster(self) -> Mapping[int, NodeId]:
        """The node of each process, by incarnation, as last heard."""
        return self._oracle.members

    async def refresh(self) -> None:
        """Learn the present roster. Raises 57P03, and 57P01 if this process is not on it."""
        await self._oracle.refresh()
        self.check()

    def _on_roster(self) -> None:
        if self.start not in self.roster:
            self._end()
        for listener in list(self.listeners):
            listener()

    def _end(self) -> None:
        if self.alive:
            self.alive, self._until_ns = False, 0
            self._oracle.listeners.remove(self._on_roster)
            self._changed.send()
            settle(self.ended, None)

    async def end(self, *, leave: bool) -> None:
        """Serve no more. `leave`: tell the controller, if that takes a moment only, so that nobody waits for it."""
        leave = leave and self.alive
        self._end()
        if leave:
            await asyncio.wait({self._tasks.spawn(self._oracle.ask(Leave(self.start)))}, timeout=LEAVE_SECONDS)
        await self._tasks.stop()

    # ---- the lease -------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise 57P01 if the last roster lacks this process. Behind a fresh timestamp, that is as good as the lease."""
        if not self.alive:
            raise declared_dead()

    def held(self) -> bool:
        """Whether nobody can have declared this process dead."""
        return self._now_ns() < self._until_ns

    def give_up_lease(self) -> None:
        """Hold the lease no more, for good. From now on this process may be declared dead at any moment."""
        self._renews, self._until_ns = False, min(self._until_ns, self._now_ns())

    @property
    def lapsed_seconds(self) -> float:
        """For how long the lease has not been held."""
        return max(0.0, (self._now_ns() - self._until_ns) / 1e9)

    async def wait(self) -> None:
        """Return when the lease is held. Raises 57P01, and 57P03 when no controller answers for long."""
        while not self.held():
            self.check()
            if not await self._changed.wait(UNREACHABLE_SECONDS):
                raise _no_controller()

    async def renew(self) -> None:
        """Renew the lease, and learn the horizon. Raises 57P03."""
        oracle, asked_ns = self._oracle, self._now_ns()
        oldest = min(self._snapshots.oldest(oracle.last), oracle.awaited_from)
        call = Renew(oracle.roster.version, self.start, oldest, oracle.timeline.newest)
        if await oracle.ask(call) and self.alive and self._renews:
            self._until_ns = max(self._until_ns, asked_ns + LEASE_NS)
            self._changed.send()

    async def _renew_forever(self) -> None:
        while self.alive:
            _ = self._tasks.spawn(self.renew())  # a lost renewal must not keep the next one back
            await self._services.clock.sleep(RENEW_SECONDS)

    # ---- calls between processes -----------------------------------------------------------------

    def answer(self, method: Method[A, R], handler: Callable[[int, A], Awaitable[R]]) -> None:
        """Let a handler answer a method. It gets the caller's incarnation, and has to bear late copies."""
        self._handlers[method.name] = handler
        self._services.network.serve(method.name, partial(self._on_call, method))

    async def _on_call(self, method: Method[Any, Any], _node: NodeId, body: bytes) -> bytes:
        sender, meant = _STARTS.unpack_from(body)
        if sender not in self.roster:
            await self._oracle.refresh()
        if not self.alive or meant not in (0, self.start) or sender not in self.roster:
            raise ConsensusError("one of the two processes has ended")
        return packed(await self._handlers[method.name](sender, unpacked(body[_STARTS.size :], method.takes)))

    async def _call(self, node: NodeId | None, start: int, method: Method[A, R], argument: A) -> R:
        self.check()
        if node is None or (node == self._services.host.node and method.name not in self._handlers):
            raise ConsensusError("the process is not there")
        if node == self._services.host.node:
            return cast("R", await self._handlers[method.name](self.start, argument))
        body = _STARTS.pack(self.start, start) + packed(argument)
        sent = self._services.network.call(node, method.name, body, method.seconds)
        # The answer of a silent node is not waited for once its process is dead, or another one is the controller.
        ends = self.listeners if start else self._services.client.router.shard_of(META_START).listeners
        give_up = partial(self._give_up, start, sent)
        ends.append(give_up)
        try:
            return unpacked(await sent, method.gives)
        finally:
            ends.remove(give_up)

    def _give_up(self, start: int, sent: asyncio.Future[bytes]) -> None:
        if start not in self.roster and not sent.done():
            sent.set_exception(NetworkError("the process that was asked has gone", "08006"))

    async def call(self, start: int, method: Method[A, R], argument: A) -> R:
        """Call a process once. Raises what its handler raises, NetworkError, and 57P03 if it is not there."""
        return await self._call(self.roster.get(start), start, method, argument)

    async def gather(self, method: Method[A, R], argument: A) -> dict[int, R]:
        """Call the other processes once; the results of those that answer."""
        asked = {
            start: self._tasks.spawn(self.call(start, method, argument)) for start in self.roster if start != self.start
        }
        if asked:
            await asyncio.wait(asked.values())
        return {start: task.result() for start, task in asked.items() if not task.cancelled() and not task.exception()}

    async def everywhere(self, method: Method[A, R], argument: A, only: Collection[int] | None = None) -> dict[int, R]:
        """Call the other processes until each has answered or is dead (rule R7). Raises a handler's refusal, 57P01.

        Unless `only` some are meant, the roster is read again at the end, until nobody is new.
        """
        found: dict[int, R] = {}
        fresh = only is not None
        while True:
            due = [
                one for one in self.roster if one != self.start and one not in found and (only is None or one in only)
            ]
            if not due and fresh:
                return found
            tasks = [self._tasks.spawn(self._insist(start, method, argument, found)) for start in due]
            try:
                if tasks:
                    await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()
            fresh = only is not None or await self._refreshed()

    async def _refreshed(self) -> bool:
        with suppress(ConsensusError):
            await self.refresh()
            return True
        await self._services.clock.sleep(AGAIN_SECONDS)
        self.check()
        return False

    async def _insist(self, start: int, method: Method[A, R], argument: A, found: dict[int, R]) -> None:
        while start in self.roster:
            try:
                found[start] = await self.call(start, method, argument)
            except DatabaseError as error:
                if not _is_passing(error):
                    raise
                log.debug('"%s" waits for node %s: %s', method.name, self.roster.get(start), error)
            else:
                return
            await self._services.clock.sleep(AGAIN_SECONDS)

    async def to_controller(self, method: Method[A, R], argument: A) -> R:
        """Call whichever process is the controller, until it answers. Raises its refusal; 57P03 if there is none."""
        services, pause = self._services, PAUSE_SECONDS_MIN
        while True:
            try:
                return await self._call(services.controller, 0, method, argument)
            except DatabaseError as error:
                if not _is_passing(error):
                    raise
            if self.lapsed_seconds > UNREACHABLE_SECONDS - LEASE_SECONDS:
                raise _no_controller()
            await services.clock.sleep(pause)
            pause = min(2 * pause, 2 * AGAIN_SECONDS)


def _is_passing(error: DatabaseError) -> bool:
    return isinstance(error, NetworkError) or error.sqlstate == "57P03"


def _no_controller() -> ConsensusError:
    return ConsensusError(
        "this node cannot reach a majority of the cluster",
        hint="Try again in a moment, or look at it with: shardforge cluster status",
    )
