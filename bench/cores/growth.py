"""A cluster that grows as a real one does: nodes join one by one, and the controller spreads a script's rows."""

from __future__ import annotations

import gc
from pathlib import Path
from typing import Any

import rocksdict

from bench.cores.cluster import REST_SECONDS, SETUP_WORK, Cluster
from bench.cores.loop import Timing, World
from bench.cores.pgbench import text_of
from bench.cores.shapes import Shape
from shardforge.cluster.members import Member
from shardforge.ids import STAND_IN, NodeId
from shardforge.sql.session.session import Session

FIRST = NodeId(1)
RESTS_MAX = 60


def grown(shape: Shape, shards: int, schema: str, folder: Path, timing: Timing) -> Cluster:
    """A cluster in a world of its own, with the tables and rows of a script in so many shards."""
    cluster = Cluster(World(timing), folder, shape.processes)
    _count_batches(cluster.world)
    with cluster.world.timed(work=SETUP_WORK):
        for _ in range(shape.machines):
            machine = _join(cluster, None, 1)
            if machine == FIRST:
                _execute(cluster, text_of(schema))
            for process in range(2, shape.processes + 1):
                _join(cluster, machine, process)
        _spread(cluster, shards)
    _fill_caches(cluster)
    gc.collect()
    gc.freeze()
    gc.set_threshold(5_000, 2, 300_000)  # as a server does
    return cluster


def _count_batches(world: World) -> None:
    make, counts = rocksdict.WriteBatch, world.counts

    def counted(raw_mode: bool) -> rocksdict.WriteBatch:
        counts["rocksdb_batches"] += 1
        return make(raw_mode=raw_mode)

    rocksdict.WriteBatch = counted


def _join(cluster: Cluster, machine: NodeId | None, process: int) -> NodeId:
    number = NodeId(len(cluster.nodes) + 1)
    node = cluster.add(Member(number, "", machine=machine, process=process))
    cluster.cores[number].complete(node.start())
    cluster.world.run_until(lambda: node.instance is not None)
    assert node.id == number, "the controller numbers nodes in the order in which they join"
    return number


def _start_stand_ins(cluster: Cluster) -> None:
    """Do what the `start` command does on the machines that the controller asks for a stand-in."""
    for machine in cluster.nodes[FIRST].reservations.hosts:
        if not any(member.is_stand_in and member.machine == machine for member in cluster.members):
            _join(cluster, machine, STAND_IN)


def _execute(cluster: Cluster, text: str) -> None:
    session = Session(cluster.nodes[FIRST].instance, user="shardforge", database="shardforge")
    for statement in filter(str.strip, text.split(";\n")):
        cluster.cores[FIRST].complete(session.execute(statement))
    cluster.cores[FIRST].complete(session.close())
    cluster.world.rest(1)


def _settled_shards(cluster: Cluster) -> list[dict[str, Any]]:
    """The shards of rows, once they are replicated and stay where they are."""
    before = None
    for _ in range(RESTS_MAX):
        _start_stand_ins(cluster)
        status = cluster.cores[FIRST].complete(cluster.nodes[FIRST].operations.status())
        places = [(shard["id"], shard["leader"], shard["voters"]) for shard in status["shards"]]
        if places == before and not status["under_replicated_shards"]:
            return [shard for shard in status["shards"] if shard["id"]]
        before = places
        cluster.world.rest(REST_SECONDS)
    raise TimeoutError(f"the shards do not come to rest: {before}")


def _spread(cluster: Cluster, wanted: int) -> None:
    operations, first = cluster.nodes[FIRST].operations, cluster.cores[FIRST]
    while len(shards := _settled_shards(cluster)) < wanted:
        for shard in sorted(shards, key=lambda shard: -shard["bytes"])[: wanted - len(shards)]:
            first.complete(operations.split(shard["id"], b""))
    first.complete(operations.scatter("", "", ""))
    _settled_shards(cluster)


def _fill_caches(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        for leader in node.services.leaders.led.values():
            start, end = leader.descriptor.span.bounds
            leader.fetch([version[1:-8] for version in leader.engine.keys(b"v" + start, b"v" + end)])
