"""One run of an application on fresh servers: what each phase costs them, and what the application answers."""

from __future__ import annotations

import re
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from bench.applications.answers import Answer
from bench.applications.base import Application
from bench.servers import Running, cpu_seconds, started_nodes, started_postgres

SIDES = ("postgresql", "shardforge")
COUNTERS = ("plans_made", "planning_seconds")
QUIET_SECONDS = 2
"""The wait after a phase, so that the work that it leaves behind counts."""
REST_SECONDS = 4


@dataclass
class Phase:
    """What a phase took. `counters` has the growth of each of `COUNTERS` by reason."""

    cpu_seconds: float
    wall_seconds: float
    counters: dict[str, dict[str, float]]


@dataclass
class Run:
    """The phases of one run, the servers' cost of a second at rest, and the answers in their order."""

    phases: dict[str, Phase] = field(default_factory=dict)
    rest_per_s: float = 0.0
    answers: list[Answer] = field(default_factory=list)

    def seconds(self, phase: str) -> float:
        """The processor time of a phase, less the cost at rest."""
        return self.phases[phase].cpu_seconds - self.rest_per_s * self.phases[phase].wall_seconds


def growth(counter: str, before: str, after: str) -> dict[str, float]:
    """How much a counter has grown for each reason, between two texts in Prometheus's format."""
    sample = re.compile(rf'^shardforge_{counter}_total{{.*\breason="([^"]*)".*}} (\S+)', re.MULTILINE)
    grown: dict[str, float] = defaultdict(float)
    for sign, text in ((-1, before), (1, after)):
        for reason, value in sample.findall(text):
            grown[reason] += sign * float(value)
    return {reason: value for reason, value in grown.items() if value}


def _metrics(server: Running) -> str:
    if not server.metrics_port:
        return ""
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{server.metrics_port}/metrics", timeout=30) as answer:
        return answer.read().decode()


def _start(side: str, nodes: int, stack: ExitStack) -> list[Running]:
    """The servers of a side, which end with `stack`."""
    if side == "postgresql":
        return stack.enter_context(started_postgres(nodes, "jit=off"))
    return stack.enter_context(started_nodes(nodes, metrics=True)).running


def _cost_at_rest(servers: list[Running]) -> float:
    """The second lowest of a few seconds, since background work falls into some of them."""
    time.sleep(1)
    costs = []
    for _ in range(REST_SECONDS):
        before, began = cpu_seconds(servers), time.monotonic()
        time.sleep(1)
        costs.append((cpu_seconds(servers) - before) / (time.monotonic() - began))
    return sorted(costs)[1]


def measure(kind: type[Application], side: str, nodes: int) -> Run:
    """Take an application through all its phases, on servers that start empty."""
    run = Run()
    with ExitStack() as stack:
        servers = _start(side, nodes, stack)
        front = servers[0] if side == "postgresql" else servers[-1]
        with front.connect() as connection:
            connection.execute(
                f"CREATE DATABASE app TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE '{kind.ctype}'"
            )
        application = kind(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="applications-"))), front.port)

        @contextmanager
        def phase(name: str) -> Iterator[None]:
            print(f"{kind.__name__} on {side} (pid {front.process.pid}, port {front.port}): {name}", file=sys.stderr)
            before = _metrics(front)  # reading them costs the node time, so it is done outside the measured span
            had, began = cpu_seconds(servers), time.monotonic()
            yield
            time.sleep(QUIET_SECONDS)
            cpu, wall = cpu_seconds(servers) - had, time.monotonic() - began
            after = _metrics(front)
            run.phases[name] = Phase(cpu, wall, {counter: growth(counter, before, after) for counter in COUNTERS})

        with phase("migrations"):
            application.migrate()
        with ExitStack() as serving:
            with phase("fill"):
                serving.enter_context(application.serve())
                application.fill()
            with phase("first_run"):
                application.round(0)
            with phase("workload"):
                for n in range(1, application.rounds + 1):
                    application.round(n)
        run.rest_per_s, run.answers = _cost_at_rest(servers), application.answers
    return run
