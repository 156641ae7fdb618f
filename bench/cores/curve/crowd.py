"""The clients that run one load on one cluster, simulated or real."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from random import Random
from typing import Protocol

from bench.cores.connection import Connection, Work
from bench.cores.curve.loads import Variant
from bench.cores.layout import Layout
from shardforge.ids import NodeId


class Site[C: Connection](Protocol):
    """A cluster, as its clients see it."""

    layout: Layout

    @property
    def serving(self) -> Sequence[NodeId]: ...

    def connect(self, node: NodeId) -> C: ...

    def complete(self, works: Mapping[C, Work]) -> None: ...


class Crowd[C: Connection]:
    """It creates and fills the load's tables in a new schema, connects its clients, and primes each process."""

    def __init__(self, site: Site[C], variant: Variant, name: str, clients_a_process: int = 0) -> None:
        self.left: float = 0
        """The number of transactions that the clients may still begin."""
        self.done = 0
        self._site = site
        self._primed = 0
        schema = name.replace("-", "_")
        led = site.layout.tenants(variant.load.tenants_a_shard)
        self._load = load = variant.load(sorted(chain(*led.values())))

        each = range(clients_a_process or load.clients_a_process)
        by_node = {node: [site.connect(node) for _ in each] for node in site.serving}
        self._tenants = {
            client: led[node] if variant.is_routed else load.tenants for node in by_node for client in by_node[node]
        }
        self.clients = list(self._tenants)
        site.complete({client: client.log_in(schema) for client in self.clients})

        self._alone(self._create(self.clients[0], schema, load.declarations if variant.is_declared else ""))
        site.complete({by_node[node][0]: load.fill(by_node[node][0], led[node]) for node in led})
        setup = set(chain.from_iterable(client.prepared for client in self.clients))
        site.complete({first: self._prime(first, Random(node)) for node, (first, *_) in by_node.items()})
        statements = sorted({text for client in self.clients for text in client.prepared} - setup)
        site.complete({client: client.prepare(statements) for client in self.clients})

    def _alone(self, work: Work) -> None:
        self._site.complete({self.clients[0]: work})

    async def _create(self, client: C, schema: str, declarations: str) -> None:
        await client.run(f"CREATE SCHEMA {schema}")
        await self._load.create(client)
        if declarations:
            await client.run(declarations)

    async def _prime(self, client: C, chance: Random) -> None:
        done = await self._load.prime(client, chance, chance.choice(self._tenants[client]))
        self._primed += done

    def run(self, transactions: int) -> None:
        self.left = transactions
        self._site.complete(self.works())

    def works(self) -> dict[C, Work]:
        """For each client, the work of running transactions until none is `left`."""
        return {client: self._work(client, Random(f"{self.done} {at}")) for at, client in enumerate(self.clients)}

    async def _work(self, client: C, chance: Random) -> None:
        tenants = self._tenants[client]
        while self.left > 0:
            self.left -= 1
            await self._load.transact(client, chance, chance.choice(tenants))
            self.done += 1

    def executed(self) -> int:
        """The number of statements that have been answered."""
        return sum(client.executed for client in self.clients)

    def finish(self) -> None:
        """Check the rows, and disconnect. No client may be at work. Raises AssertionError if the rows are wrong."""
        self._alone(self._load.check(self.clients[0], self._primed + self.done))
        for client in self.clients:
            client.close()
