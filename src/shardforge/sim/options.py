"""The options of one simulation, and how a seed chooses them for the search."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields
from random import Random

from shardforge.sim.faults import KINDS, OPERATIONS
from shardforge.sim.workloads.basic import ALL_WORKLOADS, clash

SHAPES = ((1, 1, 0), *[(3, 1, 0)] * 4, (4, 1, 0), (4, 1, 1), (5, 1, 0), *[(6, 2, 0)] * 2)
"""Nodes, processes on each machine, and observers."""
BULK = ("imports", "imports", "loads", "rewrites", "shipments")
BACKUPS = ("backup", "scheduled", "", "standby", "recovery", "standby", "scheduled")
"""Seeds take these in turn, so that a short search has them all."""
SMALL_TOGETHER = ("backup,txn.feeds", "sql.bulk,sql.copy,sql.ddl", "storage")
"""Some code lies behind several limits of its package, which a seed alone seldom shrinks together."""


@dataclass(frozen=True, slots=True)
class Options:
    """Everything that decides a run besides its seed and the process's limits."""

    minutes: float = 0.5
    """The virtual time with faults."""
    workload: str = "register"
    """Workloads that run at once have a `+` between them."""
    faults: Sequence[str] = tuple(KINDS)
    nodes: int = 3
    observers: int = 0
    """This many of the nodes never vote."""
    processes: int = 1
    """This many of the nodes share each machine, and read each other's replicas."""
    asynchronous: bool = False
    streaming: bool = False
    """Writes are intents long before their commit."""
    analyzing: bool = False
    """Statistics are renewed in the background."""
    rocksdb: bool = False
    """The nodes have real RocksDB and a columnar copy in temporary folders. Their threads make the run inexact."""
    lagging: bool = False
    """Most clients use one node, whose replicas are always a little behind."""
    bulk_work: str = "auto"
    alarm: bool = False
    """Statements also switch wherever a server's alarm may stop them."""
    patience: int = 1
    """Clients and judges wait this many times as long, because small limits take many more steps."""
    upgrading: bool = False
    """The nodes begin with the previous release, and are upgraded amid the faults."""
    cutting: bool = False
    """In place of the faults single links are cut, and the cluster has to make progress meanwhile."""
    sickening: bool = False
    """The same with nodes that are sick."""

    def __str__(self) -> str:
        shown = {one.name: value for one in fields(self) if (value := getattr(self, one.name)) != one.default}
        shown["faults"] = ",".join(self.faults) or "none"
        return " ".join(f"{name}={value}" for name, value in shown.items())


def chosen_options(seed: int) -> Options:
    """A whole run. It has only some kinds of faults, so that these strike often, and do not hide each other."""
    random = Random(f"options {seed}")
    names = [random.choice(BULK), "operator"]  # the last judge checks what the others have restored
    for name in (BACKUPS[seed % len(BACKUPS)], *random.sample([*ALL_WORKLOADS, *BULK], random.randint(0, 2))):
        if name and not clash([*names, name]):
            names.insert(-1, name)
    nodes, processes, observers = random.choice(SHAPES)
    faults = [*random.sample(list(KINDS), random.choice((1, 3, 6, 12))), random.choice(list(OPERATIONS))]
    if "shipments" in names and "loader" not in faults:
        faults.append("loader")
    alarm = random.random() < 0.15
    minutes = random.choice((0.3, 0.4) if "scheduled" in names else (0.1, 0.15, 0.2))  # a schedule has long intervals
    return Options(
        minutes=0.1 if alarm else minutes,  # counting calls makes a run three times as slow
        workload="+".join(names),
        faults=faults if nodes > 1 else [*faults, "bit-rot"],  # only a lone node salvages its files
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
    """The run's choice of limits, as `shardforge.limits` reads it."""
    random = Random(f"limits {seed}")
    return ",".join([str(seed), *(packages for packages in SMALL_TOGETHER if random.random() < 0.5)])
