"""A cluster of some shape on this machine, with its rows spread over shards."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from bench.clusters import status_of
from bench.servers import Running, start_shardforge

CLIENTS_OF_A_PROCESS = 32
STILL_SECONDS = 3
"""Shards count as settled when they have stayed in their places for so long."""
LOOKS_MAX = 80
SECONDS_MAX = 600

_SETTINGS = {
    "SHARDFORGE_SQL_MAX_CONNECTIONS": "1000",
    "SHARDFORGE_SHARDING_REST_SEC": "2",
    # Processes that share a core miss heartbeats which they would not miss on a core of their own.
    "SHARDFORGE_RAFT_ELECTION_TIMEOUT_MS": "2000",
}


class Shape(NamedTuple):
    """How many machines a cluster has, how many processes each of them, and how many shards of rows."""

    machines: int
    processes: int
    shards: int

    @classmethod
    def parse(cls, text: str) -> Shape:
        """From MACHINES:SHARDS or MACHINESxPROCESSES:SHARDS."""
        nodes, shards = text.split(":")
        machines, _, processes = nodes.partition("x")
        return cls(int(machines), int(processes or 1), int(shards))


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
        joins = [f"127.0.0.1:{first.port}" for first in self.machines[:1]]
        self.machines.append(start_shardforge(settings=settings, joins=joins))

    def spread(self) -> None:
        """Split the largest shards until there are as many as the shape has, and scatter them."""
        for _ in range(LOOKS_MAX):
            shards = sorted(self._settled(), key=lambda shard: -shard["bytes"])
            if len(shards) >= self.shape.shards:
                self._ask("scatter")
                self._settled()
                return
            for shard in shards[: self.shape.shards - len(shards)]:
                self._ask("split", "--shard", str(shard["id"]))  # one that is busy refuses, and is asked again
        sys.exit(f"{self.shape.shards} shards could not be made")

    def _ask(self, *words: str) -> None:
        command = [sys.executable, "-m", "shardforge", "shard", *words, "--host", f"127.0.0.1:{self.machines[0].port}"]
        subprocess.run(command, capture_output=True, check=False, timeout=SECONDS_MAX)

    def _settled(self) -> list[dict[str, Any]]:
        """The shards of rows, once they are replicated and stay where they are."""
        before = None
        for _ in range(LOOKS_MAX):
            status = status_of(self.machines[0])
            places = [(shard["id"], shard["leader"], shard["voters"]) for shard in status["shards"]]
            if self.shape[:2] == (1, 1) or (places == before and not status["under_replicated_shards"]):
                return [shard for shard in status["shards"] if shard["id"]]
            before = places
            time.sleep(STILL_SECONDS)
        sys.exit("the shards did not settle")

    def run(self, script: Path, transactions: int) -> int:
        """Run about so many transactions of a pgbench script; how many they were."""
        clients = CLIENTS_OF_A_PROCESS * self.shape.processes
        each = max(transactions // (clients * len(self.machines)), 1)
        command = ["pgbench", "-n", "-M", "prepared", "-c", str(clients), "-t", str(each), "-f", str(script)]

        def load(machine: Running) -> None:
            done = subprocess.run(
                [*command, machine.dsn], capture_output=True, text=True, check=False, timeout=SECONDS_MAX
            )
            if done.returncode or "failed transactions: 0 " not in done.stdout:
                sys.exit(f"{script.name}: {done.stderr[-400:] or done.stdout[-400:]}")

        with ThreadPoolExecutor(len(self.machines)) as pool:
            list(pool.map(load, self.machines))
        return each * clients * len(self.machines)

    def cost(self, script: Path, transactions: int) -> Cost:
        """Run transactions, and count the processor time of each process."""
        before = self._seconds()
        done = self.run(script, transactions)
        spent = [seconds - before.get(pid, 0.0) for pid, seconds in self._seconds().items()]
        return Cost(max(spent) / done, sum(spent) / done)

    def _seconds(self) -> dict[int, float]:
        return {pid: spent for machine in self.machines for pid, spent in machine.cpu_seconds_by_pid().items()}


@contextmanager
def started(shape: Shape, schema: Path) -> Iterator[Cluster]:
    """A cluster with the tables and rows of a script."""
    cluster = Cluster(shape)
    try:
        cluster.add_machine()
        with psycopg.connect(cluster.machines[0].dsn, autocommit=True) as connection:
            for statement in schema.read_bytes().split(b";\n"):
                connection.execute(statement)
        for _ in range(shape.machines - 1):
            cluster.add_machine()
        cluster.spread()
        yield cluster
    finally:
        for machine in reversed(cluster.machines):
            machine.stop()
