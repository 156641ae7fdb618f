"""Implements `shardforge sim`, which simulates a whole cluster in this process, in virtual time, from a seed."""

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
"""With fewer machines, one corrupt disk would lose data."""
SICK_NODES_MIN = 3


def simulate(
    seed: Annotated[int, typer.Option(help="The first seed.")] = 1,
    runs: Annotated[int | None, typer.Option(min=1, help="The number of seeds to run. By default, one.")] = None,
    mixed: Annotated[
        bool, typer.Option("--mixed", help="Let each seed choose the limits, cluster, settings, workloads and faults.")
    ] = False,
    duration: Annotated[
        str, typer.Option("--for", help="With --mixed, keep starting new seeds for this long, such as 10m.")
    ] = "",
    jobs: Annotated[int, typer.Option(min=1, help="With --mixed, the number of seeds to run in parallel.")] = 1,
    minutes: Annotated[
        float | None, typer.Option(min=0.01, help="How long to inject faults, in virtual minutes. By default, 1.")
    ] = None,
    workload: Annotated[
        str,
        typer.Option(
            help="The workload, such as register, bank or ddl. Use bank+ddl to run two at once. By default,"
            " all workloads run in turn."
        ),
    ] = "",
    faults: Annotated[
        str, typer.Option(help="The kinds of faults to inject, separated by commas, or none. By default, all.")
    ] = "",
    nodes: Annotated[int | None, typer.Option(min=1, max=256, help="The number of nodes. By default, 3.")] = None,
    observers: Annotated[int, typer.Option(min=0, help="How many of the nodes are non-voting observers.")] = 0,
    processes: Annotated[int, typer.Option(min=1, help="How many nodes share each machine.")] = 1,
    rocksdb: Annotated[
        bool, typer.Option("--rocksdb", help="Use real RocksDB. The run is then not exactly reproducible.")
    ] = False,
    upgrade: Annotated[bool, typer.Option("--upgrade", help="Upgrade the nodes from the previous release.")] = False,
    cuts: Annotated[
        bool,
        typer.Option("--cuts", help="Only cut single network links, and require the cluster to keep making progress."),
    ] = False,
    sick: Annotated[
        bool, typer.Option("--sick", help="Only slow nodes down, and require the cluster to keep making progress.")
    ] = False,
    traffic: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=10_000,
            metavar="SHARDS",
            help="Count the messages in a cluster of this many shards, without faults.",
        ),
    ] = None,
) -> None:
    """Run a deterministic simulation of a cluster under faults (for ShardForge developers).

    The exit code is 1 if a check fails. Running the same seed again reproduces the failure.
    """
    from shardforge.sim.faults import DISASTERS, KINDS, OPERATIONS
    from shardforge.sim.options import Options, chosen_options
    from shardforge.sim.search import search

    given = {"minutes": minutes, "workload": workload, "faults": faults, "nodes": nodes}
    given |= {"observers": observers, "processes": processes if processes > 1 else None}
    flags = [f"--{name}={value}" for name, value in given.items() if value]
    flags += ["--upgrade"] * upgrade + ["--cuts"] * cuts + ["--sick"] * sick + ["--rocksdb"] * rocksdb
    workload_names = _workloads(workload or "all", upgrade)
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
        for number, work in product(range(seed, seed + (runs or 1)), workload_names):
            if not _run_seed(number, work, options | {"workload": work}):
                failed, again = True, " ".join(flag for flag in flags if not flag.startswith("--workload"))
                typer.echo("FAILED: " + limits.command(f"shardforge sim --seed {number} --workload {work} {again}"))
        raise typer.Exit(int(failed))
    if upgrade or cuts or sick or traffic or (workload and len(workload_names) > 1):
        fail(QueryError("--mixed: accepts only one --workload, and no --upgrade, --cuts, --sick or --traffic", "22023"))
    if limits.CHOICE and not runs and not duration:
        options = asdict(chosen_options(seed)) | options | ({"workload": workload} if workload else {})
        raise typer.Exit(int(not _run_seed(seed, str(Options(**options)), options)))
    seeds = islice(count(seed), runs or (None if duration else 1))
    raise typer.Exit(int(bool(search(seeds, seconds_in(duration) if duration else inf, jobs, typer.echo, flags))))


def _workloads(text: str, upgrade: bool) -> list[str]:
    from shardforge.sim.workloads.basic import ALL_WORKLOADS, WORKLOADS, clash

    names = _chosen("--workload", text.replace("+", ","), list(WORKLOADS if upgrade else ALL_WORKLOADS))
    if any(clash(one.split("+")) for one in text.split(",")):
        fail(QueryError(f"--workload: {text} cannot run together", "22023"))
    return names if text == "all" else text.split(",")


def _check_shape(nodes: int, observers: int, processes: int, upgrade: bool, cuts: bool, sick: bool) -> None:
    if observers >= nodes:
        fail(QueryError("--observers: at least one node must be a voter", "22023"))
    if processes > 1 and (nodes % processes or nodes // processes < MACHINES_MIN or observers or cuts or sick):
        needs = f"the nodes of {MACHINES_MIN} or more whole machines, and none of --observers, --cuts and --sick"
        fail(QueryError(f"--processes: requires {needs}", "22023"))
    if cuts and (upgrade or nodes == 1):
        fail(QueryError("--cuts: requires several nodes, all of this release", "22023"))
    if sick and (upgrade or cuts or nodes - observers < SICK_NODES_MIN):
        fail(QueryError(f"--sick: requires {SICK_NODES_MIN} voting nodes, and neither --cuts nor --upgrade", "22023"))


def _run_seed(seed: int, title: str, options: dict[str, Any]) -> bool:
    from shardforge.sim import run

    began = time.process_time()
    report = run.simulate(seed, **options)
    outcomes = " ".join(f"{name} {times}" for name, times in sorted(report.answers.items()))
    typer.echo(
        f"seed {seed} {title}: {report.seconds:.0f} s in {time.process_time() - began:.1f} s, "
        f"{report.faults} faults, {report.deliveries} frames, answers: {outcomes}, trace {report.trace:08x}"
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
