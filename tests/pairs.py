"""A node that leads and another that has its clients' sessions there, in one process."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import asyncpg

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.ids import NodeId
from shardforge.node import Node
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.server import Server
from shardforge.server.sessions import Sessions
from shardforge.server.steps import CANCEL, ID_BYTES
from shardforge.sql.remote.catalog import RemoteCatalog
from shardforge.sql.remote.session import give_back
from shardforge.telemetry import Telemetry
from shardforge.txn.read_index import NONE, ReadIndex, read_index
from shardforge.txn.replica_store import ReplicaStore
from shardforge.txn.store import Store
from shardforge.txn.transaction import Transaction
from shardforge.txn.writes import WriteBuffer
from tests.inprocess import MEMORY, running_node
from tests.peers import Member

FIRST, SECOND = NodeId(1), NodeId(2)


class Pair:
    """A node that serves, and another that forwards to it."""

    def __init__(self, node: Node, far: Member, server: Server, peers: PeerNetwork) -> None:
        self.node = node
        self.far = far
        self.server = server
        self.peers = peers
        self.port = 0
        self.clients: list[Any] = []

    @property
    def serving(self) -> Server:
        """The node's that serves."""
        assert self.node.server is not None
        return self.node.server

    @property
    def address(self) -> tuple[str, int]:
        """Where clients connect to the node that forwards."""
        return "127.0.0.1", self.port

    async def hear(self, _node: NodeId, term: int, position: int) -> None:
        """The leader's catalog has changed."""
        if self.server.sessions.remote is not None:
            catalog = self.server.sessions.remote.catalog
            assert isinstance(catalog, RemoteCatalog)
            catalog.hear(term, position)

    async def recall(self, _node: NodeId, table: int) -> None:
        """The leader ends the loans of a table."""
        assert self.server.sessions.remote is not None
        await give_back(self.server.sessions.remote, table)

    async def lose_leader(self) -> None:
        """Break the connections of all sessions to the leader, and return when these have ended there."""
        lost = [connection for connection in self.serving.connections if connection.origin is not None]
        for connection in lost:
            connection.abort()
        await asyncio.gather(*[connection.wait_closed() for connection in lost])

    async def connect_to_leader(self, database: str = "shardforge") -> Any:
        """A client of the node that serves."""
        return await self.connect(port=self.node.address[1], database=database)

    async def connect(self, **options: Any) -> Any:
        """A client of the node that forwards."""
        given = {"host": "127.0.0.1", "port": self.port, "user": "shardforge", "database": "shardforge", **options}
        self.clients.append(client := await asyncpg.connect(**given))
        return client


class SameReplicas:
    """Replicas of the node that forwards: those of the node that serves, which are never behind."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._store = ReplicaStore(node.host, FIRST)

    def newest(self, told: Callable[[ReadIndex], None]) -> None:
        """See `Replicas`."""
        instance = self._node.instance
        assert instance is not None
        catalog, store = instance.catalog, instance.store
        assert isinstance(store, Store)
        index = None
        if not catalog.changing and not catalog.locks.exclusive:
            index = read_index(store, store.coordinator.answered)
        if index is not None:
            index = ReadIndex(index.timestamp, index.applied, catalog.term, catalog.position)
        asyncio.get_running_loop().call_soon(told, index or NONE)

    def begin(self, index: ReadIndex, own: WriteBuffer | None) -> Transaction:
        """See `Replicas`."""
        return self._store.begin(index.timestamp, own)


class SameOutcomes:
    """What the node that serves has committed, as if it were the next leader."""

    def __init__(self, node: Node) -> None:
        self._node = node

    async def outcome(self, number: int, term: int, begun_ns: int) -> bool | None:
        """See `Outcomes`."""
        for replica in self._node.host.replicas:
            await replica.drain()
        return self._node.host.decisions.known(number)


@asynccontextmanager
async def pair(config: Config = MEMORY, *, replicas: bool = False) -> AsyncIterator[Pair]:
    """Two nodes over loopback. `replicas`: the one that forwards has its own, and reads them."""
    async with running_node(MEMORY) as node:
        far = Member(PeerNetwork(FIRST, "c", random.Random(1)))
        await far.listen()
        assert node.server is not None
        far.network.on_splice(node.server._take_forwarded)
        for method, handler in node.sessions.steps.handlers.items():
            far.network.serve(method, handler)
        far.network.serve(CANCEL, node.server._on_cancel)
        peers = PeerNetwork(SECOND, "c", random.Random(2))
        peers.set_address(FIRST, far.address)
        server = Server(config, Sessions(config, Telemetry(), SystemClock()), peers)
        server.sessions.other_leading_node = lambda: FIRST
        server.sessions.outcomes = SameOutcomes(node)
        if replicas:
            server.sessions.replicas = SameReplicas(node)
        both = Pair(node, far, server, peers)
        assert node.instance is not None
        node.instance.copies.tell = both.hear
        node.instance.catalog.locks.loans.recall_from = both.recall
        _, both.port = await server.listen()
        far.network.set_address(SECOND, f"127.0.0.1:{both.port}")
        node.sessions.cancel_at = lambda at, number, secret: far.network.tell(
            at or SECOND, CANCEL, number.to_bytes(ID_BYTES, "big") + secret
        )
        try:
            yield both
        finally:
            for client in both.clients:
                client.terminate()
            await server.drain(1)
            await peers.close()
            await far.stop()
