"""Advisory locks across processes: they outlive controllers, go with a dead holder, and are never held twice."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.rpc.links import Links
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.sim.run import simulate
from shardforge.sql.session.shared.advisory_client import ADVISORY, AdvisoryClient
from shardforge.sql.session.shared.advisory_table import AdvisoryTable
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.sim.seeds import assert_noticed

LOCK, TRY, UNLOCK = "SELECT pg_advisory_lock(1)", "SELECT pg_try_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"


async def locks_waiters_and_temporary_tables_outlive_the_controller(cluster: Cluster) -> None:
    lost, holder, waiter, other = [await cluster.session(node) for node in (1, 2, 3, 3)]
    await lost.run("SELECT pg_advisory_lock(2)")
    await holder.run(LOCK, LOCK, "CREATE TEMP TABLE own AS SELECT 7", "BEGIN", "SELECT pg_advisory_xact_lock_shared(3)")
    waiting = waiter.start(LOCK)
    await asyncio.sleep(0.1)
    await cluster.crash(1)
    tries = "SELECT pg_try_advisory_lock(2), pg_try_advisory_lock(3), pg_try_advisory_lock_shared(3)"
    assert await other.rows(tries) == [(True, False, True)]
    assert await holder.value("TABLE own") == 7
    await holder.run(UNLOCK)
    await asyncio.sleep(0.1)
    assert not waiting.done()
    await holder.run(UNLOCK)
    assert await waiting == "ok"


async def a_new_controller_waits_for_every_report(cluster: Cluster) -> None:
    holder, other = await cluster.session(3), await cluster.session(2)
    await holder.run(LOCK)
    report = cluster.hold(ADVISORY, sender=3, to=2, count=None)
    await cluster.lead(0, 2)
    await report.caught()
    asyncio.get_running_loop().call_later(2, report.release)
    assert await other.value(TRY) is False


async def a_grant_of_a_former_controller_is_void(cluster: Cluster) -> None:
    late, other = await cluster.session(3), await cluster.session(2)
    await late.run(LOCK, UNLOCK)
    grant = cluster.hold(ADVISORY, sender=1, to=3, count=None)
    waiting = late.start(LOCK)
    await grant.caught()
    first = other.start(LOCK)
    report = cluster.hold(ADVISORY, sender=3, to=2, count=None)
    await cluster.lead(0, 2)
    await report.caught()
    report.release()
    assert await first == "ok"
    grant.release()
    await asyncio.sleep(1)
    assert not waiting.done()
    await other.run(UNLOCK)
    assert await waiting == "ok"


async def the_controller_joins_again_within_its_term(cluster: Cluster) -> None:
    holder, node = await cluster.session(2), cluster[1]
    await holder.run(LOCK)
    term, incarnation = node.store.controls, node.store.membership.incarnation
    await node.services.oracle.report_exit(incarnation)
    await until(lambda: node.serves and node.store.membership.incarnation != incarnation)
    assert node.store.controls == term
    other = await cluster.session(3)
    assert await other.outcome("SELECT pg_try_advisory_lock(2)") == "ok"
    assert await other.value(TRY) is False


async def a_late_request_takes_no_lock_again(cluster: Cluster) -> None:
    one, other = await cluster.session(2), await cluster.session(3)
    await one.run(LOCK, UNLOCK)
    request = cluster.hold(ADVISORY, sender=2)
    await one.run(LOCK, UNLOCK)
    request.release()
    await asyncio.sleep(0.1)
    assert await other.value(TRY) is True


async def a_release_that_was_answered_is_seen_everywhere(cluster: Cluster) -> None:
    one, other = await cluster.session(2), await cluster.session(1)
    in_block = ("BEGIN", "SAVEPOINT s", "SELECT pg_advisory_xact_lock(1)")
    ways = [((LOCK,), release) for release in (UNLOCK, "SELECT pg_advisory_unlock_all()", "DISCARD ALL")]
    for take, release in [*ways, (in_block, "COMMIT"), (in_block, "ROLLBACK"), (in_block, "ROLLBACK TO s")]:
        await one.run(*take)
        cluster.hold(ADVISORY, sender=2)
        await one.run(release)
        assert await other.value("SELECT pg_try_advisory_xact_lock(1)") is True, release


async def a_wait_that_is_given_up_leaves_what_was_held_before(cluster: Cluster) -> None:
    one, other = await cluster.session(2), await cluster.session(3)
    await one.run("SELECT pg_advisory_lock_shared(1)", "SET lock_timeout = 100")
    grant = cluster.hold(ADVISORY, to=2)
    assert await one.outcome(LOCK) == "55P03"
    grant.release()
    await other.run("SELECT pg_advisory_lock_shared(1)")
    assert await other.value(TRY) is False
    assert await one.outcome(LOCK) == "55P03"
    one.close()
    other.close()
    await until(lambda: not len(cluster[1].instance.advisory.table.locks))


async def a_silent_holder_keeps_its_lock_until_it_is_dead(cluster: Cluster) -> None:
    holder, other = await cluster.session(3), await cluster.session(2)
    await holder.run(LOCK)
    cluster.pause(3)
    await asyncio.sleep(2)
    assert await other.value(TRY) is False
    await other.run(LOCK)
    cluster.resume(3)
    assert await holder.outcome(TRY) != "ok"
    await until(lambda: cluster[3].serves)
    assert await (await cluster.session(3)).value(TRY) is False


async def a_lock_stays_until_its_commit_is_decided(cluster: Cluster) -> None:
    one, other = await cluster.session(2), await cluster.session(3)
    pid = await one.value("SELECT pg_backend_pid()")
    await one.run("CREATE TABLE t (id int PRIMARY KEY)", "BEGIN", "SELECT pg_advisory_xact_lock(1)")
    commit = cluster.hold(OnePhaseCommit, count=None)
    committing = one.start("INSERT INTO t VALUES (1)", "COMMIT")
    await commit.caught()
    await other.run(f"SELECT pg_cancel_backend({pid})")
    assert await committing == "40003"
    assert await other.value(TRY) is False
    await other.run("SELECT pg_advisory_lock(2)")
    waiting = one.start("SELECT pg_advisory_lock(2)")
    commit.release()
    await other.run(LOCK, "SELECT pg_advisory_unlock(2)")
    assert await waiting == "ok"


@pytest.mark.parametrize(
    "scene",
    [
        locks_waiters_and_temporary_tables_outlive_the_controller,
        a_new_controller_waits_for_every_report,
        a_grant_of_a_former_controller_is_void,
        the_controller_joins_again_within_its_term,
        a_late_request_takes_no_lock_again,
        a_release_that_was_answered_is_seen_everywhere,
        a_wait_that_is_given_up_leaves_what_was_held_before,
        a_silent_holder_keeps_its_lock_until_it_is_dead,
        a_lock_stays_until_its_commit_is_decided,
    ],
)
def test_that(scene) -> None:
    run_scene(scene)


@pytest.mark.parametrize("seed", range(2))
def test_no_two_sessions_have_a_lock_under_faults(seed: int) -> None:
    assert not simulate(seed, minutes=0.25, workload="holders").violations


TOO_EARLY = AdvisoryTable._begin_granting, "not self._unreported", "True"
MUTANTS = {
    "advisory locks before all have answered": (a_new_controller_waits_for_every_report, TOO_EARLY),
    "late grants accepted": (
        a_grant_of_a_former_controller_is_void,
        (AdvisoryClient._receive, "(message.term, sender) == (self._term, self._controller) and ", ""),
    ),
    "one reclaim a term": (
        the_controller_joins_again_within_its_term,
        (
            AdvisoryClient._receive,
            "(message.term, sender) > (self._term, self._controller)",
            "message.term > self._term",
        ),
    ),
    "late requests served": (a_late_request_takes_no_lock_again, (Links._on_batch, "number > link.received", "True")),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    scene, mutation = MUTANTS[name]
    with mutated(*mutation), pytest.raises(AssertionError):
        run_scene(scene)


@pytest.mark.mutant
def test_the_workload_notices_advisory_locks_before_all_have_answered() -> None:
    with mutated(*TOO_EARLY):
        assert_noticed(0, workload="holders", faults=("exile",), by="has lock")
