"""TCP between simulated nodes: data arrives in order, or the connection breaks, and each side notices later.

Over such cables run the real connections of clients whose sessions another node holds, and the calls for their steps.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.server.peer.origin import Origin, unpack_origin
from shardforge.server.pgwire.connection import Connection
from shardforge.server.pgwire.forwarding import Forwarding
from shardforge.server.sessions import Sessions
from shardforge.sim.network import settle
from shardforge.sim.world import World

NOTICED_SECONDS: Final = 1.0
"""A connection that has broken is noticed within so long. That of a node which has crashed is noticed at once."""
LOOK_SECONDS: Final = 0.25
BREAKS: Final = 0.02
"""In weather that loses frames, a delivery breaks its cable so many times less often than a frame is lost."""


class Cable:
    """One connection. Side 0 has dialled it."""

    def __init__(self, world: World, ports: tuple[Port, Port]) -> None:
        self._world = world
        self.ports = ports
        self.broken = False
        self.on_lost: list[Callable[[], None]] = [lambda: None, lambda: None]
        """By side."""
        self._under_way: tuple[deque[Callable[[], None]], ...] = (deque(), deque())
        for port in ports:
            port.cables[self] = None
        self._watch()

    def _watch(self) -> None:
        one, other = (port.node for port in self.ports)
        if {(one, other), (other, one)} & self._world.cut:
            self.tear(NOTICED_SECONDS)
        if not self.broken:
            asyncio.get_running_loop().call_later(LOOK_SECONDS, self._watch)

    def send(self, side: int, arrive: Callable[[], None]) -> None:
        """Have `arrive` called at the other side, behind what was sent before."""
        queue = self._under_way[side]
        if not self.broken:
            queue.append(arrive)
            if len(queue) == 1:
                self.ports[1 - side].spawn(self._carry(side))

    async def _carry(self, side: int) -> None:
        world, queue = self._world, self._under_way[side]
        sender, receiver = self.ports[side].node, self.ports[1 - side].node
        while queue and not self.broken:
            together = world.random.randint(1, len(queue))
            await asyncio.sleep(world.delay())
            await world.while_paused(receiver)
            if (sender, receiver) in world.cut or world.random.random() < world.weather.loss * BREAKS:
                self.tear(NOTICED_SECONDS)
            for _ in range(together):
                if not self.broken:
                    queue[0]()
                queue.popleft()

    def tear(self, noticed_seconds: float) -> None:
        """Nothing arrives any more; each side notices it within so long."""
        if not self.broken:
            self.broken = True
            for side, port in enumerate(self.ports):
                del port.cables[self]
                port.spawn(self._noticed(side, self._world.random.uniform(0, noticed_seconds)))

    async def _noticed(self, side: int, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await self._world.while_paused(self.ports[side].node)
        self.on_lost[side]()


class Plug(asyncio.Transport):
    """One side of a cable, for a protocol."""

    def __init__(self, cable: Cable, side: int, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.other = self
        self._cable = cable
        self._side = side
        self._protocol = protocol
        self._closing = False
        cable.on_lost[side] = self._lost

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Let the other side have it."""
        if not self._closing:
            self._cable.send(self._side, partial(self.other._receive, bytes(data)))

    def _receive(self, data: bytes) -> None:
        if not self._closing:
            self._protocol.data_received(data)

    def is_closing(self) -> bool:
        """Whether the connection has ended on this side."""
        return self._closing

    def close(self) -> None:
        """End the connection, behind what was written."""
        if not self._closing:
            self._cable.send(self._side, partial(self._cable.tear, 0))
            self._lost()

    abort = close

    def pause_reading(self) -> None:
        """Do nothing: little data arrives."""

    def resume_reading(self) -> None:
        """Nothing was held back."""

    def _lost(self) -> None:
        if not self._closing:
            self._closing = True
            asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)


