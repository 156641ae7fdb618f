"""The tables, numbers and charts of the page, from what each step has kept."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from bench.page.charts import bars

Steps = Mapping[str, Any]
"""The figures of each step, by its name."""

WORKLOADS = ("select-only", "simple-update", "tpc-b")
PHASES = {"workload": "later rounds", "first_run": "first round", "migrations": "migrations"}
SIMULATED = {
    "1:1": "one process",
    "3x2:1": "three machines of 2",
    "3x4:1": "three machines of 4",
    "3x8:1": "three machines of 8",
}
FAULTS = {"kill": "killed", "split": "killed amid a split", "pause": "paused", "cut": "cut off"}
QUEUES = {"functions": "procrastinate", "partitions": "pg-boss", "log": "pgqueuer"}
NODES = {"": "one node", "-three": "three nodes"}
"""The ends of steps' names."""


def number(value: float) -> str:
    """A figure with no more digits than runs agree on."""
    if value >= 100:
        return f"{float(f'{value:.3g}'):,.0f}"
    return f"{value:.0f}" if value >= 10 else f"{value:.1f}" if value >= 1 else f"{value:.2f}"


def rows(table: Iterable[Sequence[str | float]]) -> str:
    """Rows of a table in Markdown."""
    cells = ([cell if isinstance(cell, str) else number(cell) for cell in row] for row in table)
    return "\n".join(f"| {' | '.join(row)} |" for row in cells)


def _compared(report: Mapping[str, Any]) -> dict[str, list[float]]:
    """The rows of a `Report` that have PostgreSQL's figure, ours and their ratio."""
    return {name: list(row.values()) for name, row in report.items() if isinstance(row, dict)}


def _application_ratios(steps: Steps) -> dict[str, dict[str, float]]:
    return {
        f"{name.title()}, {nodes}": found["ratio"]
        for end, nodes in NODES.items()
        for name, found in steps[f"applications{end}"].items()
    }


def _latencies(steps: Steps) -> Iterable[Sequence[str | float]]:
    for end, nodes in NODES.items():
        found = _compared(steps[f"latency{end}"])
        for name in [name.removesuffix(", median ms") for name in found if name.endswith(", median ms")]:
            medians, highs = found[f"{name}, median ms"], found[f"{name}, p99 ms"]
            yield f"{nodes}, {name.replace('1 clients', '1 client')}", medians[0], highs[0], medians[1], highs[1]


def _simulated(steps: Steps) -> dict[str, dict[str, Any]]:
    return {label: steps["cores"][f"{shape} application"] for shape, label in SIMULATED.items()}


def gaps(steps: Steps) -> dict[str, str]:
    """The text for each name in the template."""
    pgbench, bulk = _compared(steps["pgbench"]), _compared(steps["bulk"])
    tpcc = [steps["tpcc"][side]["tpmC per core"] for side in ("postgres", "shardforge")]
    queues = _compared(steps["queues"])
    pauses = {label: steps["lost-node"][f"pauses at other nodes, {kind}"] for kind, label in FAULTS.items()}
    tables = {
        "pgbench": [(name, *pgbench[f"{name}, 8 clients, tx/s"]) for name in WORKLOADS],
        "latency": _latencies(steps),
        "applications": [(name, *map(ratios.get, PHASES)) for name, ratios in _application_ratios(steps).items()],
        "cores": [(label, one["a_second"], one["cores_at_work"]) for label, one in _simulated(steps).items()],
        "tpch": [(name, steps["tpch"][name]) for name in ("geometric mean", "best", "worst")],
        "tpcc": [(*tpcc, tpcc[0] / tpcc[1])],
        "routines": [(name, row[2]) for name, row in _compared(steps["routines"]).items()],
        "queues": [
            (library, *(queues[f"{design}, {waiting} wait"][2] for waiting in ("100", "20,000")))
            for design, library in QUEUES.items()
        ],
        "bulk": [(name.removesuffix(", s"), *row[:2]) for name, row in bulk.items() if name.endswith(", s")],
        "lost_node": [(label, found["median"], found["worst"]) for label, found in pauses.items()],
    }
    numbers = {
        "start_seconds": pgbench["start-up, s"][1],
        "idle_mb": pgbench["memory idle, MB"][1],
        "busy_mb": pgbench["memory after, MB"][1],
        "tpch_mb": steps["tpch"]["MB"],
        "bulk_mb": max(row[1] for name, row in bulk.items() if name.endswith(", MB")),
        "rest_percent": steps["rest"]["percent of a core"],
        "rest_seconds": steps["rest"]["slowest write, s"],
    }
    return {name: rows(table) for name, table in tables.items()} | {name: number(one) for name, one in numbers.items()}


def charts(steps: Steps) -> dict[str, str]:
    """Each chart, by the name of its file."""
    pgbench, routines = _compared(steps["pgbench"]), _compared(steps["routines"])
    shares = {f"pgbench, {name}": pgbench[f"{name}, 8 clients, tx/s"][2] for name in WORKLOADS}
    shares |= {name: row[2] for name, row in routines.items()}
    costs = {name: ratios["workload"] for name, ratios in _application_ratios(steps).items()}
    rates = {label: one["a_second"] for label, one in _simulated(steps).items()}
    gains = {label: rate / rates["one process"] for label, rate in rates.items()}
    return {
        "throughput.svg": bars("Throughput of one node (more is better)", shares, "PostgreSQL"),
        "applications.svg": bars("Processor time of applications (less is better)", costs, "PostgreSQL"),
        "cores.svg": bars("Throughput on simulated cores (more is better)", gains, "one process"),
    }
