"""All soaks, and the words that change and combine them."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations

from tests.e2e.soaks.debezium import Stream
from tests.e2e.soaks.faults import WordError
from tests.e2e.soaks.full_disk import WAYS, FullDisk
from tests.e2e.soaks.histories import Histories
from tests.e2e.soaks.memory_limit import MemoryLimit
from tests.e2e.soaks.mirrors import ROLES, Mirrors
from tests.e2e.soaks.runner import Soak
from tests.e2e.soaks.sickness import Overload, Rates
from tests.e2e.soaks.size import LongJobs
from tests.e2e.soaks.spread import Spread
from tests.e2e.soaks.standby import EVERY_SECONDS, Alert, Backups, Standby
from tests.e2e.soaks.writers import Flow, Inserts, Pairs


def _each(kinds: str, targets: str) -> tuple[str, ...]:
    return tuple(f"{kind}:{target}" for kind in kinds.split() for target in targets.split())


def _together(targets: str) -> tuple[str, ...]:
    """Kills of one, two or all of three targets. The counts repeat so that these come as 2 : 1 : 1."""
    return tuple("+".join(some) for count in (1, 1, 2, 3, 3, 3) for some in combinations(_each("kill", targets), count))


_CHAOS = Soak(
    nodes=5,
    settings={
        "sharding.strategy": "hash",
        "sharding.initial_shard_count": 4,
        "replication.down_after_sec": 3,  # spare nodes soon take the place of a silent one
        "raft.max_log_entries": 1000,  # a node that was away needs a snapshot
        "raft.snapshot_interval_entries": 200,
    },
    workloads=(Histories,),
    histories=("append", "bank", "counter", "families", "triggers", "ddl", "deadlocks"),
    faults=(
        *_each("kill pause cut restart replace hang throttle clone split:any+kill", "controller any"),
        *("kill:two", "kill:all", "pause:two", "cut:all", "split:any", "split:any+kill:all", "supersede:any"),
    ),
    rounds=100,
    limits="seeded",
)
_CACHES = replace(
    _CHAOS,
    histories=("serials", "tariffs", "regions"),
    faults=(*_each("kill pause", "controller any two"), "kill:all"),
    rounds=40,
)
_MIRRORS = Soak(
    processes=2,
    # The engines flush and compact all along.
    settings={"storage.write_buffer_size": "1MB", "storage.gc_retention_sec": 15, "sql.auto_analyze": "false"},
    workloads=(Mirrors,),
    faults=2 * _each("kill pause", " ".join(ROLES)) + _each("long-pause", "owner reader"),
    rounds=48,
    limits="seeded",
)
_STANDBY = Soak(
    settings={"raft.election_timeout_ms": 3000},
    workloads=(Backups, Standby),
    opening=("kill:controller+kill:standby-controller+kill:store",),  # even the shortest run has the worst
    faults=_together("controller standby-controller store") + _together("any standby-any store"),
    down=(2, 2.5 * EVERY_SECONDS),
    seconds=600,
    limits="seeded",
)
_BULK = {"sql.bulk_work": "workers"}
_BUSY_STANDBY = replace(
    _STANDBY,
    settings={**_STANDBY.settings, **_BULK},
    workloads=(Backups, Standby, Flow, Histories),
    histories=("loads",),
    seconds=1200,
    # Blocks and parts keep their sizes, because the flow would else take hundreds of requests to the store a second.
    limits="backup,-backup.cluster.PAGE_BYTES,-backup.by_workers.PAGE_BYTES,-backup.recovery,-backup.transfer",
)
_SPREAD = Soak(
    settings={
        "replication.down_after_sec": 20,
        "sharding.max_shard_size": "4MB",
        "sharding.rebalance_threshold": 0.1,
        "sharding.rest_sec": 60,
    },
    workloads=(Spread,),
    size=2_000_000,
    faults=("kill:any",),
    down=(1, 5),
    rounds=2,
)
_KILLS = Soak(faults=("kill:controller",), down=(0, 0), limits="seeded")
_SIZE = Soak(nodes=0, processes=2, workloads=(LongJobs,), folder="build/size-soak")
_STREAM = replace(_KILLS, settings={"sharding.initial_shard_count": 4}, workloads=(Stream,), size=3000)
_SIX_SHARDS = Soak(
    settings={"sharding.strategy": "hash", "sharding.initial_shard_count": 6, "sql.max_connections": 400}
)
_AILMENTS = _each("hang delay-90 stall throttle", "controller")

SOAKS: dict[str, list[Soak]] = {
    "kill": [replace(_KILLS, nodes=1, workloads=(Pairs,), rounds=200)],
    "failover": [replace(_KILLS, workloads=(Inserts,), rounds=50)],
    "chaos": [_CHAOS],
    "caches": [_CACHES],
    "links": [replace(_CHAOS, nodes=3, faults=("delay-100:any", "delay-200:all", "stall:any"), rounds=10)],
    "mirrors": [_MIRRORS, replace(_MIRRORS, nodes=1, processes=3, rounds=24)],
    "spread": [_SPREAD],
    "sick": [replace(_SIX_SHARDS, workloads=(Rates,), faults=(one,), down=(0, 0), rounds=1) for one in _AILMENTS],
    "overload": [replace(_SIX_SHARDS, workloads=(Overload,), seconds=600)],
    "standby": [_STANDBY],
    "busy-standby": [_BUSY_STANDBY],
    "alert": [Soak(nodes=1, workloads=(Backups, Alert), opening=("kill:store",))],
    "debezium": [replace(_STREAM, faults=("kill:controller", "kill:any"), rounds=10)],
    "disk": [Soak(nodes=way.nodes, workloads=(FullDisk,), steps=(way.name,)) for way in WAYS],
    "memory": [Soak(nodes=1, settings={"storage.gc_retention_sec": 5}, workloads=(MemoryLimit,), size=3000)],
    "size": [replace(_SIZE, size=size) for size in (3000, 30_000)],
}
"""The rows of a name are played in turn, each on a new cluster."""

WORKLOADS = {
    "inserts": Soak(workloads=(Inserts,)),
    "flow": Soak(workloads=(Flow,)),
    "pairs": Soak(workloads=(Pairs,)),
    "backups": Soak(workloads=(Backups,)),
    **{
        name: Soak(workloads=(Histories,), histories=(name,), settings=_BULK)
        for name in ("loads", "imports", "rewrites", "shipments")
    },
    **{name: Soak(workloads=(Histories,), histories=(name,)) for name in (*_CHAOS.histories, *_CACHES.histories)},
}
"""These suit any cluster."""

_CUTS, _SICK = (f"shardforge sim {option} --minutes 0.5" for option in ("--cuts", "--sick"))
SEARCHES = {
    "sim": ["SIM_SEEDS=5000 pytest -q -n auto tests/sim"],
    "sim-cuts": [
        f"{_CUTS} --runs 100 --workload bank --nodes 3",
        f"{_CUTS} --runs 200 --workload append --nodes 5",
        f"{_CUTS} --runs 100 --workload register --nodes 6 --observers 1",
    ],
    "sim-sick": [
        f"{_SICK} --runs 60 --workload bank --nodes 3",
        f"{_SICK} --runs 20 --workload loads --nodes 3",
        f"{_SICK} --runs 20 --workload backup --nodes 3",
        f"{_SICK} --runs 50 --workload append --nodes 5",
    ],
    "sim-clocks": ["CLOCK_SEEDS=1000 pytest -q -n auto tests/sim/test_clocks.py -k clocks_jump_and"],
    "combinations": ["tests.combinations.compare --count 20000"],
    "collations": ["tests.combinations.collations --count 20000"],
    "evaluation": ["tests.combinations.evaluation --count 20000"],
    "effects": ["tests.combinations.evaluation --feed effects --count 20000"],
    "definitions": ["tests.combinations.definitions.compare --count 20000"],
    "scenes": ["tests.interleavings.search --all --random 20000"],
    "plans": [
        "tests.plans.compare --count 50000",
        "KEPT_PLAN_SEEDS=100 pytest -q -n auto tests/sim/test_kept_plans.py",
    ],
    "barriers": [
        "tests.plans.barriers.search --count 20000",
        "tests.plans.barriers.search --first 20000 --count 3000 --large-ways remote",
    ],
    "cliffs": ["tests.plans.cliffs.search --count 6000"],
    "fuzz": ["HYPOTHESIS_PROFILE=soak pytest -q -n auto tests/property tests/e2e/clients/test_wire_fuzz.py"],
}
"""The long runs that disturb no real cluster, as modules with their variables and arguments."""

_LISTS = {"steps": str, "opening": str, "faults": str, "down": float}
FIELDS = ("nodes", "processes", "size", "rounds", "seconds", "seed", "limits", "folder", *_LISTS)


def soaks_of(*words: str) -> list[Soak]:
    """The rows that the first word names, or three nodes, as the other words change them. Raises WordError.

    Where some of the rows have the steps or nodes that a word asks for, it chooses those rows.
    """
    rows = SOAKS.get(words[0], [Soak()])
    for word in words[words[0] in SOAKS :]:
        changed = [_changed(one, word) for one in rows]
        kept = [one for one in rows if one in changed and word.startswith(("steps=", "nodes="))]
        rows = kept or [one for at, one in enumerate(changed) if one not in changed[:at]]
    return rows


def _changed(soak: Soak, word: str) -> Soak:
    key, equals, text = word.partition("=")
    if word in SOAKS or word in WORKLOADS:
        return _combined(soak, WORKLOADS.get(word) or SOAKS[word][0])
    if ":" in key:
        return _combined(soak, Soak(faults=(word,), rounds=10))
    if equals and "." in key:
        return replace(soak, settings={**soak.settings, key: text})
    if not equals or key not in FIELDS:
        raise WordError(f"{word} is no soak, workload, fault, setting or field")
    try:
        value = (
            tuple(map(_LISTS[key], filter(None, text.split(",")))) if key in _LISTS else type(getattr(Soak, key))(text)
        )
    except ValueError:
        raise WordError(f"{key} takes numbers") from None
    if key == "down" and len(value) != 2:
        raise WordError("down takes the least and the most seconds")
    return replace(replace(soak, rounds=0, seconds=0) if key in ("rounds", "seconds") else soak, **{key: value})


def _combined(soak: Soak, other: Soak) -> Soak:
    """The first one's cluster and duration, with the workloads and faults of both."""
    timed = soak if soak.rounds or soak.seconds else other
    kinds = (*soak.workloads, *other.workloads)
    outermost = [kind for kind in (Backups, Standby) if kind in kinds]  # the standby's end destroys the cluster
    return replace(
        soak,
        processes=max(soak.processes, other.processes),
        settings={**other.settings, **soak.settings},
        workloads=tuple(dict.fromkeys((*outermost, *kinds))),
        histories=tuple(dict.fromkeys(soak.histories + other.histories)),
        size=soak.size or other.size,
        opening=soak.opening + other.opening,
        faults=soak.faults + other.faults,
        rounds=timed.rounds,
        seconds=timed.seconds,
    )
