"""The processor time of a log entry with one small commit, on its leader and on a follower.

    python -m bench.cores.entries

One of three nodes makes an entry in each shard that it leads, every 8 ms. The time of as long a rest is subtracted.
"""

from __future__ import annotations

import asyncio
import json
import os
import tempfile
from pathlib import Path

from bench.cores.cluster import Cluster
from bench.cores.growth import grown
from bench.cores.loop import Timing
from bench.cores.measurement import Metrics, medians
from bench.cores.shapes import Shape
from shardforge.shard.state.command import Commit

LEADER = 3
ROUNDS = 5
TURNS = 100
GAP_SECONDS = 0.008


async def write(cluster: Cluster) -> None:
    """Give commands to the logs of the last node's shards, past their leaders."""
    for turn in range(1, TURNS + 1):
        for leader in cluster.nodes[LEADER].services.leaders.led.values():
            row = leader.descriptor.span.start + b"entry", bytes(50)
            leader.replica.propose(Commit(turn, turn, leader.term, [row]), lambda _: None)
        await asyncio.sleep(GAP_SECONDS)


def measure(cluster: Cluster) -> Metrics:
    """The microseconds for an entry in one round, with the kernel's prices."""
    _, follower, leader = cluster.world.cores
    counters = cluster.nodes[LEADER].host.counters
    entries, before = counters.entries, (leader.busy, follower.busy)
    leader.complete(write(cluster))
    entries, written = counters.entries - entries, (leader.busy, follower.busy)
    cluster.world.rest(TURNS * GAP_SECONDS)
    times = zip(("leader_us", "follower_us"), before, written, (leader.busy, follower.busy), strict=True)
    return {name: round((middle - start - (end - middle)) / entries * 1e6) for name, start, middle, end in times}


def main() -> None:
    """Measure and print."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        cluster = grown(Shape(3, 1), 16, "accounts", Path(folder), Timing())
        print(json.dumps(medians([measure(cluster) for _ in range(ROUNDS)])), flush=True)
    os._exit(0)  # the nodes cannot be stopped


if __name__ == "__main__":
    main()
