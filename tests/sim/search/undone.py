"""Measure the search: undo a mend of a real fault, and let random runs look for that fault.

    python -m tests.sim.search.undone --seed 1000
    python -m tests.sim.search.undone defaults load

No workload was written for one of these faults. The exit code is 1 if the time passes before a run has failed.
A run may also fail for another reason, so read its report.
The compiled build serves too, because it interprets these functions.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count, takewhile

from shardforge.backup import holds
from shardforge.backup.standby.applying import Applier
from shardforge.backup.standby.roles import Roles
from shardforge.cli.main import main as shardforge
from shardforge.config.values import seconds_in
from shardforge.sim.search import search
from shardforge.sql.copy import defaults
from shardforge.txn.bulk.ingest import moment
from tests.sim.mutation import mutated

_TAKE_OIDS = "await take_oids(transaction, definitions)"
FAULTS = {
    # A promoted standby gives a new table the number of rows that have landed ahead.
    "oids": [(Applier._begin_first, _TAKE_OIDS, "pass"), (Applier._begin_ahead, _TAKE_OIDS, "pass")],
    # A full backup loses its old versions before the next round takes it up.
    "protection": [(holds._held_seconds, "started.keep_seconds if started.beside else 0.0", "0.0")],
    # A cluster that another has replaced takes writes again.
    "promotion": [(Roles._call_off, "await self._check_not_replaced()", "pass")],
    # The statement after a load misses its rows at a follower.
    "load": [(moment, "    await coordinator.oracle.next()\n", "")],
    # A large COPY takes any function around nextval for a cast.
    "defaults": [
        (defaults._sequence_of, "default.proc in _NARROWING", "default.proc != _NEXTVAL and len(default.args) == 1")
    ],
}
_IN_A_RUN = "import sys; from tests.sim.search.undone import run; run(*sys.argv[1:])"


@contextmanager
def undone(name: str) -> Iterator[None]:
    """Bring a fault back."""
    with ExitStack() as stack:
        for mistake in FAULTS[name]:
            stack.enter_context(mutated(*mistake))
        yield


def run(name: str, _option: str, *command: str) -> None:
    """Be `python -m shardforge ...` with the fault."""
    sys.argv = list(command)
    with undone(name):
        shardforge()


def is_found(name: str, first_seed: int, seconds: float, jobs: int) -> bool:
    """Search until a run fails, and print its report."""
    began, reports, failures = time.monotonic(), [], []

    def note(report: str) -> None:
        reports.append(report)
        if "\nFAILED: " in report:
            failures.append(time.monotonic() - began)
            print(f"{name}: run {len(reports)} has failed after {failures[-1]:.0f} s\n{report}", flush=True)

    seeds = takewhile(lambda _: not failures, count(first_seed))
    search(seeds, seconds, jobs, note, python=(sys.executable, "-c", _IN_A_RUN, name))
    if not failures:
        print(f"{name}: {reports[-1]}", flush=True)
    return bool(failures) and failures[0] <= seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=list(FAULTS), help=", ".join(FAULTS))
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--for", dest="seconds", type=seconds_in, default=600, help="the time for each fault")
    parser.add_argument("--jobs", type=int, default=2, help="how many seeds run at once")
    given = parser.parse_args()
    missed = [name for name in given.names if not is_found(name, given.seed, given.seconds, given.jobs)]
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
