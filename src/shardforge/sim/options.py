"""Defines the options of a simulation, and derives them from a seed for the search (`search.py`).

The seed also chooses the run's *limits*: size and time constants (`shardforge.limits`) that are shrunk, so that a small
run reaches the code for large data.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields
from random import Random

from shardforge.sim.faults import KINDS, OPERATIONS
from shardforge.sim.workloads.basic import ALL_WORKLOADS, clash

SHAPES = ((1, 1, 0), *[(3, 1, 0)] * 4, (4, 1, 0), (4, 1, 1), (5, 1, 0), *[(6, 2, 0)] * 2)
"""Cluster shapes as (nodes, processes per machine, observers)."""
BULK = ("imports", "imports", "loads", "rewrites", "shipments")
BACKUPS = ("backup", "scheduled", "", "standby", "recovery", "standby", "scheduled")
"""The backup workloads. Seeds cycle through them, so that a short search covers them all."""
SMALL_TOGETHER = ("backup,txn.feeds", "sql.bulk,sql.copy,sql.ddl", "storage")
"""Packages whose limits are shrunk together. Some code needs several small limits, which a seed rarely picks."""


@dataclass(frozen=True, slots=True)
class Options:
    """Everything that determines a run, apart from its seed and the process's limits."""

    minutes: float = 0.5
    """The duration of fault injection, in virtual time."""
    workload: str = "register"
    """The workload's name. Concurrent workloads are joined with `+`."""
    faults: Sequence[str] = tuple(KINDS)
    nodes: int = 3
    observers: int = 0
    """The number of nodes that never vote."""
    processes: int = 1
    """The number of nodes per machine. They read each other's replicas."""
    asynchronous: bool = False
    streaming: bool = False
    """Whether transactions send their writes to the shards long before they commit, as large ones do."""
    analyzing: bool = False
    """Statistics are refreshed in the background."""
    rocksdb: bool = False
    """Use real RocksDB and a columnar copy in temporary directories. Their threads make the run nondeterministic."""
    lagging: bool = False
    """Most clients use one node, whose replicas always lag slightly."""
    bulk_work: str = "auto"
    alarm: bool = False
    """Whether statements are also preempted at any point where a server's preemption timer could interrupt them."""
    patience: int = 1
    """A multiplier for the timeouts of clients and checks, because small limits need many more steps."""
    upgrading: bool = False
    """The nodes start on the previous release, and are upgraded while faults are injected."""
    cutting: bool = False
    """Cut individual links instead of injecting faults, and require the cluster to make progress meanwhile."""
    sickening: bool = False
    """Like `cutting`, but degrade nodes with gray failures."""

    def __str__(self) -> str:
        shown = {one.name: value for one in fields(self) if (value := getattr(self, one.name)) != one.default}
        shown["faults"] = ",".join(self.faults) or "none"
        return " ".join(f"{name}={value}" for name, value in shown.items())


def chosen_options(seed: int) -> Options:
    """Choose a run's options from its seed.

    A run uses only some kinds of fault, so that each of them occurs often and none masks another.
    """
    random = Random(f"options {seed}")
    names = [random.choice(BULK), "operator"]  # `operator` is last, so that its check covers what the others restored
    for name in (BACKUPS[seed % len(BACKUPS)], *random.sample([*ALL_WORKLOADS, *BULK], random.randint(0, 2))):
        if name and not clash([*names, name]):
            names.insert(-1, name)
    nodes, processes, observers = random.choice(SHAPES)
    faults = [*random.sample(list(KINDS), random.choice((1, 3, 6, 12))), random.choice(list(OPERATIONS))]
    if "shipments" in names and "loader" not in faults:
        faults.append("loader")
    alarm = random.random() < 0.15
    # Backup schedules have long intervals.
    minutes = random.choice((0.3, 0.4) if "scheduled" in names else (0.1, 0.15, 0.2))
    return Options(
        minutes=0.1 if alarm else minutes,  # counting calls makes a run three times as slow
        workload="+".join(names),
        faults=faults if nodes > 1 else [*faults, "bit-rot"],  # only a single-node cluster salvages its files
        nodes=nodes,
        processes=processes,
        observers=observers,
        streaming=random.random() < 0.2,
        analyzing=random.random() < 0.2,
        bulk_work=random.choice(("auto", "workers", "workers", "rows")),
        lagging=nodes > 1 and random.random() < 0.5,
        alarm=alarm,
        rocksdb=random.random() < 0.3,
        patience=5,
    )


def chosen_limits(seed: int) -> str:
    """Choose the run's limits, in the format that `shardforge.limits` parses."""
    random = Random(f"limits {seed}")
    return ",".join([str(seed), *(packages for packages in SMALL_TOGETHER if random.random() < 0.5)])
