"""Searches for bugs by running the simulations of many seeds in parallel, each in a new interpreter.

Each seed chooses its own values for the size and time constants in `shardforge.limits`, which are fixed at import time.
A new interpreter also means that a run inherits no state from another, and that the command printed to reproduce a
failure is exactly the one that ran.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait

from shardforge import limits
from shardforge.sim.options import chosen_limits

RUN_SECONDS_MAX = 1800
"""The real-time limit of a run. All waits use virtual time, so only a loop that never yields can reach it."""


def search(
    seeds: Iterable[int],
    seconds: float,
    jobs: int,
    show: Callable[[str], None],
    flags: Sequence[str] = (),
    python: Sequence[str] = (sys.executable,),
) -> list[int]:
    """Run seeds, `jobs` at a time, starting none after `seconds`. Returns the seeds that failed."""

    def passes(seed: int) -> bool:
        # Large hash tables and spills are partitioned by Python's hash, so the hash seed affects the order of rows.
        variables = {"PYTHONHASHSEED": str(seed % 2**32), limits.VARIABLE: limits.CHOICE or chosen_limits(seed)}
        command = ["shardforge", "sim", "--mixed", "--seed", str(seed), *flags]
        passed, output = _run([*python, "-m", *command], {**os.environ, **variables})
        assignments = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
        show(output if passed else f"{output}\nFAILED: {' '.join(assignments)} {shlex.join(command)}")
        return passed

    end = time.monotonic() + seconds
    runs: dict[Future[bool], int] = {}
    with ThreadPoolExecutor(jobs) as pool:
        for seed in seeds:
            runs[pool.submit(passes, seed)] = seed
            if len(running := [run for run in runs if not run.done()]) >= jobs:
                wait(running, return_when=FIRST_COMPLETED)
            if time.monotonic() >= end:
                break
    failed = [seed for run, seed in runs.items() if not run.result()]
    show(f"{len(runs)} runs, {len(failed)} failed")
    return failed


def _run(command: list[str], env: dict[str, str]) -> tuple[bool, str]:
    try:
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        return False, f"a run did not finish within {RUN_SECONDS_MAX} s"
    # No report on stdout means that the process crashed. Otherwise stderr has only the nodes' warnings.
    return not done.returncode, done.stdout.rstrip() or f"{done.stderr[-4000:]}exit code {done.returncode}"
