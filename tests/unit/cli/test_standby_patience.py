"""A command of `shardforge standby` outlasts each loss of a node, but not a cluster that stays away."""

from __future__ import annotations

from itertools import repeat
from typing import Any

import pytest

from shardforge.cli import standby
from shardforge.errors import ConsensusError


class Failing:
    """A cluster whose first attempts fail after some seconds each, and the command's clock."""

    def __init__(self, attempts: Any) -> None:
        self.now = 0.0
        self._attempts = iter(attempts)

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def ask(self, method: str, *_: object) -> bytes:
        if method != "status" and (seconds := next(self._attempts, None)) is not None:
            self.now += seconds
            raise ConsensusError("this node does not serve at present")
        return b"done"


def test_the_patience_begins_anew_after_an_attempt_that_was_at_work(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster: Any = Failing([0, 600, 0, 0])
    monkeypatch.setattr(standby, "time", cluster)
    assert standby._ask(cluster, "standby.promote") == b"done"


def test_the_patience_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster: Any = Failing(repeat(0, 1000))
    monkeypatch.setattr(standby, "time", cluster)
    with pytest.raises(ConsensusError):
        standby._ask(cluster, "standby.promote")
    assert standby.PATIENCE_SECONDS < cluster.now < 2 * standby.PATIENCE_SECONDS
