"""The search in which each seed chooses a whole run."""

from __future__ import annotations

import sys
from itertools import count
from math import inf
from unittest.mock import AsyncMock

import pytest

from scripts.reach import Reach
from shardforge import limits
from shardforge.errors import StorageError
from shardforge.sim import run
from shardforge.sim.faults import KINDS, OPERATIONS
from shardforge.sim.options import chosen_limits, chosen_options
from shardforge.sim.search import search
from shardforge.sim.workloads.basic import ALL_WORKLOADS, Register
from tests.sim.seeds import assert_sound


def test_seeds_choose_every_workload_and_fault() -> None:
    runs = [chosen_options(seed) for seed in range(1000)]
    assert {name for one in runs for name in one.workload.split("+")} == set(ALL_WORKLOADS)
    assert {kind for one in runs for kind in one.faults} == {*KINDS, *OPERATIONS}


def test_a_run_that_crashes_is_shown_with_its_hash_seed_its_limits_and_its_command() -> None:
    shown: list[str] = []
    crash = (sys.executable, "-c", f"from os import environ as e; exit(e['PYTHONHASHSEED'] + e['{limits.VARIABLE}'])")
    assert search(count(7), 0, 1, shown.append, ["--nodes=1"], crash) == [7]
    choice = limits.CHOICE or chosen_limits(7)
    command = f"PYTHONHASHSEED=7 {limits.VARIABLE}={choice} shardforge sim --mixed --seed 7 --nodes=1"
    assert shown == [f"7{choice}\nexit code 1\nFAILED: {command}", "1 runs, 1 failed"]


def test_a_run_fails_if_its_clients_achieve_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "HEAL_SECONDS", 2)
    monkeypatch.setattr(Register, "step", lambda _, client: client.attempt(None, standby=True, seconds=0.5))
    assert run.simulate(0, minutes=0.01, faults=(), nodes=1).violations == ["register: too little succeeded"]


def test_a_restart_does_not_hide_a_bug_that_has_stopped_a_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    async def stop_and_crash(faults, node, seconds: float) -> None:
        if node.serves:
            node.host.meta.fail(KeyError("planted"))
            await faults.crash(node, seconds)

    monkeypatch.setitem(KINDS, "crash", stop_and_crash)
    assert "planted" in str(run.simulate(0, minutes=0.05, faults=("crash",), nodes=1).violations)


@pytest.mark.slow
def test_a_backup_may_fail_only_by_a_simulated_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shardforge.sim.workloads.backups.merge", AsyncMock(side_effect=StorageError("planted")))
    assert "planted" in str(run.simulate(0, minutes=0.02, workload="backup", faults=(), nodes=1).violations)


def test_reach_counts_no_statement_that_an_import_runs() -> None:
    reach, text = Reach(), "def f():\n try:\n  g\n except KeyError:\n  raise\ndef g():\n f()"
    reach.add("a.py", text, set(range(1, 8)), missing={5, 7})
    assert (sum(reach.statements), len(reach.statements), reach.handlers) == (3, 5, [False])
    assert reach.missed == ["a.py:4: except KeyError", "a.py:6: def g"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 6, 7])
def test_nothing_is_wrong_in_a_mixed_run(seed: int) -> None:
    assert search([seed], inf, 1, print) == []


@pytest.mark.slow
def test_the_meta_shard_may_keep_four_voters_after_a_replacement(monkeypatch: pytest.MonkeyPatch) -> None:
    voters: list[int] = []

    async def compare_and_count(cluster: run._Cluster, compare=run._Cluster.compare) -> None:
        await compare(cluster)
        voters.append(len(cluster._nodes[0].host.meta.group.members.voters))

    monkeypatch.setattr(run, "HEAL_SECONDS", 20)
    monkeypatch.setattr(run._Cluster, "compare", compare_and_count)
    assert_sound(minutes=0.1, faults=("replace",), nodes=4, until=lambda _: voters[-1] == 4)
