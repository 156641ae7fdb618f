"""Clients in every process of a cluster, and a checker that notices a stale read at once.

A *cell* holds a number that only rises. All clients run in one event loop, so the order of their steps is known. A read
must return at least what was acknowledged or read before it began, and nothing that was refused or not yet sent.
"""

from __future__ import annotations

import asyncio
import io
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any

import asyncpg

from shardforge.ids import node_of_session
from shardforge.sim.clients import REFUSED, UNKNOWN
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.histories import BROKEN
from tests.e2e.soaks.runner import Tasks

ROWS = 1200
"""A commit that changes all rows of a table is too large to list its keys."""
CELLS = range(100, ROWS, 200)
"""The rows that hold numbers. The others are ballast, whose changes make the engines flush and compact."""
PAIRED = CELLS[::2]
"""These have their number in `twins` too. It is part of the key there, so each write moves that row."""
BALLAST_BYTES = 50_000
LOADED_ROWS = 1500
"""Of a kilobyte each. A smaller COPY would go row by row, and not into files."""
SCHEMA = (
    "DROP TABLE IF EXISTS cells, twins, loaded",
    "CREATE TABLE cells (id int PRIMARY KEY, name int, n int, ballast bytea)",
    "CREATE INDEX ON cells (name, n)",
    "CREATE TABLE twins (id int, n int, PRIMARY KEY (id, n))",
    "CREATE TABLE loaded (id int PRIMARY KEY, n int, ballast text)",
    f"INSERT INTO cells SELECT g, g, 0 FROM generate_series(1, {ROWS}) g",
    f"INSERT INTO twins SELECT g, 0 FROM generate_series(1, {ROWS}) g",
    "ANALYZE cells, twins",
)
QUERIES = {
    "by key": "SELECT n FROM cells WHERE id = $1",
    "by index": "SELECT n FROM cells WHERE name = $1",
    "by scan": "SELECT sum(n) FROM cells WHERE id BETWEEN $1 - 2 AND $1 + 2",
}
JOIN = "SELECT c.n, t.n FROM cells c JOIN twins t USING (id) WHERE c.id = $1"
RAISE = "UPDATE cells SET n = $2 WHERE id = $1 AND n < $2"
"""A write without an answer may come after a later one, and then does nothing."""
BURST_READS = 20
"""So many reads in a row open a mirror."""
PAUSE_SECONDS = 0.03
"""Short pauses let commits follow one another while a snapshot or a read index is on its way."""
SESSIONS_AT_ONCE = 4
IDLE_SESSIONS_MAX = 10
PATIENCE_SECONDS = 150.0

Work = Callable[[asyncpg.Connection], Awaitable[None]]


class Cell:
    """What the clients know of one number."""

    def __init__(self) -> None:
        self.floor = 0
        """The highest number that was acknowledged or read."""
        self.sent = 0
        self.refused: set[int] = set()
        self.is_being_written = False

    def check(self, floor: int, found: list[int], what: str) -> None:
        """Judge the numbers that one snapshot has given. `floor` is that of the read's beginning."""
        assert len(set(found)) == 1, f"{what}: one snapshot has {found}"
        assert found[0] >= floor, f"{what}: a stale read of {found[0]}, although {floor} was known before"
        assert found[0] <= self.sent, f"{what}: nobody has written {found[0]}"
        assert found[0] not in self.refused, f"{what}: the write of {found[0]} was refused"
        self.floor = max(self.floor, found[0])


