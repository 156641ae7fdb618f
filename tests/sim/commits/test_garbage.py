"""Garbage goes although no client comes any more, and a shard without garbage is left alone."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from shardforge.shard.leader import garbage
from shardforge.shard.leader.dirt_watch import DirtWatch
from shardforge.shard.leader.resolution import Resolution
from shardforge.shard.leader.sweep import Sweep
from shardforge.shard.replica.compaction import Compactor
from shardforge.shard.state import dirty_prefixes
from shardforge.shard.state.command import Outcome
from shardforge.storage import mvcc
from shardforge.txn.writes import WriteMemory
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, run_scene, until

ROWS = 300
RETENTION = 8

pytestmark = pytest.mark.interpreted


@pytest.fixture(autouse=True)
def sweeps(monkeypatch) -> list[int]:
    """The shard of each sweep."""
    swept, begin = [], Sweep.__init__

    def noted(sweep, leader, *rest):
        swept.append(leader.replica.id)
        begin(sweep, leader, *rest)

    monkeypatch.setattr(Sweep, "__init__", noted)
    monkeypatch.setattr(garbage, "TICK_SECONDS", 0.5)
    monkeypatch.setattr(garbage, "SWEEP_DELAY_SECONDS", 2.0)
    return swept


def versions(cluster: Cluster) -> int:
    return len(list(cluster[1].host.find(1).machine.engine.scan(*mvcc.versions_of(b"r", b"s"))))


def play(scene, *, row_locks: int = 0, nodes: int = 1) -> None:
    async def whole(cluster: Cluster) -> None:
        await cluster.lead(1, nodes)
        client = await cluster.session(1)
        await client.run(
            "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (sharding = 'range')",
            f"INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g",
        )
        await asyncio.sleep(3)  # the tenure's first sweep is over
        await scene(cluster, client)

    def configure(config):
        sql = replace(config.sql, transaction_stream_size=10_000, transaction_row_locks=row_locks, auto_analyze=False)
        return replace(config, sql=sql, storage=replace(config.storage, gc_retention_sec=RETENTION))

    run_scene(whole, nodes=nodes, shards=1, configure=configure)


@pytest.mark.parametrize(("row_locks", "nodes"), [(0, 1), (20, 1), (20, 3)])
def test_an_idle_cluster_collects_when_the_retention_ends_and_then_does_nothing(sweeps, row_locks, nodes):
    async def scene(cluster, client):
        oracle = cluster[1].services.oracle
        await client.run("UPDATE t SET n = 1", "DELETE FROM t")
        await asyncio.sleep(RETENTION - 1)
        assert versions(cluster) == 3 * ROWS
        await until(lambda: not versions(cluster))
        await asyncio.sleep(2)
        before = oracle.last, len(sweeps), cluster[1].host.find(1).machine.applied
        await asyncio.sleep(RETENTION + 2)
        assert (oracle.last, len(sweeps), cluster[1].host.find(1).machine.applied) == before

    play(scene, row_locks=row_locks, nodes=nodes)


@pytest.mark.parametrize(("deleted", "count"), [(0, 1), (10, 2)])
@given_by(play)
async def test_a_new_tenure_sweeps_again_only_for_retained_garbage(cluster, client, *, sweeps, deleted, count):
    await client.run(f"DELETE FROM t WHERE id <= {deleted}")
    sweeps.clear()
    await cluster.restart(1)
    await (await cluster.session(1)).run(f"UPDATE t SET n = 1 WHERE id = {ROWS}")  # the queue knows this one
    await asyncio.sleep(3 * RETENTION)
    assert (versions(cluster), sweeps.count(1)) == (ROWS - deleted, count)


@given_by(play, row_locks=20)
async def test_one_large_transaction_after_another_does_not_put_the_sweep_off(cluster, client):
    for _ in range(4):
        await client.run("UPDATE t SET n = n + 1")
        await asyncio.sleep(RETENTION / 2)
    assert versions(cluster) < 5 * ROWS
    await until(lambda: versions(cluster) == ROWS)


@given_by(play)
async def test_deletions_that_are_resolved_after_their_retention_are_collected(cluster, client):
    begin, loop = Resolution.begin, asyncio.get_running_loop()
    with patch.object(Resolution, "begin", lambda self, **_: loop.call_later(2 * RETENTION, begin, self)):
        await client.run("DELETE FROM t")
        await asyncio.sleep(1)
    assert versions(cluster) == ROWS
    await until(lambda: not versions(cluster), 3 * RETENTION)


@pytest.mark.parametrize("row_locks", [0, 20])
def test_stones_stay_until_the_shard_is_compacted(monkeypatch, row_locks):
    async def scene(cluster, client):
        with patch.object(Compactor, "tick"):
            await client.run("DELETE FROM t")
            await asyncio.sleep(2 * RETENTION)
        assert 0 < versions(cluster) < ROWS / 4
        await until(lambda: not versions(cluster), 5)

    monkeypatch.setattr("shardforge.shard.replica.compaction.MANY_KEYS", 100)
    monkeypatch.setattr(garbage, "SWEEP_PAIRS", 200)
    monkeypatch.setattr(garbage, "QUEUE_MAX", 10)
    play(scene, row_locks=row_locks)


def test_deletions_that_a_backup_needs_hold_up_no_sweep():
    looked = []

    async def endless(_collector, leader):
        looked.append(leader.replica.id)
        await asyncio.Event().wait()

    async def scene(cluster, client):
        await client.run("DELETE FROM t WHERE id > 150")
        await until(lambda: looked, 3 * RETENTION)
        await client.run("DELETE FROM t")
        await until(lambda: not versions(cluster), 3 * RETENTION)

    step = Sweep.step
    with (
        patch.object(garbage.GarbageCollector, "forget_deletions", endless),
        patch.object(Sweep, "step", lambda sweep, horizon, _since: step(sweep, horizon, 1)),
    ):
        play(scene, row_locks=20)


@pytest.fixture
def looked(monkeypatch) -> list[int]:
    """The number of pairs that each look of a sweep has read, outside the catalog."""
    counts, look = [], mvcc.garbage

    def counted(reader, start, *rest, **more):
        found = look(reader, start, *rest, **more)
        counts.append(found.looked if start < b"s" else 0)
        return found

    monkeypatch.setattr(mvcc, "garbage", counted)
    monkeypatch.setattr(dirty_prefixes, "PREFIXES_MAX", 32)
    return counts


def clean_table(rows: int) -> tuple[str, str]:
    return (
        "CREATE TABLE clean (id int PRIMARY KEY) WITH (sharding = 'range')",
        f"INSERT INTO clean SELECT generate_series(1, {rows})",
    )


@pytest.mark.parametrize("rows", [100, pytest.param(1000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("event", ["restart", "leader", "split", "merge"])
def test_a_new_tenure_reads_only_the_rows_that_may_have_garbage(looked, rows, event):
    async def scene(cluster, client):
        await client.run(*clean_table(rows))
        await asyncio.sleep(4)
        engine = cluster[1].host.find(1).machine.engine
        middle = mvcc.key_of(list(engine.keys(*mvcc.versions_of(b"r", b"s")))[ROWS // 2])
        if event == "merge":
            await cluster[1].begin(cluster[1].controller.map.split(1, middle))
        await client.run(f"UPDATE t SET n = 1 WHERE id IN (1, {ROWS})", f"DELETE FROM t WHERE id = {ROWS - 1}")
        looked.clear()
        if event == "restart":
            await cluster.restart(1)
        elif event == "leader":
            await cluster.lead(1, 2)
        elif event == "split":
            await cluster[1].begin(cluster[1].controller.map.split(1, middle))
        else:
            await cluster[1].begin(cluster[1].controller.merging.merge(1))
        for node in range(1, nodes + 1):  # no queue may help the sweeps
            cluster[node].services.leaders.garbage._unsorted.clear()
            for leader in cluster[node].services.leaders.led.values():
                leader.garbage.clear()
        await asyncio.sleep(3 * RETENTION)
        engines = [replica.machine.engine for replica in cluster[1].host.replicas]
        assert sum(len(list(one.keys(*mvcc.versions_of(b"r", b"s")))) for one in engines) == ROWS - 1 + rows
        assert 6 <= sum(looked) <= 18

    nodes = 3 if event == "leader" else 1
    play(scene, nodes=nodes)


def test_a_sweep_after_a_large_transaction_reads_no_other_table_and_leaves_the_shard_clean(looked):
    async def scene(cluster, client):
        await client.run(*clean_table(1000))
        await asyncio.sleep(3 * RETENTION)
        looked.clear()
        await client.run("UPDATE t SET n = 1")
        await asyncio.sleep(2 * RETENTION)
        assert (versions(cluster), sum(looked)) == (ROWS + 1000, 2 * ROWS)
        assert dirty_prefixes.dirt_of(cluster[1].host.find(1).machine.engine).prefixes() == []

    play(scene, row_locks=20)


@pytest.mark.parametrize("bounds", [{"ENTRIES_MAX": ROWS + 50}, {"QUEUE_MAX": 50, "OVERDUE_MAX": ROWS}])
def test_spans_stay_dirty_and_the_queue_stays_short_while_an_old_snapshot_lasts(looked, monkeypatch, bounds):
    async def scene(cluster, client):
        report = await cluster.session(1)
        looked.clear()
        await report.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT * FROM t LIMIT 1")
        for _ in range(4):
            await client.run("UPDATE t SET n = n + 1")
            await asyncio.sleep(RETENTION / 2)
            assert len(cluster[1].services.leaders.led[1].garbage) <= ROWS + 50
        assert (versions(cluster), sum(looked)) == (5 * ROWS, 0)
        await report.run("COMMIT")
        await until(lambda: versions(cluster) == ROWS, 3 * RETENTION)

    for name, bound in bounds.items():
        monkeypatch.setattr(garbage, name, bound)
    play(scene)


@pytest.mark.parametrize("overdue", [10 * ROWS, ROWS], ids=["queued", "swept"])
def test_the_retention_is_kept_however_much_is_written(monkeypatch, overdue):
    async def scene(cluster, client):
        reader = await cluster.session(1)
        moment = await client.value("SELECT now()::text")
        await reader.run(f"SET shardforge.as_of_system_time = '{moment}'")
        for _ in range(RETENTION - 1):
            await client.run("UPDATE t SET n = n + 1")
            await asyncio.sleep(1)
            assert await reader.value("SELECT sum(n) FROM t") == 0
        await until(lambda: versions(cluster) == ROWS, 3 * RETENTION)

    monkeypatch.setattr(garbage, "QUEUE_MAX", 50)
    monkeypatch.setattr(garbage, "OVERDUE_MAX", overdue)
    play(scene)


@pytest.mark.parametrize("broken", [False, True])
def test_spans_are_not_forgotten_before_their_garbage_is_collected(looked, monkeypatch, broken):
    async def scene(cluster, client):
        await client.run("UPDATE t SET n = 1")
        await asyncio.sleep(RETENTION / 2)
        await cluster.restart(1)
        await asyncio.sleep(3 * RETENTION)
        assert versions(cluster) == (2 * ROWS if broken else ROWS)

    if broken:
        monkeypatch.setattr(garbage.GarbageCollector, "_has_left", lambda *_: False)
    play(scene)


def test_spans_stay_dirty_when_the_outcome_of_an_age_is_unknown(looked, monkeypatch):
    """A repair that skips an `Age` cannot tell whether it was applied."""

    async def scene(cluster, client):
        await client.run("UPDATE t SET n = 1")
        await asyncio.sleep(RETENTION / 2)
        await cluster.restart(1)
        await asyncio.sleep(3 * RETENTION)
        assert versions(cluster) == ROWS

    aged = DirtWatch._aged
    monkeypatch.setattr(DirtWatch, "_aged", lambda *given: aged(*given[:-1], Outcome.UNKNOWN))
    play(scene)


@given_by(play)
async def test_data_of_an_earlier_release_is_swept_once(cluster, client, *, looked):
    await client.run("UPDATE t SET n = 1")
    machine = cluster[1].host.find(1).machine
    machine.engine.delete_span(*mvcc.DIRT)
    machine.engine.flush()
    for least, most in (2 * ROWS, 4 * ROWS), (0, 0):
        looked.clear()
        await cluster.restart(1)
        await asyncio.sleep(3 * RETENTION)
        assert versions(cluster) == ROWS
        assert least <= sum(looked) <= most


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("split", [False, True])
def test_index_entries_that_a_transaction_removes_and_writes_again_are_collected(looked, monkeypatch, streams, split):
    async def scene(cluster, client):
        await client.run("CREATE INDEX ON t (n)")
        if split:
            middle = mvcc.key_of(list(cluster[1].host.find(1).machine.engine.keys(*rows))[ROWS // 2])
            await cluster[1].begin(cluster[1].controller.map.split(1, middle))
        await asyncio.sleep(3 * RETENTION)
        monkeypatch.setattr(WriteMemory, "is_large", lambda _, size: streams and size > 0)
        await client.run("BEGIN", "DELETE FROM t", f"INSERT INTO t SELECT generate_series(1, {ROWS}), 0", "COMMIT")
        await asyncio.sleep(3 * RETENTION)
        assert sum(len(list(one.machine.engine.keys(*rows))) for one in cluster[1].host.replicas) == 2 * ROWS

    rows = mvcc.versions_of(b"r", b"s")
    play(scene)
