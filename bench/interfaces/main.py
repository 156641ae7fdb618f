"""The processor time of each interface, beside a baseline that does the same work in the same run.

The two take turns, after a round that does not count. The exit status is 1 if their answers differ, or if the median of
a load's ratios is above its target.
"""

from __future__ import annotations

import statistics

from bench.interfaces import grpc_api, python_api, shell
from bench.interfaces.loads import measured
from bench.options import parse
from bench.report import Report
from bench.servers import at_rest, start_shardforge

PARTS = {
    "python": python_api.LOADS,
    "grpc": grpc_api.LOADS,
    "shell": shell.LOADS,
}


def main() -> str | None:
    options = parse(__doc__, PARTS, rounds=5, scale=1.0, only="")
    loads = [(f"{part}: {load.name}", load) for part in options.parts for load in PARTS[part]]
    missed = []
    with start_shardforge() as node:
        print("Milliseconds of processor time")
        report = Report("interfaces", ["baseline", "ShardForge"], width=44)
        for name, load in loads:
            if options.only not in name:
                continue
            with load.sides(node, max(1, int(load.size * options.scale))) as sides:
                answers = [measured(side)[1] for side in sides]
                at_rest([node])
                rounds = [[1000 * measured(side)[0] for side in sides] for _ in range(options.rounds)]
            report.rounds(name, rounds)
            if answers[0] != answers[1]:
                missed.append(f"{name}: the answers differ")
            if statistics.median(ours / theirs for theirs, ours in rounds) > load.target:
                missed.append(f"{name}: above {load.target}")
    return "\n".join(missed) or None
