"""What a pgbench transaction costs each of several nodes, when its client is at the shard's leader or at another.

Each node runs on a thread of its own, whose processor time is taken: for comparing two versions of the code. On a busy
machine that time says little. Instructions do not depend on it; callgrind counts them by thread:

    valgrind --tool=callgrind --separate-threads=yes --instr-atstart=no --callgrind-out-file=FILE python -m
        bench cpu_per_node --callgrind ...
"""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import uvloop

from bench.cpu_per_transaction import FILL_ACCOUNTS, TABLES, WORKLOADS, Client, Statement
from bench.options import Options, parse
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.node import Node
from shardforge.node.environment import Environment
from shardforge.sql.session.session import Session

ACCOUNTS = 20_000
PATIENCE_MS = 180_000
"""No election in between, however slowly callgrind runs."""
SETTLE_SECONDS = 0.5


class Member:
    """One node, and the thread that it runs on."""

    def __init__(self, folder: Path, seeds: Sequence[str]) -> None:
        config = Config()
        self.node = Node(
            replace(
                config,
                cluster=replace(config.cluster, bind_address="127.0.0.1:0", data_directory=str(folder)),
                raft=replace(config.raft, election_timeout_ms=PATIENCE_MS),
                sql=replace(config.sql, auto_analyze=False),  # it would count for whichever workload it meets
            ),
            Environment(clock=SystemClock(time.time_ns)),  # as the server has it
            seeds=seeds,
        )
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self.do(self.node.start())

    def do[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Have something done on the node's thread."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def begin[T](self, work: Coroutine[Any, Any, T]) -> Any:
        """The same without waiting for it."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    async def cpu_seconds(self) -> tuple[float, float]:
        """Processor time of the thread, and the kernel's part of it."""
        return time.thread_time(), resource.getrusage(resource.RUSAGE_THREAD).ru_stime

    async def execute(self, texts: Sequence[str]) -> None:
        """Run statements."""
        assert self.node.instance is not None, "it serves"
        session = Session(self.node.instance, user="shardforge", database="shardforge")
        for text in texts:
            await session.execute(text)
        await session.close()

    async def clients(self, workload: str, count: int, seed: int) -> list[Client]:
        """Clients of this node that are ready."""
        script = [Statement(n, text, "prepared") for n, text in enumerate(WORKLOADS[workload])]
        made = [Client(self.node, script, ACCOUNTS, seed + number) for number in range(count)]
        for client in made:
            await client.log_in()
        return made

    async def run(self, clients: Sequence[Client], count: int) -> None:
        """So many transactions of each client."""
        await asyncio.gather(*[client.run(client.transactions(count)) for client in clients])

    def stop(self) -> None:
        """Stop the node and its thread."""
        self.do(self.node.stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()


def whole(members: Sequence[Member]) -> bool:
    """Whether each node votes in every shard."""
    hosts = [member.node.host for member in members]
    return all(
        host is not None
        and host.replicas
        and all(len(one.group.members.voters) == len(members) for one in host.replicas)
        for host in hosts
    )


def measure(members: Sequence[Member], workload: str, at: str, options: Options) -> list[tuple[float, float]]:
    """Microseconds of each node's thread for a transaction, in the round in which all together took least."""
    leaders = [
        one for one in members if one.node.host and any(r.id and r.group.is_leader for r in one.node.host.replicas)
    ]
    used = leaders if at == "leader" or len(members) == 1 else [one for one in members if one not in leaders]
    each = options.clients // len(used)
    count = options.count // options.clients
    clients = [(one, one.do(one.clients(workload, each, 1000 * place))) for place, one in enumerate(used)]

    def run(transactions: int) -> None:
        for running in [one.begin(one.run(its, transactions)) for one, its in clients]:
            running.result()

    run(count // 4 + 1)
    found = []
    for _ in range(options.rounds):
        time.sleep(SETTLE_SECONDS)
        if options.callgrind:
            control("-i", "on")
        before = [member.do(member.cpu_seconds()) for member in members]
        run(count)
        after = [member.do(member.cpu_seconds()) for member in members]
        if options.callgrind:
            control("-i", "off")
            control(f"-d={workload} {at}")
        scale = 1e6 / (count * each * len(used))
        found.append([((n[0] - o[0]) * scale, (n[1] - o[1]) * scale) for o, n in zip(before, after, strict=True)])
    return min(found, key=lambda costs: sum([cost for cost, _ in costs]))


def control(*arguments: str) -> None:
    """Tell callgrind something about this process."""
    subprocess.run(["callgrind_control", *arguments, str(os.getpid())], check=True, stdout=subprocess.DEVNULL)


def main() -> None:
    options = parse(
        __doc__,
        workload="simple-update,tpc-b",
        at="leader,others",
        nodes=3,
        clients=12,
        count=1200,
        rounds=3,
        callgrind=False,
    )
    folder = Path(tempfile.mkdtemp(prefix="shardforge-cpu-"))
    members: list[Member] = []
    try:
        for number in range(options.nodes):
            seeds = [members[0].node.advertised] if members else []
            members.append(Member(folder / str(number), seeds))
        first = members[0]
        tables = [*filter(str.strip, TABLES.split(";")), FILL_ACCOUNTS.format(low=1, high=ACCOUNTS)]
        first.do(first.execute(tables))
        while not whole(members) or first.node.metrics()["commit_marks"]:
            time.sleep(0.1)
        gc.collect()
        gc.freeze()
        gc.set_threshold(50_000, 5, 20_000)  # as the server has it
        for workload in options.workload.split(","):
            for at in options.at.split(","):
                costs = measure(members, workload, at, options)
                print(
                    f"{workload:14} clients at {at:7}",
                    *(f"{cost:7.1f} ({kernel:4.0f})" for cost, kernel in costs),
                    "us",
                    flush=True,
                )
    finally:
        for member in reversed(members):
            member.stop()
        shutil.rmtree(folder, ignore_errors=True)
