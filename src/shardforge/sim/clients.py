"""Simulates the database clients through which the workloads run their transactions.

`Client.attempt` picks a node and runs a function in a session there, either directly or over the wire protocol. It
classifies the outcome for the history checkers: "ok", "refused" (certainly no effect) or "unknown" (for example, a
timeout). An error that no fault can explain is added to `unexpected`.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any, cast

from shardforge.errors import DatabaseError, NetworkError
from shardforge.rpc.calls import Method
from shardforge.sim.cluster import SimNode
from shardforge.sim.driver import Driver
from shardforge.sim.world import World
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session

TIMEOUT_SECONDS = 3.0
OUTLASTING_SECONDS = 8.0
"""The timeout of a statement that waits for every process, and so may have to wait until one is declared dead."""
PROBE_SECONDS = 0.1
COMMAND_SECONDS = 8.0
TICK_SECONDS = 0.05
CONNECT_SECONDS_MAX = 0.4
"""The maximum time that a client waits for a paused node before it tries another."""
GRACE_SECONDS = 1.0
"""The grace period during which a 40001 at READ COMMITTED is still accepted after a process has lost its locks.

A process loses its locks if it misses a *lock reclaim*, a leader's request to report the locks that it holds. The
leader counts the miss before it applies the log entry that revokes the locks, and that entry also revokes the locks
granted in between.
"""
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
HOME_PROBABILITY = 0.8  # the probability that a client with a `home` node uses it
KEPT = 0.9
"""The probability that a connection is reused."""

REFUSED = {"40001", "40P01", "25006", "57P01", "57P03", "55P03", "57014", "72000", "53100", "58000", "58030"}
"""The SQLSTATEs that mean a statement or transaction had no effect and can be retried."""
UNKNOWN = {"40003", "08006", "08007"}


class Answer[T]:
    """The outcome of an attempt: "ok" with a value, "refused" (it had no effect) or "unknown"."""

    def __init__(self, outcome: str, value: T | None = None) -> None:
        self.outcome = outcome
        self.value = value

    @property
    def ok(self) -> bool:
        """Whether it succeeded."""
        return self.outcome == "ok"


class _WatchedSession:
    """Wraps a session, and records its last statement and the isolation level of its last transaction."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.statement = ""
        self.read_committed = True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def execute(self, text: str, params: Sequence[Any] = ()) -> Any:
        """Run one statement to completion, like `Session.execute`."""
        self.statement = text
        if text.startswith("BEGIN"):
            self.read_committed = text == "BEGIN" or text.endswith("READ COMMITTED")
        return await self._session.execute(text, params)


