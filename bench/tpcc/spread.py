"""How evenly the processes of a cluster share the work at the end of a run, and what the controller did for that."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bench.servers import Running
from shardforge.cli.cluster import fetch_status

LAST_SECONDS = 60


class Spread(NamedTuple):
    """The end of a run."""

    seconds: float
    shares: dict[str, float]
    """Each process's share of the servers' processor time in those seconds."""
    shards: list[str]
    events: list[str]
    """The splits and moves of the whole run."""

    def lines(self) -> list[str]:
        """For people."""
        return [
            *(f"  {line}" for line in (*self.events, *self.shards)),
            f"  processor time in the last {self.seconds:.0f} s; the busiest has {max(self.shares.values()):.1%}",
            *(f"    {name}: {share:.1%}" for name, share in self.shares.items()),
        ]


async def last_minute(machines: Sequence[Running], seconds: float) -> Spread:
    """Let the seconds of a run pass, and measure the last of them."""
    began_us, last = time.time_ns() // 1000, min(seconds, LAST_SECONDS)
    await asyncio.sleep(seconds - last)
    before = await asyncio.to_thread(_cpu_seconds, machines)
    await asyncio.sleep(last)
    after = await asyncio.to_thread(_cpu_seconds, machines)
    status = await asyncio.to_thread(fetch_status, machines[0].address)
    used = {name: after[name] - before.get(name, 0.0) for name in sorted(after)}
    shards = [
        f"shard {shard['id']}: led by node {shard['leader']}, {shard['load']:.0f} requests a second"
        for shard in status["shards"]
    ]
    events = [
        f"at {(event['at_us'] - began_us) / 1e6:.0f} s: {event['event']}"
        for event in status["events"]
        if "is split" in event["event"] or "moves from" in event["event"]
    ]
    return Spread(last, {name: one / sum(used.values()) for name, one in used.items()}, shards, events)


def _cpu_seconds(machines: Sequence[Running]) -> dict[str, float]:
    """The processor time of each process, by its machine and its name: `shardforge 1` is the first one."""
    return {
        f"machine {number}, {'parent' if pid == machine.process.pid else _name_of(pid)}": seconds
        for number, machine in enumerate(machines, start=1)
        for pid, seconds in machine.cpu_seconds_by_pid().items()
    }


def _name_of(pid: int) -> str:
    return Path(f"/proc/{pid}/comm").read_text(encoding="ascii").strip()
