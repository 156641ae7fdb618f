"""`shardforge sim`: a whole cluster in this process, in virtual time, from a seed; for developers of the database."""

from __future__ import annotations

import time
from dataclasses import asdict
from itertools import count, islice, product
from math import inf
from typing import Annotated, Any, NoReturn

import typer

from shardforge import limits
from shardforge.cli.backup import seconds_in
from shardforge.cli.output import fail
from shardforge.errors import QueryError

MACHINES_MIN = 3
"""On fewer machines, a damaged disk would lose data."""
SICK_NODES_MIN = 3


def simulate(
    seed: Annotated[int, typer.Option(help="The first seed.")] = 1,
    runs: Annotated[int | None, typer.Option(min=1, help="How many seeds; by default one.")] = None,
    mixed: Annotated[
        bool, typer.Option("--mixed", help="Each seed chooses limits, cluster, settings, workloads and faults.")
    ] = False,
    duration: Annotated[str, typer.Option("--for", help="With --mixed: begin new seeds for so long, as 10m.")] = "",
    jobs: Annotated[int, typer.Option(min=1, help="With --mixed: how many seeds run at once.")] = 1,
    minutes: Annotated[float | None, typer.Option(min=0.01, help="Virtual minutes of faults; by default 1.")] = None,
    workload: Annotated[
        str, typer.Option(help="register, bank, ddl and more; by default all in turn. bank+ddl runs both at once.")
    ] = "",
    faults: Annotated[
        str, typer.Option(help="Kinds of faults with commas between them, or none; by default all.")
    ] = "",
    nodes: Annotated[int | None, typer.Option(min=1, max=256, help="Nodes in the cluster; by default 3.")] = None,
    observers: Annotated[int, typer.Option(min=0, help="How many of them never vote.")] = 0,
    processes: Annotated[int, typer.Option(min=1, help="How many of them share each machine.")] = 1,
    rocksdb: Annotated[bool, typer.Option("--rocksdb", help="Use real RocksDB. Such a run is inexact.")] = False,
    upgrade: Annotated[bool, typer.Option("--upgrade", help="Upgrade the nodes from the release before.")] = False,
    cuts: Annotated[bool, typer.Option("--cuts", help="Only cut single links, and demand progress meanwhile.")] = False,
    sick: Annotated[bool, typer.Option("--sick", help="Only make nodes sick, and demand progress meanwhile.")] = False,
    traffic: Annotated[
        int | None,
        typer.Option(
            min=1, max=10_000, metavar="SHARDS", help="Count the messages of this many shards, without faults."
        ),
    ] = None,
) -> None:
    """Simulate a cluster under faults. Exit code 1 when something is wrong; the same seed shows it again."""
    from shardforge.sim.faults import DISASTERS, KINDS, OPERATIONS
    from shardforge.sim.options import Options, chosen_options
    from shardforge.sim.search import search

    given = {"minutes": minutes, "workload": workload, "faults": faults, "nodes": nodes}
    given |= {"observers": observers, "processes": processes if processes > 1 else None}
    flags = [f"--{name}={value}" for name, value in given.items() if value]
    flags += ["--upgrade"] * upgrade + ["--cuts"] * cuts + ["--sick"] * sick + ["--rocksdb"] * rocksdb
    works = _workloads(workload or "all", upgrade)
    options: dict[str, Any] = {"rocksdb": True} if rocksdb else {}
    if minutes or not mixed:
        options["minutes"] = minutes or 1.0
    if faults:
        known = [*KINDS, *(() if upgrade or faults == "all" else OPERATIONS | DISASTERS)]
        options["faults"] = [] if faults == "none" else _chosen("--faults", faults, known)
    if nodes or observers or processes > 1:
        options |= {"nodes": nodes or 3, "observers": observers, "processes": processes}
    _check_shape(nodes or 3, observers, processes, upgrade, cuts, sick)
    if not mixed:
        if duration or jobs > 1:
            fail(QueryError("--for and --jobs need --mixed", "22023"))
        if traffic is not None:
            _show_traffic(seed, nodes or 3, traffic)
        options |= {"upgrading": upgrade, "cutting": cuts, "sickening": sick}
        failed = False
        for number, work in product(range(seed, seed + (runs or 1)), works):
            if not _passes(number, work, options | {"workload": work}):
                failed, again = True, " ".join(flag for flag in flags if not flag.startswith("--workload"))
                typer.echo("FAILED: " + limits.command(f"shardforge sim --seed {number} --workload {work} {again}"))
        raise typer.Exit(int(failed))
    if upgrade or cuts or sick or traffic or (workload and len(works) > 1):
        fail(QueryError("--mixed: it takes one --workload, and no --upgrade, --cuts, --sick or --traffic", "22023"))
    if limits.CHOICE and not runs and not duration:
        options = asdict(chosen_options(seed)) | options | ({"workload": workload} if workload else {})
        raise typer.Exit(int(not _passes(seed, str(Options(**options)), options)))
    seeds = islice(count(seed), runs or (None if duration else 1))
    raise typer.Exit(int(bool(search(seeds, seconds_in(duration) if duration else inf, jobs, typer.echo, flags))))


