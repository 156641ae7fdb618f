"""Simulated clusters that renew statistics beside DDL, writers and faults."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sim.run import simulate
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.statistics import differences, sampling
from shardforge.sql.statistics.renewal import Renewer
from shardforge.sql.statistics.reports import REPORT
from tests.sim.scenes import Cluster, run_scene, until


@pytest.fixture
def published(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The rows by each revision of statistics. A few changes are enough for one."""
    rows: list[float] = []
    publish = Renewer._published

    def noted(renewer: Renewer, revision: Revision) -> None:
        rows.extend(found.rows for found in revision.statistics.values() if found is not None)
        publish(renewer, revision)

    monkeypatch.setattr(Renewer, "_published", noted)
    monkeypatch.setattr(differences, "FEW_ROWS", 2)
    return rows


@pytest.mark.interpreted
@pytest.mark.parametrize(("seed", "workload"), [(701, "append"), pytest.param(700, "ddl", marks=pytest.mark.slow)])
def test_statistics_are_renewed_under_any_fault(seed: int, workload: str, published: list[float]) -> None:
    report = simulate(seed, minutes=0.15, workload=workload, analyzing=True)
    assert not report.violations, report
    assert published


@pytest.mark.slow
@pytest.mark.interpreted
def test_a_seed_names_one_run_with_renewals_too(published: list[float]) -> None:
    first, second = (simulate(702, minutes=0.15, workload="ddl", analyzing=True) for _ in range(2))
    assert first == second
    assert published[: len(published) // 2] == published[len(published) // 2 :] != []


def rows_known(cluster: Cluster) -> set[float | None]:
    """The rows of table t by the statistics of each running node."""
    catalogs = [node.instance.catalog.current("shardforge") for node in cluster.nodes if node.running]
    return {(found := one.statistics_of(one.table("public", "t"))) and found.rows for one in catalogs}


@pytest.mark.parametrize("layout", ["sharding = 'hash'", "shard_key = 'id'"])
def test_each_controller_renews_from_the_changes_at_all_leaders(layout: str) -> None:
    async def scene(cluster: Cluster) -> None:
        await cluster.lead(1, 2)
        await cluster.lead(2, 3)
        client = await cluster.session(4)
        await client.run(f"CREATE TABLE t (id int PRIMARY KEY) WITH ({layout})")
        for controller, rows in ((1, 100), (2, 300), (1, 700)):
            await cluster.lead(0, controller)
            await cluster[controller].instance.renewer.resting.wait()
            await client.run(f"INSERT INTO t SELECT generate_series(1, {rows}) ON CONFLICT DO NOTHING")
            await until(lambda rows=rows: rows_known(cluster) == {rows})
        reports = cluster.hold(REPORT)
        await asyncio.sleep(2)
        assert not reports.parcels, "nothing is reported at rest"

    run_scene(scene, nodes=4, analyzing=True)


def test_analyze_and_the_counts_of_changes_work_at_any_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(cluster: Cluster) -> None:
        await cluster.lead(2, 3)
        client, other = await cluster.session(4), await cluster.session(2)
        counts = "SELECT n_mod_since_analyze, analyze_count FROM pg_stat_user_tables"
        await client.run("CREATE TABLE t (id int PRIMARY KEY) WITH (sharding = 'range')")
        repeated = cluster.hold(REPORT, answers=True)
        await client.run("INSERT INTO t SELECT generate_series(1, 200)")
        await repeated.caught()
        repeated.drop()
        await asyncio.sleep(1)
        assert await other.rows(counts) == [(200, 0)]
        await client.run("DELETE FROM t WHERE id <= 10", "ANALYZE t", "DELETE FROM t WHERE id = 11")
        assert rows_known(cluster) == {190}
        assert await other.rows(counts) == [(1, 1)]

    monkeypatch.setattr(sampling, "_WHOLE_FACTOR", 0.001)  # the sample is bisected between landmarks
    run_scene(scene, nodes=4)
