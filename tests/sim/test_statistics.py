"""Simulated clusters that renew statistics beside DDL, writers and faults."""

from __future__ import annotations

import pytest

from shardforge.sim.run import simulate
from shardforge.sql.catalog.statistics import Renewals
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.statistics import differences


@pytest.fixture
def published(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The rows by each publication of statistics. A few changes are enough for one."""
    rows: list[float] = []
    publish = CatalogStore.publish_statistics

    def noted(catalog: CatalogStore, renewals: Renewals) -> None:
        rows.extend(found.rows for found in renewals.values() if found is not None)
        publish(catalog, renewals)

    monkeypatch.setattr(CatalogStore, "publish_statistics", noted)
    monkeypatch.setattr(differences, "FEW_ROWS", 2)
    return rows


@pytest.mark.interpreted
@pytest.mark.parametrize(("seed", "workload"), [(701, "append"), pytest.param(700, "ddl", marks=pytest.mark.slow)])
def test_statistics_are_renewed_under_any_fault(seed: int, workload: str, published: list[float]) -> None:
    report = simulate(seed, minutes=0.15, workload=workload, analyzing=True, anywhere=True)
    assert not report.violations, report
    assert published


@pytest.mark.slow
@pytest.mark.interpreted
def test_a_seed_names_one_run_with_renewals_too(published: list[float]) -> None:
    first, second = (simulate(702, minutes=0.15, workload="ddl", analyzing=True) for _ in range(2))
    assert first == second
    assert published[: len(published) // 2] == published[len(published) // 2 :] != []
