"""python -m bench NAME [OPTION...]; with --help, a benchmark says how it measures, and lists its options."""

from __future__ import annotations

import importlib
import shutil
import signal
import sys
from typing import NamedTuple


class Benchmark(NamedTuple):
    subject: str
    needs: str = ""
    """Programs of PostgreSQL without which it cannot run."""
    module: str = ""
    """The module with its `main`, if that has another name, and further arguments."""


_SPREAD = "--servers shardforge --processes 8 --no-shard-keys --items 20000 --customers 600 --seconds 300"
BENCHMARKS = {
    "results": Benchmark("the run that writes docs/reference/benchmarks.md, in twenty minutes", "initdb pgbench"),
    "page": Benchmark("that page again, from the figures of the last run", "", "page.main"),
    "latency": Benchmark("pgbench's latency at the median and the 99th percentile", "pgbench"),
    "pgbench": Benchmark("pgbench, COPY, start and memory, on one node or three; puts and gets beside etcd", "pgbench"),
    "statements": Benchmark("the short statements that applications send most", "pgbench"),
    "routines": Benchmark("triggers and functions in PL/pgSQL, and the same work without them", "pgbench"),
    "reads": Benchmark("an ORM's short queries, and sysbench's oltp_read_only"),
    "writes": Benchmark("changes of 1,000 rows, and sysbench's oltp_read_write"),
    "expressions": Benchmark("functions of text search, dates and JSON, for each row"),
    "rows": Benchmark("100,000 rows through ADBC each way, and scans and output of them", "initdb"),
    "interfaces": Benchmark(
        "the Python API, gRPC and the shell, each beside a baseline", "initdb psql", "interfaces.main"
    ),
    "bulk": Benchmark("loads, index builds and a rewrite by ALTER TABLE", "initdb pgbench"),
    "builds": Benchmark("foreign keys, and the indexes of a schema, with the work that follows them", "initdb"),
    "first_report": Benchmark("the first report on a million rows after a load, a restart and a kill", "initdb"),
    "vectors": Benchmark("the nearest 10 of 100,000 vectors, beside pgvector or numpy"),
    "tpch": Benchmark("TPC-H, with its answers compared", "initdb", "tpch.main"),
    "tpcc": Benchmark("TPC-C, with its twelve consistency conditions", "", "tpcc.main"),
    "spread": Benchmark("TPC-C without shard keys on eight processes, with their shares", "", f"tpcc.main {_SPREAD}"),
    "application": Benchmark("61 steps of an application, as ORMs send them", "initdb", "application.main"),
    "queues": Benchmark("three designs of a job queue", "initdb"),
    "applications": Benchmark("Wagtail, Synapse, Prefect and Dagster, which it installs", "", "applications.main"),
    "moves": Benchmark(
        "the same applications move to three nodes while they write, and back", "", "applications.moves"
    ),
    "tenants": Benchmark("django-tenants with 1,000 tenants, in about an hour", "", "applications.tenants"),
    "switch": Benchmark("the pause of writes at the switch of a move", "initdb pgbench"),
    "replication": Benchmark("first copies and changes of logical replication, both ways", "initdb pgbench"),
    "backups": Benchmark("a backup, a restore and a new replica, and what writers feel of backups", "pgbench"),
    "size": Benchmark("large loads beside a writer, a thousand waiters for a row, and many versions", "pgbench"),
    "steady": Benchmark("three nodes at rest and under full load, which must cost no election", "pgbench"),
    "literals": Benchmark("an hour of ever new literals, in which a node's memory must level off"),
    "rest": Benchmark("many idle shards, and how soon they take writes after a kill"),
    "shards": Benchmark("a second shard in a transaction, and DDL beside writers", "pgbench"),
    "elsewhere": Benchmark("a count over a shard that another node leads"),
    "cores": Benchmark("the capacity of clusters with a core for each process, in virtual time", "", "cores.__main__"),
    "curve": Benchmark("throughput from 3 to 96 such processes, beside three nodes", "", "cores.curve.main"),
    "messages": Benchmark("the simulation's messages, beside those of five real nodes", "", "cores.curve.messages"),
    "entries": Benchmark("one log entry, at its leader and at a follower", "", "cores.entries"),
    "calls": Benchmark("one call between two nodes, on both sides"),
    "cpu_per_transaction": Benchmark("one transaction without sockets, to compare two versions of the code"),
    "cpu_per_node": Benchmark("the same for each of three nodes"),
    "pauses": Benchmark("the longest wait of a second session beside long statements"),
    "yields": Benchmark("the longest turn of every function with a value of 1 MB, in the plain build"),
}


def main(name: str = "", *arguments: str) -> object:
    """Run a benchmark, and return its exit status."""
    if name not in BENCHMARKS:
        print(__doc__, *(f"  {key:<21}{one.subject}" for key, one in BENCHMARKS.items()), sep="\n")
        return None if name in ("", "-h", "--help") else f"there is no benchmark {name}"
    module, *preset = (BENCHMARKS[name].module or name).split()
    missing = [program for program in BENCHMARKS[name].needs.split() if not shutil.which(program)]
    if missing and "--help" not in arguments:
        return f"{name} needs PostgreSQL's {' and '.join(missing)} on the PATH"
    sys.argv = [f"python -m bench {name}", *preset, *arguments]
    return importlib.import_module(f"bench.{module}").main()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped too
    sys.exit(main(*sys.argv[1:]))