class Port:
    """One running node's connections to the others: `Peers`, and what the real server does with them."""

    def __init__(self, world: World, node: NodeId, sessions: Sessions) -> None:
        self._world = world
        self.node = node
        self._sessions = sessions
        self.cables: dict[Cable, None] = {}
        self._connections: set[Connection] = set()
        self._lines: dict[NodeId, tuple[Cable, list[asyncio.Future[bytes]]]] = {}
        """For the calls to each node: a cable, and the answers that have yet to come."""
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._order: list[Connection] = []
        self._forwarding = Forwarding(sessions, self, partial(self.accept, node))
        world.ports[node] = self

    def accept(self, node: NodeId | None, origin: Origin | None) -> Connection:
        """A connection for a client: one that `node` has sent, or one that has come by itself."""
        forwarding = self._forwarding if origin is None else None
        made = Connection(self._sessions, self._connections, forwarding=forwarding, origin=origin, origin_node=node)
        self._order = [*(one for one in self._order if one in self._connections), made]
        return made

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run in the background, for as long as the node does."""
        if self._world.ports.get(self.node) is not self:
            work.close()
            return
        task = asyncio.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def close(self) -> None:
        """The node is gone."""
        del self._world.ports[self.node]
        for cable in list(self.cables):
            cable.tear(self._world.delay())
        for task in list(self._tasks):
            task.cancel()
        for _, waiting in self._lines.values():
            _fail(waiting)
        connections = [one for one in self._order if one in self._connections]
        for connection in connections:
            connection.abort()
        for connection in connections:
            while connection in self._connections:
                await connection.wait_closed()

    def _reached(self, node: NodeId) -> Port:
        other = self._world.ports.get(node)
        if other is None or self._world.ports.get(self.node) is not self or (self.node, node) in self._world.cut:
            raise NetworkError(f"node {node} cannot be reached", "08006")
        return other

    async def open_splice(self, node: NodeId, preamble: bytes, make: Callable[[], asyncio.Protocol]) -> Plug:
        """A new connection to the leader for a client. Raises DatabaseError."""
        await asyncio.sleep(self._world.delay())
        other = self._reached(node)
        if self._world.paused(node) or not other._sessions.serves:
            raise ConsensusError(f"node {node} does not serve at present")
        cable, protocols = Cable(self._world, (self, other)), (make(), other.accept(self.node, unpack_origin(preamble)))
        near, far = Plug(cable, 0, protocols[0]), Plug(cable, 1, protocols[1])
        near.other, far.other = far, near
        protocols[0].connection_made(near)
        protocols[1].connection_made(far)
        return near

    def call(self, node: NodeId, method: str, body: bytes, seconds: float) -> asyncio.Future[bytes]:
        """The answer of another node to a request, or a DatabaseError."""
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        line = self._lines.get(node)
        try:
            if line is None or line[0].broken:
                line = self._lines[node] = Cable(self._world, (self, self._reached(node))), []
                line[0].on_lost[0] = partial(_fail, line[1])
        except DatabaseError as error:
            answer.set_exception(error)
            return answer
        cable, waiting = line
        waiting.append(answer)
        answer.add_done_callback(waiting.remove)
        cable.send(0, partial(cable.ports[1]._answer, cable, method, body, answer))
        return answer

    def _answer(self, cable: Cable, method: str, body: bytes, answer: asyncio.Future[bytes]) -> None:
        def reply(outcome: bytes | BaseException) -> None:
            cable.send(1, partial(settle, answer, outcome))

        def replied(coming: asyncio.Future[bytes]) -> None:
            given_up = NetworkError("the call was given up there", "08006")
            reply(given_up if coming.cancelled() else coming.exception() or coming.result())

        try:
            found = self._sessions.steps.handlers[method](cable.ports[0].node, body)
        except DatabaseError as error:
            reply(error)
            return
        if isinstance(found, bytes):
            reply(found)
        else:
            asyncio.ensure_future(found).add_done_callback(replied)


def _fail(waiting: list[asyncio.Future[bytes]]) -> None:
    for answer in waiting:
        settle(answer, NetworkError("the connection to the other node was lost", "08006"))
