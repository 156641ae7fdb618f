"""A node's end of the network, whatever carries its messages: who it says that it is, and whom it answers."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from shardforge.cluster.claims import Claims
from shardforge.cluster.key import ClusterKey
from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CallHandler, Network
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.incoming import Handlers, OperatorWatch, StrangerHandler, unknown
from shardforge.server.peer.opening import Standing
from shardforge.server.tls import PeerContexts
from shardforge.versions import OLDEST, ClusterVersion

CALLERS_MAX = 16


class Traffic(NamedTuple):
    """What a node has sent since its start."""

    frames_sent: int
    frames_dropped: int = 0
    """Frames that were never sent: there was nobody to send them to, or too much was waiting."""
    reconnects: int = 0


class Endpoint(Network):
    """The part that TCP (`network.py`) and the simulator's network share."""

    def __init__(self, node: NodeId, cluster_id: str, run: str) -> None:
        self.node = node
        self.cluster_id = cluster_id
        """Empty until this node belongs to a cluster; it may then only `ask`."""
        self.claims = Claims(run)
        self.frames_received = 0
        self.own_problem: Callable[[], str] = lambda: ""
        """Says what is wrong with this node's certificate."""
        self.own_address: Callable[[], str] = lambda: ""
        self.cluster_version: Callable[[], ClusterVersion] = lambda: OLDEST
        """Members whose releases do not know it are refused."""
        self.is_private = False
        """Whether every connection must prove the cluster key or show a certificate, also one that only asks."""
        self.trusts: Callable[[asyncio.BaseTransport], bool] = lambda transport: False
        """Says whether a caller without a key is an operator all the same."""
        self.callers: set[str] = set()
        """The addresses of the first members of any cluster that have dialled this node."""
        self.foreign_callers: dict[str, tuple[str, Standing]] = {}
        """The cluster and the standing of members of other clusters that have dialled this node, by address."""
        self.last_foreign_caller = ""
        """The address of the last one, even if it has proved nothing."""
        self.greetings_failed = 0
        self._operations: set[str] = set()
        self._key = ClusterKey()
        self._handlers = Handlers()
        self._take: Callable[[NodeId, bytes], None] = lambda node, frame: None
        self._break: Callable[[NodeId], None] = lambda node: None
        self._lose: Callable[[NodeId], None] = lambda node: None
        self._closed = False

    def use_key(self, key: ClusterKey) -> None:
        """Prove this key from now on."""
        self._key = key

    def note_foreign(self, address: str, cluster_id: str, standing: Standing) -> None:
        """Remember that a member of another cluster has dialled this node."""
        self.last_foreign_caller = address
        if standing is not Standing.UNKNOWN and len(self.foreign_callers) < CALLERS_MAX:
            self.foreign_callers[address] = cluster_id, standing

    def take_frame(self, node: NodeId, frame: bytes) -> None:
        """A frame has come."""
        self.frames_received += 1
        self._take(node, frame)

    def tell(self, node: NodeId, method: str, body: bytes) -> None:
        """A call that is not waited for, and may fail."""
        self.call(node, method, body).add_done_callback(lambda answer: answer.cancelled() or answer.exception())

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler of the frames that arrive."""
        self._take = handler

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler that is told when either connection with a node has ended."""
        self._break = handler

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler that is told when the connection from a node has broken."""
        self._lose = handler

    def serve(self, method: str, handler: CallHandler) -> None:
        """Set the handler of the calls of one method."""
        self._handlers.of_members[method.encode()] = handler

    # ---- nodes that belong to no cluster yet -----------------------------------------------------

    def serve_strangers(self, method: str, handler: StrangerHandler, watch: OperatorWatch | None = None) -> None:
        """Let `handler` answer a method for whoever belongs to no cluster. `watch` runs each such call."""
        self._handlers.of_strangers[method.encode()] = handler
        if watch is not None:
            self._handlers.watches[method.encode()] = watch

    def serve_by_address(self, method: str, handler: Callable[[bytes], Awaitable[bytes]]) -> None:
        """Answer a method for processes that prove what members have to, whether or not they hold an id."""

        async def checked(standing: Standing, body: bytes) -> bytes:
            if self._key.required and standing < Standing.PROVEN:
                raise NetworkError(f'"{method}" is only for nodes of the cluster', "42501")
            return await handler(body)

        self.serve_strangers(method, checked)

    def open_to_operators(self, method: str, watch: OperatorWatch) -> None:
        """Answer a method of members also for commands with the key or a certificate, and for trusted ones."""

        async def handler(standing: Standing, body: bytes) -> bytes:
            if standing is Standing.UNKNOWN:
                hint = "Give a superuser's password in PGPASSWORD, or a node's --config or --certs."
                raise NetworkError(f'"{method}" is only for operators', "42501", hint=hint)
            return await self.operate(method, body)

        self._operations.add(method)
        self.serve_strangers(method, handler, watch)

    def defer_trust(self, method: str, wait: Callable[[], Awaitable[None]]) -> None:
        """Let an unknown caller of a method `wait` until this node can tell whether it trusts the caller."""

        async def trusts(transport: asyncio.BaseTransport) -> bool:
            await wait()
            return self.trusts(transport)

        self._handlers.late_trust[method.encode()] = trusts

    async def operate(self, method: str, body: bytes) -> bytes:
        """Answer a method that is open to operators. Raises DatabaseError."""
        if method not in self._operations:
            raise unknown(method.encode())
        answer = self._handlers.of_members[method.encode()](NodeId(0), body)
        return answer if isinstance(answer, bytes) else await answer

    # ---- the carrier's part, besides `ports.Network` ---------------------------------------------

    @property
    @abstractmethod
    def nodes(self) -> list[NodeId]:
        """The other nodes whose addresses are known."""

    @abstractmethod
    def set_address(self, node: NodeId, address: str, *, unless_connected: bool = False) -> None:
        """Where `node` is reached from now on."""

    @abstractmethod
    async def ask(self, address: str, method: str, body: bytes, timeout: float, *, proves: bool = True) -> bytes:
        """Call a method that is open to strangers, of whichever node is at `address`. Raises DatabaseError."""

    @abstractmethod
    def traffic(self) -> Traffic:
        """The counts for the metrics."""

    @abstractmethod
    async def close(self) -> None:
        """Send and answer nothing more."""

    def use_tls(self, tls: PeerContexts | None, *, mixed: bool) -> None:
        """Use these certificates from now on, if the carrier has connections."""

    async def hello_of(self, address: str) -> Hello:
        """How the node at an address introduces itself, if the carrier has connections. Raises DatabaseError."""
        raise NetworkError(f"no connection can be made to {address}", "08006")
