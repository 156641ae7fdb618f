"""`ports.Network` between simulated nodes: frames are lost, doubled, delayed and overtaken, calls go unanswered."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, CallHandler, refused
from shardforge.sim.world import World

log = logging.getLogger("shardforge.sim")


class SimNetwork:
    """The network as one running node sees it."""

    def __init__(self, world: World, node: NodeId) -> None:
        self._world = world
        self._node = node
        self._known: set[NodeId] = set()
        self._take: Callable[[NodeId, bytes], None] = lambda _sender, _frame: None
        self._lose: Callable[[NodeId], None] = lambda _node: None
        self._handlers: dict[str, CallHandler] = {}
        self._answering: dict[int, tuple[asyncio.Future[bytes], SimNetwork, Settle]] = {}
        """Answers to others that have yet to come, in the order of their calls."""
        self._calls = 0
        self._waiting: list[Callable[[], None]] = []
        """The deliveries that arrived while the node was paused."""
        world.networks[node] = self

    def close(self) -> None:
        """The node is gone: nothing reaches it, and it says nothing more. Who waits for its answers loses them."""
        if not self._closed:
            del self._world.networks[self._node]
            for other in self._world.networks.values():
                asyncio.get_running_loop().call_later(self._world.delay(), other._broken, self._node)
        answering, self._answering = self._answering, {}
        for answer, asker, told in answering.values():
            answer.cancel()
            lost = NetworkError(f"the connection to node {self._node} was lost", "08006")
            asyncio.get_running_loop().call_later(self._world.delay(), self._hand_over, asker, partial(told, lost))

    @property
    def _closed(self) -> bool:
        return self._world.networks.get(self._node) is not self

    def set_address(self, node: NodeId, address: str) -> None:
        """Speak to a node from now on."""
        self._known.add(node)

    def forget(self, node: NodeId) -> None:
        """Speak to it no more."""
        self._known.discard(node)

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for frames."""
        self._take = handler

    def has_older_nodes(self) -> bool:
        """All nodes are of one version."""
        return False

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for a broken connection from a node."""
        self._lose = handler

    def _broken(self, node: NodeId) -> None:
        if not self._closed and (node, self._node) not in self._world.cut:
            self._when_awake(partial(self._lose, node))

    def serve(self, method: str, handler: CallHandler) -> None:
        """Set the handler for calls of a method."""
        self._handlers[method] = handler

    # ---- frames ----------------------------------------------------------------------------------

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send a frame, once or twice."""
        world = self._world
        if self._closed or node not in self._known:
            return
        copies = 1
        if world.weather.duplicates and world.random.random() < world.weather.duplicates:
            copies = 2
        for _ in range(copies):
            loop = asyncio.get_running_loop()
            loop.call_later(world.delay(), self._deliver, node, frame)

    def _deliver(self, node: NodeId, frame: bytes) -> None:
        to = self._reached(node)
        if to is not None:
            to._when_awake(partial(to._receive, self._node, frame))

    def _receive(self, sender: NodeId, frame: bytes) -> None:
        self._world.deliveries += 1
        self._world.note(b"%d>%d %s" % (sender, self._node, frame))
        self._take(sender, frame)

    def _reached(self, node: NodeId) -> SimNetwork | None:
        """The other node's network, if something that we sent comes through to it."""
        to = self._world.networks.get(node)
        return to if to is not None and self._world.arrives(self._node, node) else None

    def _when_awake(self, work: Callable[[], None]) -> None:
        if self._world.paused(self._node):
            self._waiting.append(work)
        else:
            work()

    def wake(self) -> None:
        """Take what came while the node stood still; other work of it may come before."""
        waiting, self._waiting = self._waiting, []
        asyncio.get_running_loop().call_later(self._world.delay(), self._take_all, waiting)

    def _take_all(self, waiting: list[Callable[[], None]]) -> None:
        for work in waiting:
            if not self._closed:
                work()

    # ---- calls -----------------------------------------------------------------------------------

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Ask another node; what it answers, or a DatabaseError."""
        if node not in self._known:
            return refused(NetworkError(f"the address of node {node} is not known", "08006"))
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()
        late = loop.call_later(seconds, settle, answer, NetworkError(f"node {node} does not answer", "08006"))
        answer.add_done_callback(lambda _: late.cancel())
        loop.call_later(self._world.delay(), self._ask, node, method, body, answer)
        return answer

    def _ask(self, node: NodeId, method: str, body: bytes, answer: asyncio.Future[bytes]) -> None:
        to = None if self._closed else self._reached(node)
        if to is not None:
            to._when_awake(partial(to._answer, self, method, body, partial(settle, answer)))

    def _answer(self, asker: SimNetwork, method: str, body: bytes, told: Settle) -> None:
        tell = partial(self._tell, asker, told)
        handler = self._handlers.get(method)
        if handler is None:
            tell(NetworkError(f'node {self._node} does not answer "{method}"', "08P01"))
            return
        try:
            answer = handler(asker._node, body)
        except Exception as error:  # noqa: BLE001  # whatever it is, the caller is told
            tell(error)
            return
        if isinstance(answer, bytes):
            tell(answer)
            return
        self._calls = number = self._calls + 1
        coming = asyncio.ensure_future(answer)
        self._answering[number] = coming, asker, told
        coming.add_done_callback(partial(self._answered, number, tell))

    def _answered(self, number: int, tell: Settle, answer: asyncio.Future[bytes]) -> None:
        if self._answering.pop(number, None) is None:
            return  # this node is gone
        if answer.cancelled():
            tell(NetworkError("the call was given up there", "08006"))
        else:
            tell(answer.exception() or answer.result())

    def _tell(self, asker: SimNetwork, told: Settle, outcome: bytes | BaseException) -> None:
        if isinstance(outcome, BaseException) and not isinstance(outcome, DatabaseError):
            log.error("answering a call of node %d ended on an internal error", asker._node, exc_info=outcome)
            outcome = DatabaseError("internal error", "XX000")
        asyncio.get_running_loop().call_later(self._world.delay(), self._say, asker, partial(told, outcome))

    def _say(self, asker: SimNetwork, told: Callable[[], None]) -> None:
        if not self._closed:
            self._hand_over(asker, told)

    def _hand_over(self, asker: SimNetwork, told: Callable[[], None]) -> None:
        if self._reached(asker._node) is asker:
            asker._when_awake(told)


Settle = Callable[["bytes | BaseException"], None]
"""Gives a caller what became of its call."""


def settle(answer: asyncio.Future[bytes], outcome: bytes | BaseException) -> None:
    """Give a caller what became of its call, unless it has given up."""
    if answer.done():
        return
    if isinstance(outcome, bytes):
        answer.set_result(outcome)
    else:
        answer.set_exception(outcome)
