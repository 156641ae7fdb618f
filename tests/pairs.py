"""A node that leads all shards and another that leads none, in one process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import asyncpg

from shardforge.config import Config
from shardforge.node import Node
from shardforge.txn.stale.store import holds_all
from tests.inprocess import MEMORY, running_node
from tests.peers import until


class Pair:
    """`node` leads all shards, and `other` none."""

    def __init__(self, node: Node, other: Node) -> None:
        self.node = node
        self.other = other
        self.port = other.address[1]
        self.clients: list[Any] = []

    @property
    def address(self) -> tuple[str, int]:
        """Where clients connect to the other node."""
        return "127.0.0.1", self.port

    def somebody_waits(self) -> bool:
        """Whether a session of either node waits for a table lock."""
        nodes = self.node, self.other
        return any(not granted for node in nodes for *_, granted in node.instance.catalog.locks.held())

    async def connect_to_leader(self, database: str = "shardforge") -> Any:
        """A client of the node that leads."""
        return await self.connect(port=self.node.address[1], database=database)

    async def connect(self, **options: Any) -> Any:
        """A client of the other node."""
        given = {"host": "127.0.0.1", "port": self.port, "user": "shardforge", "database": "shardforge", **options}
        self.clients.append(client := await asyncpg.connect(**given))
        return client


@asynccontextmanager
async def pair(config: Config = MEMORY, *, replicas: bool = False) -> AsyncIterator[Pair]:
    """Two nodes over loopback; `config` is the other one's. `replicas`: it is an observer, and reads its own."""
    # Nothing is to move, however busy the test keeps the process that both share.
    sharding = replace(MEMORY.sharding, rebalance_threshold=1.0, max_shard_load=0)
    async with running_node(
        replace(MEMORY, replication=replace(MEMORY.replication, factor=1), sharding=sharding)
    ) as node:
        await until(lambda: node.controller is not None)
        other = Node(replace(config, cluster=replace(config.cluster, observer=replicas)), seeds=[node.advertised])
        await other.start()
        both = Pair(node, other)
        try:
            await other.sessions.serving()
            await until(lambda: not replicas or (bool(other.host.replicas) and holds_all(other.host)))
            yield both
        finally:
            for client in both.clients:
                client.terminate()
            await other.stop()