def _workloads(text: str, upgrade: bool) -> list[str]:
    from shardforge.sim.workloads.basic import ALL_WORKLOADS, WORKLOADS, clash

    names = _chosen("--workload", text.replace("+", ","), list(WORKLOADS if upgrade else ALL_WORKLOADS))
    if any(clash(one.split("+")) for one in text.split(",")):
        fail(QueryError(f"--workload: {text} cannot run at once", "22023"))
    return names if text == "all" else text.split(",")


def _check_shape(nodes: int, observers: int, processes: int, upgrade: bool, cuts: bool, sick: bool) -> None:
    if observers >= nodes:
        fail(QueryError("--observers: somebody has to vote", "22023"))
    if processes > 1 and (nodes % processes or nodes // processes < MACHINES_MIN or observers or cuts or sick):
        needs = f"the nodes of {MACHINES_MIN} or more whole machines, and none of --observers, --cuts and --sick"
        fail(QueryError(f"--processes: it takes {needs}", "22023"))
    if cuts and (upgrade or nodes == 1):
        fail(QueryError("--cuts: it takes several nodes, all of this release", "22023"))
    if sick and (upgrade or cuts or nodes - observers < SICK_NODES_MIN):
        fail(
            QueryError(f"--sick: it takes {SICK_NODES_MIN} nodes that vote, and neither --cuts nor --upgrade", "22023")
        )


def _passes(seed: int, title: str, options: dict[str, Any]) -> bool:
    from shardforge.sim import run

    began = time.process_time()
    report = run.simulate(seed, **options)
    told = " ".join(f"{name} {times}" for name, times in sorted(report.answers.items()))
    typer.echo(
        f"seed {seed} {title}: {report.seconds:.0f} s in {time.process_time() - began:.1f} s, "
        f"{report.faults} faults, {report.deliveries} frames, answers: {told}, trace {report.trace:08x}"
    )
    for violation in dict.fromkeys(report.violations):
        typer.echo(f"  {violation}")
    if report.violations and limits.CHOICE:
        typer.echo(limits.report())
    return not report.violations


def _show_traffic(seed: int, nodes: int, shards: int) -> NoReturn:
    from shardforge.sim.traffic import measure

    if nodes == 1:
        fail(QueryError("--traffic: one node sends no messages", "22023"))
    traffic = measure(seed, nodes, shards)
    typer.echo(f"{nodes} nodes, {shards} shards: an even share is {1 / nodes:.3f}")
    for phase in traffic.phases:
        typer.echo(f"\n{phase.name}: {phase.seconds:.1f} s, {phase.transactions} transactions")
        typer.echo(f"  {'kind':24}{'messages':>10}{'busiest node':>14}{'its share':>11}")
        for method in ("", *phase.methods):
            node, share = phase.busiest(method)
            name = "controller" if node == phase.controller else str(node)
            typer.echo(f"  {method or 'all':24}{phase.count(method):10}{name:>14}{share:11.3f}")
    for violation in traffic.violations:
        typer.echo(violation)
    raise typer.Exit(1 if traffic.violations else 0)


def _chosen(option: str, text: str, known: list[str]) -> list[str]:
    chosen = known if text == "all" else text.split(",")
    for name in chosen:
        if name not in known:
            fail(QueryError(f'{option}: "{name}" is not one of all, {", ".join(known)}', "22023"))
    return chosen
