"""Simulated clusters into which many rows are copied as files, and builds that would tear or double them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from shardforge.shard.locks.pending import PendingCommit
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.copy import bulk
from shardforge.txn.transaction import Transaction
from tests.sim.seeds import assert_noticed, assert_sound
from tests.slow import slow_after
from tests.written_files import written_files

MINUTES = 0.2


@pytest.fixture(autouse=True)
def written(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """All but the first rows of a COPY go as files, in small runs; how many files each one was."""
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    monkeypatch.setattr(encoding, "RUN_BYTES", 1500)
    return written_files(monkeypatch, encoding.Encode)


def run(seed: int, **more: Any) -> None:
    assert_sound(seed, minutes=MINUTES, workload="loads", nodes=3, **more)


@pytest.mark.parametrize("seed", slow_after(0, [530, 531]))
def test_a_copy_is_there_whole_or_not_at_all_under_any_fault(seed: int, written: list[int]) -> None:
    run(seed, until=lambda _: written)


@pytest.mark.slow
def test_shards_move_and_split_meanwhile(written: list[int]) -> None:
    run(541, faults=("move", "split"), until=lambda report: written and report.moves)


@pytest.mark.mutant
def test_scans_that_do_not_heed_files_under_way_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    touches = PendingCommit.touches

    def touched(self: PendingCommit, *where) -> bool:
        return not self.places and touches(self, *where)

    monkeypatch.setattr(PendingCommit, "touches", touched)
    assert_noticed(minutes=0.04, workload="loads", faults=("slow-disk",), by="rows were there")


@pytest.mark.mutant
def test_rows_that_are_not_locked_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unlocked(_: Transaction, __: Sequence[bytes]) -> None:
        return None

    monkeypatch.setattr(Transaction, "_check_unique", lambda *_: None)
    monkeypatch.setattr(Transaction, "lock_new", unlocked)
    assert_noticed(minutes=0.04, workload="loads", faults=(), by="unique keys")
