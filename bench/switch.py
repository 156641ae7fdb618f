"""For how long writes stand when pgbench's database moves from PostgreSQL to one node.

    python -m bench.switch [--scale 10] [--rate 200]

Writers run during the whole move. The pause lasts from their end until `migrate --finish --reverse`, which is started
only then, says that the application may switch.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from contextlib import ExitStack

import psycopg

from bench.servers import Running, start_postgres, start_shardforge

WRITING_SECONDS_MAX = 3600
_TOTALS = "SELECT count(*), sum(delta), (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history"


def _migrate(source: Running, target: Running, awaited: str, *options: str) -> float:
    """Run the command and show its lines. Returns when it has printed the awaited words, by the monotonic clock."""
    command = [
        sys.executable,
        "-m",
        "shardforge",
        "migrate",
        source.dsn,
        "--host",
        f"127.0.0.1:{target.port}",
        *options,
    ]
    began, said_at = time.monotonic(), 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            said_at = time.monotonic() if awaited in line else said_at
            print(f"{time.monotonic() - began:7.1f} s  {line}", end="", file=sys.stderr, flush=True)
    if process.returncode or not said_at:
        raise SystemExit("the move has failed")
    return said_at


def _totals(server: Running) -> tuple[int, ...]:
    with psycopg.connect(server.dsn) as client:
        return client.execute(_TOTALS).fetchall()[0]


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--rate", type=int, default=200, help="transactions a second")
    options = parser.parse_args()
    with ExitStack() as running:
        source = start_postgres("wal_level = logical")
        running.callback(source.stop)
        target = start_shardforge()
        running.callback(target.stop)
        subprocess.run(["pgbench", "-iq", f"-s{options.scale}", source.dsn], capture_output=True, check=True)
        load = ["pgbench", "-nc4", f"-R{options.rate}", f"-T{WRITING_SECONDS_MAX}", source.dsn]
        writers = running.enter_context(subprocess.Popen(load, stdout=subprocess.DEVNULL))
        running.callback(writers.kill)
        began = time.monotonic()
        moved = _migrate(source, target, "The changes follow")
        assert writers.poll() is None, "the writers have run all the time"
        stopped = time.monotonic()
        writers.terminate()
        writers.wait()
        pause = _migrate(source, target, "may switch", "--finish", "--reverse") - stopped
        totals = _totals(source)
        assert totals == _totals(target), "the cluster has what the source has"
    print("| scale | transactions beside the move | copy and comparison, s | writes stand, s |")
    print(f"| {options.scale} | {totals[0]:,} | {moved - began:.0f} | {pause:.1f} |")


if __name__ == "__main__":
    main()
