"""The table and the chart of the curve, from the points that `python -m bench curve --publish` has measured."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from bench.page.charts import lines
from bench.page.tables import rows

Points = Mapping[str, Mapping[str, Any]]
"""The line that the benchmark has printed, by "CLUSTER LOAD"."""

CLUSTERS = ("3", "6", "12", "24", "48", "96")
LOADS = {
    "update": "update",
    "transfer": "transfer",
    "saas-declared": "order",
    "orm-declared": "ORM order",
    "tpcc-declared": "TPC-C",
}
"""The page's name for each load."""


def _shares(points: Points) -> dict[str, dict[str, float]]:
    """By load and cluster, the rate of a core as a share of that in three nodes with the same declarations.

    The benchmark's own yardstick has no declarations, so its shares include what these gain on three nodes too.
    """
    return {
        load: {
            name: points[f"{name} {load}"]["share"] / base["share"] for name in CLUSTERS if f"{name} {load}" in points
        }
        for load in LOADS
        if (base := points.get(f"{CLUSTERS[0]} {load}"))
    }


def table(points: Points) -> str:
    """A row for each load, and a column for each cluster that was measured."""
    shares = _shares(points)
    larger = [name for name in CLUSTERS[1:] if any(name in found for found in shares.values())]
    body = [
        (LOADS[load], points[f"{CLUSTERS[0]} {load}"]["a_second"], *(found.get(name, "") for name in larger))
        for load, found in shares.items()
    ]
    head = rows(
        [("Workload", "3 nodes, per second", *(f"On {name}" if name == larger[0] else name for name in larger))]
    )
    return f"{head}\n|{'---|' * (len(larger) + 2)}\n{rows(body)}"


def chart(points: Points) -> str:
    """Throughput by cores, as a multiple of that of three nodes."""
    first, series = int(CLUSTERS[0]), {}
    for load, found in _shares(points).items():
        cores = {name: points[f"{name} {load}"]["cores"] for name in found}
        series[LOADS[load]] = {cores[name]: share * cores[name] / first for name, share in found.items()}
    title = "Simulated throughput, as a multiple of three nodes' (more is better)"
    note = "Simulated cores: no compactions, cold rows, garbage collection, TLS, skew or slow networks"
    return lines(title, series, "cores", note)
