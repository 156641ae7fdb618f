"""What reading copies saves, what it costs, and that no process holds the others of its machine up."""

from __future__ import annotations

import asyncio
import gc
import os
import weakref
from collections import Counter
from unittest.mock import patch

import pytest

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.controller import Allocate
from shardforge.shard.calls.copies import AskReadIndex, AskSnapshot
from shardforge.shard.calls.lone_changes import RunQuery
from shardforge.shard.calls.reads import ReadKeys, ScanSpans
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.replica.machine import WRITE_BYTES
from shardforge.shard.sharing.commit_ends import BUSY_COMMITS
from shardforge.shard.sharing.loans import LOAN_SECONDS
from shardforge.shard.sharing.mirrors import IDLE_PERIODS_MAX, LOOK_SECONDS, PAUSES, POLLS_PER_PERIOD
from shardforge.sim.network import RAFT
from tests.asynchronous import given_by
from tests.sim.copies.stage import ADD, BY_KEY, SCAN, Stage, play
from tests.sim.scenes import Held, SceneClient, now, until
from tests.sim.seeds import assert_sound

PERIOD_SECONDS = POLLS_PER_PERIOD * LOOK_SECONDS
SEEDS = max(4, int(os.environ.get("SIM_SEEDS", "100")) // 4)
WORKLOADS = ("append", "bank", "ddl", "register")


def count_reading_calls(s: Stage) -> Counter[tuple[str, int]]:
    """The calls for reads that leaders get from now on, by kind and sender."""
    counts: Counter[tuple[str, int]] = Counter()

    def watch(parcel) -> None:
        kinds = (Allocate, AskReadIndex, AskSnapshot, ReadKeys, RunQuery, ScanSpans)
        if not parcel.is_answer and isinstance(parcel.call, kinds):
            counts[type(parcel.call).__name__, parcel.sender] += 1

    s.cluster.world.watchers.append(watch)
    return counts


async def together(clients: list[SceneClient], *statements: str) -> None:
    await asyncio.gather(*[client.run(*statements) for client in clients])


@given_by(play, machines=1)
async def test_the_processes_of_a_lone_machine_read_without_a_message(s: Stage) -> None:
    reader, counts = await s.warm_reader(2), count_reading_calls(s)
    for count in range(1, 6):
        await s.writer.run(ADD)
        assert [await reader.value(query) for query in (BY_KEY, SCAN, "SELECT sum(n) FROM t")] == [count] * 3
    assert not counts


@pytest.mark.parametrize("leader", [1, 3])
@given_by(play, processes=3)
async def test_a_machine_asks_once_for_all_its_busy_processes(s: Stage, *, leader: int) -> None:
    async def scene(s: Stage) -> None:
        await s.cluster.lead(1, leader)
        clients = [await s.warm_reader(node) for node in (2, 5, 8) for _ in range(6)]
        await together(clients, *5 * (SCAN, BY_KEY))
        counts = count_reading_calls(s)
        writes = s.writer.start(*20 * ["UPDATE t SET n = n + 1 WHERE id = 300"])
        reads = [client.start(*40 * (SCAN,)) for client in clients]
        await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)  # the last busy process asks by itself
        assert {sender for kind, sender in counts if kind != "Allocate"} == {2}
        assert set(await asyncio.gather(writes, *reads)) == {"ok"}
        assert counts.total() < len(clients) * 40 / 5

    await s.writer.run("INSERT INTO t VALUES (300)")
    await scene(s)


async def held_commits(s: Stage, count: int) -> tuple[Held, list[asyncio.Task[str]]]:
    """Begin so many commits that add 1 to `SCAN`. They stay pending until the leader hears from its followers."""
    writers = [await s.cluster.session(1) for _ in range(count)]
    for number, writer in enumerate(writers):
        await writer.run("BEGIN", f"INSERT INTO t VALUES ({10 + number}, 1)")
    held = s.cluster.hold(RAFT, to=1, count=None)
    commits = [writer.start("COMMIT") for writer in writers]
    await until(lambda: len(s.cluster[1].services.leaders.led[1].pending.commits) == count)
    return held, commits


@pytest.mark.parametrize(
    ("count", "seconds", "calls"), [(BUSY_COMMITS, 0.02, 0), (BUSY_COMMITS - 1, 0.02, 1), (BUSY_COMMITS, 0.1, 1)]
)
def test_a_reader_watches_the_board_of_a_busy_leader_for_a_while(count: int, seconds: float, calls: int) -> None:
    async def scene(s: Stage) -> None:
        reader = await s.warm_reader(4)
        held, commits = await held_commits(s, count)
        counts, read = count_reading_calls(s), asyncio.create_task(reader.value(SCAN))
        await asyncio.sleep(seconds)
        held.release()
        assert (await read, await asyncio.gather(*commits)) == (count, ["ok"] * count)
        assert counts["ScanSpans", 4] == calls

    play(scene)


@given_by(play)
async def test_a_lone_client_waits_for_one_round_trip(s: Stage) -> None:
    reader, counts = await s.warm_reader(5), count_reading_calls(s)
    await reader.run(SCAN, BY_KEY)
    assert counts == {("AskSnapshot", 5): 1, ("ReadKeys", 5): 1}


@given_by(play, processes=3)
async def test_a_first_process_that_stands_still_holds_nobody_up(s: Stage) -> None:
    clients = [await s.warm_reader(node) for node in (5, 8)]
    s.cluster.pause(2)
    await s.writer.run(ADD)
    began = now()
    await together(clients, *20 * (SCAN,))
    assert now() - began < 0.5
    assert [await client.value(SCAN) for client in clients] == [1, 1]


