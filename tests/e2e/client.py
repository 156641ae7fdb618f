"""Clients that keep working while a cluster is disturbed, and what they were told."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import psycopg

from tests.e2e.clusters import ClusterProcesses

RETRIABLE = {"40001", "40003", "40P01", "57P01", "57P03", "no answer"}
"""What a client may be told; "no answer": the connection broke, or could not be made."""
THINK_SECONDS = 0.005
"""Between two steps. Clients that never rest would take the cores from the nodes, and from the tests beside them."""
RETRY_SECONDS = 0.02
INSIST_SECONDS_MAX = 120.0

Connection = psycopg.Connection[tuple[Any, ...]]


def _state_of(error: psycopg.Error) -> str:
    return error.sqlstate or ("no answer" if isinstance(error, psycopg.OperationalError) else repr(error))


def insist[T](cluster: ClusterProcesses, work: Callable[[Connection], T]) -> T:
    """What `work` comes to, over another connection whenever a client is to try again. It must bear repetition."""
    deadline = time.monotonic() + INSIST_SECONDS_MAX
    while True:
        try:
            with cluster.connect() as connection:
                return work(connection)
        except psycopg.Error as error:
            if _state_of(error) not in RETRIABLE or time.monotonic() > deadline:
                raise
        time.sleep(RETRY_SECONDS)


def row(connection: Connection, query: str, *values: object) -> tuple[Any, ...]:
    """The only row of a query."""
    (found,) = connection.execute(query, values or None).fetchall()
    return found


class Client:
    """A thread that repeats a step, over a new connection after a retriable error. Any other exception ends it."""

    def __init__(
        self, step: Callable[[Connection], object], dsn: Callable[[], str], pause: Callable[[], float]
    ) -> None:
        self.step = step
        self.told: Counter[str] = Counter()
        self.successes: list[float] = []
        """When each step has succeeded, by time.monotonic()."""
        self._dsn, self._pause = dsn, pause
        self._failure: Exception | None = None
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._over.is_set():
            try:
                with psycopg.connect(self._dsn(), autocommit=True) as connection:
                    while not self._over.wait(self._pause()):
                        self.step(connection)
                        self.successes.append(time.monotonic())
            except Exception as error:  # noqa: BLE001 - `check` raises it
                if not isinstance(error, psycopg.Error) or _state_of(error) not in RETRIABLE:
                    self._failure = error
                    return
                self.told[_state_of(error)] += 1
                time.sleep(RETRY_SECONDS)

    def has_succeeded(self, since: float) -> bool:
        return bool(self.successes) and self.successes[-1] > since

    def check(self) -> None:
        """Raise what has ended it."""
        if self._failure is not None:
            raise self._failure

    def end(self) -> None:
        self._over.set()
        self._thread.join(30)


def longest_pause(successes: list[float], since: float = 0.0) -> float:
    """The longest time between two successes, of which the second came after a moment."""
    return max((later - earlier for earlier, later in itertools.pairwise(successes) if later > since), default=0.0)


class Writer:
    """Inserts its own numbers. One that was acknowledged must be there ever after, and one without an answer may be."""

    TABLE = "CREATE TABLE kept (writer int, value int, PRIMARY KEY (writer, value))"

    def __init__(self, number: int) -> None:
        self.acknowledged: set[int] = set()
        self._number, self._sent = number, 0

    def __call__(self, connection: Connection) -> None:
        self._sent += 1
        connection.execute("INSERT INTO kept VALUES (%s, %s)", (self._number, self._sent))
        self.acknowledged.add(self._sent)

    def judge(self, connection: Connection) -> None:
        found = {value for (value,) in connection.execute("SELECT value FROM kept WHERE writer = %s", (self._number,))}
        assert not (lost := self.acknowledged - found), f"writer {self._number} has lost {sorted(lost)[:5]}"
        assert all(0 < value <= self._sent for value in found), f"writer {self._number} has rows that it never sent"
