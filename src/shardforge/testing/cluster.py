"""An in-process cluster that any PostgreSQL driver can connect to, for testing applications under faults.

    with shardforge.testing.cluster(nodes=3) as cluster:
        with psycopg.connect(cluster.dsn) as connection: ...
        cluster.kill(cluster.serving)

The nodes run on an event loop in a separate thread, with the memory engine and real loopback sockets. A killed node
loses the data that was not yet durable, as in a crash, and recovers the rest when it restarts.
"""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import quote

import uvloop

from shardforge import unpatched
from shardforge.adapters.recursion import start_with_deep_stack
from shardforge.client.addresses import TEST_CLUSTER_SECRETS
from shardforge.cluster.key import ClusterKey
from shardforge.config import Config
from shardforge.config.private_secrets import SECRET_MARK, new_secret
from shardforge.errors import NetworkError
from shardforge.node import Environment, Founding, Node
from shardforge.node.memory_disk import MemoryDisk
from shardforge.testing.partitions import Cuts, CuttableNetwork
from shardforge.testing.ports import Ports, listen

READY_SECONDS = 30.0
POLL_SECONDS = 0.01


class Cluster:
    """An in-process test cluster, created by `cluster`. Node ids start at 1."""

    def __init__(self, nodes: int, config: Config) -> None:
        unpatched.require_threads()
        self._config = config
        self._cuts = Cuts()
        self._reserved = Ports(nodes)
        self._ports = dict(enumerate(self._reserved.numbers, start=1))
        self._disks = {number: MemoryDisk() for number in self._ports}
        addresses = {number: self.node_address(number) for number in self._ports}
        self._founding = Founding(str(unpatched.uuid4()), addresses, ClusterKey(secrets.token_hex(32), required=True))
        self._secret = new_secret()
        TEST_CLUSTER_SECRETS.update(dict.fromkeys(addresses.values(), self._secret))
        self._running: dict[int, Node] = {}
        self._loop = uvloop.new_event_loop()  # its timers ignore Python's clocks, which tests may freeze
        self._thread = threading.Thread(target=self._loop.run_forever, name="cluster", daemon=True)
        start_with_deep_stack(self._thread)

    def _do[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(READY_SECONDS)

    # ---- addresses -------------------------------------------------------------------------------

    @property
    def password(self) -> str:
        """The cluster's secret, which works as the password of every role. Connection strings and URLs include it."""
        return self._secret

    @property
    def dsn(self) -> str:
        """A connection string that lists every node. The driver uses the first one that responds."""
        hosts = ",".join("127.0.0.1" for _ in self._ports)
        ports = ",".join(map(str, self._ports.values()))
        return (
            f"host={hosts} port={ports} user=shardforge password={self._secret} dbname=shardforge connect_timeout=5"
            " target_session_attrs=read-write"
        )

    def url(self, database: str = "shardforge") -> str:
        """Return a URL that lists every node, in a form that SQLAlchemy, asyncpg and psycopg accept.

        The user name also contains the secret, for frameworks that take only the host, port and user from a URL.
        """
        # SQLAlchemy accepts several hosts only as query parameters, and asyncpg does not support connect_timeout.
        hosts = ",".join("127.0.0.1" for _ in self._ports)
        ports = ",".join(map(str, self._ports.values()))
        path = quote(database, safe="")
        login = f"shardforge{SECRET_MARK}{self._secret}:{self._secret}"
        return f"postgresql://{login}@/{path}?host={hosts}&port={ports}&target_session_attrs=read-write"

    def node_dsn(self, node: int) -> str:
        """Return a connection string for one node."""
        return f"host=127.0.0.1 port={self._ports[node]} user=shardforge password={self._secret} dbname=shardforge"

    def node_address(self, node: int) -> str:
        """Return one node's "host:port", for `shardforge.client`, which needs no password within this process."""
        return f"127.0.0.1:{self._ports[node]}"

    @property
    def nodes(self) -> list[int]:
        """The ids of the running nodes."""
        return sorted(self._running)

    @property
    def serving(self) -> int:
        """The controller's node id. Waits for one, and never returns a partitioned-off node. Raises TimeoutError."""
        return self._do(self._serving())

    async def _serving(self) -> int:
        async with asyncio.timeout(READY_SECONDS):
            while True:
                for number, node in self._running.items():
                    if node.sessions.serves and _holds_lease(node):
                        return number
                await unpatched.sleep(POLL_SECONDS)

    # ---- faults and lifecycle --------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start a node, or restart one that was killed or stopped."""
        self._do(self._start(node))

    restart = start

    async def _start(self, number: int) -> None:
        if number in self._running:  # SO_REUSEPORT would let both bind the port
            raise NetworkError(f"node {number} is already running", "08006")
        config = replace(
            self._config,
            cluster=replace(self._config.cluster, node_id=number, bind_address=self.node_address(number)),
            storage=replace(self._config.storage, engine="memory"),
        )
        environment = Environment(
            open_network=partial(CuttableNetwork, self._cuts),
            listen=partial(listen, self._ports[number]),
            disk=self._disks[number],
            secret=self._secret,
        )
        node = Node(config, environment, founding=self._founding)
        await node.start()
        self._running[number] = node

    def stop(self, node: int) -> None:
        """Stop a node gracefully, as SIGTERM does. It transfers its shard leaderships first."""
        self._do(self._running.pop(node).stop())

    def kill(self, node: int) -> None:
        """Stop a node abruptly, as kill -9 does. Data that was not yet durable is lost."""
        self._do(self._running.pop(node).kill())
        self._disks[node] = self._disks[node].after_crash()

    def partition(self, *sides: set[int]) -> None:
        """Partition the network into `sides`. Unlisted nodes form one more side. Clients still reach every node."""
        rest = set(self._ports) - set().union(*sides)
        self._loop.call_soon_threadsafe(self._cuts.partition, [*sides, rest])

    def heal(self) -> None:
        """End the network partition."""
        self._loop.call_soon_threadsafe(self._cuts.heal)

    def close(self) -> None:
        """Stop all nodes and release their ports."""
        for node in self._ports:
            TEST_CLUSTER_SECRETS.pop(self.node_address(node), None)
        for node in self.nodes:
            self.stop(node)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        self._reserved.close()


@contextmanager
def cluster(nodes: int = 3, config: Config | None = None) -> Iterator[Cluster]:
    """Start a cluster, wait until it is serving, and stop it on exit. Raises DatabaseError, TimeoutError.

    Without a `config`, automatic statistics are off and only ANALYZE collects them, so that plans do not depend on
    timing.
    """
    made = Cluster(nodes, config or replace(Config(), sql=replace(Config().sql, auto_analyze=False)))
    try:
        made._do(_all(made, nodes))
        assert made.serving, "awaited"
        yield made
    finally:
        made.close()


def _holds_lease(node: Node) -> bool:
    """Whether the node is certainly the only controller. A partitioned controller takes a while to step down."""
    return bool(node.services.authority.leased_term())


async def _all(made: Cluster, nodes: int) -> None:
    await asyncio.gather(*(made._start(number) for number in range(1, nodes + 1)))
    await asyncio.gather(*(node.sessions.serving() for node in made._running.values()))
