"""Single processes of real machines are killed and stopped, while the others read their copies.

Each round begins when mirrors are open. Beside its fault it has a split, a load or the like.
`fresh_reads` has the clients and their checker.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import re
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from shardforge.cli.processes import data_shards
from shardforge.errors import DatabaseError
from tests.e2e.machines import figures, processes
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.faults import Strike, WordError
from tests.e2e.soaks.fresh_reads import PATIENCE_SECONDS, FreshReads
from tests.e2e.soaks.runner import Tasks, Workload
from tests.e2e.waiting import until

CALM_SECONDS = 1.5
DATA_SHARDS_MAX = 3
"""From here on, shards are merged and not split. With many, none would be read often enough for a mirror."""
ENGINE_WORK = r'"time_micros": (\d+).* "event": "(flush|compaction)_finished"'
ROLES = ("owner", "reader", "first-process", "leader", "controller-process")
"""The targets of faults."""


@dataclass(eq=False)
class Process:
    """One process of a machine. Its number there counts from 1."""

    node: int
    machine: ServerProcess
    number: int
    metrics_port: int
    _killed: int = 0

    def __str__(self) -> str:
        return f"node {self.node}"

    def kill(self) -> None:
        self._killed = processes(self.machine)[self.number]
        os.kill(self._killed, signal.SIGKILL)

    def start(self) -> None:
        """The machine's parent starts it again."""
        until(lambda: processes(self.machine).get(self.number, self._killed) != self._killed)

    @contextmanager
    def paused(self) -> Iterator[None]:
        os.kill(pid := processes(self.machine)[self.number], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


class MirrorReads:
    """Counts the reads of copies by the processes' metrics, which do not tell mirrors from own followers."""

    def __init__(self) -> None:
        self.count = 0
        """The reads at processes that have mirrors."""
        self.certain = 0
        """Those of them at processes without a follower. Only a mirror can have answered these."""
        self._figures: dict[int, dict[str, float]] = {}

    def look(self, members: Sequence[Process]) -> None:
        by_port = {port: figures(port) for port in {one.metrics_port for one in members}}
        for one in members:
            before, now = self._figures.get(one.node, {}), by_port[one.metrics_port].get(one.node, {})
            self._figures[one.node] = now
            if before.get("mirrors") and now.get("mirrors"):
                reads = max(int(now["replica_reads_total"] - before["replica_reads_total"]), 0)  # a start resets it
                self.count += reads
                self.certain += 0 if _follows(one.node, before) or _follows(one.node, now) else reads

    def nodes_with(self, name: str) -> list[int]:
        return [node for node, found in self._figures.items() if found.get(name)]


def _follows(node: int, found: dict[str, float]) -> bool:
    shards = [name.split()[1] for name in found if name.startswith("shard_applied_index ")]
    return any(found.get(f"shard_leader {shard}") != node for shard in shards)


class Mirrors(Workload):
    """Clients in every process, whose reads must never be stale."""

    def prepare(self) -> None:
        if self.run.soak.processes < 2:
            raise WordError("mirrors need machines of several processes")
        self._ports = self.run.metrics_ports
        self.run.faults.targets |= {role: partial(self._one_that_is, role) for role in ROLES}

    def begin(self) -> None:
        ids = {int(node["address"].rpartition(":")[2]): node["id"] for node in self.cluster.settle()["nodes"]}
        self._members = {
            (node := ids[machine.port + index]): Process(node, machine, index + 1, self._ports[number])
            for number, machine in self.cluster.nodes.items()
            for index in range(self.run.soak.processes)
        }
        self._tasks, self._mirrors = Tasks(self.run), MirrorReads()
        self._done, self._engines = Counter[str](), set[tuple[str, str]]()
        machines = {one.node: one.machine for one in self._members.values()}
        self._clients = FreshReads(machines, self._tasks, random.Random(self.random.random()))
        self._besides = itertools.cycle((self._split, self._clients.load, self._clients.commit_much, self._move))
        for work in (self._clients.begin, self._split):  # so that commits span shards from the first round on
            self._tasks.start(work()).result()
            self._calm()

    def before(self, strike: Strike) -> None:
        async def soon(seconds: float) -> None:
            await asyncio.sleep(seconds)
            await next(self._besides)()

        self._beside = self._tasks.start(soon(self.random.random()))
        time.sleep(self.random.random())

    def amid(self, strike: Strike) -> None:
        """A paused process finds new reads when it goes on, before it can have heard of anything."""
        for _, victim in strike.hits:
            if isinstance(victim, Process):
                self._clients.ask(victim.node)
        self._tasks.start(asyncio.sleep(0.02)).result()

    def after(self, strike: Strike) -> None:
        self._beside.result()
        self._calm()
        self._engines |= _engine_work(self.cluster.folder)

    def end(self) -> None:
        self._clients.end()
        assert self._mirrors.certain, "no mirror was read"
        self.run.say(f"no read was stale, and mirrors have answered at least {self._mirrors.certain} of them")
        self.run.say(f"clients: {dict(self._clients.done)}; their errors: {dict(self._clients.sessions.errors)}")
        self.run.say(f"beside them: {dict(self._done + Counter(kind for _, kind in self._engines))}")

    def _calm(self) -> None:
        """Return when all processes serve, and mirrors have been read for a while. That none opens is a failure."""
        self._tasks.start(self._clients.all_serve()).result()
        mirrors, before = self._mirrors, self._mirrors.count

        def are_read() -> object:
            mirrors.look(list(self._members.values()))
            return mirrors.nodes_with("mirrors") and mirrors.nodes_with("replicas_lent") and mirrors.count > before

        self.run.until("reads of mirrors", are_read, every=CALM_SECONDS, seconds=PATIENCE_SECONDS)
        status = self.cluster.settle()
        self._controller, self._data_shards = status["serving_node"], data_shards(status)

    def _one_that_is(self, role: str) -> list[Process]:
        nodes = {
            "owner": self._mirrors.nodes_with("replicas_lent"),
            "reader": self._mirrors.nodes_with("mirrors"),
            "first-process": [one.node for one in self._members.values() if one.number == 1],
            "leader": [shard["leader"] for shard in self._data_shards if shard["leader"]] or list(self._members),
            "controller-process": [self._controller],
        }
        return [self._members[self.random.choice(nodes[role])]]

    async def _split(self) -> None:
        shard = self.random.choice(self._data_shards)["id"]
        if len(self._data_shards) < DATA_SHARDS_MAX:
            await self._command("split", (shard, b""))
        else:
            await self._command("merge", shard)

    async def _move(self) -> None:
        """A replica goes to another process of its machine."""
        shard = self.random.choice(self._data_shards)
        source = self._members[self.random.choice(shard["voters"])]
        targets = [one for one in self._members.values() if one.machine is source.machine and one is not source]
        await self._command("move", (shard["id"], source.node, self.random.choice(targets).node))

    async def _command(self, name: str, arguments: object) -> None:
        machine = self.random.choice(list(self.cluster.nodes.values()))
        with suppress(DatabaseError):  # the fault has struck it, or the shard does not suit
            await asyncio.to_thread(machine.ask, f"shard.{name}", arguments, 30)
            self._done[f"{name}s"] += 1


def _engine_work(folder: Path) -> set[tuple[str, str]]:
    """The time and the kind of each flush and compaction that RocksDB's present messages tell of."""
    found = set()
    for shards in (*folder.glob("*/data/shards"), *folder.glob("*/data/process_*/shards")):
        with suppress(FileNotFoundError):  # a replica has just been removed
            for file in shards.glob("*/data/LOG*"):
                found.update(re.findall(ENGINE_WORK, file.read_text(errors="replace")))
    return found
