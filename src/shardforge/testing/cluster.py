"""Running nodes in this process, reached by any PostgreSQL driver: for tests of applications, and of what they survive.

    with shardforge.testing.cluster(nodes=3) as cluster:
        with psycopg.connect(cluster.dsn) as connection: ...
        cluster.kill(cluster.serving)

The nodes run on an event loop in a thread of their own, over the memory engine and real sockets on loopback. A killed
node loses what it had not made durable, as a crash does, and finds the rest when it is started again.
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
from shardforge.client.addresses import OWN_SECRETS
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
    """Nodes by id, counted from 1. Made by `cluster`."""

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
        OWN_SECRETS.update(dict.fromkeys(addresses.values(), self._secret))
        self._running: dict[int, Node] = {}
        self._loop = uvloop.new_event_loop()  # its timers do not read Python's clocks, which tests freeze
        self._thread = threading.Thread(target=self._loop.run_forever, name="cluster", daemon=True)
        start_with_deep_stack(self._thread)

    def _do[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(READY_SECONDS)

    # ---- where it is -----------------------------------------------------------------------------

    @property
    def password(self) -> str:
        """The cluster's secret, which suits every role. Connection strings and URLs carry it."""
        return self._secret

    @property
    def dsn(self) -> str:
        """A connection string with every node: the driver takes the first that answers."""
        hosts = ",".join("127.0.0.1" for _ in self._ports)
        ports = ",".join(map(str, self._ports.values()))
        return (
            f"host={hosts} port={ports} user=shardforge password={self._secret} dbname=shardforge connect_timeout=5"
            " target_session_attrs=read-write"
        )

    def url(self, database: str = "shardforge") -> str:
        """A URL with every node, which SQLAlchemy, asyncpg and psycopg take.

        Its user name carries the secret too, for settings that take only the host, the port and the user from it.
        """
        # SQLAlchemy takes several hosts only as parameters, and asyncpg knows no connect_timeout.
        hosts = ",".join("127.0.0.1" for _ in self._ports)
        ports = ",".join(map(str, self._ports.values()))
        path = quote(database, safe="")
        login = f"shardforge{SECRET_MARK}{self._secret}:{self._secret}"
        return f"postgresql://{login}@/{path}?host={hosts}&port={ports}&target_session_attrs=read-write"

    def node_dsn(self, node: int) -> str:
        """A connection string with one node."""
        return f"host=127.0.0.1 port={self._ports[node]} user=shardforge password={self._secret} dbname=shardforge"

    def node_address(self, node: int) -> str:
        """Where one node is, as "host:port", for `shardforge.client`. In this process, that needs no password."""
        return f"127.0.0.1:{self._ports[node]}"

    @property
    def nodes(self) -> list[int]:
        """The ids of the nodes that run."""
        return sorted(self._running)

    @property
    def serving(self) -> int:
        """The id of the controller, awaited: never one that a partition cut off. Raises TimeoutError."""
        return self._do(self._serving())

    async def _serving(self) -> int:
        async with asyncio.timeout(READY_SECONDS):
            while True:
                for number, node in self._running.items():
                    if node.sessions.serves and _holds_lease(node):
                        return number
                await unpatched.sleep(POLL_SECONDS)

    # ---- what happens to it ----------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start a node, or start one again that was killed or stopped."""
        self._do(self._start(node))

    restart = start

    async def _start(self, number: int) -> None:
        if number in self._running:  # both would get the port
            raise NetworkError(f"node {number} is running already", "08006")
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
        """Stop a node as SIGTERM does: it hands its leaderships over."""
        self._do(self._running.pop(node).stop())

    def kill(self, node: int) -> None:
        """Stop a node as kill -9 does: what it had not made durable is lost."""
        self._do(self._running.pop(node).kill())
        self._disks[node] = self._disks[node].after_crash()

    def partition(self, *sides: set[int]) -> None:
        """Let no node talk to one of another side; those not named are one more. Clients reach all of them."""
        rest = set(self._ports) - set().union(*sides)
        self._loop.call_soon_threadsafe(self._cuts.partition, [*sides, rest])

    def heal(self) -> None:
        """Let all nodes talk again."""
        self._loop.call_soon_threadsafe(self._cuts.heal)

    def close(self) -> None:
        """Stop everything."""
        for node in self._ports:
            OWN_SECRETS.pop(self.node_address(node), None)
        for node in self.nodes:
            self.stop(node)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        self._reserved.close()


@contextmanager
def cluster(nodes: int = 3, config: Config | None = None) -> Iterator[Cluster]:
    """A new cluster with this number of nodes, serving; stopped at the end. Raises DatabaseError, TimeoutError.

    Without a `config`, only ANALYZE makes statistics, so that no plan depends on timing.
    """
    made = Cluster(nodes, config or replace(Config(), sql=replace(Config().sql, auto_analyze=False)))
    try:
        made._do(_all(made, nodes))
        assert made.serving, "awaited"
        yield made
    finally:
        made.close()


def _holds_lease(node: Node) -> bool:
    """Whether no other node can be the controller: one that was cut off takes a moment longer to find that out."""
    return bool(node.services.authority.leased_term())


async def _all(made: Cluster, nodes: int) -> None:
    await asyncio.gather(*(made._start(number) for number in range(1, nodes + 1)))
    await asyncio.gather(*(node.sessions.serving() for node in made._running.values()))
