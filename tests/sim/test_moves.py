"""Simulated clusters whose shards live on nodes of their own and are led by any, and builds that would lose by it."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from shardforge.cluster import forecast
from shardforge.ids import ShardId
from shardforge.node import parts
from shardforge.node.controller.splits import ShardSplitter
from shardforge.shard.leader.reads import Passes
from shardforge.sim import cluster
from shardforge.sim.run import simulate
from shardforge.sql.execute.remote_filter import terms
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from tests.sim.seeds import assert_noticed, assert_sound

MINUTES = 0.25


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(300, 304))
def test_shards_that_move_lose_nothing(seed: int) -> None:
    workload = ("bank", "append", "counter", "register")[seed % 4]
    assert_sound(
        seed, minutes=MINUTES, workload=workload, nodes=5, faults=("move", "split"), until=lambda report: report.moves
    )


@pytest.mark.slow
def test_a_shard_moves_under_every_fault() -> None:
    assert_sound(minutes=MINUTES, workload="bank", nodes=5, until=lambda report: report.moves and report.seed >= 2)


@pytest.mark.slow
def test_shards_that_are_asked_much_are_split(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "SHARD_LOAD_MAX", 4)
    monkeypatch.setattr(forecast, "KEYS_MIN", 12)
    monkeypatch.setattr(forecast, "GAIN_MIN", 1.01)
    cut: list[ShardId] = []

    async def counted(watch: ShardSplitter, *of: Any, **how: Any) -> ShardId:
        child = await split(watch, *of, **how)
        cut.append(child)
        return child

    split = ShardSplitter._split
    monkeypatch.setattr(ShardSplitter, "_split", counted)
    for seed in range(310, 316):
        workload, faults = ("bank", "append")[seed % 2], ("move", "one-way")
        report = simulate(seed, minutes=0.5, workload=workload, nodes=5, faults=faults)
        assert not report.violations, report
    assert len(cut) >= 2


@pytest.mark.slow
def test_conditions_are_evaluated_where_shards_are_led(monkeypatch: pytest.MonkeyPatch) -> None:
    """The table's definition changes all the time, and what is read by an index is compared with what is sifted."""
    left_out = 0

    def counted(data: bytes) -> Passes:
        passes = read_remote_filter(data)

        def sifted(key: bytes, value: bytes) -> bool:
            nonlocal left_out
            passed = passes(key, value)
            left_out += not passed
            return passed

        return sifted

    monkeypatch.setattr(parts, "read_remote_filter", counted)
    assert_sound(
        320, minutes=MINUTES, workload="ddl", nodes=5, faults=("move", "split"), until=lambda _: left_out > 1_000
    )


# ---- broken builds -----------------------------------------------------------------------------------


def _newest_layout_only(data: bytes) -> Passes:
    passes, newest = read_remote_filter(data), len(terms.decode(data).layouts) - 1
    return lambda key, value: passes(key, value) and int.from_bytes(value[:2], "little") == newest


@pytest.mark.mutant
def test_a_remote_filter_that_leaves_out_rows_of_older_layouts_is_noticed() -> None:
    with patch.object(parts, "read_remote_filter", _newest_layout_only):
        assert_noticed(minutes=0.05, workload="ddl", nodes=5, faults=("move", "split"), by="rows by the index")
