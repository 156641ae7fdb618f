"""Loads, index builds and rewrites on one ShardForge node and one PostgreSQL, in turn within one run.

`pgbench -i` of the scale; COPY of 600,000 rows of TPC-H's lineitem into a table with a key, and of 600,000 others
beside them; then an index over the pgbench_accounts, a hundred thousand rows a scale, and another type for one of its
columns. All work begins when both servers have finished what the last one left behind.
Three nodes stand beside a PostgreSQL with two synchronous standbys.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from bench.load import copy_csv, loaded, seconds_of
from bench.options import Options, parse
from bench.report import Report
from bench.servers import Running, Servers, at_rest, both_sides, cpu_seconds, peak_memory
from bench.tpch.main import generator

LINEITEM = """CREATE TABLE lineitem (
  l_orderkey bigint, l_partkey int, l_suppkey int, l_linenumber int,
  l_quantity numeric(15,2), l_extendedprice numeric(15,2), l_discount numeric(15,2), l_tax numeric(15,2),
  l_returnflag char(1), l_linestatus char(1), l_shipdate date, l_commitdate date, l_receiptdate date,
  l_shipinstruct char(25), l_shipmode char(10), l_comment varchar(44),
  PRIMARY KEY (l_orderkey, l_linenumber))"""
STATEMENTS = {
    "CREATE INDEX ON pgbench_accounts (bid, abalance)": "DROP INDEX pgbench_accounts_bid_abalance_idx",
    "CREATE INDEX CONCURRENTLY i ON pgbench_accounts (bid, abalance)": "DROP INDEX i",
    "ALTER TABLE pgbench_accounts ALTER abalance TYPE bigint": "ALTER TABLE pgbench_accounts ALTER abalance TYPE int",
}
"""What is measured, and what takes it back."""


@cache
def lineitem(folder: Path) -> list[Path]:
    """Two files of rows, made in a folder."""
    options = ["-s", "0.2", "--parts", "2", "-T", "lineitem", "--output-dir", folder]
    subprocess.run([generator(), "csv", *options], check=True)
    return sorted(folder.rglob("lineitem*.csv"))


def copied(server: Running, file: Path, *, anew: bool = True) -> float:
    """Seconds of a COPY into a new table, or beside the rows that are there."""
    with server.connect() as connection:
        if anew:
            connection.execute("DROP TABLE IF EXISTS lineitem")
            connection.execute(LINEITEM)
        return seconds_of(copy_csv, connection, "lineitem", file)


def copied_beside(server: Running, first: Path, second: Path) -> float:
    """Seconds of a COPY into a table that has as many other rows."""
    copied(server, first)
    return copied(server, second, anew=False)


def done(server: Running, statement: str) -> float:
    """Seconds of a statement."""
    with server.connect() as connection:
        return seconds_of(connection.execute, statement)


def cost(members: Servers, work: Callable[[Running], float]) -> tuple[float, float, float]:
    """The seconds of some work at the first server, the processor time of all, and the first one's most memory."""
    before = cpu_seconds(members)
    with peak_memory(members[0]) as memory:
        seconds = work(members[0])
    return seconds, cpu_seconds(members) - before, max(memory)


def main() -> None:
    options = parse(__doc__, rounds=3, scale=10, only="", nodes=[1, 3])
    with tempfile.TemporaryDirectory() as folder, both_sides(options.nodes) as sides:
        _compare(sides, Path(folder), options)


def _compare(servers: Sequence[Servers], folder: Path, options: Options) -> None:
    report = Report("bulk", [members[0] for members in servers], width=72)
    work = {
        f"pgbench -i -s {options.scale}": lambda server: loaded(server, options.scale),
        "COPY of 600,000 rows of lineitem": lambda server: copied(server, lineitem(folder)[0]),
        "the same into a table with as many other rows": lambda server: copied_beside(server, *lineitem(folder)),
        **{text: lambda server, text=text: done(server, text) for text in STATEMENTS},
    }
    chosen = {name: measure for name, measure in work.items() if options.only in name}
    if chosen.keys() & STATEMENTS.keys() and not any(name.startswith("pgbench") for name in chosen):
        for members in servers:
            loaded(members[0], options.scale)
    for name, measure in chosen.items():
        rounds = []
        for _ in range(options.rounds):
            costs = []
            for members in servers:
                at_rest([*servers[0], *servers[1]], share=0.03)
                costs.append(cost(members, measure))
                if name in STATEMENTS:
                    done(members[0], STATEMENTS[name])
            rounds.append(costs)
        report.several(name, ("s", "CPU s", "MB"), rounds)
