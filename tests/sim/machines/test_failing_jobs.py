"""What operators see of a background job that fails."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from rich.console import Console

from shardforge.cli import cluster_tables
from shardforge.cluster.status import for_anybody
from shardforge.errors import StorageError
from shardforge.scheduler import jobs
from shardforge.scheduler.waiting import Tasks
from shardforge.sim.run import play
from shardforge.sim.world import SimClock, World
from tests.sim.scenes import Cluster, run_scene


def test_a_job_that_keeps_failing_shows_until_it_succeeds(monkeypatch, caplog, capsys) -> None:
    async def scene(cluster: Cluster) -> None:
        status, metrics = cluster[1].node.operations.status, cluster[2].node.metrics
        work = AsyncMock(side_effect=[asyncio.CancelledError, *[StorageError("secret")] * 2, None])
        cluster[2].instance.start(jobs.Job("tidy", jobs.Lifetime.INCARNATION, work, 3600, at_once=True))
        await asyncio.sleep(2)
        assert (await status())["health"] == "healthy"
        await asyncio.sleep(2)
        found = await status()
        assert found["summary"] == 'The cluster is degraded: the job "tidy" keeps failing at node 2.'
        assert metrics()["job_failing"].samples["tidy",]
        assert metrics()["job_failures_total"].samples["tidy",] == 3, "it backs off"
        assert caplog.text.count("secret") == 1
        assert "secret" not in str(for_anybody(found))
        Console(width=200).print(*cluster_tables.whole(found))
        assert "secret" in capsys.readouterr().out
        await asyncio.sleep(4)
        assert (await status())["health"] == "healthy"

    monkeypatch.setattr(jobs, "FAILING_SECONDS", 2.5)
    run_scene(scene, shards=1)


@pytest.mark.parametrize(("seconds", "rounds", "recovered_at"), [(0, 10, 110), (40, 3, 250)])
def test_a_job_has_recovered_when_a_round_outlasts_the_failed_ones(seconds, rounds, recovered_at):
    lengths = iter([seconds] * rounds)

    async def work() -> None:
        await asyncio.sleep(next(lengths, 3600))
        raise StorageError("planted")

    async def scene() -> None:
        runner = jobs.Runner(SimClock(World(0), 1, 1.0, 0))
        runner.start(jobs.Job("long", jobs.Lifetime.PROCESS, work, None), Tasks())
        await asyncio.sleep(recovered_at - 30)
        assert runner.statuses()[0].failing
        await asyncio.sleep(30)
        assert not runner.statuses()[0].failing

    assert play(0, scene) == []
