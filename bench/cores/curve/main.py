"""How throughput grows from 3 to 96 processes, with three replicas throughout. All figures are simulated.

    python -m bench curve --clusters 48,12x4 --loads tenant,saas-declared --demand tenant=0.65,saas-declared=0.85

Rows and clients grow with the cluster, and each transaction picks any tenant. The loads are:

    update     one UPDATE by key
    transfer   two of them in a transaction block
    tenant     five statements in one tenant, with a serial id
    saas       nine, which also use a table that all tenants share
    orm        the same with an ORM's primary keys and statements
    tpcc       TPC-C with 2 warehouses and 16 clients for each process, 300 items, and 3 customers in a district

NAME-declared gives its sequences CACHE 1000, and replicates its shared table. NAME-routed and NAME-declared-routed
have each client at its tenants' leader. Three nodes run the plain NAME beside the cluster, and `share` is the cluster's
rate for each core, divided by theirs. A straight line has 1. `cores` includes the controller's.

It prints a JSON line for each cluster and load. It fails if rows are wrong afterwards, or if a demand is missed.
"""

from __future__ import annotations

import gc
import json
import sys
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from bench.cores.cluster import in_own_process
from bench.cores.curve.loads import LOADS
from bench.cores.curve.rounds import Schedule, measure
from bench.cores.founding import FoundedCluster
from bench.cores.layout import REPLICAS, even_layout
from bench.cores.loop import Timing, World
from bench.cores.shapes import Shape
from bench.options import Options, parse
from bench.page import curve
from bench.page import main as page
from bench.report import keep
from bench.setting import setting

ROUND_SECONDS_MIN = 0.05
ROUND_CORE_SECONDS = 0.75
"""Small clusters are cheap to simulate and vary more, so their rounds last until the cores have worked this long."""
_METHOD = ("rounds", "seconds", "warm", "clients", "hop", "sync")


def _options() -> Options:
    options = parse(
        __doc__,
        clusters=(",".join(curve.CLUSTERS), "each MACHINES[xPROCESSES]"),
        loads=",".join(curve.LOADS),
        demand=("", "the least share: one number for all loads, or LOAD=SHARE,..."),
        publish=(False, "also write the figures to the page of benchmarks"),
        rounds=5,
        seconds=(0.0, "virtual ones of a round; with 0 they depend on the cluster"),
        warm=(0.3, "virtual seconds; a jam at the controller takes that long to form"),
        clients=(0, "of each process; with 0 the load decides"),
        hop=(0.05, "milliseconds from one node to another"),
        sync=(0.3, "milliseconds"),
    )
    options.loads = list(dict.fromkeys(options.loads.split(",")))
    try:
        options.clusters = {name: Shape.parse(name) for name in options.clusters.split(",")}
        options.demand = _demands(options.demand, options.loads)
    except ValueError as error:
        options.error(str(error))
    if unknown := set(options.loads) - set(LOADS):
        options.error(f"{min(unknown)} is none of {', '.join(LOADS)}")
    if min(shape.machines for shape in options.clusters.values()) < REPLICAS:
        options.error(f"{REPLICAS} replicas need as many machines")
    if options.rounds < 1 or min(options.seconds, options.warm, options.clients, options.hop, options.sync) < 0:
        options.error("--rounds must be positive, and no number negative")
    if options.publish and any(getattr(options, name) != options.default_of(name) for name in _METHOD):
        options.error(f"the page describes the defaults of --{', --'.join(_METHOD)}")
    return options


def _demands(text: str, loads: list[str]) -> dict[str, float]:
    if "=" not in text:
        return dict.fromkeys(loads, float(text or 0))
    demands = {load: float(share) for load, _, share in (part.partition("=") for part in text.split(","))}
    if unmeasured := demands.keys() - set(loads):
        raise ValueError(f"--demand names {min(unmeasured)}, which is not among --loads")
    return demands


def _measure_cluster(name: str, options: Options, published: Mapping[str, str] | None, folder: Path) -> None:
    gc.disable()  # one core would be charged for collecting the garbage of all
    shape, world = options.clusters[name], World(Timing(options.hop / 1e3, options.sync / 1e3))
    # The yardstick comes first, so that the large cluster need not idle through its elections.
    yardstick = FoundedCluster(world, folder / "yardstick", even_layout(Shape(REPLICAS, 1)))
    cluster = FoundedCluster(world, folder / "measured", even_layout(shape))
    seconds = options.seconds or max(ROUND_SECONDS_MIN, ROUND_CORE_SECONDS / len(cluster.serving))
    schedule, missed = Schedule(options.warm, options.rounds, seconds, options.clients), []
    for load in options.loads:
        line = {"cluster": name, "load": load} | measure(cluster, yardstick, load, schedule)
        print(json.dumps(line | {"processor_seconds": round(time.process_time())}), flush=True)
        keep(f"curve-{name}-{load}", {f"{name} {load}": line})
        if published:
            page.add_to_curve(published, line)
        if line["share"] < options.demand.get(load, 0):
            missed.append(f"{name} {load}: a share of {line['share']} misses the demand of {options.demand[load]}")
    if missed:
        sys.exit("\n".join(missed))


def main() -> str | None:
    """Measure each cluster in a process of its own, and go on after one has failed."""
    options = _options()
    published = setting(options.error) if options.publish else None
    failed = [
        name for name in options.clusters if not in_own_process(partial(_measure_cluster, name, options, published))
    ]
    return f"these clusters have failed: {', '.join(failed)}" if failed else None