class Client:
    """A simulated client, which has at most one request in flight."""

    _ranks = count(1)

    def __init__(self, world: World, nodes: Sequence[SimNode], number: int, wired: float, patience: int) -> None:
        """`wired` is the probability of using the wire protocol. `patience` multiplies the timeouts."""
        self.number = number
        self._wired = wired
        self.patience = patience
        self.remote = self
        """The corresponding client on the run's second cluster, if there is one."""
        self.home: SimNode | None = None
        """The node on which it opens most sessions."""
        self.last_error = ""
        self.random = world.random
        self.answers: Counter[str] = Counter()
        """The number of attempts by outcome. The key "followed" counts the reads that a follower served."""
        self.unexpected: list[str] = []
        """Errors that no client should ever receive."""
        self.time = world.time
        self.places = world.places
        self._world = world
        self._nodes = nodes
        self._counted = deque([(0.0, 0)])
        """For each recent attempt: its time, and the number of events until then that can justify a 40001."""
        self._kept: list[tuple[SimNode, Driver]] = []

    def rank(self) -> int:
        """Return the next position in the global order of events."""
        return next(self._ranks)

    async def attempt[T](
        self, work: Callable[[Session], Awaitable[T]], *, standby: bool = False, seconds: float = TIMEOUT_SECONDS
    ) -> Answer[T]:
        """Run `work` in its own session on a serving node, and classify the outcome.

        With `standby`, use a node that cannot reach a majority and therefore serves only stale reads.
        """
        answer = await self._attempt(work if standby else partial(self._watched, work), standby, seconds)
        self.answers[answer.outcome] += 1
        return answer

    async def _watched[T](self, work: Callable[[Session], Awaitable[T]], session: Session) -> T:
        """Run `work`, and report a needless serialization failure.

        READ COMMITTED may get 40001 only if a process lost its locks or a commit was aborted.
        """
        watched, causes_before = _WatchedSession(session), self._excuses_a_while_ago()
        try:
            return await work(cast("Session", watched))
        except DatabaseError as error:
            if error.sqlstate == "40001" and watched.read_committed and self._excuses() == causes_before:
                self.unexpected.append(f"a needless 40001 for {watched.statement}: {error}")
            raise

    def _excuses_a_while_ago(self) -> int:
        now, counted = asyncio.get_running_loop().time(), self._counted
        counted.append((now, self._excuses()))
        while counted[1][0] < now - GRACE_SECONDS:
            counted.popleft()
        return counted[0][1]

    def _excuses(self) -> int:
        stops = len(self._nodes[0].failures) if len(self._nodes) == 1 else 0  # no other replica can take over a commit
        return stops + sum(node.locks_lost for node in self._nodes)

    async def _attempt[T](self, work: Callable[[Session], Awaitable[T]], standby: bool, seconds: float) -> Answer[T]:
        if self._wired and not standby and self.random.random() < self._wired:
            return await self._connected(work, seconds)
        node = await self._find(standby, seconds)
        if node is None:
            return Answer("refused")
        return await self._direct(node, node.standby if standby else node.instance, work, seconds)

    async def _direct[T](
        self, node: SimNode, instance: Instance | None, work: Callable[[Session], Awaitable[T]], seconds: float
    ) -> Answer[T]:
        async def run() -> T:
            session = node.session(instance)
            try:
                return await work(session)
            finally:
                await session.close()

        return await self._outcome(node.sessions.begin(run(), instance), seconds)

    async def _connected[T](self, work: Callable[[Session], Awaitable[T]], seconds: float) -> Answer[T]:
        """Run `work` over a wire connection to any node, reusing the last connection if it is still usable."""
        await asyncio.sleep(self._world.delay())
        connection = self._kept.pop() if self._kept else None
        if connection is not None and connection[0].id in self._world.avoided:
            connection[1].close()
        if connection is None or connection[1].is_closing():
            running = [node for node in self._nodes if node.running and node.id not in self._world.avoided]
            if not running:
                return Answer("refused")
            node = self._choose(running)
            connection = node, node.connect()
        node, driver = connection
        answer = await self._over(node, driver, work, seconds)
        if driver.idle and self.random.random() < KEPT:
            self._kept.append(connection)
        else:
            driver.close()
        return answer

    async def visit[T](self, work: Callable[[Session], Awaitable[T]], seconds: float, **login: str) -> Answer[T]:
        """Run `work` over a new connection to any node, and close it. `login` has additional startup parameters."""
        await asyncio.sleep(self._world.delay())
        node = self.random.choice(self._nodes)
        if not node.running:
            return Answer("refused")
        driver = node.connect()
        answer = await self._over(node, driver, work, seconds, **login)
        driver.close()
        self.answers[answer.outcome] += 1
        return answer

    async def probe(self, work: Callable[[Session], Awaitable[object]]) -> None:
        """Run `work` briefly at every node that believes it serves, including one that was declared dead.

        A paused node answers from what it has in memory, as it would on resuming, before its timers and messages.
        """
        serving = [node for node in self._nodes if node.instance]
        await asyncio.gather(*(self._direct(node, node.instance, work, PROBE_SECONDS) for node in serving))

    async def _over[T](
        self, node: SimNode, driver: Driver, work: Callable[[Session], Awaitable[T]], seconds: float, **login: str
    ) -> Answer[T]:
        async def run() -> T:
            await self._world.while_paused(node.id)
            if not driver.idle:
                await driver.log_in(**login)
            return await work(cast("Session", driver))  # workloads use only what both provide

        return await self._outcome(asyncio.create_task(run()), seconds)

    async def ask[T](self, work: Callable[[Instance], Coroutine[Any, Any, T]], seconds: float = TIMEOUT_SECONDS) -> T:
        """Run `work` on a serving node and return its result.

        Raises the errors of `work`, or NetworkError if the node does not respond.
        """
        node = await self._find(False, seconds)
        if node is None or node.instance is None:
            raise NetworkError("no node serves", "08001")
        task = node.begin(work(node.instance))
        try:
            await asyncio.wait({task}, timeout=seconds * self.patience)
        finally:
            if not task.done():
                task.cancel()
                await asyncio.wait({task})
        if task.cancelled():
            raise NetworkError("the connection was lost", "08006")
        return task.result()

    async def command[A, T](self, method: Method[A, T], argument: A) -> T:
        """Send an operator's command to any node. Raises DatabaseError."""
        answer = await self.random.choice(self._nodes).ask(method, argument, COMMAND_SECONDS)
        self.answers["ok"] += 1
        return answer

    def read_metrics(self) -> None:
        """Make each node compute its metrics and readiness, which must work in any state."""
        for node in self._nodes:
            if node.running and (parts := node.node.parts) is not None:
                node.node.metrics()
                if node.serves:
                    parts.safety.why_not_caught_up(node.store.membership.incarnation)

    async def insist[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Retry `work` until it succeeds, with a longer timeout on each attempt."""
        seconds = TIMEOUT_SECONDS
        while not (answer := await self.attempt(work, seconds=seconds)).ok:
            assert not self.unexpected, "no repetition mends that"
            seconds += TIMEOUT_SECONDS
            await asyncio.sleep(CONNECT_SECONDS_MAX)
        return cast("T", answer.value)

    async def read_at_follower[T](
        self, work: Callable[[Session], Awaitable[T]], level: str, *, seconds: float = TIMEOUT_SECONDS
    ) -> Answer[T]:
        """Run `work` as a follower read on a random node. The outcome is "refused" if the node cannot serve it."""
        node = self.random.choice(self._nodes)
        await asyncio.sleep(self._world.delay())
        lifecycle = node.lifecycle
        if lifecycle is None or self._world.paused(node.id):
            return Answer("refused")
        instance = (await self._outcome(node.sessions.begin(lifecycle.stale_reads.ready(level), None), seconds)).value
        if instance is None or node.lifecycle is not lifecycle or instance is not lifecycle.stale_reads.instance:
            return Answer("refused")

        async def read(session: Session) -> T:
            await session.execute(f"SET shardforge.consistency_level = '{level}'")
            return await work(session)

        answer = await self._direct(node, instance, read, seconds)
        if answer.ok:
            self.answers["followed"] += 1
        return answer

    async def _outcome[T](self, task: asyncio.Task[T], seconds: float) -> Answer[T]:
        await asyncio.wait({task}, timeout=seconds * self.patience)
        if not task.done():
            task.cancel()
            await asyncio.wait({task})
        if task.cancelled():
            self.last_error = "no answer"
            return Answer("unknown")
        if (error := task.exception()) is None:
            return Answer("ok", task.result())
        self.last_error = str(error)
        if isinstance(error, DatabaseError) and error.sqlstate in REFUSED:
            return Answer("refused")
        if not (isinstance(error, DatabaseError) and error.sqlstate in UNKNOWN):
            self.unexpected.append(f"client {self.number} was told {error!r}")
        return Answer("unknown")

    def _choose(self, nodes: Sequence[SimNode]) -> SimNode:
        if self.home is not None and self.home in nodes and self.random.random() < HOME_PROBABILITY:
            return self.home
        return self.random.choice(nodes)

    async def _find(self, standby: bool, seconds: float) -> SimNode | None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while loop.time() < deadline:
            node = self._choose(self._nodes)
            if node.id not in self._world.avoided and (node.standby if standby else node.instance):
                await asyncio.sleep(self._world.delay())
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.random.uniform(0, CONNECT_SECONDS_MAX)):
                        await self._world.while_paused(node.id)
                if not self._world.paused(node.id) and (node.standby if standby else node.instance):
                    return node
            await asyncio.sleep(self.random.uniform(0, TICK_SECONDS))
        return None


async def rows_of(session: Session, sql: str, *params: Any) -> list[tuple[Any, ...]]:
    """Run a statement and return its rows."""
    rows, _ = await session.execute(sql, params)
    return [tuple(row) for row in rows]


async def execute_all(statements: Sequence[str], session: Session) -> None:
    """Run the statements in order."""
    for statement in statements:
        await session.execute(statement)


async def succeeds(session: Session, statement: str, *sqlstates: str) -> bool:
    """Run a statement. Returns False if it fails with one of `sqlstates`, and raises any other error."""
    return await completes(session.execute(statement), *sqlstates)


async def completes(work: Awaitable[Any], *sqlstates: str) -> bool:
    """Like `succeeds`, for any awaitable."""
    try:
        await work
    except DatabaseError as error:
        if error.sqlstate not in sqlstates:
            raise
        return False
    return True


async def copy_in(connection: Session, command: str, data: bytes, random: Random) -> bool:
    """Send COPY data in chunks with arbitrary boundaries. Returns False if it fails on a duplicate key."""
    size = random.randint(len(data) // 8 + 1, len(data) // 2 + 1)
    pieces = [data[start : start + size] for start in range(0, len(data), size)]
    return await completes(cast("Driver", connection).copy_in(command, pieces), "23505")
