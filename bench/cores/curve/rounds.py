"""Measures one load on a cluster, and at the same time on three nodes beside it: the *yardstick*.

All virtual cores share the caches of one real core, so each node works more slowly the more nodes there are. The
yardstick runs in the same thread and suffers the same, so the ratio of the two rates is what the design loses.
"""

from __future__ import annotations

import gc
import math
from collections import Counter
from random import Random
from typing import NamedTuple

from bench.cores.clients import Client
from bench.cores.cluster import SETUP_WORK
from bench.cores.curve.crowd import Crowd
from bench.cores.curve.loads import LOADS, Variant
from bench.cores.founding import FoundedCluster
from bench.cores.measurement import Metrics, medians, messages
from bench.cores.traffic import kinds_in
from shardforge.ids import META_SHARD, NodeId

WARMING_TRANSACTIONS = 2
"""Warming up also lasts until the average client has finished so many, which matters on a slow build or machine."""


class Schedule(NamedTuple):
    """Times are in virtual seconds."""

    warm: float
    rounds: int
    seconds: float
    clients: int = 0
    """For each process. With 0, the load decides."""


class _Round(NamedTuple):
    """What has happened in a round. It counts statements, because a round is hardly longer than a transaction."""

    seconds: float
    statements: int
    yardstick_statements: int
    busy: dict[NodeId, float]
    """The fraction of the time that each core has worked."""
    frames: int
    kinds: Counter[str]


def measure(cluster: FoundedCluster, yardstick: FoundedCluster, load: str, schedule: Schedule) -> Metrics:
    """The medians of the rounds. Raises AssertionError if the rows are wrong afterwards, or if a leader has moved."""
    world, variant = cluster.world, LOADS[load]
    with world.timed(work=SETUP_WORK):
        crowd = Crowd(cluster, variant, load, schedule.clients)
        beside = Crowd(yardstick, Variant(variant.load), load, schedule.clients)
    gc.collect()
    gc.freeze()
    before = crowd.executed() + beside.executed()
    _warm_up(cluster, (crowd, beside), schedule.warm)
    rounds = [_run_round(cluster, crowd, beside, schedule.seconds) for _ in range(schedule.rounds)]
    crowd.left = beside.left = 0
    with world.timed(work=SETUP_WORK):
        cluster.wait_for(crowd.clients + beside.clients)
        length = (crowd.executed() + beside.executed() - before) / (crowd.done + beside.done)
        crowd.finish()
        beside.finish()
    cluster.check_layout()
    yardstick.check_layout()
    metrics = [_metrics(one, cluster, len(yardstick.nodes), length) for one in rounds]
    kinds, done = sum((one.kinds for one in rounds), Counter()), sum(one.statements for one in rounds) / length
    return medians(metrics) | {"shares": [one["share"] for one in metrics], "messages": messages(kinds, done)}


def _warm_up(cluster: FoundedCluster, crowds: tuple[Crowd[Client], ...], seconds: float) -> None:
    chance = Random(1)
    for crowd in crowds:
        crowd.left = math.inf
        for client, work in crowd.works().items():
            client.begin(work, chance.uniform(0, seconds / 3))  # clients that start together stay in step
    cluster.world.rest(seconds)
    for crowd in crowds:
        cluster.world.run_until(lambda crowd=crowd: crowd.done >= WARMING_TRANSACTIONS * len(crowd.clients))


def _run_round(cluster: FoundedCluster, crowd: Crowd[Client], beside: Crowd[Client], seconds: float) -> _Round:
    world = cluster.world
    world.traffic.clear()
    began, statements, yardstick_statements = world.now, crowd.executed(), beside.executed()
    busy = {node: core.busy for node, core in cluster.cores.items()}
    world.run_until(lambda: world.now > began + seconds)
    passed, frames = world.now - began, cluster.take_frames()
    statements, yardstick_statements = crowd.executed() - statements, beside.executed() - yardstick_statements
    if not (statements and yardstick_statements):
        raise AssertionError(f"no statement was answered in a round of {seconds} seconds")
    busy = {node: (core.busy - busy[node]) / passed for node, core in cluster.cores.items()}
    return _Round(passed, statements, yardstick_statements, busy, len(frames), kinds_in(frames))


def cores_of(busy: dict[NodeId, float], reserved: tuple[NodeId, ...], controller: NodeId) -> float:
    """The cores that a cluster needs: a whole one for each process, except for the nearly idle reserved ones.

    Those count with the time that they have worked. A reserved controller counts in full, however little it works.
    """
    return sum(share if node in reserved and node != controller else 1 for node, share in busy.items())


def _metrics(found: _Round, cluster: FoundedCluster, yardstick_cores: int, length: float) -> Metrics:
    """`length` is the mean number of statements in a transaction."""
    done, controller = found.statements / length, cluster.layout.leaders[META_SHARD]
    cores = cores_of(found.busy, cluster.layout.reserved, controller)
    return {
        "share": round(found.statements / cores / (found.yardstick_statements / yardstick_cores), 3),
        "cores": round(cores, 1),
        "a_second": round(done / found.seconds),
        "yardstick_a_second": round(found.yardstick_statements / length / found.seconds),
        "mean_busy": round(sum(found.busy.values()) / cores, 2),
        "controller_busy": round(found.busy[controller], 2),
        "frames": round(found.frames / done, 2),
    }
