"""The simulator's workloads on real nodes: each node has a client of each, and a writer that measures pauses."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any

import asyncpg

from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.sim.clients import REFUSED, UNKNOWN, Answer
from shardforge.sim.workloads.basic import WORKLOADS
from tests.e2e.clusters import ClusterProcesses

NAMES = ("append", "bank", "counter", "families", "triggers", "ddl", "deadlocks")
THINK_SECONDS_MAX = 0.8
PULSE_SECONDS = 0.05
PULSE_ROWS = 12
"""So many rows of a hashed table lie in nearly all shards."""
PATIENCE_SECONDS = 60.0
_RANKS = itertools.count(1)
BROKEN = (OSError, asyncpg.InterfaceError, asyncpg.InternalClientError, asyncpg.PostgresConnectionError)


class NodeClient:
    """A client of one node. Workloads use it as the simulator's client, and as its session."""

    def __init__(self, cluster: ClusterProcesses, number: int, schema: str, seed: float) -> None:
        self.number = number
        self.random = random.Random(seed)
        self.errors: Counter[tuple[int, str]] = Counter()
        """The errors by node and SQLSTATE. A connection that broke or was refused counts as 08006."""
        self.unexpected: list[str] = []
        self.successes: list[float] = []
        self.node = list(cluster.nodes)[number]
        self._cluster = cluster
        self._schema = schema
        self._connection: asyncpg.Connection | None = None

    def rank(self) -> int:
        return next(_RANKS)

    async def execute(self, text: str, params: Sequence[Any] = ()) -> tuple[list[Any], str]:
        try:
            self._connection = self._connection or await self._connect()
            return await self._connection.fetch(text, *params), ""
        except BROKEN as error:
            raise NetworkError(repr(error), "08006") from error
        except asyncpg.PostgresError as error:
            raise QueryError(f"{text}: {error}", error.sqlstate) from error

    async def _connect(self) -> asyncpg.Connection:
        nodes = dict(self._cluster.nodes)
        if self.node not in nodes:  # the newest node has replaced it
            self.node = max(nodes)
        server, settings = nodes[self.node], {"search_path": self._schema}
        return await asyncpg.connect(
            host=server.host, port=server.port, user="shardforge", ssl=False, server_settings=settings
        )

    def close(self) -> None:
        if self._connection is not None:
            self._connection.terminate()
        self._connection = None

    async def attempt(self, work: Callable[[Any], Awaitable[Any]], *, standby: bool = False, **_: Any) -> Answer:
        """Run `work`. This client is more patient than the simulator's, so that a statement that hangs is noticed."""
        if standby:
            return Answer("refused")
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                value = await work(self)
        except TimeoutError:
            self.unexpected.append(f"node {self.node} did not answer for {PATIENCE_SECONDS:g} s")
            self.close()
            return Answer("unknown")
        except DatabaseError as error:
            return await self._failed(error)
        self.successes.append(time.monotonic())
        return Answer("ok", value)

    async def _failed(self, error: DatabaseError) -> Answer:
        state = error.sqlstate
        self.errors[self.node, state] += 1
        if state not in REFUSED | UNKNOWN:
            self.unexpected.append(f"a client of node {self.node} was told {error!r}")
        if state not in ("40001", "40P01") or not await self._rolled_back():
            self.close()
        # As in PostgreSQL, a session may be ended (57P01) amid a COMMIT that succeeds.
        return Answer("refused" if state in REFUSED - {"57P01"} else "unknown")

    async def _rolled_back(self) -> bool:
        try:
            await self.execute("ROLLBACK")
        except DatabaseError:
            return False
        return True


class Pulse:
    """Each client writes rows of its own in all shards. It waits for no other one, so its pauses are the cluster's."""

    async def prepare(self, session: NodeClient) -> None:
        await session.execute("CREATE TABLE IF NOT EXISTS pulse (id int PRIMARY KEY, n int)")

    async def step(self, client: NodeClient) -> None:
        row = client.number * PULSE_ROWS + len(client.successes) % PULSE_ROWS
        sql = "INSERT INTO pulse VALUES ($1, 0) ON CONFLICT (id) DO UPDATE SET n = pulse.n + 1"
        await client.attempt(lambda session: session.execute(sql, (row,)))

    async def judge(self, _session: NodeClient) -> list[str]:
        return []


class Workloads:
    """All workloads, in a schema of their own."""

    def __init__(self, cluster: ClusterProcesses, schema: str, choice: random.Random) -> None:
        self._schema = schema
        self._workloads = {"pulse": Pulse(), **{name: WORKLOADS[name]() for name in NAMES}}
        self._clients = {
            name: [NodeClient(cluster, number, schema, choice.random()) for number in range(len(cluster.nodes))]
            for name in self._workloads
        }
        self._tasks: list[asyncio.Task[None]] = []
        self._over = False

    async def begin(self) -> None:
        await self._insist("pulse", lambda session: session.execute(f"CREATE SCHEMA IF NOT EXISTS {self._schema}"))
        for name, workload in self._workloads.items():
            await self._insist(name, workload.prepare)
        for name, clients in self._clients.items():
            self._tasks += [asyncio.create_task(self._use(name, client)) for client in clients]
        await self.all_write()

    async def _use(self, name: str, client: NodeClient) -> None:
        try:
            while not self._over:
                await self._workloads[name].step(client)
                await asyncio.sleep(PULSE_SECONDS if name == "pulse" else client.random.uniform(0, THINK_SECONDS_MAX))
        finally:
            client.close()

    async def _insist(self, name: str, work: Callable[[Any], Awaitable[Any]]) -> Any:
        client, end = self._clients[name][0], time.monotonic() + PATIENCE_SECONDS
        while not (answer := await client.attempt(work)).ok:
            assert not client.unexpected, client.unexpected
            assert time.monotonic() < end, client.errors
            await asyncio.sleep(PULSE_SECONDS)
        client.close()
        return answer.value

    async def all_write(self) -> None:
        """Return when every node has written to all shards again."""
        end = time.monotonic() + PATIENCE_SECONDS
        for client, before in [(client, len(client.successes)) for client in self._clients["pulse"]]:
            while len(client.successes) <= before + PULSE_ROWS:
                assert time.monotonic() < end, f"node {client.node} does not write: {client.errors}"
                await asyncio.sleep(PULSE_SECONDS)

    def pauses(self, since: float, disturbed: Collection[int]) -> list[float]:
        """The longest time between two writes of each node that was not disturbed."""
        return [
            max(later - earlier for earlier, later in itertools.pairwise(client.successes) if later > since)
            for client in self._clients["pulse"]
            if client.node not in disturbed
        ]

    def take_errors(self) -> Counter[tuple[int, str, str]]:
        """The errors since the last call, by node, workload and SQLSTATE. Raises AssertionError for unexpected ones."""
        errors: Counter[tuple[int, str, str]] = Counter()
        for name, clients in self._clients.items():
            for client in clients:
                assert not client.unexpected, client.unexpected[:3]
                errors.update({(node, name, state): times for (node, state), times in client.errors.items()})
                client.errors.clear()
        return errors

    async def judge(self) -> dict[str, int]:
        """Stop the clients and check their histories. Return how many operations of each workload have succeeded."""
        self._over = True
        await asyncio.gather(*self._tasks)
        for name, workload in self._workloads.items():
            wrong = await self._insist(name, workload.judge)
            assert not wrong, (name, wrong[:3])
        self.take_errors()
        return {name: sum(len(client.successes) for client in clients) for name, clients in self._clients.items()}
