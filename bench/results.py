"""The one run that writes docs/reference/benchmarks.md. It takes about twenty minutes on two idle cores.

The steps run in turn, and the run goes on after one has failed. It prints each step's output, and at the end each
step's duration. The page is written once every step has figures of the same source and machine, so a step that has
failed can be repeated alone. The exit status is 1 if a step has failed.

The section "More nodes" takes nearly as long again, and so has a command of its own: `python -m bench curve --publish`.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from bench.options import parse
from bench.page import main as page
from bench.report import FOLDER_VARIABLE
from bench.servers import postgres_folder
from bench.setting import ROOT, output, setting

UNDER_WAY = ROOT / "bench" / "results" / "run.json"
STEPS = {
    "pgbench": "bench pgbench --seconds 5 --clients 8",
    "latency": "bench latency --seconds 4",
    "latency-three": "bench latency --seconds 4 --nodes 3",
    "applications": "bench applications wagtail synapse",
    "applications-three": "bench applications wagtail synapse --nodes 3",
    "cores": "bench cores --clusters 1:1,3x2:1,3x4:1,3x8:1 --loads application --length 2",
    "tpch": "bench tpch --scale 0.3",
    "tpcc": "bench tpcc --items 20000 --customers 600 --seconds 20 --servers postgres,shardforge",
    "routines": "bench routines --seconds 2",
    "queues": "bench queues --others 20000 --jobs 1000",
    "bulk": "bench bulk --rounds 1",
    "lost-node": (
        "tests.e2e.soaks chaos rounds=10 limits= seed=1"
        " faults=kill:controller,pause:controller,cut:any,kill:any,pause:any,split:any+kill:any"
    ),
    "rest": "bench rest --shards 300 --seconds 20",
}
"""The module of each step, with its arguments."""
STEP_SECONDS_MAX = 600
STOP_SECONDS_MAX = 60

Figures = Mapping[str, object]


def run_step(arguments: str, seconds_max: float, folder: str = "") -> str:
    """Run one module, and return how it ended. One that takes too long is interrupted, so that it stops its servers."""
    environment = os.environ | {"PYTHONUNBUFFERED": "1", "E2E_PROXIES": "1"}  # links are cut by proxies on loopback
    environment[FOLDER_VARIABLE] = folder
    with subprocess.Popen([sys.executable, "-m", *shlex.split(arguments)], cwd=ROOT, env=environment) as process:
        try:
            status = process.wait(seconds_max)
        except subprocess.TimeoutExpired:
            process.send_signal(signal.SIGINT)
            try:
                process.wait(STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()
            return "took too long"
    return f"failed with status {status}" if status else "ok"


def run(steps: Mapping[str, str], measured: Callable[[str, Figures], None]) -> bool:
    """Run the steps in turn, and print their durations. `measured` gets what each has kept, unless it has failed."""
    ended = []
    for name, arguments in steps.items():
        print(f"\n== {name}: python -m {arguments} (load average {os.getloadavg()[0]:.1f})", flush=True)
        began = time.monotonic()
        with tempfile.TemporaryDirectory() as folder:
            outcome = run_step(arguments, STEP_SECONDS_MAX, folder)
            kept = [json.loads(file.read_text(encoding="utf-8")) for file in sorted(Path(folder).glob("*.json"))]
        if outcome == "ok":
            measured(name, {key: value for document in kept for key, value in document.items()})
        ended.append((name, time.monotonic() - began, outcome))
    print("\n== durations")
    for name, seconds, outcome in ended:
        print(f"{name:<20}{seconds:6.0f} s  {outcome}")
    return all(outcome == "ok" for _, _, outcome in ended)


def main() -> int:
    options = parse(__doc__, STEPS)
    used = setting(options.error)
    if used["build"] != "compiled":
        options.error("the figures are those of the compiled build: run `make compiled`, and use .venv-compiled")
    used["postgresql"] = "PostgreSQL " + output(postgres_folder() / "postgres", "--version").split()[2]
    print(*used.values(), sep="\n", flush=True)
    return 0 if run({name: STEPS[name] for name in options.parts}, partial(note, used)) else 1


def note(used: Mapping[str, str], step: str, figures: Figures) -> None:
    """Add a step to the run under way, and write the page if that is whole now."""
    before = json.loads(UNDER_WAY.read_text(encoding="utf-8")) if UNDER_WAY.exists() else {}
    steps = (before["steps"] if before.get("setting") == used else {}) | {step: figures}
    text = json.dumps({"setting": used, "steps": steps}, indent=1) + "\n"
    UNDER_WAY.parent.mkdir(exist_ok=True)
    UNDER_WAY.write_text(text, encoding="utf-8")
    if steps.keys() >= STEPS.keys():
        page.FIGURES.write_text(text, encoding="utf-8")
        page.write()
