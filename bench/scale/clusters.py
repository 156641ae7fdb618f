"""A cluster of some shape on this machine, with its rows spread over shards."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import psycopg

from bench.scale.shapes import Shape
from bench.servers import Running, start_shardforge
from shardforge.cli.cluster import ask_status
from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError

CLIENTS_OF_A_PROCESS = 32
STILL_SECONDS = 4
"""Shards count as settled when they have stayed in their places for so long: longer than a round of balancing."""
UNEVEN_LOOKS = 2
"""Shards that stay uneven for so many looks are measured as they are."""
LOOKS_MAX = 80
AGAIN_SECONDS = 0.5
SECONDS_MAX = 600

_SETTINGS = {
    "SHARDFORGE_SQL_MAX_CONNECTIONS": "1000",
    # Processes that share a core miss heartbeats which they would not miss on a core of their own.
    "SHARDFORGE_RAFT_ELECTION_TIMEOUT_MS": "2000",
}
_KEYS = {"accounts": {"account": ["id"]}, "tenants": {"product": ["shop", "id"], "sale": ["shop", "id"]}}
"""The tables of each schema, with their primary keys."""
_SPREAD_BY_HAND = {"SHARDFORGE_SHARDING_REST_SEC": "2"}


class Cost(NamedTuple):
    """The processor time of one transaction, in seconds."""

    busiest: float
    """Of the process that had most to do: this one limits the cluster."""
    total: float


@dataclass
class Cluster:
    """The machines of one cluster. Each gets the same number of clients, as behind a load balancer."""

    shape: Shape
    machines: list[Running] = field(default_factory=list)

    def add_machine(self) -> None:
        """Start one more."""
        settings = _SETTINGS | {"SHARDFORGE_CLUSTER_PROCESSES": str(self.shape.processes)}
        settings |= _SPREAD_BY_HAND if self.shape.shards else {}
        joins = [f"127.0.0.1:{first.port}" for first in self.machines[:1]]
        self.machines.append(start_shardforge(settings=settings, joins=joins))

    def split(self) -> None:
        """Split the largest shards until there are as many as the shape has."""
        for _ in range(LOOKS_MAX):
            shards = sorted(_of_rows(self._status()), key=lambda shard: -shard["bytes"])
            if len(shards) >= self.shape.shards:
                return
            for shard in shards[: self.shape.shards - len(shards)]:
                self._ask("shard.split", (shard["id"], b""))
        sys.exit(f"{self.shape.shards} shards could not be made")

    def spread(self) -> None:
        """Start the other machines, and wait until replicas and leaders are spread. The controller may have fewer."""
        with ThreadPoolExecutor(self.shape.machines) as pool:  # at once, so that fewer replicas move twice
            list(pool.map(lambda _: self.add_machine(), range(self.shape.machines - 1)))
        self.settle()
        for _ in range(UNEVEN_LOOKS):
            if all(max(counts) - min(counts[1:] or counts) <= 1 for counts in self.places()):
                return
            self._ask("shard.scatter", ("", "", ""))
            self.settle()

    def places(self) -> tuple[list[int], list[int]]:
        """How many shards of rows each node holds, and how many it leads."""
        status = self._status()
        held = Counter(node for shard in _of_rows(status) for node in shard["voters"])
        led = Counter(shard["leader"] for shard in _of_rows(status))
        return [held[node["id"]] for node in status["nodes"]], [led[node["id"]] for node in status["nodes"]]

    def _status(self) -> dict[str, Any]:
        return ask_status(f"127.0.0.1:{self.machines[0].port}")

    def _ask(self, method: str, argument: object) -> None:
        for _ in range(LOOKS_MAX):
            try:
                Remote(f"127.0.0.1:{self.machines[0].port}").ask(method, msgspec.msgpack.encode(argument), SECONDS_MAX)
                return
            except DatabaseError as error:  # a shard that is busy refuses
                refusal = error
            time.sleep(AGAIN_SECONDS)
        sys.exit(f"{method}: {refusal}")

    def settle(self) -> None:
        """Wait until all processes run, and the shards are replicated and stay where they are."""
        before, processes = None, self.shape.machines * self.shape.processes
        for _ in range(LOOKS_MAX):
            status = self._status()
            places = [(shard["id"], shard["leader"], shard["voters"], shard["learners"]) for shard in status["shards"]]
            whole = sum(node["alive"] for node in status["nodes"]) == processes
            if processes == 1 or (places == before and whole and not status["under_replicated_shards"]):
                return
            before = places
            time.sleep(STILL_SECONDS)
        sys.exit("the shards did not settle")

    def read_rows(self, schema: Path) -> None:
        """Read every row by its key. A lone node has the loaded rows in its cache, and a moved shard has not."""
        with psycopg.connect(self.machines[0].dsn, autocommit=True) as connection:
            for table, key in _KEYS[schema.stem].items():
                keys = connection.execute(f"SELECT {', '.join(key)} FROM {table}").fetchall()
                condition = " AND ".join(f"{column} = %s" for column in key)
                with connection.cursor() as cursor:
                    cursor.executemany(f"SELECT * FROM {table} WHERE {condition}", keys)

    def run(self, script: Path, transactions: int) -> int:
        """Run about so many transactions of a pgbench script; how many they were."""
        clients = CLIENTS_OF_A_PROCESS * self.shape.processes * len(self.machines)
        return self._pgbench(script, "-t", str(max(transactions // clients, 1)))

    def run_for(self, script: Path, seconds: int) -> int:
        """Run a pgbench script for so long; the number of transactions."""
        return self._pgbench(script, "-T", str(seconds))

    def _pgbench(self, script: Path, *limit: str) -> int:
        clients = CLIENTS_OF_A_PROCESS * self.shape.processes
        command = ["pgbench", "-n", "-M", "prepared", "-c", str(clients), *limit, "-f", str(script)]

        def load(machine: Running) -> int:
            done = subprocess.run(
                [*command, machine.dsn], capture_output=True, text=True, check=False, timeout=SECONDS_MAX
            )
            if done.returncode or "failed transactions: 0 " not in done.stdout:
                sys.exit(f"{script.name}: {done.stderr[-400:] or done.stdout[-400:]}")
            return int(re.findall(r"actually processed: (\d+)", done.stdout)[0])

        with ThreadPoolExecutor(len(self.machines)) as pool:
            return sum(pool.map(load, self.machines))

    def cost(self, script: Path, transactions: int) -> Cost:
        """Run transactions, and count the processor time of each process."""
        before = self._seconds()
        done = self.run(script, transactions)
        spent = [seconds - before.get(pid, 0.0) for pid, seconds in self._seconds().items()]
        return Cost(max(spent) / done, sum(spent) / done)

    def _seconds(self) -> dict[int, float]:
        return {pid: spent for machine in self.machines for pid, spent in machine.cpu_seconds_by_pid().items()}


def _of_rows(status: dict[str, Any]) -> list[dict[str, Any]]:
    return [shard for shard in status["shards"] if shard["id"]]


@contextmanager
def started(shape: Shape, schema: Path) -> Iterator[Cluster]:
    """A cluster with the tables and rows of a script."""
    cluster = Cluster(shape)
    try:
        cluster.add_machine()
        with psycopg.connect(cluster.machines[0].dsn, autocommit=True) as connection:
            for statement in schema.read_bytes().split(b";\n"):
                connection.execute(statement)
        cluster.split()
        cluster.spread()
        yield cluster
    finally:
        for machine in cluster.machines:
            machine.process.kill()  # a node that stops would hand its shards to one that is about to
        for machine in cluster.machines:
            machine.stop()
