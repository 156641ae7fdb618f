"""A node's network endpoint, independent of the transport: its identity, its handlers, and who may call them.

Nodes exchange one-way *frames* and request/response *calls*. Members of the cluster may call every method. A *stranger*
is a caller that presents no cluster id, such as a command or a node that wants to join. It may call only the methods
that are opened to strangers, whose handlers check its `standing`: how far it has authenticated.
"""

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
from shardforge.server.peer.opening import TrustLevel
from shardforge.server.tls import PeerContexts
from shardforge.versions import OLDEST, ClusterVersion

CALLERS_MAX = 16


class Traffic(NamedTuple):
    """The counts of what a node has sent since it started."""

    frames_sent: int
    frames_dropped: int = 0
    """Frames that were never sent, because the destination was unknown or unreachable, or the queue was full."""
    reconnects: int = 0


class Endpoint(Network):
    """The base class of the TCP network (`network.py`) and the simulator's network."""

    def __init__(self, node: NodeId, cluster_id: str, run: str) -> None:
        self.node = node
        self.cluster_id = cluster_id
        """Empty until this node has joined a cluster. Until then it may only use `ask`."""
        self.claims = Claims(run)
        self.frames_received = 0
        self.own_problem: Callable[[], str] = lambda: ""
        """Returns a description of the problem with this node's certificate, if any."""
        self.own_address: Callable[[], str] = lambda: ""
        self.cluster_version: Callable[[], ClusterVersion] = lambda: OLDEST
        """Members whose release does not support this version are refused."""
        self.is_private = False
        """Whether every connection, even one that only uses `ask`, must prove the cluster key or present a
        certificate.
        """
        self.trusts: Callable[[asyncio.BaseTransport], bool] = lambda transport: False
        """Returns whether a caller without a key is nevertheless trusted as an operator."""
        self.callers: set[str] = set()
        """The addresses of the first `CALLERS_MAX` nodes, of any cluster, that have dialled this node."""
        self.foreign_callers: dict[str, tuple[str, TrustLevel]] = {}
        """The cluster id and the trust level of members of other clusters that have dialled this node, by address."""
        self.last_foreign_caller = ""
        """The address of the last member of another cluster that dialled this node, even if it was unauthenticated."""
        self.greetings_failed = 0
        self._operations: set[str] = set()
        self._key = ClusterKey()
        self._handlers = Handlers()
        self._take: Callable[[NodeId, bytes], None] = lambda node, frame: None
        self._break: Callable[[NodeId], None] = lambda node: None
        self._lose: Callable[[NodeId], None] = lambda node: None
        self._closed = False

    def use_key(self, key: ClusterKey) -> None:
        """Use this cluster key from now on."""
        self._key = key

    def note_foreign(self, address: str, cluster_id: str, standing: TrustLevel) -> None:
        """Record that a member of another cluster has dialled this node."""
        self.last_foreign_caller = address
        if standing is not TrustLevel.UNKNOWN and len(self.foreign_callers) < CALLERS_MAX:
            self.foreign_callers[address] = cluster_id, standing

    def take_frame(self, node: NodeId, frame: bytes) -> None:
        """Deliver a received frame."""
        self.frames_received += 1
        self._take(node, frame)

    def tell(self, node: NodeId, method: str, body: bytes) -> None:
        """Make a call without waiting for its response. Failures are ignored."""
        self.call(node, method, body).add_done_callback(lambda answer: answer.cancelled() or answer.exception())

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for received frames."""
        self._take = handler

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Set the callback for the end of either connection with a node."""
        self._break = handler

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the callback for the loss of the connection from a node."""
        self._lose = handler

    def serve(self, method: str, handler: CallHandler) -> None:
        """Set the handler for calls of one method."""
        self._handlers.of_members[method.encode()] = handler

    # ---- nodes that belong to no cluster yet -----------------------------------------------------

    def serve_strangers(self, method: str, handler: StrangerHandler, watch: OperatorWatch | None = None) -> None:
        """Let `handler` serve a method for callers that belong to no cluster. `watch` wraps each such call."""
        self._handlers.of_strangers[method.encode()] = handler
        if watch is not None:
            self._handlers.watches[method.encode()] = watch

    def serve_by_address(self, method: str, handler: Callable[[bytes], Awaitable[bytes]]) -> None:
        """Serve a method for processes that authenticate like members, whether or not they hold a node id."""

        async def checked(standing: TrustLevel, body: bytes) -> bytes:
            if self._key.required and standing < TrustLevel.PROVEN:
                raise NetworkError(f'"{method}" is only for nodes of the cluster', "42501")
            return await handler(body)

        self.serve_strangers(method, checked)

    def open_to_operators(self, method: str, watch: OperatorWatch) -> None:
        """Make a method that is served to members available to operators too.

        An operator is a command that has the cluster key or a certificate, or that connects from a trusted address.
        """

        async def handler(standing: TrustLevel, body: bytes) -> bytes:
            if standing is TrustLevel.UNKNOWN:
                hint = "Give a superuser's password in PGPASSWORD, or a node's --config or --certs."
                raise NetworkError(f'"{method}" is only for operators', "42501", hint=hint)
            return await self.operate(method, body)

        self._operations.add(method)
        self.serve_strangers(method, handler, watch)

    def defer_trust(self, method: str, wait: Callable[[], Awaitable[None]]) -> None:
        """Make unauthenticated calls of `method` await `wait` first, and then check again whether they are trusted.

        A newly started node cannot decide whom to trust until it has read the roles.
        """

        async def trusts(transport: asyncio.BaseTransport) -> bool:
            await wait()
            return self.trusts(transport)

        self._handlers.late_trust[method.encode()] = trusts

    async def operate(self, method: str, body: bytes) -> bytes:
        """Run a method that is open to operators. Raises DatabaseError."""
        if method not in self._operations:
            raise unknown(method.encode())
        answer = self._handlers.of_members[method.encode()](NodeId(0), body)
        return answer if isinstance(answer, bytes) else await answer

    # ---- implemented by the transport, in addition to `ports.Network` ----------------------------

    @property
    @abstractmethod
    def nodes(self) -> list[NodeId]:
        """The other nodes whose addresses are known."""

    @abstractmethod
    def set_address(self, node: NodeId, address: str, *, unless_connected: bool = False) -> None:
        """Set the address at which `node` is reached."""

    @abstractmethod
    async def ask(self, address: str, method: str, body: bytes, timeout: float, *, proves: bool = True) -> bytes:
        """Call a method that is open to non-members, on whichever node is at `address`. Raises DatabaseError."""

    @abstractmethod
    def traffic(self) -> Traffic:
        """Return the counts for the metrics."""

    @abstractmethod
    async def close(self) -> None:
        """Stop sending and responding."""

    def use_tls(self, tls: PeerContexts | None, *, mixed: bool) -> None:
        """Use these certificates from now on, if the transport has connections."""

    async def hello_of(self, address: str) -> Hello:
        """Return the HELLO of the node at an address, if the transport has connections. Raises DatabaseError."""
        raise NetworkError(f"no connection can be made to {address}", "08006")
