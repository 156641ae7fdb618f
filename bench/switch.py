"""For how long writes stand when pgbench's database moves from PostgreSQL to one node.

Writers run during the whole move. The pause lasts from their end until `migrate --finish --reverse`, which is started
only then, says that the application may switch.
"""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack

from bench.load import loaded
from bench.options import parse
from bench.report import Report
from bench.servers import Running, start_postgres, start_shardforge

WRITING_SECONDS_MAX = 3600
_TOTALS = "SELECT count(*), sum(delta), (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history"


def _migrate(source: Running, target: Running, awaited: str, *options: str) -> float:
    """Run the command and show its lines. Returns when it has printed the awaited words, by the monotonic clock."""
    command = target.command_line("migrate", source.dsn, *options)
    began, said_at = time.monotonic(), 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            said_at = time.monotonic() if awaited in line else said_at
            print(f"{time.monotonic() - began:7.1f} s  {line}", end="", file=sys.stderr, flush=True)
    if process.returncode or not said_at:
        raise SystemExit("the move has failed")
    return said_at


def main() -> None:
    options = parse(__doc__, scale=10, rate=(200, "transactions a second"))
    with start_postgres("wal_level = logical") as source, start_shardforge() as target, ExitStack() as running:
        loaded(source, options.scale)
        load = ["pgbench", "-nc4", f"-R{options.rate}", f"-T{WRITING_SECONDS_MAX}", source.dsn]
        writers = running.enter_context(subprocess.Popen(load, stdout=subprocess.DEVNULL))
        running.callback(writers.kill)
        began = time.monotonic()
        moved = _migrate(source, target, "Changes are now being replicated")
        assert writers.poll() is None, "the writers have run all the time"
        stopped = time.monotonic()
        writers.terminate()
        writers.wait()
        pause = _migrate(source, target, "may switch", "--finish", "--reverse") - stopped
        totals = source.execute(_TOTALS)
        assert totals == target.execute(_TOTALS), "the cluster has what the source has"
    units = ("transactions beside it", "copy and comparison, s", "writes stand, s")
    Report("switch", [target]).several(f"scale {options.scale}", units, [[(totals[0], moved - began, pause)]])
