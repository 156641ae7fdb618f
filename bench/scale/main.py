"""The capacity of clusters of several shapes, each beside one node with one shard in the same run.

A shape is MACHINES:SHARDS or MACHINESxPROCESSES:SHARDS. The busiest process limits a cluster, so its capacity is the
transactions divided by that process's processor time. Processes that share a core cost more than they would alone, so
the figures of many nodes are too low. The busiest one's share of all work does not depend on that.

With SHARDS "auto" a cluster begins with one shard, and has the first load of its tables for --grow-seconds before it is
measured. Shapes after the one that --beside names are also compared with that one.
"""

from __future__ import annotations

import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.options import Options, parse
from bench.report import Report
from bench.scale.clusters import Cluster, started
from bench.scale.shapes import Shape

HERE = Path(__file__).parent
GROW_STEP_SECONDS = 30


class Load(NamedTuple):
    """The script that makes a load's tables, and its transactions in one round."""

    schema: str
    transactions: int


LOADS = {
    "read": Load("accounts", 64_000),
    "update": Load("accounts", 24_000),
    "transfer": Load("accounts", 12_000),
    "tenant": Load("tenants", 6_000),
}


def grow(cluster: Cluster, load: str, seconds: int) -> None:
    """Keep a cluster under load, and show how it spreads."""
    for begun in range(0, seconds, GROW_STEP_SECONDS):
        step = min(GROW_STEP_SECONDS, seconds - begun)
        cluster.run_for(HERE / f"{load}.sql", step)
        print(f"  after {begun + step} s of {load}, the nodes lead {cluster.places()[1]}", flush=True)


def compare(report: Report, name: str, load: str, clusters: tuple[Cluster, Cluster], args: Options) -> float:
    """Add one load to the report: on the lone node and on the cluster, in turn. Returns the ratio of capacities."""
    script, transactions = HERE / f"{load}.sql", round(LOADS[load].transactions * args.length)
    for cluster in clusters:
        cluster.run(script, transactions // 4)
    costs = [[cluster.cost(script, transactions) for cluster in clusters] for _ in range(args.rounds)]
    report.rounds(f"{name} {load}, a second", [[1 / cost.busiest for cost in pair] for pair in costs])
    if clusters[1].shape[:2] != (1, 1):
        share = median(cost.busiest / cost.total for _, cost in costs)
        report.note(f"  {name} {load}, the busiest one's share", round(share, 3))
        report.note(f"  {name} {load}, replicas and leaders of each node", clusters[1].places())
    return median(lone.busiest / cost.busiest for lone, cost in costs)


def main() -> None:
    args = parse(
        __doc__,
        clusters="1:16,3:1,1x4:16,8:16,16:32",
        loads=",".join(LOADS),
        rounds=3,
        length=(1.0, "a factor for the transactions of a round"),
        beside="8:16",
        grow_seconds=300,
    )
    loads = args.loads.split(",")
    report = Report("scale", ["1:1", "cluster"])
    ratios: dict[tuple[str, str], float] = {}
    for schema in dict.fromkeys(LOADS[load].schema for load in loads):
        script, its_loads = HERE / f"{schema}.sql", [load for load in loads if LOADS[load].schema == schema]
        for name in args.clusters.split(","):
            begun = time.monotonic()
            with started(Shape(1, 1, 1), script) as lone, started(Shape.parse(name), script) as cluster:
                print(f"{name} has its {schema} after {time.monotonic() - begun:.0f} s", flush=True)
                if not cluster.shape.shards:
                    grow(cluster, its_loads[0], args.grow_seconds)
                lone.read_rows(script)
                cluster.read_rows(script)
                for load in its_loads:
                    ratio = ratios[name, load] = compare(report, name, load, (lone, cluster), args)
                    if name != args.beside and (other := ratios.get((args.beside, load))):
                        report.note(f"  {name} {load}, beside {args.beside}", round(ratio / other, 2))
