"""Checks the simulation of `curve` against real processes: the messages for one transaction of the same load.

Five real nodes spread their shards, and the simulation gets the same replicas, leaders, settings and clients. Messages
are calls and Raft's messages, however they are batched into frames. The command fails if their totals differ by more
than a fifth. The loads are those of `python -m bench curve --help`.

The real nodes share this machine's cores with each other, the clients and the relays that count, so they are slower
than simulated ones. Heartbeats and batches then serve fewer transactions. The simulation therefore runs twice: at full
speed, and with its cores slowed by the ratio of the two rates. The second run is judged. Frames are printed but not
judged, because a process that waits for a core finds more to put in each.
"""

from __future__ import annotations

import gc
import sys
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bench.cores.cluster import SETUP_WORK, in_own_process
from bench.cores.curve.crowd import Crowd
from bench.cores.curve.loads import LOADS
from bench.cores.curve.real import RealCluster, real_cluster
from bench.cores.founding import FoundedCluster
from bench.cores.layout import Layout
from bench.cores.loop import Timing, World
from bench.cores.traffic import kinds_in
from bench.options import Options, parse
from bench.report import Report

NODES = 5
TOLERANCE = 0.2
SHOWN_MIN = 0.05
RATE = "a second"

Counts = Counter[str]
"""The messages of each kind for one transaction, the totals "messages" and "frames", and the `RATE`."""


def _counted(site: RealCluster | FoundedCluster, crowd: Crowd, transactions: int, now: Callable[[], float]) -> Counts:
    crowd.run(transactions // 4)  # to warm up
    site.take_frames()
    began = now()
    crowd.run(transactions)
    seconds, frames = now() - began, site.take_frames()
    site.check_layout()
    kinds = kinds_in(frames)
    kinds.update(messages=kinds.total(), frames=len(frames))
    return Counter({RATE: transactions / seconds} | {kind: total / transactions for kind, total in kinds.items()})


def _simulate(layout: Layout, measured: dict[str, Counts], options: Options, folder: Path) -> None:
    gc.disable()  # one core would be charged for collecting the garbage of all
    world, differing = World(Timing()), []
    cluster = FoundedCluster(world, folder, layout)
    report = Report("messages", ["real", "full speed", "slowed"])
    for load, real in measured.items():
        with world.timed(work=SETUP_WORK):
            crowd = Crowd(cluster, LOADS[load], load, options.clients)
        fast = _counted(cluster, crowd, options.transactions, lambda: world.now)
        slowdown = fast[RATE] / real[RATE]
        with world.timed(work=slowdown, kernel=slowdown):
            slow = _counted(cluster, crowd, options.transactions, lambda: world.now)
        with world.timed(work=SETUP_WORK):
            crowd.finish()
        for kind, most in (real | slow).most_common():
            if most >= SHOWN_MIN:
                report.figures(f"{load}, {kind}", [real[kind], fast[kind], slow[kind]])
        if abs(slow["messages"] / real["messages"] - 1) > TOLERANCE:
            differing.append(load)
    if differing:
        sys.exit(f"the messages of {', '.join(differing)} differ by more than {TOLERANCE:.0%}")


def main() -> int:
    options = parse(
        __doc__, loads="saas-declared", transactions=3000, clients=(0, "of each process; with 0 the load decides")
    )
    loads, real = dict.fromkeys(options.loads.split(",")), {}
    if unknown := loads.keys() - LOADS.keys():
        options.error(f"{min(unknown)} is none of {', '.join(LOADS)}")
    if options.transactions < 1 or options.clients < 0:
        options.error("--transactions must be positive, and --clients not negative")
    with real_cluster(NODES) as cluster:
        for load in loads:
            crowd = Crowd(cluster, LOADS[load], load, options.clients)
            real[load] = _counted(cluster, crowd, options.transactions, time.monotonic)
            crowd.finish()
    return 0 if in_own_process(partial(_simulate, cluster.layout, real, options)) else 1