class Sessions:
    """Connections by their nodes. A machine hands each new one to its process with the fewest clients."""

    def __init__(self, machines: Mapping[int, ServerProcess]) -> None:
        self.errors: Counter[str] = Counter()
        self.busy: Counter[int] = Counter()
        self._machines = machines
        self._idle: dict[int, list[asyncpg.Connection]] = {node: [] for node in machines}

    async def attempt(self, node: int, work: Work) -> str:
        """Return "ok", "refused" or "unknown". An error that no fault explains is raised, and so is a long silence."""
        connection = None
        self.busy[node] += 1
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                connection = await self._take(node)
                await work(connection)
            self._idle[node].append(connection)
            connection = None
        except TimeoutError:
            raise AssertionError(f"node {node} did not answer for {PATIENCE_SECONDS:g} s") from None
        except (*BROKEN, asyncpg.PostgresError) as error:
            state = "08006" if isinstance(error, BROKEN) else error.sqlstate
            if state not in REFUSED | UNKNOWN:
                raise AssertionError(f"a client of node {node} was told {state}: {error}") from error
            self.errors[state] += 1
            return "refused" if state in REFUSED - {"57P01"} else "unknown"
        finally:
            self.busy[node] -= 1
            if connection is not None:
                connection.terminate()
        return "ok"

    async def insist(self, node: int, work: Work) -> None:
        end = time.monotonic() + PATIENCE_SECONDS
        while await self.attempt(node, work) != "ok":
            assert time.monotonic() < end, f"node {node} does not serve: {self.errors}"
            await asyncio.sleep(0.2)

    async def _take(self, node: int) -> asyncpg.Connection:
        machine = self._machines[node]
        while not self._idle[node]:
            connection = await asyncpg.connect(
                host=machine.host, port=machine.port, user="shardforge", ssl=False, timeout=2 * PATIENCE_SECONDS
            )
            idle = self._idle[node_of_session(connection.get_server_pid())]
            if len(idle) >= IDLE_SESSIONS_MAX:
                connection.terminate()
                raise ConnectionRefusedError(f"node {node} takes no clients")
            idle.append(connection)
        return self._idle[node].pop()

    async def close(self) -> None:
        for idle in self._idle.values():
            while idle:
                idle.pop().terminate()


