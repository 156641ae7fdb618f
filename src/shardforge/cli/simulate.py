"""`shardforge sim`: a whole cluster in this process, in virtual time, from a seed; for developers of the database."""

from __future__ import annotations

import time
from typing import Annotated, NoReturn

import typer

from shardforge.cli.output import fail
from shardforge.errors import QueryError

MACHINES_MIN = 3
"""On fewer machines, a damaged disk would lose data."""
SICK_NODES_MIN = 3


def simulate(
    seed: Annotated[int, typer.Option(help="The first seed.")] = 1,
    runs: Annotated[int, typer.Option(min=1, help="How many seeds, one after the other.")] = 1,
    minutes: Annotated[float, typer.Option(min=0.01, help="Virtual minutes of faults a run.")] = 1.0,
    workload: Annotated[
        str, typer.Option(help="register, append, bank, tickets, families, ddl and more, or all.")
    ] = "all",
    faults: Annotated[str, typer.Option(help="Kinds of faults, with commas between them; all or none.")] = "all",
    nodes: Annotated[int, typer.Option(min=1, max=256, help="Nodes in the cluster.")] = 3,
    observers: Annotated[int, typer.Option(min=0, help="How many of them never vote.")] = 0,
    processes: Annotated[int, typer.Option(min=1, help="How many of them share each machine.")] = 1,
    upgrade: Annotated[bool, typer.Option("--upgrade", help="Upgrade the nodes from the release before.")] = False,
    cuts: Annotated[bool, typer.Option("--cuts", help="Only cut single links, and demand progress meanwhile.")] = False,
    sick: Annotated[bool, typer.Option("--sick", help="Only make nodes sick, and demand progress meanwhile.")] = False,
    traffic: Annotated[
        int | None,
        typer.Option(
            min=1, max=10_000, metavar="SHARDS", help="Count the messages of this many shards, without faults."
        ),
    ] = None,
    anywhere: Annotated[bool, typer.Option(hidden=True, help="Without effect: clients are on all nodes.")] = False,
) -> None:
    """Simulate a cluster under faults. Exit code 1 when something is wrong; the same seed shows it again."""
    from shardforge.sim.faults import KINDS
    from shardforge.sim.run import simulate as simulate_one
    from shardforge.sim.workloads.basic import ALL_WORKLOADS, WORKLOADS

    works = _chosen("--workload", workload, list(WORKLOADS if upgrade else ALL_WORKLOADS))
    kinds = _chosen("--faults", faults, list(KINDS)) if faults != "none" else []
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
    if traffic is not None:
        _show_traffic(seed, nodes, traffic)
    wrong = 0
    for number in range(seed, seed + runs):
        for work in works:
            began = time.monotonic()
            report = simulate_one(
                number,
                minutes=minutes,
                workload=work,
                faults=kinds,
                nodes=nodes,
                observers=observers,
                processes=processes,
                upgrading=upgrade,
                cutting=cuts,
                sickening=sick,
            )
            told = " ".join(f"{name} {times}" for name, times in sorted(report.answers.items()))
            typer.echo(
                f"seed {number} {work}: {report.seconds:.0f} s in {time.monotonic() - began:.1f} s, "
                f"{report.faults} faults, {report.deliveries} frames, answers: {told}, trace {report.trace:08x}"
            )
            for violation in report.violations:
                typer.echo(f"  {violation}")
            wrong += bool(report.violations)
    raise typer.Exit(1 if wrong else 0)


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
