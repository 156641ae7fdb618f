"""A cluster of some shape on this machine, with its rows spread over shards."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from bench.load import pgbench, processed
from bench.scale.shapes import Shape
from bench.servers import Node, Nodes, started_nodes
from shardforge.cli.processes import data_shards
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
    "SHARDFORGE_RAFT_ELECTION_TIMEOUT_MS": "6000",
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
    nodes: Nodes

    @property
    def machines(self) -> list[Node]:
        return self.nodes.running

    def split(self) -> None:
        """Split the largest shards until there are as many as the shape has."""
        for _ in range(LOOKS_MAX):
            shards = sorted(data_shards(self.nodes.status()), key=lambda shard: -shard["bytes"])
            if len(shards) >= self.shape.shards:
                return
            for shard in shards[: self.shape.shards - len(shards)]:
                self._ask("shard.split", (shard["id"], b""))
        sys.exit(f"{self.shape.shards} shards could not be made")

    def spread(self) -> None:
        """Start the other machines, and wait until replicas and leaders are spread. The controller may have fewer."""
        with ThreadPoolExecutor(self.shape.machines) as pool:  # at once, so that fewer replicas move twice
            list(pool.map(lambda _: self.nodes.add(), range(self.shape.machines - 1)))
        self.settle()
        for _ in range(UNEVEN_LOOKS):
            if all(max(counts) - min(counts[1:] or counts) <= 1 for counts in self.places()):
                return
            self._ask("shard.scatter", ("", "", ""))
            self.settle()

    def places(self) -> tuple[list[int], list[int]]:
        """How many shards of rows each node holds, and how many it leads."""
        status = self.nodes.status()
        held = Counter(node for shard in data_shards(status) for node in shard["voters"])
        led = Counter(shard["leader"] for shard in data_shards(status))
        return [held[node["id"]] for node in status["nodes"]], [led[node["id"]] for node in status["nodes"]]

    def _ask(self, method: str, argument: object) -> None:
        for _ in range(LOOKS_MAX):
            try:
                self.machines[0].ask(method, argument, SECONDS_MAX)
                return
            except DatabaseError as error:  # a shard that is busy refuses
                refusal = error
            time.sleep(AGAIN_SECONDS)
        sys.exit(f"{method}: {refusal}")

    def settle(self) -> None:
        """Wait until all processes run, and the shards are replicated and stay where they are."""
        before, processes = None, self.shape.machines * self.shape.processes
        for _ in range(LOOKS_MAX):
            status = self.nodes.status()
            places = [(shard["id"], shard["leader"], shard["voters"], shard["learners"]) for shard in status["shards"]]
            whole = sum(node["alive"] for node in status["nodes"]) == processes
            if processes == 1 or (places == before and whole and not status["under_replicated_shards"]):
                return
            before = places
            time.sleep(STILL_SECONDS)
        sys.exit("the shards did not settle")

    def read_rows(self, schema: Path) -> None:
        """Read every row by its key. A lone node has the loaded rows in its cache, and a moved shard has not."""
        with self.machines[0].connect() as connection:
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
        words = ["-n", "-M", "prepared", "-c", str(clients), *limit, "-f", str(script)]
        with ThreadPoolExecutor(len(self.machines)) as pool:
            return sum(pool.map(lambda machine: processed(pgbench(machine, *words)), self.machines))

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
    settings = _SETTINGS | {"SHARDFORGE_CLUSTER_PROCESSES": str(shape.processes)}
    with started_nodes(1, settings=settings | (_SPREAD_BY_HAND if shape.shards else {})) as nodes:
        cluster = Cluster(shape, nodes)
        cluster.machines[0].execute(*schema.read_text().split(";\n"))
        cluster.split()
        cluster.spread()
        yield cluster
