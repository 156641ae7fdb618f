"""What one transaction of a load costs on a cluster."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from statistics import mean, median
from typing import Any

from bench.cores.clients import Client
from bench.cores.cluster import Cluster
from bench.cores.pgbench import LOADS, Script
from bench.cores.traffic import for_reading, kinds_of

Metrics = dict[str, Any]

LONE_CLIENTS = 8
LONE_TRANSACTIONS = 50


class Measurement:
    """One load on a cluster. It connects its clients, and warms up for half a round."""

    def __init__(self, cluster: Cluster, load: str, clients: int, length: float) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._script = Script(load)
        price = self._script.fixed_price
        self._clients = [cluster.connect(node, price) for node in cluster.serving for _ in range(clients)]
        cluster.complete({client: self._script.open(client) for client in self._clients})
        self._transactions = int(LOADS[load].transactions * length)
        self._run(self._clients, self._transactions // 2)

    def round(self) -> Metrics:
        """The rate of all clients, and the counts for one transaction."""
        return self._run(self._clients, self._transactions, dumps=True)

    def in_sequence(self) -> Metrics:
        """The round trips between nodes, and the syncs, that a lone client waits for: means over all nodes."""
        found = {"round_trips": self._lone_ms(hop=0.5e-3, sync=0), "syncs": self._lone_ms(hop=0, sync=1e-3)}
        self._world.rest(0.1)
        return found

    def _lone_ms(self, hop: float, sync: float) -> float:
        """The wait of a lone client where nothing else takes time."""
        lone = self._clients[:: max(1, len(self._clients) // LONE_CLIENTS)]
        with self._world.timed(hop=hop, sync=sync, think=0, work=0, kernel=0):
            self._world.rest(0.1)
            return round(mean(self._run([client], LONE_TRANSACTIONS)["mean_ms"] for client in lone), 1)

    def _run(self, clients: Sequence[Client], transactions: int, *, dumps: bool = False) -> Metrics:
        """The metrics of so many transactions. They are taken while all clients are at work."""
        world, script = self._world, self._script
        script.fill(transactions + 3 * len(clients))
        for client in clients:
            client.begin(script.run(client))
        world.run_until(lambda: len(script.waits) >= 2 * len(clients))
        world.traffic, script.waits = [], []
        before, began, busy = self._cluster.totals(), world.now, {core: core.busy for core in world.cores}
        if dumps:
            os.getpgrp()  # callgrind counts from this call to the next
        world.run_until(lambda: not script.unsent)
        if dumps:
            os.getppid()
        done, seconds = len(script.waits), world.now - began
        traffic = [data for _, data in world.traffic]
        found = {
            "done": done,
            "a_second": round(done / seconds),
            "mean_ms": round(mean(script.waits) * 1e3, 3),
            **{name: round(total / done, 2) for name, total in (self._cluster.totals() - before).items()},
            "busiest": round(max(core.busy - busy[core] for core in world.cores) / seconds, 2),
            "cores_at_work": round(sum(core.busy - busy[core] for core in world.cores) / seconds, 1),
            "messages": messages(kinds_of(traffic), done),
        }
        if 0 < script.reading_share < 1:
            leaders = self._cluster.leaders()
            received = [data for core, data in world.traffic if core in leaders]
            found["busiest_leader"] = round(max(core.busy - busy[core] for core in leaders) / seconds, 2)
            found["to_leaders"] = messages(kinds_of(received), done)
            found["to_leaders_for_reading"] = round(for_reading(received, traffic) / (done * script.reading_share), 3)
        self._cluster.wait_for(clients)
        return found


def messages(kinds: Counter[str], done: float) -> Metrics:
    """The messages of each kind for one transaction, except the rare ones."""
    return {kind: round(total / done, 2) for kind, total in kinds.most_common() if total > done / 200}


def medians(rounds: Sequence[Metrics]) -> Metrics:
    """The median of each metric. What a round has not counted is 0 there."""
    found = {name: value for metrics in rounds for name, value in metrics.items()}
    return {
        name: medians([metrics[name] for metrics in rounds])
        if isinstance(value, dict)
        else round(median(metrics.get(name, 0) for metrics in rounds), 3)
        for name, value in found.items()
    }
