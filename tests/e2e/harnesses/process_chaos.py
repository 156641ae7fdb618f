"""Single processes of real machines are killed and stopped, while the others read their copies.

    python -m tests.e2e.harnesses.process_chaos [--machines 3] [--processes 2] [--rounds 50] [--seed 1] [--only stop]

Each round begins when mirrors are open. It has one fault, and beside that a split, a load or the like. The engines have
so little memory that they flush and compact all along. `fresh_reads` has the clients and their checker.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import re
import shutil
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.harnesses.fresh_reads import PATIENCE_SECONDS, FreshReads
from tests.e2e.machines import figures, processes
from tests.e2e.servers import ServerProcess, free_port, logged_fast_path_failures
from tests.e2e.waiting import until

SETTINGS = {
    "SHARDFORGE_STORAGE_WRITE_BUFFER_SIZE": "1MB",
    "SHARDFORGE_STORAGE_GC_RETENTION_SEC": "15",
    "SHARDFORGE_SQL_AUTO_ANALYZE": "false",
}
STOP_SECONDS = (0.1, 6.0)
"""The longer ones let a process be declared dead."""
LONG_STOP_SECONDS = 60.0
"""Meanwhile loans end, and the files and versions that the process has read are removed."""
LONG_STOP_ROUNDS = 12
"""One of so many rounds has a long stop."""
CALM_SECONDS = 1.5
DATA_SHARDS_MAX = 3
"""From here on, shards are merged and not split. With many, none would be read often enough for a mirror."""
ENGINE_WORK = r'"time_micros": (\d+).* "event": "(flush|compaction)_finished"'
ROLES = ("an owner", "a reader", "a first process", "a leader", "the controller")


class Process(NamedTuple):
    """One process of a machine. Its number there counts from 1."""

    node: int
    machine: ServerProcess
    number: int
    metrics_port: int

    def send(self, what: signal.Signals) -> None:
        os.kill(processes(self.machine)[self.number], what)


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


class ProcessChaos:
    """The rounds on one cluster."""

    def __init__(
        self, cluster: ClusterProcesses, members: Sequence[Process], clients: FreshReads, choice: random.Random
    ) -> None:
        self.mirrors = MirrorReads()
        self.done: Counter[str] = Counter()
        self._cluster = cluster
        self._members = {one.node: one for one in members}
        self._clients = clients
        self._random = choice
        self._status: dict[str, Any] = {}
        self.besides: dict[str, Callable[[], Awaitable[None]]] = {
            "a split": self._split,
            "a load": clients.load,
            "a large commit": clients.commit_much,
            "a move": self._move,
        }

    async def calm(self) -> None:
        """Return when all processes serve, and mirrors have been read for a while. That none opens is a failure."""
        await self._clients.all_serve()
        end, count = time.monotonic() + PATIENCE_SECONDS, self.mirrors.count
        while True:
            await asyncio.to_thread(self.mirrors.look, list(self._members.values()))
            is_open = self.mirrors.nodes_with("mirrors") and self.mirrors.nodes_with("replicas_lent")
            if is_open and self.mirrors.count > count:
                break
            assert time.monotonic() < end, "no mirror is read"
            await asyncio.sleep(CALM_SECONDS)
        self._status = await asyncio.to_thread(self._cluster.settle)

    async def round(self, fault: str, beside: str) -> str:
        """Play one round, and return a line about it."""
        verb, role = fault.removesuffix(" for long").split(" ", 1)
        one, writes = self._members[self._random.choice(self._nodes_that_are(role))], self._clients.done["writes"]
        seconds = LONG_STOP_SECONDS if fault.endswith(" for long") else self._random.uniform(*STOP_SECONDS)
        strike = partial(self._stop, one, seconds) if verb == "stop" else partial(self._kill, one)
        await asyncio.gather(self._soon(strike), self._soon(self.besides[beside]))
        self.done["long stops" if seconds == LONG_STOP_SECONDS else f"{verb}s"] += 1
        writes = self._clients.done["writes"] - writes
        await self.calm()
        return f"{fault} (node {one.node}) beside {beside}: {writes} writes meanwhile"

    async def _soon(self, work: Callable[[], Awaitable[None]]) -> None:
        await asyncio.sleep(self._random.uniform(0, 1))
        await work()

    # ---- faults ----------------------------------------------------------------------------------

    def _nodes_that_are(self, role: str) -> list[int]:
        return {
            "an owner": self.mirrors.nodes_with("replicas_lent"),
            "a reader": self.mirrors.nodes_with("mirrors"),
            "a first process": [one.node for one in self._members.values() if one.number == 1],
            "a leader": [shard["leader"] for shard in self._data_shards if shard["leader"]] or list(self._members),
            "the controller": [self._status["serving_node"]],
        }[role]

    async def _kill(self, one: Process) -> None:
        """The machine's parent starts it again."""
        killed = processes(one.machine)[one.number]
        one.send(signal.SIGKILL)
        await asyncio.to_thread(until, lambda: processes(one.machine).get(one.number, killed) != killed)

    async def _stop(self, one: Process, seconds: float) -> None:
        """The process finds new reads when it goes on, before it can have heard of anything."""
        one.send(signal.SIGSTOP)
        try:
            await asyncio.sleep(seconds)
            self._clients.ask(one.node)
            await asyncio.sleep(0.02)
        finally:
            one.send(signal.SIGCONT)

    # ---- what happens beside them ----------------------------------------------------------------

    @property
    def _data_shards(self) -> list[dict[str, Any]]:
        return [shard for shard in self._status["shards"] if shard["id"]]

    async def _split(self) -> None:
        shard = self._random.choice(self._data_shards)["id"]
        if len(self._data_shards) < DATA_SHARDS_MAX:
            await self._command("split", (shard, b""))
        else:
            await self._command("merge", shard)

    async def _move(self) -> None:
        """A replica goes to another process of its machine."""
        shard = self._random.choice(self._data_shards)
        source = self._members[self._random.choice(shard["voters"])]
        targets = [one for one in self._members.values() if one.machine is source.machine and one is not source]
        await self._command("move", (shard["id"], source.node, self._random.choice(targets).node))

    async def _command(self, name: str, arguments: object) -> None:
        remote = Remote(self._random.choice(list(self._cluster.nodes.values())).advertised)
        with suppress(DatabaseError):  # the fault has struck it, or the shard does not suit
            await asyncio.to_thread(remote.ask, f"shard.{name}", msgspec.msgpack.encode(arguments), 30)
            self.done[f"{name}s"] += 1


