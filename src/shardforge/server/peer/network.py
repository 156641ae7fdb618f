"""Implements `ports.Network` over TCP.

A node dials every node that it sends to, so there are up to two connections between two nodes. Each carries the
dialler's calls and frames in one direction, and the responses in the other.

A node identifies itself in its first frame. A node of another cluster, or without a common protocol version, gets a
refusal and is disconnected. Both sides prove that they are members, with certificates or with the cluster key. The key
only authenticates the handshake: without TLS, later traffic is unprotected. A *stranger* is a caller without a cluster
id, such as a command.

Two processes may present the same node id, for example after a data directory was copied. The id belongs to the process
with the higher *claim*, a fencing number that rises with each takeover. If the claims are equal, it belongs to the
process that responded when this node dialled that id.

Calls follow the contract of `ports.Network`. A call whose handler responds synchronously costs about 6 to 15 µs of CPU
time on both sides together, as long as several are in flight. It needs no task and no timer, and shares a write.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable

from shardforge import unpatched
from shardforge.cluster.key import ClusterKey
from shardforge.config import split_address
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, refused
from shardforge.scheduler.waiting import Tasks, cancel_all
from shardforge.server.lobby import NO_TICKET, Ticket
from shardforge.server.peer import codec
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.endpoint import CALLERS_MAX, Endpoint, Traffic
from shardforge.server.peer.incoming import Incoming
from shardforge.server.peer.opening import (
    Dialled,
    Handshake,
    TlsMismatchError,
    TrustLevel,
    answer,
    authenticated,
    dial,
    tls_mismatch,
    tune,
)
from shardforge.server.peer.outgoing import QUEUE_BYTES_MAX, Peer
from shardforge.server.tls import PeerContexts
from shardforge.versions import OLDEST

KEY_HINT = (
    "Run `(umask 077; shardforge cluster key --data-dir DIR > cluster.key)` on the machine of a member."
    " Copy the file, and start the new node with --cluster-key-file cluster.key."
)

log = logging.getLogger("shardforge.peer")

__all__ = ["KEY_HINT", "PeerNetwork", "authenticated", "tune"]


class PeerNetwork(Endpoint):
    """This node's connections to all other nodes."""

    def __init__(
        self,
        node: NodeId,
        cluster_id: str,
        rng: random.Random,
        tls: PeerContexts | None = None,
        queue_bytes_max: int = QUEUE_BYTES_MAX,
    ) -> None:
        super().__init__(node, cluster_id, unpatched.uuid4().hex)
        self.claims.on_higher = self._disconnect
        self._tls = tls
        self._mixed_tls = False
        self._dialled_in_clear: set[NodeId] = set()
        self._refusals: deque[tuple[str, str]] = deque(maxlen=CALLERS_MAX)
        """The most recently logged refusals. They are not logged again, because a refused node dials twice a second."""
        self._random = rng
        self._queue_bytes_max = queue_bytes_max
        self._peers: dict[NodeId, Peer] = {}
        self._runs: dict[NodeId, str] = {}
        """The random id (`Hello.run`) of the process that responded when each node was last dialled."""
        self._unknown_dropped = 0
        self._other_sent = 0
        self._removed_peer_reconnects = 0
        self._incoming: dict[NodeId, Incoming] = {}
        self._strangers: set[Incoming] = set()
        self._tasks = Tasks()

    def use_key(self, key: ClusterKey) -> None:
        """Use this key from now on. If it is required, close the connections that proved another key or none."""
        super().use_key(key)
        if key.required:
            for link in [link for link in self._incoming.values() if link.standing < TrustLevel.PROVEN]:
                self._close_incoming(link)
            for link in [*self._incoming.values(), *self._strangers]:
                if link.standing is TrustLevel.PROVEN and link.secret not in key.accepted:
                    self._close_incoming(link)

    def use_tls(self, tls: PeerContexts | None, *, mixed: bool) -> None:
        """Use these certificates from now on. Unless `mixed` is set, close the connections without TLS."""
        self._tls, self._mixed_tls = tls, mixed
        if not self._requires_tls:
            return
        for link in [*self._incoming.values(), *self._strangers]:
            if link.standing is not TrustLevel.CERTIFIED:
                self._close_incoming(link)
        for node in self._dialled_in_clear & self._peers.keys():
            self._peers[node].drop_link()
        self._dialled_in_clear.clear()

    @property
    def _requires_tls(self) -> bool:
        return self._tls is not None and not self._mixed_tls

    def _close_incoming(self, link: Incoming) -> None:
        if self._incoming.get(link.node) is link:
            del self._incoming[link.node]  # a member redials immediately, so it is not reported as lost
        link.transport.abort()

    def _disconnect(self, node: NodeId) -> None:
        """Close both connections with a node, because another process has taken over its id."""
        if node in self._peers:
            self._peers[node].drop_link()
        if node in self._incoming:
            self._incoming[node].transport.abort()

    # ---- ports.Network ---------------------------------------------------------------------------

    def set_address(self, node: NodeId, address: str, *, unless_connected: bool = False) -> None:
        """Set the address, as "host:port", at which `node` is reached."""
        peer = self._peers.get(node)
        if peer is not None:
            if not (unless_connected and peer.connected):
                peer.set_address(address)
        elif node != self.node and not self._closed:
            self._peers[node] = Peer(node, address, self._dial, self._random, self._queue_bytes_max)
            self._peers[node].on_broken = lambda: self._break(node)
            self._peers[node].on_frame = self._on_return_frame

    def forget(self, node: NodeId) -> None:
        """Close the connections with a node that has left."""
        peer = self._peers.pop(node, None)
        if peer is not None:
            self._unknown_dropped += peer.frames_dropped
            self._other_sent += peer.frames_sent
            self._removed_peer_reconnects += max(0, peer.links - 1)
            peer.close()
        link = self._incoming.pop(node, None)
        if link is not None:
            link.transport.abort()

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send one frame, which may be lost."""
        peer = self._peers.get(node)
        if peer is not None and not self._closed:
            peer.send(frame)
        else:
            self._unknown_dropped += 1

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """Send a frame on the connection that the node dialled, so that TCP acknowledgements can piggyback on it."""
        link = self._incoming.get(node)
        if link is not None and link.try_send(frame):
            self._other_sent += 1
        else:
            self.send(node, frame)

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Call a node. The future yields the handler's response or a DatabaseError."""
        peer = self._peers.get(node)
        if peer is not None:
            return peer.call(method, body, seconds)
        return refused(_unknown_address_error(node))

    def progress(self, node: NodeId) -> int:
        """Return a counter that increases while the connection to a node works."""
        peer = self._peers.get(node)
        return 0 if peer is None else peer.progress()

    @property
    def nodes(self) -> list[NodeId]:
        """The other nodes whose addresses are known."""
        return list(self._peers)

    def is_clear(self, node: NodeId) -> bool:
        """Whether both connections with a node are open, and ours is writable."""
        return node in self._incoming and node in self._peers and self._peers[node].writable

    # ---- by address ------------------------------------------------------------------------------

    async def ask(self, address: str, method: str, body: bytes, timeout: float, *, proves: bool = True) -> bytes:
        """Call a method that is open to non-members, on whichever node is at `address`. Raises DatabaseError.

        If this node has a key and `proves` is set, the other node must prove the same key, or 28000 is raised.
        """
        secret = self._key.secret if proves else ""

        async def dial_anybody(_: NodeId, address: str) -> Handshake:
            dialled = await self._dial_address(address, NodeId(0), Hello("", self.node), secret)
            if dialled.proven or not secret:
                return dialled.handshake
            dialled.handshake.transport.abort()
            if not dialled.challenged:
                raise NetworkError(f"the node at {address} has no cluster key yet", "57P03")
            raise NetworkError(f"the cluster at {address} has another key", "28000", hint=KEY_HINT)

        peer = Peer(NodeId(0), address, dial_anybody, self._random)
        try:
            return await peer.call(method, body, timeout)
        except NetworkError as error:
            raise peer.failure or error from None  # a peer reports every failure to connect as 08006
        finally:
            peer.close()

    async def hello_of(self, address: str) -> Hello:
        """Return the HELLO of the node at an address, whichever release it runs. Raises DatabaseError."""
        dialled = await self._dial_address(address, NodeId(0), Hello("", self.node, lowest=1), "")
        dialled.handshake.transport.abort()
        return dialled.hello

    # ---- metrics ---------------------------------------------------------------------------------

    def traffic(self) -> Traffic:
        """Return the counts of all connections, including those to nodes that have left."""
        peers = self._peers.values()
        return Traffic(
            self._other_sent + sum(peer.frames_sent for peer in peers),
            self._unknown_dropped + sum(peer.frames_dropped for peer in peers),
            self._removed_peer_reconnects + sum(max(0, peer.links - 1) for peer in peers),
        )

    def connected(self, node: NodeId) -> bool:
        """Whether the outgoing connection to `node` is open."""
        return node in self._peers and self._peers[node].connected

    def failure(self, node: NodeId) -> DatabaseError | None:
        """Return why the last attempt to reach `node` failed, or None if it succeeded or there was none."""
        return self._peers[node].failure if node in self._peers else None

    async def close(self) -> None:
        """Close every connection, and cancel the calls being handled."""
        self._closed = True
        for node in list(self._peers):
            self.forget(node)
        for link in [*self._incoming.values(), *self._strangers]:
            link.transport.abort()
        await self._tasks.stop()
        await cancel_all(self._handlers.waiting)

    # ---- dialling --------------------------------------------------------------------------------

    async def _dial(self, node: NodeId, address: str) -> Handshake:
        self._check_own_claim()
        claim, run = self.claims.own, self.claims.run
        hello = Hello(
            self.cluster_id, self.node, self.cluster_version(), address=self.own_address(), claim=claim, run=run
        )
        handshake, theirs, proven, _ = await self._dial_address(address, node, hello, self._key.secret)
        if theirs.node != node or theirs.cluster_id != self.cluster_id:
            handshake.transport.abort()
            raise NetworkError(
                f'at {address} there is node {theirs.node} of cluster "{theirs.cluster_id}", not node {node} of '
                f'cluster "{self.cluster_id}"',
                "08006",
            )
        if self._key.required and not proven:
            handshake.transport.abort()
            raise NetworkError(f"the node at {address} does not prove the cluster key", "28000")
        if not self.claims.admit(node, theirs.claim):
            handshake.transport.abort()
            raise NetworkError(f"the process at {address} is superseded as node {node}", "08006")
        self._runs[node] = theirs.run
        if authenticated(handshake.transport):
            self._dialled_in_clear.discard(node)
        else:
            self._dialled_in_clear.add(node)
        if node in self._incoming and self._incoming[node].run != theirs.run:
            self._incoming[node].transport.abort()
        return handshake

    def _check_own_claim(self) -> None:
        if not self.claims.holds:
            raise NetworkError(f"the process does not hold the id of node {self.node} at present", "57P03")

    async def _dial_address(self, address: str, node: NodeId, hello: Hello, secret: str) -> Dialled:
        try:
            dialled = await dial(address, node, hello, None if self._tls is None else self._tls[1], secret)
        except TlsMismatchError:
            if self._tls is None or not self._mixed_tls:
                raise
            dialled = await dial(address, node, hello, None, secret)
        except NetworkError as error:
            if self._tls is not None and error.sqlstate == "08006" and (problem := self.own_problem()):
                raise NetworkError(f"{address} cannot accept this node: {problem}", "28000") from error
            raise
        if self._requires_tls and not authenticated(dialled.handshake.transport):  # TLS became required while dialling
            dialled.handshake.transport.abort()
            raise tls_mismatch(here=True)
        return dialled

    # ---- accepting -------------------------------------------------------------------------------

    def accept(self, ticket: Ticket = NO_TICKET) -> asyncio.Protocol:
        """Return the protocol for a connection from another node, which starts with the magic."""
        return Handshake(lambda handshake: self._tasks.spawn(self._greet(handshake)), ticket)

    async def _greet(self, handshake: Handshake) -> None:
        factories: list[Callable[[], asyncio.Protocol]] = []

        def judge(hello: Hello, standing: TrustLevel, secret: str) -> Hello:
            if hello.cluster_id and len(self.callers) < CALLERS_MAX and _is_address(hello.address):
                self.callers.add(hello.address)
            if standing is TrustLevel.UNKNOWN and self.trusts(handshake.transport):
                standing = TrustLevel.TRUSTED
            if self.cluster_id and hello.cluster_id not in ("", self.cluster_id) and _is_address(hello.address):
                self.note_foreign(hello.address, hello.cluster_id, standing)
            self._judge(hello, standing)
            factories.append(lambda: self._link(hello, standing, secret, handshake.ticket))
            return Hello(self.cluster_id, self.node, claim=self.claims.own, run=self.claims.run)

        address = handshake.transport.get_extra_info("peername")
        try:
            accepting = None if self._tls is None else self._tls[0]
            theirs = await answer(
                handshake, accepting, self.node, lambda: self._key.accepted, judge, mixed=self._mixed_tls
            )
            handshake.hand_over(factories[0])
        except DatabaseError as error:
            self.greetings_failed += 1
            refusal = address and address[0], error.message
            if refusal not in self._refusals and error.sqlstate != "57P03":
                log.warning("a connection from %s was refused: %s", *refusal)
                self._refusals.append(refusal)
            return
        if theirs.cluster_id and theirs.node in self._peers:
            self._refusals.clear()
            self._peers[NodeId(theirs.node)].hurry()

    def _judge(self, hello: Hello, standing: TrustLevel) -> None:
        lowest = self.cluster_version() if hello.cluster_id else OLDEST  # commands of the previous release still work
        codec.check_versions(Hello(self.cluster_id, self.node, lowest), hello)
        if self._closed:
            raise NetworkError(f"node {self.node} is stopping", "57P01")
        if self.is_private and standing < TrustLevel.PROVEN:
            hint = "Commands need the password of its connection string in PGPASSWORD."
            raise NetworkError("this node admits only the program that runs it", "42501", hint=hint)
        if self._requires_tls and standing is not TrustLevel.CERTIFIED:  # TLS became required during the handshake
            raise tls_mismatch(here=True)
        if not self.cluster_id and hello.cluster_id:
            raise NetworkError("the node there is about to join", "57P03")
        if hello.cluster_id != self.cluster_id and hello.cluster_id:
            raise NetworkError(
                f'node {hello.node} belongs to cluster "{hello.cluster_id}", node {self.node} to cluster '
                f'"{self.cluster_id}"',
                "08P01",
                hint="Check the addresses of the nodes.",
            )
        if hello.node == self.node and hello.cluster_id:
            raise NetworkError(
                f"node {self.node} was dialled by a node of the same id",
                "08P01",
                hint="Give each node its own node_id, and each its own address.",
            )
        if hello.cluster_id and self._key.required and standing < TrustLevel.PROVEN:
            raise NetworkError(
                f"node {hello.node} does not prove the cluster key to node {self.node}",
                "28000",
                hint=KEY_HINT,
            )
        if hello.cluster_id:
            self._check_claim(NodeId(hello.node), hello)

    def _check_claim(self, node: NodeId, hello: Hello) -> None:
        self._check_own_claim()
        if not self.claims.admit(node, hello.claim):
            raise NetworkError(f"another process has taken over as node {node}", "08006")
        if self.connected(node) and self._runs[node] != hello.run:
            raise NetworkError(f"another process answers as node {node} at {self._peers[node].address}", "08006")

    def _link(self, hello: Hello, standing: TrustLevel, secret: str, ticket: Ticket) -> Incoming:
        node, stranger = NodeId(hello.node), not hello.cluster_id
        link = Incoming(node, self._handlers, self.take_frame, self._link_lost, standing, ticket, stranger=stranger)
        link.run, link.secret = hello.run, secret
        if stranger:
            self._strangers.add(link)
            return link
        previous = self._incoming.get(node)
        if previous is not None:
            previous.transport.abort()  # so that older data cannot arrive after newer data
        self._incoming[node] = link
        return link

    # ---- callbacks from connections --------------------------------------------------------------

    def _on_return_frame(self, node: NodeId, frame: bytes) -> None:
        # Else the sender may not have proved the key; dropping is safe, as requests are resent.
        if node in self._incoming:
            self.take_frame(node, frame)

    def _link_lost(self, link: Incoming) -> None:
        """Handle the end of an incoming connection."""
        if link not in self._strangers:
            self._break(link.node)
        self._strangers.discard(link)
        if self._incoming.get(link.node) is link:
            del self._incoming[link.node]
            if not self._closed:
                self._lose(link.node)


def _is_address(text: str) -> bool:
    try:
        split_address(text)
    except ValueError:
        return False
    return True


def _unknown_address_error(node: NodeId) -> NetworkError:
    return NetworkError(f"the address of node {node} is not known", "08006")
