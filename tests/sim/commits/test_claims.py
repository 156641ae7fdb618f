"""Claims keep overlapping rows apart while leaders change, shards split and the cluster is upgraded."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from shardforge.shard.calls.locks import LockClaims
from shardforge.shard.leader import locking, reclaim
from shardforge.shard.locks.claims import is_claim
from shardforge.sim.run import simulate
from shardforge.txn import claims
from tests.sim.commits.test_span_locks import leader_of
from tests.sim.mutation import mutated
from tests.sim.scenes import run_scene, until
from tests.slow import slow_after

LEADER, FIRST, SECOND = 2, 3, 1
BOOK, OVERLAPPING = "INSERT INTO t VALUES ('[1,5)')", "INSERT INTO t VALUES ('[4,8)')"


def play(scene) -> None:
    async def whole(cluster) -> None:
        await cluster.lead(1, LEADER)
        first, second = await cluster.session(FIRST), await cluster.session(SECOND)
        await first.run("CREATE TABLE t (r int4range, EXCLUDE USING gist (r WITH &&))", "BEGIN")
        await scene(cluster, first, second)
        assert await second.value("SELECT count(*) FROM t") == 1

    run_scene(whole, shards=1)


async def the_second_waits_and_fails(cluster, first, second) -> None:
    work = second.start(OVERLAPPING)
    await until(lambda: work.done() or (cluster.leader_of(1) and leader_of(cluster).locks.waiting))
    await first.run("COMMIT")
    assert await work == "23P01"


async def claims_outlive_their_leader(cluster, first, second) -> None:
    await first.run(BOOK)
    await cluster.crash(LEADER)
    await the_second_waits_and_fails(cluster, first, second)


async def a_lost_claim_fails_the_commit(cluster, first, second) -> None:
    await first.run(BOOK)
    cluster.hold(reclaim.LOCK_RECLAIM, to=FIRST, count=None)
    await cluster.lead(1, SECOND)
    await second.run(OVERLAPPING)
    assert await first.outcome("COMMIT") == "40001"


async def a_cancelled_call_leaves_no_claim(cluster, first, second) -> None:
    cluster.hold(LockClaims, answers=True, count=None, sender=FIRST)
    assert await first.outcome("SAVEPOINT s", "SET statement_timeout = 300", BOOK) == "57014"
    assert await second.outcome("SET lock_timeout = '2s'", OVERLAPPING) == "ok"


async def a_guard_that_is_cut_from_its_claims_is_taken_exclusively(cluster, first, second) -> None:
    await first.run(BOOK)
    [guard] = [key for key, *_ in leader_of(cluster).locks.entries() if not is_claim(key)]
    await cluster.split(1, guard + b"\x00")
    await the_second_waits_and_fails(cluster, first, second)


async def a_claim_waits_for_an_exclusive_guard(cluster, first, second) -> None:
    with patch.object(claims.Claims, "_may_share", return_value=False):
        await first.run(BOOK)
    await the_second_waits_and_fails(cluster, first, second)


MUTANTS = {
    claims_outlive_their_leader: mutated(reclaim._accept, "is_claim(key)", "False"),
    a_lost_claim_fails_the_commit: mutated(claims.Claims._lock_in, ", answer.lock_epoch", ""),
    a_cancelled_call_leaves_no_claim: mutated(claims.Claims._lock_in, "(*keys, guard)", "()"),
    a_claim_waits_for_an_exclusive_guard: mutated(locking._claim_under, "if not leader", "if False and leader"),
}


@pytest.mark.parametrize("scene", slow_after(2, [*MUTANTS, a_guard_that_is_cut_from_its_claims_is_taken_exclusively]))
def test_the_scene_holds(scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MUTANTS)
def test_a_broken_build_is_noticed(scene) -> None:
    with MUTANTS[scene], pytest.raises(AssertionError):
        play(scene)


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["bookings", "queue"])
@pytest.mark.parametrize("limit", ["CLAIMS_MAX", "CLAIMS_A_GUARD"])
def test_wildcards_and_exclusive_guards_hold_beside_claims(workload: str, limit: str, monkeypatch) -> None:
    monkeypatch.setattr(claims, limit, 1)
    report = simulate(1, minutes=0.2, workload=workload, streaming=limit == "CLAIMS_MAX")
    assert not report.violations, report
    assert report.answers.get("ok"), report