def _start(cluster: ClusterProcesses, machines: int, each: int) -> list[Process]:
    ports = [free_port() for _ in range(machines)]
    started = [cluster.add("--processes", str(each), "--metrics-port", str(port)) for port in ports]
    cluster.until(lambda status: [node["alive"] for node in status["nodes"]] == [True] * machines * each)
    by_port = {int(node["address"].rpartition(":")[2]): node["id"] for node in cluster.settle()["nodes"]}
    return [
        Process(by_port[machine.port + place], machine, place + 1, port)
        for machine, port in zip(started, ports, strict=True)
        for place in range(each)
    ]


def _engine_work(folder: Path) -> set[tuple[str, str]]:
    """The time and the kind of each flush and compaction that RocksDB's present messages tell of."""
    found = set()
    for shards in (*folder.glob("*/data/shards"), *folder.glob("*/data/process_*/shards")):
        with suppress(FileNotFoundError):  # a replica has just been removed
            for file in shards.glob("*/data/LOG*"):
                found.update(re.findall(ENGINE_WORK, file.read_text(errors="replace")))
    return found


async def _rounds(
    cluster: ClusterProcesses, members: Sequence[Process], faults: Sequence[str], choice: random.Random
) -> None:
    async with asyncio.TaskGroup() as tasks:
        clients = FreshReads({one.node: one.machine for one in members}, tasks, random.Random(choice.random()))
        chaos = ProcessChaos(cluster, members, clients, choice)
        await clients.begin()
        await chaos.calm()
        await chaos.besides["a split"]()  # so that commits span shards from the first round on
        await chaos.calm()
        besides, work = list(chaos.besides), set()
        for number, fault in enumerate(faults):
            print(f"round {number + 1}: {await chaos.round(fault, besides[number % len(besides)])}", flush=True)
            work |= await asyncio.to_thread(_engine_work, cluster.folder)
        clients.end()
    clients.sessions.close()
    assert chaos.mirrors.certain, "no mirror was read"
    print(f"no read was stale, and mirrors have answered at least {chaos.mirrors.certain} reads of rows and spans")
    print(f"clients: {dict(sorted(clients.done.items()))}\ntheir errors: {dict(clients.sessions.errors)}")
    print(f"beside them: {dict(chaos.done)}, and in the engines {dict(Counter(kind for _, kind in work))}")


def run(folder: Path, *, machines: int, each: int, faults: Sequence[str], seed: int) -> None:
    """Play a round for each fault, such as "kill an owner" or "stop a reader for long". Raises if anything is wrong."""
    cluster = ClusterProcesses(folder, settings=SETTINGS)
    try:
        asyncio.run(_rounds(cluster, _start(cluster, machines, each), faults, random.Random(seed)))
        cluster.verify()
    finally:
        cluster.kill()
    assert not (failures := logged_fast_path_failures()), failures
    logs = [machine.folder / "stderr" for machine in cluster.nodes.values()]
    assert not (found := [log for log in logs if b"internal error" in log.read_bytes()]), f"internal errors in {found}"


def main() -> None:
    """Run from the command line. The folder stays if anything is wrong."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--machines", type=int, default=3)
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--only", default="", help="A word that the faults have in their names.")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    choice = random.Random(options.seed)
    kinds = [kind for verb in ("kill", "stop") for role in ROLES if options.only in (kind := f"{verb} {role}")]
    faults = [choice.choice(kinds) for _ in range(options.rounds)]
    for number in range(LONG_STOP_ROUNDS - 1, options.rounds, LONG_STOP_ROUNDS):
        faults[number] = f"stop {choice.choice(ROLES[:2])} for long"
    folder = Path(tempfile.mkdtemp(prefix="shardforge-chaos-"))
    print(f"in {folder}", flush=True)
    run(folder, machines=options.machines, each=options.processes, faults=faults, seed=options.seed)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
