"""Plays a soak. The seed chooses its faults, data and limits, but real processes never repeat their timing."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent import futures
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from statistics import median
from typing import Any

from shardforge import limits
from tests.e2e.client import THINK_SECONDS, Client, Connection, insist
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.servers import ServerProcess, free_port, logged_fast_path_failures
from tests.e2e.soaks.faults import Faults, Strike

PATIENCE_SECONDS = 120.0


@dataclass(frozen=True)
class Soak:
    """A cluster, its workloads, its faults, and a duration."""

    nodes: int = 3
    processes: int = 1
    settings: Mapping[str, object] = field(default_factory=dict)
    """By the keys of the configuration."""
    workloads: tuple[type[Workload], ...] = ()
    histories: tuple[str, ...] = ()
    """The simulator's workloads that the workload `Histories` runs."""
    steps: tuple[str, ...] = ()
    """For a workload that follows a script: the steps to take, if not all."""
    size: int = 0
    """How much data there is, in the unit that the workload names."""
    opening: tuple[str, ...] = ()
    """The faults of the first rounds."""
    faults: tuple[str, ...] = ()
    """Those of the other rounds. They come in a random order, and then in another one."""
    down: tuple[float, ...] = ()
    """The least and the most seconds of a fault, in place of its own."""
    rounds: int = 0
    seconds: float = 0.0
    seed: int = 1
    limits: str = ""
    """A choice of `shardforge.limits`. With "seeded", an odd seed shrinks some limits, and an even one none."""
    folder: str = ""
    """Where the data stays for the next run. Without it, the data stays only after a failure."""

    @property
    def variables(self) -> dict[str, str]:
        """The environment of its nodes."""
        choice = str(self.seed) * (self.seed % 2) if self.limits == "seeded" else self.limits
        settings = {**self.settings, "cluster.processes": self.processes}
        found = {f"SHARDFORGE_{key.replace('.', '_').upper()}": str(value) for key, value in settings.items()}
        return found | ({limits.VARIABLE: choice} if choice else {})


class Workload:
    """Clients and their checks, which raise AssertionError. The runner calls these methods in this order."""

    def __init__(self, run: Run) -> None:
        self.run, self.cluster = run, run.cluster
        self.random = random.Random(run.random.random())

    def prepare(self) -> None:
        """No node has started yet."""

    def begin(self) -> None:
        """The cluster has settled."""

    def before(self, strike: Strike) -> None:
        """Return at a good moment for a fault."""

    def amid(self, strike: Strike) -> None:
        """The fault has had its time, and lasts until this returns."""

    def after(self, strike: Strike) -> None:
        """The fault is mended."""

    def end(self) -> None:
        """The rounds are over. Workloads end in the reverse order of their beginning."""


class Tasks:
    """An event loop in a thread of its own, for asynchronous clients."""

    def __init__(self, run: Run) -> None:
        self._running: set[futures.Future[Any]] = set()
        self._loop, over = asyncio.new_event_loop(), asyncio.Event()

        def serve() -> None:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(over.wait())

        run.stack.enter_context(futures.ThreadPoolExecutor(1)).submit(serve)
        run.stack.callback(self._loop.call_soon_threadsafe, over.set)
        run.checks.append(self._check)

    def start(self, work: Coroutine[Any, Any, Any]) -> futures.Future[Any]:
        """Begin some work, whose exception fails the run."""
        self._running.add(future := asyncio.run_coroutine_threadsafe(work, self._loop))
        return future

    def finish(self) -> None:
        """Wait for all work."""
        while self._running:
            self._running.pop().result()

    def _check(self) -> None:
        for future in [one for one in self._running.copy() if one.done()]:
            future.result()
            self._running.remove(future)


