"""Simulated clusters in which nearly every row is so large that it goes through the log in fragments."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.shard.leader import fragments
from shardforge.shard.leader.fragments import Fragments
from shardforge.shard.state.command import Outcome
from shardforge.txn.coordinator import Coordinator
from tests.sim.seeds import assert_noticed, assert_sound


@pytest.fixture(autouse=True)
def begun(monkeypatch: pytest.MonkeyPatch) -> list[Fragments]:
    """The values that went in fragments."""
    found: list[Fragments] = []
    begin = Fragments.begin

    def noted(self: Fragments) -> None:
        found.append(self)
        begin(self)

    monkeypatch.setattr(fragments, "FRAGMENT_BYTES", 4)
    monkeypatch.setattr(Fragments, "begin", noted)
    return found


@pytest.mark.parametrize(
    ("seed", "how"),
    [
        pytest.param(1, {"workload": "append"}, marks=pytest.mark.slow),
        (2, {"workload": "bank", "streaming": True}),
        pytest.param(3, {"workload": "bank", "nodes": 5, "faults": ("move", "split", "crash")}, marks=pytest.mark.slow),
    ],
)
def test_commits_are_whole_and_in_order_under_faults(seed: int, how: dict[str, Any], begun: list[Fragments]) -> None:
    assert_sound(seed, minutes=0.2, **how, until=lambda _: len(begun) > 50)


@pytest.mark.mutant
def test_a_lost_fragment_that_counts_as_the_whole_commit_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    ordered = Fragments._ordered

    def believed(self: Fragments, outcome: Outcome) -> None:
        if outcome is Outcome.APPLIED or self._failed:
            ordered(self, outcome)
        else:
            self._failed = True
            self._done(Outcome.APPLIED)

    monkeypatch.setattr(Fragments, "_ordered", believed)
    monkeypatch.setattr(Coordinator, "lone_shard", lambda *_: None)  # a lone change has no large values
    assert_noticed(2, workload="counter", faults=("move", "crash", "partition"), by="two increments returned")
