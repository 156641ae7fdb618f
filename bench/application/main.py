"""An application's queries on one node and on PostgreSQL: processor time, and whether the answers are equal.

Every query runs with literals, and then prepared with bound parameters. PostgreSQL is vacuumed and analyzed after the
load; ShardForge is left to itself. The exit status is 1 if an answer differs.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import closing
from statistics import geometric_mean

from bench.application.comparison import QUERIES, Visits, load, measure
from bench.application.data import Data
from bench.application.parameters import visit
from bench.metered import MeteredSession
from bench.options import parse
from bench.report import Report
from bench.servers import Running, beside_postgres


def compare(servers: Sequence[Running], names: Sequence[str], visits: Visits, *, bound: bool) -> list[str]:
    """Print a table of milliseconds; the names of the queries whose answers differ."""
    postgres, node = servers
    mode = "bound" if bound else "literals"
    print(f"\nMilliseconds of processor time, {mode}")
    report = Report(f"application-{mode}", servers)
    ratios, different = {}, []
    with (
        closing(MeteredSession(postgres.dsn, None, bound=bound)) as theirs,
        closing(MeteredSession(node.dsn, node.process.pid, bound=bound)) as ours,
    ):
        for name in names:
            expected, found = measure(theirs, QUERIES[name], visits), measure(ours, QUERIES[name], visits)
            report.figures(name, [expected.milliseconds, found.milliseconds])
            ratios[name] = found.milliseconds / expected.milliseconds
            if found.answers != expected.answers:
                different.append(name)
    worst = max(ratios, key=ratios.__getitem__)
    report.note("geometric mean of the ratios", round(geometric_mean(ratios.values()), 2))
    report.note("largest ratio", f"{ratios[worst]:.1f} ({worst})")
    report.note("answers that differ", ", ".join(different) or "none")
    return different


def main() -> int:
    arguments = parse(
        __doc__,
        scale=(1.0, "1 is some 410,000 rows"),
        visits=(8, "sets of parameters for each query"),
        only=("", "a regular expression for the names of queries"),
    )
    names = [name for name in QUERIES if re.search(arguments.only, name)]
    if not names:
        arguments.error(f"no query's name matches {arguments.only}")
    data = Data(arguments.scale)
    visits = [visit(data, seed) for seed in range(arguments.visits)]
    with beside_postgres() as servers:
        for server in servers:
            begun = time.monotonic()
            load(server.dsn, data)
            print(f"{server.name}: {sum(map(len, data.tables.values())):,} rows in {time.monotonic() - begun:.0f} s")
        servers[0].execute("VACUUM ANALYZE")
        different = [name for bound in (False, True) for name in compare(servers, names, visits, bound=bound)]
    return 1 if different else 0