class Run:
    """A soak under way, and what its workloads share."""

    def __init__(self, soak: Soak, cluster: ClusterProcesses, stack: ExitStack) -> None:
        self.soak, self.cluster, self.stack = soak, cluster, stack
        self.random = random.Random(soak.seed)
        self.faults = Faults(cluster, random.Random(self.random.random()), stack)
        self.clients: list[Client] = []
        self.checks: list[Callable[[], None]] = []
        self.times: dict[str, list[float]] = defaultdict(list)
        """Measured seconds, for the summary."""
        self.workloads = [kind(self) for kind in soak.workloads]
        self._told: list[Counter[str]] = []
        self._begun = time.monotonic()

    def workload[W: Workload](self, kind: type[W]) -> W:
        return next(one for one in self.workloads if isinstance(one, kind))

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self._begun:6.0f} s  {text}", flush=True)

    def execute(self, script: str) -> None:
        """Run statements that bear repetition."""
        insist(self.cluster, lambda connection: connection.execute(script))

    @cached_property
    def metrics_ports(self) -> Mapping[int, int]:
        """The nodes serve metrics, at these ports, if a workload asks while it prepares."""
        ports: dict[int, int] = defaultdict(free_port)

        def serve(number: int, node: ServerProcess) -> None:
            node.arguments += ("--metrics-port", str(ports[number]))

        self.cluster.before_start.append(serve)
        return ports

    def start_client(self, step: Callable[[Connection], object], dsn: str = "", pause: float = THINK_SECONDS) -> Client:
        """Have a step repeated, with this mean pause. Without a `dsn`, the client takes any node that writes."""
        choice = random.Random(self.random.random())
        client = Client(step, lambda: dsn or self.cluster.dsn, lambda: choice.uniform(0, 2 * pause))
        self.stack.callback(client.end)
        self.clients.append(client)
        self.checks.append(client.check)
        self._told.append(client.told)
        return client

    def end_clients(self, *clients: Client) -> None:
        for client in clients:
            client.end()
            self.clients.remove(client)
        self.check()

    def check(self) -> None:
        """Raise what any client has found so far."""
        for check in self.checks:
            check()

    def until(
        self, what: str, holds: Callable[[], object], *, every: float = 0.01, seconds: float = PATIENCE_SECONDS
    ) -> None:
        deadline = time.monotonic() + seconds
        while not holds():
            assert time.monotonic() < deadline, f"waited in vain for {what}; clients were told {self._told}"
            self.check()
            time.sleep(every)

    def go_on(self) -> None:
        """Return when each client has finished a step that began after this call."""
        counts = [(client, len(client.successes) + 1) for client in self.clients]
        self.until("all clients to go on", lambda: all(len(client.successes) > count for client, count in counts))
        self.check()

    def strike(self, fault: str) -> None:
        """Play one round."""
        strike = self.faults.aim(fault)
        for workload in self.workloads:
            workload.before(strike)
        self.say(str(strike))
        with self.faults.lasting(strike, self.soak.down):
            for workload in self.workloads:
                workload.amid(strike)
            over = time.monotonic()
        self.times[f"mending, {strike.kind}"].append(time.monotonic() - over)
        for workload in self.workloads:
            workload.after(strike)
        self.go_on()
        self.cluster.settle()

    def schedule(self) -> Iterator[str]:
        """The fault of each round."""
        soak, deadline = self.soak, time.monotonic() + self.soak.seconds
        yield from soak.opening
        deck: list[str] = []
        for number in itertools.count(len(soak.opening)):
            if not soak.faults or (number >= soak.rounds and time.monotonic() >= deadline):
                break
            deck = deck or self.random.sample(soak.faults, len(soak.faults))
            yield deck.pop()
        self.until("the end", lambda: time.monotonic() >= deadline, every=1, seconds=soak.seconds + 1)

    def conclude(self) -> None:
        """Judge the workloads, make the checks that every soak has, and print the summary."""
        for workload in reversed(self.workloads):
            workload.end()
        self.end_clients(*self.clients)
        if self.cluster.running:
            self.cluster.verify()
        assert not (failures := logged_fast_path_failures()), failures
        for log in (*self.cluster.folder.glob("*/stderr"), *self.cluster.folder.glob("standby/*/stderr")):
            assert b"internal error" not in log.read_bytes(), f"{log} has an internal error"
        for name, times in sorted(self.times.items()):
            high = sorted(times)[int(len(times) * 0.99)]
            self.say(f"{name}: median {median(times):.2f} s, p99 {high:.2f} s, worst {max(times):.2f} s")
        self.say(f"nothing is wrong; clients have tried again after {dict(sum(self._told, Counter()))}")


@contextmanager
def running(soak: Soak, cluster: ClusterProcesses) -> Iterator[Run]:
    """The workloads of a soak, which are judged at the end. A cluster that has no node yet is started, and killed."""
    with ExitStack() as stack:
        run = Run(soak, cluster, stack)
        cluster.settings |= soak.variables
        for workload in run.workloads:
            workload.prepare()
        run.faults.prepare((*soak.opening, *soak.faults), soak.processes)
        if not cluster.running:
            stack.enter_context(cluster)
        if soak.nodes:
            cluster.grow(soak.nodes)
            cluster.until(lambda status: sum(node["alive"] for node in status["nodes"]) == soak.nodes * soak.processes)
        for workload in run.workloads:
            workload.begin()
        run.go_on()
        yield run
        run.conclude()


def play(soak: Soak, cluster: ClusterProcesses) -> Run:
    """Play all rounds. Raises what a check or a client has raised."""
    with running(soak, cluster) as run:
        for fault in run.schedule():
            run.strike(fault)
    return run
