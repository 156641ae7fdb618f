"""Simulated clusters whose indexes and new storages are made as files, and builds that would lose rows by it."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.sim.workloads import basic as workloads
from shardforge.sql.bulk import choice, jobs, stored
from shardforge.sql.ddl.backfill import by_workers
from shardforge.sql.ddl.tables import alter_table
from tests.sim.seeds import assert_noticed, assert_sound
from tests.written_files import written_files

MINUTES = 0.25
CHANGES = (
    *workloads.REWRITES,
    "DROP INDEX IF EXISTS items_n",
    "CREATE INDEX IF NOT EXISTS items_n ON items (n)",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS items_n ON items (n)",
)


@pytest.fixture(autouse=True)
def written(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Every table is copied by files, in small runs; how many files each run was."""
    monkeypatch.setattr(choice, "DDL_ROWS", 0)
    monkeypatch.setattr(by_workers, "ROWS_A_WORKER", 8)
    monkeypatch.setattr(stored, "BLOCK_ROWS", 7)
    monkeypatch.setattr(jobs, "RUN_BYTES", 500)
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    monkeypatch.setattr(workloads, "SCHEMA_CHANGES", CHANGES)
    return written_files(monkeypatch, jobs.Copying)


def run(seed: int, **more: Any) -> None:
    assert_sound(seed, minutes=MINUTES, workload="ddl", nodes=3, **more)


def test_files_are_linked_whole_or_not_at_all_under_any_fault(written: list[int]) -> None:
    run(521, until=lambda _: written)


@pytest.mark.mutant
def test_a_build_that_links_half_a_file_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    seen_at = stored.seen_at

    def half(*arguments: Any) -> Any:
        """What is read of the copies ends too soon."""
        seen = seen_at(*arguments)
        return seen._replace(keys=seen.keys[:-1], rows=seen.rows.part(0, len(seen.keys) - 1))

    monkeypatch.setattr(stored, "seen_at", half)
    assert_noticed(minutes=0.04, workload="ddl", faults=(), by="was acknowledged and is lost")


@pytest.mark.slow
def test_shards_move_and_split_meanwhile(written: list[int]) -> None:
    run(523, faults=("move", "split"), until=lambda _: written)
