"""Elections, restarts and clocks that jump: what belongs to which time, and what is kept for how long."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.state import moment_of
from shardforge.errors import QueryError
from shardforge.shard.oracle import timekeeper
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.oracle.cluster_time import ClusterTime
from shardforge.shard.oracle.timestamps import TimestampOracle
from shardforge.shard.state.command import WINDOW_ANCHOR, Window
from shardforge.shard.timeline import timeline
from shardforge.shard.timeline.records import timeline_in
from shardforge.shard.timeline.timeline import Timeline
from shardforge.sim.run import simulate
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sim.workloads.moments import as_time
from shardforge.sql.session.session import Session
from shardforge.txn.commit_keys import RETENTION_US, CommitKeyCollector
from tests.asynchronous import given_by
from tests.inprocess import run
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until
from tests.sim.seeds import assert_noticed

SEEDS = int(os.environ.get("CLOCK_SEEDS", "2"))
FIRST_SEED = int(os.environ.get("SIM_FIRST_SEED", "1"))
SECOND = 1_000_000
DAYS = 2 * 86_400 * SECOND
APART_SECONDS = 0.1
"""More than right clocks differ by."""

Scene = Callable[[Cluster], Awaitable[None]]


class Rows:
    """A table that gets one row after the other, and a true time after each."""

    def __init__(self, cluster: Cluster) -> None:
        self.moments: list[int] = []
        self._cluster = cluster

    @classmethod
    async def make(cls, cluster: Cluster) -> Rows:
        client = await cluster.session(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY)")
        await client.run("SELECT pg_create_logical_replication_slot('kept', 'pgoutput')")
        return cls(cluster)

    async def add(self, node: int = 1) -> None:
        number, client = len(self.moments), await self._cluster.session(node)
        await client.run(
            "BEGIN", f"SET LOCAL shardforge.commit_key = '{number}'", f"INSERT INTO t VALUES ({number})", "COMMIT"
        )
        await asyncio.sleep(APART_SECONDS)
        self.moments.append(self._cluster.world.time.now_us())
        await asyncio.sleep(APART_SECONDS)

    async def check(self, node: int = 1) -> None:
        client, seen = await self._cluster.session(node), []
        for moment in self.moments:
            await client.run(f"SET shardforge.as_of_system_time = '{as_time(moment).isoformat(' ')}'")
            seen.append(await client.value("SELECT count(*) FROM t"))
        assert seen == list(range(1, len(seen) + 1)), "the past is wrong"
        await client.run("SET shardforge.as_of_system_time = '-0.1s'")
        assert await client.value("SELECT count(*) FROM t") == len(seen), "the past is wrong"


def jump(cluster: Cluster, by_us: int, *nodes: int) -> None:
    for node in nodes or [one.id for one in cluster.nodes]:
        cluster[node].clock.wall_offset_us += by_us


def named(cluster: Cluster) -> list[int]:
    """The nodes whose clocks the controller calls wrong."""
    offsets = cluster[cluster.controller].services.timekeeper.offsets if cluster.controller else {}
    return sorted(node for node, offset in offsets.items() if abs(offset) > SECOND // 2)


def lead_us(cluster: Cluster) -> int:
    return max(node.services.oracle.last for node in cluster.nodes if node.running) - cluster.world.time.now_us()


# ---- elections and restarts ----------------------------------------------------------------------


async def elections(cluster: Cluster) -> None:
    rows, archive, everyone = await Rows.make(cluster), memory_archive(), [node.id for node in cluster.nodes]
    await create(LocalCluster(cluster[1].instance), archive, keep_seconds=600)
    for node in everyone[::-1]:
        await cluster.lead(0, node)
        await rows.add()
    for _ in range(2):
        await cluster.restart(*everyone)
        await rows.add()
    assert lead_us(cluster) > 10 * SECOND
    await rows.check(everyone[-1])
    local = LocalCluster(cluster[1].instance)
    await create(local, archive)
    for number, moment in list(enumerate(rows.moments, 1))[-2:]:
        name = f"then{number}"
        found = await restore(
            local, archive, *await moment_of(archive, as_time(moment)), Selection("shardforge", "", name)
        )
        assert abs(found.at - moment) < 5
        session = Session(cluster[1].instance, user="shardforge", database=name)
        assert (await session.execute("SELECT count(*) FROM t"))[0] == [(number,)], "the restore is wrong"
        await session.close()


@pytest.mark.parametrize("nodes", [1, 3])
def test_reads_and_restores_have_what_was_answered_before_their_moment(nodes: int) -> None:
    run_scene(elections, nodes=nodes, shards=1)


async def skip_to_a_reserved_timestamp(cluster: Cluster) -> None:
    rows, oracle = await Rows.make(cluster), cluster[1].services.oracle
    await rows.add()
    await oracle.reach(await oracle.reserve(4 * SECOND))
    await rows.add()
    await rows.check()


def test_the_commit_of_a_load_hides_no_later_commit() -> None:
    run_scene(skip_to_a_reserved_timestamp, nodes=1, shards=1)


@given_by(run_scene, nodes=1, shards=1)
async def test_a_repeated_commit_key_reports_the_time_of_its_commit(cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await cluster.restart(1)
    await rows.add()
    assert lead_us(cluster) > SECOND, "timestamps differ from times"
    session = Session(cluster[1].instance, user="shardforge", database="shardforge")
    for sql in (
        "CREATE TABLE other (id int)",
        "BEGIN",
        "SET LOCAL shardforge.commit_key = '0'",
        "INSERT INTO other VALUES (1)",
    ):
        await run(session, sql)
    with pytest.raises(QueryError, match="belongs to another transaction") as refusal:
        await run(session, "COMMIT")
    await session.close()
    reported = datetime.fromisoformat(re.findall(r"committed at (.*) \(", refusal.value.detail)[0])
    assert 0 < (as_time(rows.moments[0]) - reported).total_seconds() < 2 * APART_SECONDS


@pytest.mark.interpreted
def test_old_segments_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(cluster: Cluster) -> None:
        for _ in range(4):
            await cluster.restart(1)
        await until(
            lambda: (
                timeline_in(cluster[1].host.meta.machine.engine).segments == cluster[1].store.oracle.timeline.segments
            )
        )
        assert len(cluster[1].store.oracle.timeline.segments) == 2

    monkeypatch.setattr(timeline, "SEGMENTS_MAX", 2)
    run_scene(scene, nodes=1, shards=1)


# ---- wrong clocks --------------------------------------------------------------------------------


async def the_controller_s_clock_jumps(by_us: int, cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await rows.add()
    jump(cluster, by_us, 1)
    began = now()
    await rows.add()
    assert lead_us(cluster) < 60 * SECOND, "the jump has reached the timestamps"
    assert cluster.controller != 1
    assert now() - began < 1
    await until(lambda: named(cluster) == [1] and abs(cluster[1].services.timekeeper.offset_us - by_us) < SECOND / 10)
    await rows.check(1)
    jump(cluster, -by_us, 1)
    await until(lambda: not named(cluster))


@pytest.mark.parametrize("by_us", [DAYS, -2 * SECOND])
def test_a_controller_whose_clock_jumps_gives_way(by_us: int, caplog: pytest.LogCaptureFixture) -> None:
    run_scene(partial(the_controller_s_clock_jumps, by_us), shards=1)
    assert "the clock of this node is wrong" in caplog.text
    assert "the clock of node 1 is wrong" in caplog.text


async def a_wrong_clock_wins_an_election(cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await cluster.crash(2)
    jump(cluster, DAYS, 3)
    await cluster.restart(3)
    await cluster.lead(0, 3)
    await rows.add()
    assert lead_us(cluster) < 60 * SECOND, "the jump has reached the timestamps"
    assert cluster.controller == 1
    await rows.check()


def test_a_node_that_starts_with_a_wrong_clock_does_not_stay_the_controller() -> None:
    run_scene(a_wrong_clock_wins_an_election, shards=1)


@given_by(run_scene, nodes=2, observers=1, shards=1)
async def test_the_only_voter_goes_by_the_other_node_s_time(cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await until(lambda: cluster[1].host.meta.group.members.learners)
    await asyncio.sleep(2.5 * timekeeper.ROUND_SECONDS)
    jump(cluster, DAYS, 1)
    await rows.add()
    await cluster.restart(1)
    await rows.add()
    await until(lambda: named(cluster) == [1])
    await rows.check()


@given_by(run_scene, shards=1)
async def test_a_controller_that_is_always_elected_again_stays_and_goes_by_the_others_time(cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    jump(cluster, -DAYS, 1)
    for _ in range(timekeeper.HAND_OVERS_MAX):
        await until(lambda: cluster.controller not in (0, 1))
        await cluster.lead(0, 1)
    await rows.add()
    assert cluster.controller == 1
    await rows.check()


@given_by(run_scene, shards=1)
async def test_a_controller_that_can_read_no_other_clock_goes_by_the_time_that_it_last_knew(cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await asyncio.sleep(2.5 * timekeeper.ROUND_SECONDS)
    cluster.hold(timekeeper.READ_CLOCK, count=None)
    jump(cluster, DAYS, 2)
    await cluster.lead(0, 2)
    await rows.add()
    await rows.check()


def test_a_stall_is_no_wrong_clock(caplog: pytest.LogCaptureFixture) -> None:
    async def scene(cluster: Cluster) -> None:
        for seconds in (0.8, 3.0):
            held = cluster.hold(timekeeper.READ_CLOCK, answers=seconds > 1, count=2)
            await held.caught(2)
            for node in cluster.nodes:
                cluster.pause(node.id)
            await asyncio.sleep(seconds)
            held.release()
            for node in cluster.nodes:
                cluster.resume(node.id)
            await asyncio.sleep(1.5 * timekeeper.ROUND_SECONDS)

    run_scene(scene, shards=1)
    assert "clock" not in caplog.text


# ---- timestamps that have run ahead --------------------------------------------------------------


async def by_most_clocks(cluster: Cluster, rows: Rows) -> None:
    most = [node.id for node in cluster.nodes[:2]]
    jump(cluster, DAYS, *most)
    await rows.add()
    await asyncio.sleep(5.5)  # the controller looks at slots and holds
    assert named(cluster) == [node.id for node in cluster.nodes[2:]]
    jump(cluster, -DAYS, *most)


async def by_an_earlier_release(cluster: Cluster, _rows: Rows) -> None:
    applied: list[object] = []
    cluster[1].host.meta.propose(Window(WINDOW_ANCHOR, cluster.world.time.now_us() + DAYS), applied.append)
    await until(lambda: applied)
    await cluster.restart(1)


async def run_ahead(how: Callable[[Cluster, Rows], Awaitable[None]], cluster: Cluster) -> None:
    rows = await Rows.make(cluster)
    await cluster[1].store.protected_timestamps.keep(
        "backup", await cluster[1].store.protected_timestamps.begin("backup", 60), 60, versions=False
    )
    await rows.add()
    await how(cluster, rows)
    await rows.add()
    assert lead_us(cluster) > DAYS - 60 * SECOND
    client, store = await cluster.session(1), cluster[1].store
    keys = CommitKeyCollector(store.coordinator)
    assert await client.value("SELECT wal_status FROM pg_replication_slots") == "reserved", "the slot has expired"
    assert "backup" in await store.protected_timestamps.rows(), "the hold has expired"
    assert not await keys.collect(RETENTION_US), "commit keys have expired"
    await client.run("SET shardforge.as_of_system_time = '-0.1s'")
    assert await client.value("SELECT count(*) FROM t") == len(rows.moments)
    await client.run("RESET ALL", "SELECT pg_drop_replication_slot('kept')")
    await store.protected_timestamps.begin("short", 0.1)
    written, garbage = store.oracle.last, cluster[1].services.leaders.garbage
    for _ in range(14):
        await asyncio.sleep(0.5)
        await store.oracle.next()
    assert garbage.horizon() > written, "garbage stays"
    assert list(await store.protected_timestamps.rows()) == ["backup"]
    assert await keys.collect(SECOND) == len(rows.moments)


@pytest.mark.parametrize(("how", "nodes"), [(by_most_clocks, 1), (by_most_clocks, 3), (by_an_earlier_release, 1)])
def test_timestamps_that_have_run_ahead_expire_nothing_early_or_late(how: Any, nodes: int) -> None:
    run_scene(partial(run_ahead, how), nodes=nodes, shards=1)


# ---- broken builds -------------------------------------------------------------------------------

TIMESTAMPS_ARE_TIMES = (Timeline.timestamp_at, "end = INFINITY", "return time_us")
AGES_ARE_DIFFERENCES = (Timeline._uptime, "place = self._place(timestamp)", "return timestamp")
HORIZON_BY_DIFFERENCE = (Oracle.ago, "return self.timeline", "return max(0, self.last - age_us)\n        self.timeline")
NO_COMPARISON = (timekeeper.Timekeeper._compare, "jurors = {here,", "voters, others = [here], []; jurors = {here,")
JUMP_UNNOTICED = (ClusterTime.now_us, "-JUMP_US <= wall_us - steady_us <= JUMP_US", "True")
SKIP_UNRECORDED = (TimestampOracle.reach, "wanted > self.position(time_us)", "False")


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("mutant", "scene", "nodes", "words"),
    [
        (TIMESTAMPS_ARE_TIMES, elections, 1, "the past is wrong"),
        (SKIP_UNRECORDED, skip_to_a_reserved_timestamp, 1, "the past is wrong"),
        (JUMP_UNNOTICED, partial(the_controller_s_clock_jumps, DAYS), 3, "has reached the timestamps"),
        (NO_COMPARISON, a_wrong_clock_wins_an_election, 3, "has reached the timestamps"),
        (AGES_ARE_DIFFERENCES, partial(run_ahead, by_most_clocks), 1, "the slot has expired"),
        (HORIZON_BY_DIFFERENCE, partial(run_ahead, by_an_earlier_release), 1, "commit keys have expired"),
    ],
)
def test_a_scene_notices_a_broken_build(mutant: Any, scene: Scene, nodes: int, words: str) -> None:
    with mutated(*mutant), pytest.raises(AssertionError, match=words):
        run_scene(scene, nodes=nodes, shards=1)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("mutants", "workload", "faults", "words"),
    [
        ([TIMESTAMPS_ARE_TIMES], "moments", ("power",), "lacks"),
        ([NO_COMPARISON, AGES_ARE_DIFFERENCES, HORIZON_BY_DIFFERENCE], "moments", ("clock",), "expired early"),
    ],
)
@patch.multiple("shardforge.sim.clock_jumps", JUMPS_US=(DAYS,), SMALL_JUMPS_US=())  # shorter ones expire nothing
def test_seeds_notice_a_broken_build(mutants: list[Any], workload: str, faults: tuple[str, ...], words: str) -> None:
    with ExitStack() as broken:
        for mutant in mutants:
            broken.enter_context(mutated(*mutant))
        assert_noticed(0, minutes=0.1, workload=workload, faults=faults, by=words)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_the_past_is_right_while_clocks_jump_and_controllers_change(seed: int) -> None:
    faults = ("clock", "clock", "crash", "power", "pause", "partition", "weather")
    workload, nodes = ("moments", "backup")[seed % 2], (3, 3, 5, 1, 2)[seed // 2 % 5]
    report = simulate(seed, minutes=0.2, workload=workload, faults=faults, nodes=nodes)
    assert not report.violations, report
