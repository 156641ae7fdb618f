"""python -m tests.e2e.soaks WORD...

standby                          a soak
standby loads pause:any          with one more workload, and one more fault
failover mirrors                 with the workloads and faults of another soak
chaos rounds=5 faults=cut:any    with other fields
kill raft.max_log_entries=5000   with a setting of its nodes
"""

from __future__ import annotations

import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

from bench.report import keep
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.soaks.faults import KINDS, WordError
from tests.e2e.soaks.rows import FIELDS, SEARCHES, SOAKS, WORKLOADS, soaks_of
from tests.e2e.soaks.runner import play


def _search(name: str, *others: str) -> None:
    if others:
        raise WordError(f"{name} takes no other word; it runs {SEARCHES[name]}")
    for line in SEARCHES[name]:
        variables, module = re.fullmatch(r"((?:\w+=\S+ )*)(.*)", line).groups()
        print(f"{variables}python -m {module}", flush=True)
        if status := subprocess.call(["env", *variables.split(), sys.executable, "-m", *module.split()]):
            sys.exit(status)


def _play(*words: str) -> None:
    if not any(word.startswith("seed=") for word in words):
        words += (f"seed={random.randrange(1 << 20)}",)
    for soak in soaks_of(*words):
        folder = Path(soak.folder or tempfile.mkdtemp(prefix="shardforge-soak-")).resolve()
        print(f"{shlex.join(words)}, in {folder}, with {soak.variables}", flush=True)
        times = play(soak, ClusterProcesses(folder)).times
        keep("soak", {name: {"median": median(some), "worst": max(some)} for name, some in times.items()})
        if not soak.folder:
            shutil.rmtree(folder)


def main(words: list[str]) -> None:
    if not words or words[0] in ("-h", "--help"):
        lists = {"soaks": SOAKS, "workloads": WORKLOADS, "faults": KINDS, "fields": FIELDS, "searches": SEARCHES}
        print(__doc__, *(f"{name + ':':11}{' '.join(names)}" for name, names in lists.items()), sep="\n")
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes go then too
    try:
        (_search if words[0] in SEARCHES else _play)(*words)
    except WordError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main(sys.argv[1:])