@given_by(play)
async def test_a_reader_that_stands_still_for_a_minute_holds_nobody_up(s: Stage) -> None:
    await s.warm_reader(4)
    s.cluster.pause(4)
    began = now()
    await s.writer.run(*100 * [ADD])
    assert now() - began < 1
    await asyncio.sleep(60)
    assert not s.cluster[1].host.find(1).machine.engine.is_showing
    s.cluster.resume(4)
    await asyncio.sleep(2)
    assert await (await s.warm_reader(4)).value(BY_KEY) == 100


@given_by(play, machines=1)
async def test_a_mirror_and_its_loan_end_when_nobody_reads(s: Stage) -> None:
    await s.warm_reader(2)
    owner, reader = s.cluster[1].services.copies, s.cluster[2].services.copies
    assert owner.metrics()["replicas_lent"] == reader.metrics()["mirrors"] > 0
    await asyncio.sleep((IDLE_PERIODS_MAX + 1) * PERIOD_SECONDS + LOAN_SECONDS + 2)
    assert (owner.metrics()["replicas_lent"], reader.metrics()["mirrors"]) == (0, 0)
    assert not s.cluster[1].host.find(1).machine.engine.is_showing


@given_by(play)
async def test_not_even_an_idle_cursor_keeps_the_files_of_a_closed_mirror(s: Stage) -> None:
    await s.cluster.lead(1, 3)
    await s.writer.run("INSERT INTO t SELECT generate_series(4, 1500)")
    reader = await s.warm_reader(5)
    await reader.run("BEGIN", "DECLARE idle NO SCROLL CURSOR FOR SELECT id FROM t", "FETCH idle")
    engine = weakref.ref(s.copy_at(5).engine)
    s.copy_at(5).give_up()
    await until(lambda: s.copy_at(5) is None)
    gc.collect()
    assert engine() is None
    await s.writer.run("DELETE FROM t WHERE id > 1490")
    assert await reader.rows("FETCH ALL idle") == [(row,) for row in range(2, 1501)]


@pytest.mark.parametrize("node", [2, 5])
@given_by(play)
async def test_a_commit_that_has_ended_hides_nothing_though_no_other_follows(s: Stage, *, node: int) -> None:
    await s.cluster.lead(1, 3)
    reader = await s.warm_reader(node)
    await asyncio.sleep(1)  # the cluster's own work after its start has taken its timestamps
    await s.writer.run(ADD)
    leader, stuck = s.cluster[3].services.leaders.led[1], PendingCommit(TxnId(1), Timestamp(1), [])
    stuck.spans = KeySpans([(b"r", b"s")])
    leader.pending.open(stuck)
    hidden = reader.start(SCAN)
    await until(lambda: stuck.is_awaited)
    leader.pending.close(stuck)
    assert await hidden == "ok"
    for _ in range(6):
        await reader.run(SCAN)
        await asyncio.sleep(0.11)
    counts = count_reading_calls(s)
    await reader.run(SCAN)
    assert counts == {("AskSnapshot", node): 1}


@given_by(play, machines=1)
async def test_writes_without_values_count_towards_a_catch_up(s: Stage) -> None:
    await s.writer.run("INSERT INTO t SELECT generate_series(4, 20)")
    await s.warm_reader(2)
    mirror = s.copy_at(2)
    mirror.catch_up()
    await s.writer.run("DELETE FROM t")
    mirror.read_notes()
    assert mirror._behind_bytes >= 20 * WRITE_BYTES


@given_by(play, machines=1)
async def test_mirrors_that_mostly_follow_writes_stay_closed_for_longer_each_time_until_one_pays(s: Stage) -> None:
    async def seconds_without_a_mirror(s: Stage, first: int) -> int:
        await s.writer.run(f"INSERT INTO t SELECT generate_series({first}, {first} + 500)")
        await until(lambda: s.copy_at(2) is None, PERIOD_SECONDS + 1)
        closed = now()
        await s.reader(2)
        return round(now() - closed)

    reader = await s.warm_reader(2)
    assert [await seconds_without_a_mirror(s, first) for first in (1000, 2000)] == [1, 2]
    await reader.run(SCAN)
    await asyncio.sleep(PERIOD_SECONDS + 0.5)
    assert await seconds_without_a_mirror(s, 4000) == 1


def test_a_mirror_that_ends_on_an_internal_error_is_followed_by_another() -> None:
    async def scene(s: Stage) -> None:
        await s.warm_reader(2)
        with patch.object(s.copy_at(2).engine, "memory", side_effect=KeyError("a mistake")):
            await until(lambda: s.copy_at(2) is None)
        await asyncio.sleep(PAUSES.first)
        assert await (await s.warm_reader(2)).value(SCAN) == 0

    with pytest.raises(RuntimeError, match="the mirror of shard 1 failed with an internal error"):
        play(scene, machines=1)


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[pytest.mark.slow] * (seed > 0)) for seed in range(SEEDS)])
def test_nothing_is_wrong_on_machines_under_all_faults(seed: int) -> None:
    assert_sound(
        seed,
        minutes=0.15,
        workload=WORKLOADS[seed % len(WORKLOADS)],
        nodes=6,
        processes=2,
        until=lambda report: report.mirror_reads,
    )