class FreshReads:
    """Each node has a reader and a writer. A wrong answer ends its task with an AssertionError."""

    def __init__(self, machines: Mapping[int, ServerProcess], tasks: Tasks, choice: random.Random) -> None:
        """`machines` has the machine of each node."""
        self.sessions = Sessions(machines)
        self.done: Counter[str] = Counter()
        self._nodes = sorted(machines)
        self._tasks = tasks
        self._random = choice
        self._cells = {key: Cell() for key in CELLS}
        self._loaded = Cell()
        """Its even numbers stand for the empty table, and its odd ones are in the rows of the loads."""
        self._is_over = False

    async def begin(self) -> None:
        async def create(connection: asyncpg.Connection) -> None:
            for statement in SCHEMA:
                await connection.execute(statement)

        await self.sessions.insist(self._nodes[0], create)
        pause = PAUSE_SECONDS * len(self._nodes)  # the cluster's load does not grow with its size
        for node in self._nodes:
            self._tasks.start(self._repeat(partial(self._read_much, node), 2 * pause))
            self._tasks.start(self._repeat(partial(self._write, node), pause / 2))

    def end(self) -> None:
        self._is_over = True
        self._tasks.finish()
        self._tasks.start(self.sessions.close()).result()

    async def _repeat(self, step: Callable[[], Coroutine[Any, Any, None]], pause: float) -> None:
        while not self._is_over:
            await step()
            await asyncio.sleep(self._random.uniform(0, 2 * pause))

    async def all_serve(self) -> None:
        """Return when every node has written, and has read every cell."""
        for node in self._nodes:
            await self.sessions.insist(node, self._write_ballast)
            reads = [partial(self._read, node, key, "by key") for key in CELLS]
            await asyncio.gather(*(self.sessions.insist(node, read) for read in reads))

    # ---- reads -----------------------------------------------------------------------------------

    def ask(self, node: int) -> None:
        """Send reads on the idle sessions of a node. One that is stopped finds them when it goes on."""
        for _ in range(SESSIONS_AT_ONCE):
            self._tasks.start(self.sessions.attempt(node, self._any_read(node, self._random.choice(CELLS))))

    async def _read_much(self, node: int) -> None:
        for _ in range(BURST_READS):
            if await self.sessions.attempt(node, self._any_read(node, self._random.choice(CELLS))) != "ok":
                return
        await self.sessions.attempt(node, partial(self._read_loaded, node))

    def _any_read(self, node: int, key: int) -> Work:
        ways = [*QUERIES, *(("by join", "in REPEATABLE READ") if key in PAIRED else ())]
        return partial(self._read, node, key, self._random.choice(ways))

    async def _read(self, node: int, key: int, way: str, connection: asyncpg.Connection) -> None:
        cell, found = self._cells[key], []
        floor, what = cell.floor, f"cell {key} {way} at node {node}"

        async def query(text: str) -> None:
            rows = await connection.fetch(text, key)
            assert len(rows) == 1, f"{what}: {text} gives {rows}"
            found.extend(rows[0])

        if way == "in REPEATABLE READ":
            await connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            for text in self._random.sample([*QUERIES.values(), JOIN], 3):
                await query(text)
            await connection.execute("COMMIT")
        else:
            await query(QUERIES.get(way, JOIN))
        cell.check(floor, found, what)
        self.done[f"reads {way}"] += 1

    async def _read_loaded(self, node: int, connection: asyncpg.Connection) -> None:
        floor, what = self._loaded.floor, f"the loaded table at node {node}"
        found = [row[0] for row in await connection.fetch(f"SELECT n FROM loaded WHERE id IN (1, {LOADED_ROWS})")]
        assert len(found) in (0, 2), f"{what}: half a load"
        self._loaded.check(floor, found or [floor + floor % 2], what)
        self.done["reads of loads"] += 1

    def _read_elsewhere(self, writer: int, read: Callable[[int], Work], count: int) -> None:
        """Have a write read at once through other processes. The writer does not wait for one that is stopped."""
        others = [node for node in self._nodes if node != writer and self.sessions.busy[node] < SESSIONS_AT_ONCE]
        for node in self._random.sample(others, min(count, len(others))):
            self._tasks.start(self._count_read(node, read(node)))

    async def _count_read(self, node: int, read: Work) -> None:
        if await self.sessions.attempt(node, read) == "ok":
            self.done["reads at once after a write elsewhere"] += 1

    # ---- writes ----------------------------------------------------------------------------------

    async def _write(self, node: int) -> None:
        free = [key for key, cell in self._cells.items() if not cell.is_being_written]
        if free and self._random.random() < 0.7:
            await self._raise(node, self._random.choice(free))
        else:
            await self.sessions.attempt(node, self._write_ballast)

    async def _write_ballast(self, connection: asyncpg.Connection) -> None:
        key = self._random.choice(CELLS) + self._random.randint(1, 20)
        await connection.execute(
            "UPDATE cells SET ballast = $2 WHERE id = $1", key, self._random.randbytes(BALLAST_BYTES)
        )

    async def _raise(self, node: int, key: int, *besides: str) -> None:
        cell = self._cells[key]
        number = cell.sent = cell.sent + 1

        async def write(connection: asyncpg.Connection) -> None:
            if key not in PAIRED:
                await connection.execute(RAISE, key, number)
                return
            await connection.execute("BEGIN")
            await connection.execute(RAISE, key, number)
            await connection.execute("UPDATE twins SET n = $2 WHERE id = $1 AND n < $2", key, number)
            for statement in besides:
                await connection.execute(statement)
            await connection.execute("COMMIT")

        cell.is_being_written = True
        outcome = await self.sessions.attempt(node, write)
        cell.is_being_written = False
        if outcome == "refused":
            cell.refused.add(number)
        elif outcome == "ok":
            cell.floor = max(cell.floor, number)
            self.done["large commits" if besides else "writes"] += 1
            self._read_elsewhere(node, lambda other: self._any_read(other, key), 2)

    async def commit_much(self) -> None:
        """Raise a cell in a commit whose keys are not listed."""
        rewrite = f"UPDATE twins SET n = n WHERE id % {CELLS.step} <> {CELLS.start}"
        await self._raise(self._random.choice(self._nodes), self._random.choice(PAIRED), rewrite)

    async def load(self) -> None:
        """Empty a table by TRUNCATE, and fill it by a bulk load. All other processes read it after each."""
        node, cell = self._random.choice(self._nodes), self._loaded

        async def truncate(connection: asyncpg.Connection) -> None:
            await connection.execute("TRUNCATE loaded")

        async def copy(connection: asyncpg.Connection) -> None:
            lines = [f"{key}\t{cell.sent}\t{self._random.randbytes(500).hex()}\n" for key in range(1, LOADED_ROWS + 1)]
            await connection.copy_to_table("loaded", source=io.BytesIO("".join(lines).encode()))

        def acknowledged(what: str) -> None:
            cell.floor = cell.sent
            self.done[what] += 1
            self._read_elsewhere(node, lambda other: partial(self._read_loaded, other), len(self._nodes))

        cell.sent += cell.sent % 2
        await self.sessions.insist(node, truncate)
        acknowledged("TRUNCATEs")
        cell.sent += 1
        if await self.sessions.attempt(node, copy) == "ok":
            acknowledged("bulk loads")
