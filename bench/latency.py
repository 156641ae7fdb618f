"""The latency of pgbench's transactions, at the median and the 99th percentile, beside PostgreSQL.

Each client sends its next transaction when the last one is answered. Three nodes stand beside a PostgreSQL with two
synchronous standbys. All processes share this machine's cores, and no network lies between them.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from statistics import quantiles

from bench.load import WORKLOADS, loaded, pgbench, processed, timed
from bench.options import parse
from bench.report import Report
from bench.servers import Running, both_sides

WARMING_SECONDS = 2


def percentiles(server: Running, workload: str, clients: int, seconds: int) -> tuple[float, float]:
    """The milliseconds within which half of the transactions are answered, and 99 in 100."""
    with tempfile.TemporaryDirectory() as folder:
        logging = ["--log", f"--log-prefix={folder}/log"]
        processed(pgbench(server, *timed(clients, seconds), *logging, *WORKLOADS[workload]))
        lines = [line for file in Path(folder).iterdir() for line in file.read_text(encoding="ascii").splitlines()]
    cuts = quantiles([int(line.split()[2]) / 1000 for line in lines], n=100)
    return cuts[49], cuts[98]


def main() -> None:
    options = parse(__doc__, nodes=[1, 3], scale=10, clients="1,8", seconds=10, workloads="select-only,tpc-b")
    with both_sides(options.nodes) as sides:
        fronts = [side[0] for side in sides]
        report = Report(f"latency-{options.nodes}", fronts)
        for server in fronts:
            loaded(server, options.scale)
        for workload in options.workloads.split(","):
            for server in fronts:
                percentiles(server, workload, 1, WARMING_SECONDS)
            for clients in map(int, options.clients.split(",")):
                found = [percentiles(server, workload, clients, options.seconds) for server in fronts]
                report.several(f"{workload}, {clients} clients", ("median ms", "p99 ms"), [found])
