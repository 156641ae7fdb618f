"""The capacity of clusters with a core for each process, in virtual time.

    python -m bench.cores --clusters 1:1,1x4:16,8:16 [--loads read,update,transfer,tenant,simple-update]
    python -m bench.cores --clusters 3x2:1,3x4:1,3x8:1 --loads application
    python -m bench.cores --rounds 5 --baseline OTHER/.venv-compiled/bin/python

It prints one JSON line for each cluster and load: the transactions in a virtual second, what one costs and counts, and
what a lone client waits for in sequence. With a baseline, that interpreter's 1:1 runs before each round, and `capacity`
is the cluster's rate as a multiple of it.

With --callgrind, under `valgrind --tool=callgrind --instr-atstart=no --zero-before=getpgrp --dump-before=getppid`, each
round leaves a file with the instructions of its `done` transactions.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path

from bench.cores.cluster import Cluster, in_own_process
from bench.cores.growth import grown
from bench.cores.loop import Timing
from bench.cores.measurement import Measurement, medians
from bench.cores.pgbench import LOADS
from bench.cores.shapes import Shape
from bench.report import keep

LENGTH = 4.0
"""A round then lasts a virtual second or more, so each has its share of the jobs that run once a second."""


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", default="1:1,1x4:16,8:16", help="each MACHINES[xPROCESSES]:SHARDS")
    parser.add_argument("--loads", default="read,update,transfer,tenant")
    parser.add_argument("--clients", type=int, default=32, help="of each process")
    parser.add_argument("--hop", type=float, default=0.05, help="milliseconds from one node to another")
    parser.add_argument("--sync", type=float, default=0.3, help="milliseconds")
    parser.add_argument("--length", type=float, default=LENGTH, help="a factor for the transactions of a round")
    parser.add_argument("--rounds", type=int, default=1, help="print the medians of so many")
    parser.add_argument("--baseline", metavar="PYTHON", help="the interpreter in another checkout's environment")
    parser.add_argument("--fixed-prices", action="store_true", help="price the nodes' work, and do not time it")
    parser.add_argument("--callgrind", type=float, default=0, metavar="SLOWDOWN", help="about 30")
    parser.add_argument("--as-baseline", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not set(args.loads.split(",")) <= set(LOADS):
        parser.error(f"the loads are {', '.join(LOADS)}")
    if min(args.rounds, args.clients, args.length) <= 0:
        parser.error("--rounds, --clients and --length must be positive")
    if args.baseline and (args.fixed_prices or args.callgrind):
        parser.error("a baseline compares real processor time, so it excludes --fixed-prices and --callgrind")
    if args.callgrind and ("," in args.clusters or len({LOADS[load].schema for load in args.loads.split(",")}) > 1):
        parser.error("--callgrind takes one cluster, and loads that share their tables")
    return args


@contextmanager
def baseline(python: str, loads: Sequence[str]) -> Iterator[Callable[[str], int]]:
    """A function that runs one round of a load on another interpreter's 1:1, and returns the rate."""
    own = ["--as-baseline", "--clusters=1:1", f"--loads={','.join(loads)}"]
    interpreter = Path(python).absolute()
    checkout = next((one for one in interpreter.parents if (one / "bench" / "cores").is_dir()), None)
    command = [interpreter, "-m", "bench.cores", *sys.argv[1:], *own]
    with subprocess.Popen(command, cwd=checkout, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def rate(load: str) -> int:
            print(load, file=process.stdin, flush=True)
            return int(process.stdout.readline() or sys.exit("the baseline has failed"))

        yield rate


def serve_as_baseline(cluster: Cluster, args: argparse.Namespace) -> None:
    """Answer each load that the standard input names with the rate of one round."""
    measurement = cache(lambda load: Measurement(cluster, load, args.clients, args.length))
    with os.fdopen(0) as loads:  # multiprocessing has replaced sys.stdin
        for load in loads:
            print(measurement(load.strip()).round()["a_second"], flush=True)


def report(cluster: Cluster, shape: str, loads: Sequence[str], args: argparse.Namespace) -> None:
    """Print a line for each load."""
    with baseline(args.baseline, loads) if args.baseline else nullcontext() as baseline_rate:
        for load in loads:
            measurement, rounds = Measurement(cluster, load, args.clients, args.length), []
            for _ in range(args.rounds):
                rate = baseline_rate(load) if baseline_rate else None
                metrics = measurement.round()
                if rate is not None:
                    metrics |= {"baseline_a_second": rate, "capacity": round(metrics["a_second"] / rate, 2)}
                rounds.append(metrics)
            line = {"cluster": shape, "load": load} | medians(rounds)
            if not args.callgrind:  # there it would take longer than the rounds
                line |= measurement.in_sequence()
            print(json.dumps(line), flush=True)
            keep(f"cores-{shape.replace(':', '-')}-{load}", {f"{shape} {load}": line})


def measure(shape: str, loads: Sequence[str], folder: Path, args: argparse.Namespace) -> None:
    """Make a cluster for loads that share their tables, and measure it."""
    timing = Timing(args.hop / 1e3, args.sync / 1e3, work=1 / (args.callgrind or 1), fixed_prices=args.fixed_prices)
    nodes, shards = shape.split(":")
    cluster = grown(Shape.parse(nodes), int(shards), LOADS[loads[0]].schema, folder, timing)
    if args.callgrind:
        subprocess.run(["callgrind_control", "--instr=on", str(os.getpid())], check=True, capture_output=True)
    if args.as_baseline:
        serve_as_baseline(cluster, args)
    else:
        report(cluster, shape, loads, args)


def main() -> None:
    """Measure each cluster in a process of its own."""
    args = options()
    loads = args.loads.split(",")
    if args.callgrind:  # callgrind_control cannot reach a forked process
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            measure(args.clusters, loads, Path(folder), args)
        os._exit(0)  # the nodes are never stopped
    for shape in args.clusters.split(","):
        for schema in dict.fromkeys(LOADS[load].schema for load in loads):
            its_loads = [load for load in loads if LOADS[load].schema == schema]
            if not in_own_process(partial(measure, shape, its_loads, args=args)):
                sys.exit(f"{shape} has failed")


if __name__ == "__main__":
    main()
