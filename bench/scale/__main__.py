"""The capacity of clusters of several shapes, each beside one node with one shard in the same run.

    python -m bench.scale [--clusters 1:16,3:1,1x4:16,8:16] [--loads read,update,transfer,tenant] [--rounds 3]

A shape is MACHINES:SHARDS or MACHINESxPROCESSES:SHARDS. The busiest process limits a cluster, so its capacity is the
transactions divided by that process's processor time. Processes that share a core cost more than they would alone, so
the figures of many nodes are too low. The busiest one's share of all work does not depend on that.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.report import Report
from bench.scale.clusters import Cluster, Shape, started

HERE = Path(__file__).parent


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


def compare(report: Report, name: str, load: str, clusters: tuple[Cluster, Cluster], rounds: int) -> None:
    """Add one load to the report: on the lone node and on the cluster, in turn."""
    script, transactions = HERE / f"{load}.sql", LOADS[load].transactions
    for cluster in clusters:
        cluster.run(script, transactions // 4)
    costs = [[cluster.cost(script, transactions) for cluster in clusters] for _ in range(rounds)]
    report.rounds(f"{name} {load}, a second", [[1 / cost.busiest for cost in pair] for pair in costs])
    if clusters[1].shape[:2] != (1, 1):
        report.note("  the busiest one's share", round(median(cost.busiest / cost.total for _, cost in costs), 2))


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", default="1:16,3:1,1x4:16,8:16")
    parser.add_argument("--loads", default=",".join(LOADS))
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    loads = args.loads.split(",")
    report = Report("scale", ["1:1", "cluster"])
    for schema in dict.fromkeys(LOADS[load].schema for load in loads):
        for name in args.clusters.split(","):
            script = HERE / f"{schema}.sql"
            with started(Shape(1, 1, 1), script) as lone, started(Shape.parse(name), script) as cluster:
                for load in (load for load in loads if LOADS[load].schema == schema):
                    compare(report, name, load, (lone, cluster), args.rounds)
    report.save()


if __name__ == "__main__":
    main()
