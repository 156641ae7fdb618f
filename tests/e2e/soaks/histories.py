"""The simulator's workloads on real nodes: each node has a client of each, and a writer that measures pauses."""

from __future__ import annotations

import asyncio
import io
import itertools
import random
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any

import asyncpg

from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.sim.clients import REFUSED, UNKNOWN, Answer
from shardforge.sim.workloads.basic import ALL_WORKLOADS
from tests.e2e.client import longest_pause
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.soaks.faults import Strike
from tests.e2e.soaks.runner import Tasks, Workload

HISTORY_ROUNDS = 10
"""Histories are judged after this many rounds and begin anew, since the checkers' work grows faster than they do."""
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
        return await self._send(text, lambda connection: connection.fetch(text, *params)), ""

    async def copy_in(self, command: str, pieces: list[bytes]) -> None:
        # The public methods of asyncpg write the command themselves.
        await self._send(command, lambda connection: connection._copy_in(command, io.BytesIO(b"".join(pieces)), None))

    async def _send(self, text: str, request: Callable[[asyncpg.Connection], Awaitable[Any]]) -> Any:
        try:
            self._connection = self._connection or await self._connect()
            return await request(self._connection)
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

    async def visit(self, work: Callable[[Any], Awaitable[Any]], seconds: float) -> Answer:
        """Run `work` that needs a connection, which this client always has."""
        return await self.attempt(work, seconds=seconds)

    async def probe(self, work: Callable[[Any], Awaitable[Any]]) -> None:
        """Run `work` only at this node, because each of the others has its own client."""
        await self.attempt(work)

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


class Histories(Workload):
    """The summary shows what the clients of the other nodes felt when one node was disturbed: pauses and errors."""

    def begin(self) -> None:
        self._tasks, self._rounds = Tasks(self.run), 0
        self._done: Counter[str] = Counter()
        self._errors: dict[str, Counter[str]] = defaultdict(Counter)
        self._begin_anew()

    def before(self, strike: Strike) -> None:
        if self._rounds and self._rounds % HISTORY_ROUNDS == 0:
            self._judge()
            self._begin_anew()
        self._rounds += 1

    def after(self, strike: Strike) -> None:
        self._all_write()
        for client in self._clients["pulse"]:
            if len(strike.disturbed) <= 1 and client.node not in strike.disturbed:
                pause = longest_pause(client.successes, strike.began)
                self.run.times[f"pauses at other nodes, {strike.kind}"].append(pause)
        self.cluster.settle()
        self.cluster.verify()
        self._take_errors(strike.disturbed)

    def end(self) -> None:
        self._judge()
        self.run.say(f"the histories of these operations are right: {dict(self._done)}")
        for where, errors in sorted(self._errors.items()):
            self.run.say(f"errors at {where}: {dict(sorted(errors.items()))}")

    def _begin_anew(self) -> None:
        """Start all workloads, in a schema of their own."""
        schema, numbers, self._over = f"from_round_{self._rounds + 1}", range(len(self.cluster.nodes)), False
        self._workloads = {"pulse": Pulse(), **{name: ALL_WORKLOADS[name]() for name in self.run.soak.histories}}
        self._clients: dict[str, list[NodeClient]] = {}
        self.run.execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
        for name, workload in self._workloads.items():
            self._clients[name] = [NodeClient(self.cluster, number, schema, self.random.random()) for number in numbers]
            self._tasks.start(self._insist(name, workload.prepare)).result()
            for client in self._clients[name]:
                self._tasks.start(self._use(name, client))
        self._all_write()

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

    def _all_write(self) -> None:
        """Return when every node has written to all shards again."""
        counts = [(client.successes, len(client.successes) + PULSE_ROWS) for client in self._clients["pulse"]]
        self.run.until(
            "writes at all nodes", lambda: all(len(done) > n for done, n in counts), seconds=PATIENCE_SECONDS
        )

    def _take_errors(self, disturbed: Collection[int]) -> None:
        """Count the errors since the last call. None of them may be unexpected."""
        for name, clients in self._clients.items():
            for client in clients:
                assert not client.unexpected, client.unexpected[:3]
                while client.errors:
                    (node, state), times = client.errors.popitem()
                    where = "the disturbed node" if node in disturbed else f"other nodes, {name}"
                    self._errors["all nodes, while several were disturbed" if len(disturbed) > 1 else where][state] += (
                        times
                    )

    def _judge(self) -> None:
        """Stop the clients, and check their histories."""
        self._over = True
        self._tasks.finish()
        for name, workload in self._workloads.items():
            wrong = self._tasks.start(self._insist(name, workload.judge)).result()
            assert not wrong, (name, wrong[:3])
            self._done[name] += sum(len(client.successes) for client in self._clients[name])
        self._take_errors(())
