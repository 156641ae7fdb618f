"""The servers' processor time under whole applications, on PostgreSQL and on ShardForge.

Each application gets one line of JSON, after two or three minutes a run. The first run installs its pinned version
into `shardforge-applications` under the temporary directory. Telemetry is off, and everything listens on loopback.

Each side starts empty. The phases are `migrations` (the application's own), `fill`, `first_run` (the first round of
requests) and `workload` (the further rounds). A figure is the seconds of processor time of all server processes until
two seconds after the phase, less the cost at rest (`rest_per_s`). `ratio` is ShardForge's by PostgreSQL's.
`plans_made` and `planning_seconds` are the growth of those counters at the application's node, by reason.

With three nodes the application connects to the one that joined last. PostgreSQL then has two standbys, whose time
counts, and a commit awaits one of them. There is one client, no TLS and no JIT, and connections are kept.

The HTTP answers of both sides are compared. Differences go to stderr, and make the exit status 1. What an
application leaves to chance or to the clock is left out: its method `comparable` says what, and why.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from statistics import median

from bench.applications.answers import differences
from bench.applications.dagster import Dagster
from bench.applications.measuring import COUNTERS, SIDES, Run, measure
from bench.applications.prefect import Prefect
from bench.applications.synapse import Synapse
from bench.applications.wagtail import Wagtail
from bench.options import Options, parse
from bench.report import keep
from bench.servers import postgres_folder

APPLICATIONS = {"wagtail": Wagtail, "synapse": Synapse, "prefect": Prefect, "dagster": Dagster}
DIFFERENCES_SHOWN = 10


def _medians(rows: list[dict[str, float]], digits: int) -> dict[str, float]:
    """The median under each key. A row that lacks the key counts as zero."""
    keys = dict.fromkeys(key for row in rows for key in row)
    return {key: round(median(row.get(key, 0) for row in rows), digits) for key in keys}


def figures(sides: dict[str, list[Run]]) -> dict[str, object]:
    """The medians of the runs' seconds, ratios and counters."""
    found: dict[str, object] = {}
    for side, runs in sides.items():
        seconds = _medians([{phase: run.seconds(phase) for phase in run.phases} for run in runs], 2)
        found[side] = seconds | {"rest_per_s": round(median(run.rest_per_s for run in runs), 4)}
    if len(sides) == len(SIDES):
        pairs = zip(sides["postgresql"], sides["shardforge"], strict=True)
        ratios = [
            {phase: ours.seconds(phase) / theirs.seconds(phase) for phase in ours.phases} for theirs, ours in pairs
        ]
        found["ratio"] = _medians(ratios, 1)
    if runs := sides.get("shardforge"):
        for counter in COUNTERS:
            found[counter] = {
                phase: _medians([run.phases[phase].counters[counter] for run in runs], 3) for phase in runs[0].phases
            }
    return found


def _measured(name: str, options: Options) -> dict[str, object]:
    """Measure an application, and print and return its line."""
    kind = APPLICATIONS[name]
    sides: dict[str, list[Run]] = {side: [] for side in SIDES if options.only in (None, side)}
    different: list[str] = []
    for n in range(1, options.runs + 1):
        for side, runs in sides.items():
            runs.append(measure(kind, side, options.nodes))
            if options.answers:
                options.answers.mkdir(parents=True, exist_ok=True)
                (options.answers / f"{name}-{side}-{n}.json").write_text(json.dumps(runs[-1].answers), encoding="utf-8")
        if not options.only:
            theirs, ours = ([kind.comparable(answer) for answer in sides[side][-1].answers] for side in SIDES)
            different += differences(theirs, ours)
    for difference in different[:DIFFERENCES_SHOWN]:
        print(difference, file=sys.stderr)
    line = {"application": name, "nodes": options.nodes, "runs": options.runs, **figures(sides)}
    if not options.only:
        line |= {"answers": sum(len(run.answers) for run in sides["postgresql"]), "differences": len(different)}
    print(json.dumps(line | {"load": round(os.getloadavg()[0], 1)}), flush=True)
    return line


def main() -> int:
    options = parse(
        __doc__,
        APPLICATIONS,
        nodes=[1, 3],
        only=([None, *SIDES], "one side alone, for a profile"),
        runs=(1, "report the medians of so many runs"),
        answers=(Path, "keep the unmasked answers there"),
    )
    if options.runs < 1:
        options.error("--runs must be at least 1")
    if options.only != "shardforge" and postgres_folder() is None:
        options.error("PostgreSQL's initdb is not on the PATH; --only shardforge runs without it")
    lines = {name: _measured(name, options) for name in options.parts}
    keep(f"applications-{options.nodes}", lines)
    return 1 if any(line.get("differences") for line in lines.values()) else 0
