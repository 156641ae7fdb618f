"""SKIP LOCKED sends its candidates in one call, and holds exactly the rows that it returns."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.shard.calls.locks import LockEach, LockFirst, LockRow
from shardforge.shard.leader import locking
from shardforge.txn import first_free
from tests.sim.remote.mutants import noticing
from tests.sim.scenes import Cluster, SceneClient, run_scene

JOBS = 12
NEXT = "SELECT id FROM job WHERE n = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"


async def workers(cluster: Cluster) -> tuple[SceneClient, SceneClient]:
    """One at the leader, which holds the first four jobs, and one at another node, which has often skipped them."""
    near, far = await cluster.session(1), await cluster.session(2)
    await near.run(
        "CREATE TABLE job (id int PRIMARY KEY, n int DEFAULT 0) WITH (sharding = 'range')",
        f"INSERT INTO job SELECT generate_series(1, {JOBS})",
        "BEGIN",
        "SELECT FROM job WHERE id <= 4 FOR UPDATE",
    )
    for _ in range(15):
        assert await far.value(NEXT) == 5
    await far.run("BEGIN")
    return near, far


async def held_jobs(cluster: Cluster) -> list[int]:
    observer = await cluster.session(1)
    outcomes = [await observer.outcome(f"SELECT FROM job WHERE id = {n} FOR UPDATE NOWAIT") for n in range(1, JOBS + 1)]
    return [n for n, outcome in enumerate(outcomes, 1) if outcome != "ok"]


def lock_calls(cluster: Cluster) -> list[type]:
    seen: list[type] = []
    for kind in (LockFirst, LockEach, LockRow):
        cluster.hold(kind, sender=2, when=lambda parcel: seen.append(type(parcel.call)))
    return seen


async def a_claim_makes_one_call_and_locks_one_row(cluster: Cluster) -> None:
    _, far = await workers(cluster)
    calls = lock_calls(cluster)
    assert await far.value(f"UPDATE job SET n = 1 WHERE id = ({NEXT}) RETURNING id") == 5
    assert calls.count(LockFirst) == len(calls) <= 3
    await far.run("ROLLBACK", "BEGIN")
    calls.clear()
    assert await far.value(NEXT) == 5
    assert calls == [LockFirst]
    assert await held_jobs(cluster) == [1, 2, 3, 4, 5]


async def a_row_that_has_changed_since_the_snapshot_is_skipped(cluster: Cluster) -> None:
    near, far = await workers(cluster)
    held = cluster.hold(LockFirst)
    claim = asyncio.create_task(far.value(NEXT))
    await held.caught()
    await near.run("UPDATE job SET n = 1 WHERE id <= 4", "COMMIT")
    held.release()
    assert await claim == 5


async def a_repeated_call_locks_no_other_row(cluster: Cluster) -> None:
    near, far = await workers(cluster)
    held = cluster.hold(LockFirst, answers=True)
    claim = asyncio.create_task(far.value(NEXT))
    await held.caught()
    await near.run("ROLLBACK")
    held.drop()
    assert [await claim] == await held_jobs(cluster)


async def a_cancelled_call_leaves_no_row_locked(cluster: Cluster) -> None:
    _, far = await workers(cluster)
    await far.run("SAVEPOINT s", "SET LOCAL statement_timeout = 50")
    cluster.hold(LockFirst, answers=True)
    assert await far.outcome(NEXT) == "57014"
    await far.run("ROLLBACK TO s")
    assert await held_jobs(cluster) == [1, 2, 3, 4]


async def a_claim_outlives_its_leader(cluster: Cluster) -> None:
    _, far = await workers(cluster)
    held = cluster.hold(LockFirst, answers=True)
    claim = asyncio.create_task(far.value(NEXT))
    await held.caught()
    await cluster.lead(1, 3)
    held.release()
    assert await claim == 5
    assert await held_jobs(cluster) == [1, 2, 3, 4, 5]


async def a_row_of_the_own_transaction_is_not_skipped(cluster: Cluster) -> None:
    _, far = await workers(cluster)
    await far.run("UPDATE job SET n = 1 WHERE id = 5", "UPDATE job SET n = 0 WHERE id = 6")
    assert await far.value(NEXT) == 6
    assert await held_jobs(cluster) == [1, 2, 3, 4, 5, 6]


async def a_condition_with_effects_runs_only_up_to_the_claimed_row(cluster: Cluster) -> None:
    _, far = await workers(cluster)
    await far.run("CREATE SEQUENCE calls", "COMMIT")
    for _ in range(15):
        assert await far.value(NEXT.replace("n = 0", "nextval('calls') > 0")) == 5
    assert await far.value("SELECT currval('calls')") == 15 * 5


async def a_row_behind_the_claimed_one_raises_no_error(cluster: Cluster) -> None:
    near, far = await workers(cluster)
    dividing = NEXT.replace("n = 0", "1 / (1 - n) = 1")
    for _ in range(15):
        assert await far.value(dividing) == 5
        await far.run("ROLLBACK", "BEGIN")
    await near.run("UPDATE job SET n = 1 WHERE id = 4", "COMMIT", "BEGIN", "SELECT FROM job WHERE id = 1 FOR UPDATE")
    assert await far.value(dividing) == 2
    assert await held_jobs(cluster) == [1, 2]
    await near.run("SELECT FROM job WHERE id = 3 FOR UPDATE")
    assert await (await cluster.session(2)).outcome(dividing) == "22012"


MUTANTS = {
    a_row_that_has_changed_since_the_snapshot_is_skipped: (locking._first_free, "newest[0] > call.snapshot", "False"),
    a_repeated_call_locks_no_other_row: (locking.lock_first, "holder.chosen is None", "True"),
    a_cancelled_call_leaves_no_row_locked: (first_free.lock_first, "locks.withdraw(transaction, shard, keys)", "pass"),
}


@pytest.mark.parametrize(
    "scene",
    [
        a_claim_makes_one_call_and_locks_one_row,
        a_claim_outlives_its_leader,
        a_row_of_the_own_transaction_is_not_skipped,
        a_condition_with_effects_runs_only_up_to_the_claimed_row,
        a_row_behind_the_claimed_one_raises_no_error,
        *MUTANTS,
    ],
)
def test_a_scene_holds(scene) -> None:
    run_scene(scene, shards=1)


test_a_broken_build_is_noticed = noticing(MUTANTS)
