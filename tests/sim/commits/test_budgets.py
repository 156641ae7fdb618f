"""What one transaction may cost, as `bench.cores` counts it.

Work has fixed prices here, so the counts depend neither on the machine nor on the build.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.slow import slow_after

SAMPLING_ERROR = 0.1
"""Round trips are a mean over 400 transactions, whose keys lie in the client's own process or not by chance."""


class Budget(NamedTuple):
    """The limits for one transaction. The last two are what a lone client waits for in sequence."""

    send: float | None = None
    entries: float | None = None
    tasks: float | None = None
    allocations: float | None = None
    round_trips: float | None = None
    syncs: float | None = None


QUICK = {
    "1:1": {"read": Budget(1), "update": Budget(1, 0.03, 0, 0, 0, 1)},
    "1:1 --clients=8": {"simple-update": Budget(5, 0.15, 0, 0, 0, 1)},
    "1x4:4": {
        "read": Budget(1.25, round_trips=0.7),
        "update": Budget(1.7, 0.08, 0.15, 0.07, 1.7, 1),
        "transfer": Budget(6.3, 0.15, 0.25, 0.1, 4.1, 2),
    },
}
SLOW = {
    "1x4:4": {"tenant": Budget(8, 0.2, 0.5, None, 4.9, 1)},
    "1x4:16": {"update": Budget(entries=0.2), "transfer": Budget(entries=0.45)},
    "8:8": {
        "read": Budget(1.5, round_trips=0.9),
        "update": Budget(2.4, 0.2, 0.15, 0.07, 3.0, 1),
        "transfer": Budget(9.5, 0.5, 0.35, 0.15, 5.5, 2),
    },
    # A usual run of tenants lasts 0.3 s. Its entries then vary by a sixth with the order of events.
    "8:8 --length=3": {"tenant": Budget(11, 0.53, 0.5, None, 7, 1)},
    "8:16": {"update": Budget(entries=0.33), "transfer": Budget(entries=1.1)},
}


def measured(cluster: str, loads: Iterable[str], length: float) -> dict[str, dict[str, Any]]:
    options = ["--fixed-prices", f"--length={length}", f"--loads={','.join(loads)}", "--clusters", *cluster.split()]
    output = subprocess.check_output(
        [sys.executable, "-m", "bench.cores", *options],
        cwd=Path(__file__).parents[3],
        env=os.environ | {"PYTHONHASHSEED": "0"},
        text=True,
    )
    print(output)
    return {line["load"]: line for line in map(json.loads, output.splitlines())}


def excesses(cluster: str, budgets: dict[str, Budget], length: float) -> list[str]:
    lines = measured(cluster, budgets, length)
    found = []
    for load, budget in budgets.items():
        counts = {"tasks": 0, "allocations": lines[load]["messages"].get("Draw", 0)} | lines[load]
        counts["round_trips"] = round(counts["round_trips"] - SAMPLING_ERROR, 1)
        for name, limit in (*budget._asdict().items(), ("sync", budget.entries)):
            if limit is not None and counts[name] > limit:
                found.append(f"{load}: {name} {counts[name]} > {limit}")
    return found


@pytest.mark.parametrize("cluster", slow_after(2, QUICK))
def test_one_machine_keeps_its_budgets(cluster: str) -> None:
    assert excesses(cluster, QUICK[cluster], length=0.4) == []


@pytest.mark.slow
@pytest.mark.parametrize("cluster", SLOW)
def test_tenants_more_shards_and_more_nodes_keep_their_budgets(cluster: str) -> None:
    assert excesses(cluster, SLOW[cluster], length=1) == []


@pytest.mark.slow
def test_a_saturated_leader_gets_one_message_for_ten_transactions_that_only_read() -> None:
    line = measured("3x4:1", ["application"], length=0.3)["application"]
    assert line["busiest_leader"] > 0.95
    assert line["to_leaders_for_reading"] <= 0.1
