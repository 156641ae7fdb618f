"""Clients that keep working while nodes restart, and note what they were told."""

from __future__ import annotations

import itertools
import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import psycopg
import psycopg2

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.replication.slots import SlotReader
from tests.e2e.waiting import until

ACCOUNTS = 40
STEPS_MAX = 100_000
TRANSFERS_BETWEEN_DDL = 8
TRANSFERS_BETWEEN_CONFIRMATIONS = 10
PAUSE_SECONDS = 0.05
LAST = 0
"""The id of the transfer that ends the slot's stream."""
SCHEMA = (
    "CREATE TABLE account (id int PRIMARY KEY, balance int) WITH (sharding = 'hash')",
    f"INSERT INTO account SELECT generate_series(1, {ACCOUNTS}), 0",
    "CREATE TABLE transfer (id int PRIMARY KEY, source int, target int, amount int) WITH (sharding = 'hash')",
    "CREATE PUBLICATION transfers FOR TABLE transfer",
    "SELECT pg_create_logical_replication_slot('follower', 'pgoutput')",
)


class BusyClients:
    """One client at each node, which transfers and changes tables, and a consumer of the transfers' slot."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self.acknowledged: set[int] = set()
        self.unknown: set[int] = set()
        """Transfers whose client has lost its connection."""
        self.streamed: set[tuple[int, ...]] = set()
        self.tables: set[str] = set()
        """Those whose creation was acknowledged."""
        self.reconnects: Counter[int] = Counter()
        """How often the client of each node has lost its connection."""
        self.restarting = 0
        """The node that may lose connections now."""
        self._cluster = cluster
        self._rounds: Counter[int] = Counter()
        self._ids = itertools.count(1)
        self._over = threading.Event()
        self._working: list[Future[None]] = []

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """At the end the slot has given all that was committed."""
        with self._cluster.connect() as connection:
            for statement in SCHEMA:
                connection.execute(statement)
        with ThreadPoolExecutor(len(self._cluster.nodes) + 1) as threads:
            writers = [threads.submit(self._write, number) for number in self._cluster.nodes]
            self._working = [*writers, threads.submit(self._follow)]
            try:
                yield
            finally:
                self._over.set()
                for writer in writers:
                    writer.result()
                with self._cluster.connect() as connection:
                    connection.execute("INSERT INTO transfer VALUES (%s, 1, 1, 0)", (LAST,))
            self._working[-1].result()

    def all_advance(self) -> None:
        """Return when each client has done a whole round of transfers and DDL, and the slot has given more."""
        rounds, streamed = self._rounds.copy(), len(self.streamed)
        self._until(lambda: all(self._rounds[number] >= rounds[number] + 2 for number in self._cluster.nodes))
        self._until(lambda: len(self.streamed) > streamed)

    def _until(self, holds: Callable[[], bool]) -> None:
        until(lambda: holds() or any(one.done() for one in self._working))
        for one in self._working:
            if one.done():
                one.result()

    def _write(self, number: int) -> None:
        chance = random.Random(number)
        for _ in range(STEPS_MAX):
            if self._over.wait(PAUSE_SECONDS):
                return
            try:
                connection = self._cluster.nodes[number].connect()
            except psycopg.OperationalError:
                assert self.restarting == number, f"node {number} takes no client"
                continue
            with connection:
                try:
                    self._work(number, connection, chance)
                except psycopg.OperationalError as error:
                    if self.restarting != number:
                        raise AssertionError(f"the client of node {number} got {error!r}") from error
                    self.reconnects[number] += 1

    def _work(self, number: int, connection: psycopg.Connection[Any], chance: random.Random) -> None:
        while not self._over.is_set():
            for _ in range(TRANSFERS_BETWEEN_DDL):
                self._transfer(connection, chance)
                self._over.wait(PAUSE_SECONDS)
            table = f"made_{next(self._ids)}"
            _repeated(connection, f"CREATE TABLE {table} AS SELECT id FROM account; CREATE INDEX ON {table} (id)")
            self.tables.add(table)
            _repeated(connection, f"ALTER TABLE account ADD {table} int DEFAULT 1; ALTER TABLE account DROP {table}")
            self._rounds[number] += 1

    def _transfer(self, connection: psycopg.Connection[Any], chance: random.Random) -> None:
        transfer, amount = next(self._ids), chance.randint(1, 99)
        source, target = sorted(chance.sample(range(1, ACCOUNTS + 1), 2))
        self.unknown.add(transfer)
        _repeated(
            connection,
            f"UPDATE account SET balance = balance - {amount} WHERE id = {source};"
            f"UPDATE account SET balance = balance + {amount} WHERE id = {target};"
            f"INSERT INTO transfer VALUES ({transfer}, {source}, {target}, {amount})",
        )
        self.unknown.remove(transfer)
        self.acknowledged.add(transfer)

    def _follow(self) -> None:
        for number in itertools.islice(itertools.cycle(self._cluster.nodes), STEPS_MAX):
            if number == self.restarting:
                self._over.wait(PAUSE_SECONDS)  # it may be the only node
                continue
            try:
                with SlotReader(self._cluster.nodes[number].dsn, "follower", "transfers") as slot:
                    while (LAST, 1, 1, 0) not in self.streamed:
                        self.streamed |= {tuple(map(int, change[1:])) for change in slot.transaction()}
                        if len(self.streamed) % TRANSFERS_BETWEEN_CONFIRMATIONS == 0:
                            slot.confirm()
                    return
            except psycopg2.errors.ObjectInUse:  # the slot belongs to a killed node until that is declared dead
                self._over.wait(PAUSE_SECONDS)
            except psycopg2.Error as error:
                if self.restarting != number:
                    raise AssertionError(f"the consumer at node {number} got {error!r}") from error


def _repeated(connection: psycopg.Connection[Any], transaction: str) -> None:
    """Run a transaction, and again after the two errors that tell every application to do so."""
    for _ in range(20):
        try:
            connection.execute(transaction.encode())
        except psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected:
            continue
        return
    raise AssertionError(f"it never commits: {transaction}")
