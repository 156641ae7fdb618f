"""Three nodes in the test's process, over a network that it can cut, or over sockets. Their leaders stay."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from unittest.mock import patch

from shardforge.config import Config
from shardforge.node import Environment, Founding, Node
from shardforge.testing import Cluster, cluster
from tests.fabric import Fabric
from tests.inprocess import MEMORY

FAST = replace(
    MEMORY,
    raft=replace(MEMORY.raft, election_timeout_ms=450, heartbeat_interval_ms=30),
    sharding=replace(MEMORY.sharding, strategy="hash", initial_shard_count=3),
)


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not holds():  # noqa: ASYNC110 - a condition over several nodes
            await asyncio.sleep(0.005)


class Three:
    """Three nodes that share a fabric."""

    count, factor = 3, 3

    def __init__(self) -> None:
        self.fabric = Fabric()
        self.nodes: dict[int, Node] = {}

    def config(self, number: int) -> Config:
        replication = replace(FAST.replication, factor=self.factor)
        return replace(FAST, cluster=replace(FAST.cluster, node_id=number), replication=replication)

    async def start(self) -> None:
        founding = Founding("three", dict.fromkeys(range(1, self.count + 1), ""))
        for number in founding.addresses:
            environment = Environment(open_network=lambda *_, node=number: self.fabric.endpoint(node))
            self.nodes[number] = Node(self.config(number), environment, founding=founding)
        await asyncio.gather(*(node.start() for node in self.nodes.values()))
        await until(lambda: all(node.instance for node in self.nodes.values()))

    async def controller(self, *, other_than: int = 0) -> Node:
        """The controller, once it looks after the cluster."""

        def found() -> list[Node]:
            return [node for node in self.nodes.values() if node.id != other_than and node.controller is not None]

        await until(found)
        return found()[0]

    async def stop(self) -> None:
        await asyncio.gather(*(node.stop() for node in self.nodes.values()))


@asynccontextmanager
async def running(nodes: Three) -> AsyncIterator[Three]:
    await nodes.start()
    try:
        yield nodes
    finally:
        await nodes.stop()


@asynccontextmanager
async def running_three() -> AsyncIterator[Three]:
    """The controller hands no shard over: a leader changes only when the test wants that."""
    with patch("shardforge.cluster.plan.transfers_of", lambda *_, **__: []):
        async with running(Three()) as three:
            yield three


@contextmanager
def settled_cluster(config: Config = MEMORY) -> Iterator[Cluster]:
    """Three nodes for blocking drivers, once the controller has taken over the only data shard, which then stays."""
    unsplit = replace(config, sharding=replace(config.sharding, max_shard_load=0))
    with cluster(3, unsplit) as made:
        hosts = [node.host for node in made._running.values()]
        made._do(until(lambda: any(all(replica.led_term for replica in host.replicas) for host in hosts)))
        yield made
