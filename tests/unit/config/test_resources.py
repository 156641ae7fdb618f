"""Sizes follow the one limit of memory, cores follow the container's limit, and freed memory is given back."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.config import MIB, load
from shardforge.config.memory import apportioned, plans_max
from shardforge.config.resources import core_count
from shardforge.scheduler.heap import TRIMS, Trims


@pytest.mark.parametrize(
    ("limit", "sizes"), [("1GB", [128, 32, 512, 256, 100]), ("16GB", [256, 64, 8192, 4096, 100])], ids=["1GB", "16GB"]
)
def test_sizes_that_are_not_set_come_from_the_limit(limit: str, sizes: list[int]) -> None:
    config = apportioned(load(flags={("cluster", "memory"): limit, ("vectors", "memory"): "100MB"}))
    caches = [config.storage.block_cache_size, config.storage.write_buffer_size]
    found = [*caches, config.sql.transaction_memory, config.columns.memory, config.vectors.memory]
    assert found == [size * MIB for size in sizes]
    assert apportioned(config) == config


@pytest.mark.parametrize(
    ("limit", "size", "plans"), [("1GB", -1, 1000), ("16GB", -1, 4096), ("512GB", -1, 20_000), ("16GB", 0, 0)]
)
def test_the_plan_cache_grows_with_the_limit_unless_its_size_is_set(limit: str, size: int, plans: int) -> None:
    assert plans_max(load(flags={("cluster", "memory"): limit, ("sql", "statement_cache_size"): size})) == plans


@pytest.mark.parametrize(
    ("membership", "limits", "cores"),
    [
        ("0::/\n", {"cpu.max": "max 100000"}, 64),
        ("0::/\n", {"cpu.max": "50000 100000"}, 1),
        ("0::/a/b\n", {"a/cpu.max": "250000 100000", "a/b/cpu.max": "800000 100000"}, 3),
        ("3:cpu,cpuacct:/docker/1\n", {"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ("3:cpu:/\n", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 64),
    ],
)
def test_cores_are_those_of_the_container(
    membership: str, limits: dict[str, str], cores: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: range(64), raising=False)
    (tmp_path / "membership").write_text(membership)
    for name, limit in limits.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{limit}\n")
    assert core_count(tmp_path / "membership", tmp_path) == cores


def test_the_heap_is_trimmed_after_large_work_and_near_the_limit() -> None:
    trims = Trims(1000 * MIB)
    assert not trims.is_due(100 * MIB, busy=False)
    assert not trims.is_due(300 * MIB, busy=True)
    assert trims.is_due(600 * MIB, busy=True)
    assert [trims.is_due(300 * MIB, busy=False) for _ in range(TRIMS + 1)] == [True] * (TRIMS - 1) + [False] * 2
    assert trims.is_due(400 * MIB, busy=False), "it has grown by work that nobody counts"
