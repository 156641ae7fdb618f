"""pgbench's workloads beside PostgreSQL, with start-up, memory, COPY, and the processor time of one transaction.

Three nodes stand beside a PostgreSQL with two synchronous standbys. They also take puts and linearizable gets of single
keys, beside an etcd of three. What is not installed is left out. Rates are transactions a second, without connecting.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from bench.etcd import Etcd
from bench.load import KEY_TABLE, WORKLOADS, consistent, copy_rate, loaded, rate
from bench.options import Options, parse
from bench.profile import profile
from bench.report import Report
from bench.servers import Servers, both_sides, commands_seconds, resident_mb

KEY_CLIENTS = (1, 8, 64)


def main() -> None:
    shape = {"nodes": [1, 3], "scale": 10, "clients": "1,8,32", "mode": "prepared", "workloads": ",".join(WORKLOADS)}
    options = parse(
        __doc__,
        seconds=20,
        rounds=3,
        profile=(0, "seconds of a profile of threads and functions"),
        baseline=(Path, "the Python of an environment with another release, which then takes its turn in each round"),
        **shape,
    )
    with both_sides(options.nodes, options.baseline) as sides:
        _transactions(sides, options)
        if options.nodes == 3:
            _keys([side[0] for side in sides], options)
        if options.profile:
            profile(sides[-1], options.profile)


def _transactions(sides: Sequence[Servers], options: Options) -> None:
    fronts = [side[0] for side in sides]
    report = Report(f"pgbench-{options.nodes}", fronts)
    report.figures("start-up, s", [server.start_seconds for server in fronts])
    report.figures("memory idle, MB", [resident_mb(side) for side in sides])
    report.figures("COPY, rows/s", [copy_rate(server) for server in fronts])
    report.figures(f"pgbench -i -s {options.scale}, s", [loaded(server, options.scale) for server in fronts])
    for workload in options.workloads.split(","):
        for clients in map(int, options.clients.split(",")):
            rounds = [[_costed(side, workload, clients, options) for side in sides] for _ in range(options.rounds)]
            report.rounds(f"{workload}, {clients} clients, tx/s", [[found for found, _ in one] for one in rounds])
            for server, (_, cost) in zip(fronts, rounds[-1], strict=True):
                report.note(f"    {server}, {workload}, {clients}: CPU us/tx", cost)
    for server in fronts:
        report.note(f"{server}: branches = tellers, accounts = history", consistent(server))
    report.figures("memory after, MB", [resident_mb(side) for side in sides])


def _costed(side: Servers, workload: str, clients: int, options: Options) -> tuple[float, str]:
    """The rate, and the microseconds that each member and pgbench take for one transaction."""
    clocks = [*(server.cpu_seconds for server in side), commands_seconds]
    before = [clock() for clock in clocks]
    found = rate(side[0], workload, clients, options.seconds, options.mode)
    each = 1e6 / (found * options.seconds)
    *members, client = (f"{(clock() - then) * each:.0f}" for clock, then in zip(clocks, before, strict=True))
    return found, f"{' + '.join(members)}, pgbench {client}"


def _keys(servers: Servers, options: Options) -> None:
    for server in servers:
        server.execute(*KEY_TABLE)
    with ExitStack() as stack:
        rates = {"etcd": stack.enter_context(closing(Etcd())).rate} if shutil.which("etcd") else {}
        rates |= {server.name: partial(rate, server) for server in servers}
        report = Report("keys", list(rates))
        for kind in ("put", "get"):
            for clients in KEY_CLIENTS:
                rounds = [
                    [one(kind, clients, options.seconds) for one in rates.values()] for _ in range(options.rounds)
                ]
                report.rounds(f"{kind}, {clients} clients, 1/s", rounds)
