"""A transaction whose row locks have become locks on spans, beside others. Each rule has a mutant."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from shardforge.shard.calls.commits import Finish, Prewrite
from shardforge.shard.calls.locks import LockSpans, Unlock
from shardforge.shard.leader import reclaim, recovery, span_locks
from shardforge.shard.leader.local import LocalLeader
from shardforge.shard.leader.lone_changes import Draft
from shardforge.shard.leader.lone_waits import LoneWait
from shardforge.shard.leader.span_resolution import SpanResolution
from shardforge.shard.locks.pending import Pending, PendingCommit
from shardforge.storage import mvcc
from shardforge.txn.row_locks import RowLocks
from shardforge.txn.transaction import Transaction
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

LARGE, LEADER, OTHER = 3, 2, 1
"""The nodes: of the large transaction, of the data shard's leader, and of the controller."""
ROWS = 300
INSERT = f"INSERT INTO t SELECT 4 * g + 1, 1 FROM generate_series(1, {ROWS}) g"
LOCK = "SELECT FROM t WHERE id > 4 FOR UPDATE"
NEXT = "SELECT FROM t WHERE id = 8 FOR UPDATE"
"""Locks on unwritten rows become spans when their transaction asks for more."""


def leader_of(cluster: Cluster):
    return cluster[cluster.leader_of(1)].services.leaders.led[1]


def play(scene, **how) -> None:
    async def whole(cluster: Cluster) -> None:
        await cluster.lead(1, LEADER)
        large, other = await cluster.session(LARGE), await cluster.session(OTHER)
        await other.run(
            "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (sharding = 'range')",
            f"INSERT INTO t SELECT 4 * g, 0 FROM generate_series(1, {ROWS}) g",
            "SET lock_timeout = '2s'",
        )
        await until(lambda: not leader_of(cluster).pending.commits)
        await large.run("BEGIN")
        await scene(cluster, large, other, **how)
        await until(lambda: not list(mvcc.intents(leader_of(cluster).engine, b"", b"\xff")))
        await until(lambda: not (len(leader_of(cluster).locks) or leader_of(cluster).pending.commits))
        assert not leader_of(cluster).spans
        assert not leader_of(cluster).pending.by_key

    sizes = {"transaction_stream_size": 10_000, "transaction_row_locks": 20}
    run_scene(whole, shards=1, configure=lambda config: replace(config, sql=replace(config.sql, **sizes)))


async def escalated(cluster: Cluster, large: SceneClient, *statements: str) -> None:
    await large.run(*statements, "DELETE FROM t WHERE id < 0")
    await until(lambda: leader_of(cluster).spans and len(leader_of(cluster).locks) < 5)


async def new_rows_keep_others_from_their_own_keys_only(cluster, large, other) -> None:
    await escalated(cluster, large, INSERT)
    await other.run("INSERT INTO t VALUES (42, 0)", "UPDATE t SET n = 7 WHERE id = 40")
    twice = (await cluster.session(LEADER)).start("INSERT INTO t VALUES (41, 0), (43, 0)")
    assert await other.outcome("INSERT INTO t VALUES (45, 0)") == "55P03"
    await large.run("COMMIT")
    assert await twice == "23505"


async def locked_rows_stay_locked_and_new_ones_pass(cluster, large, other) -> None:
    await escalated(cluster, large, LOCK, NEXT)
    await other.run("INSERT INTO t VALUES (42, 0)")
    assert await other.rows("SELECT id FROM t WHERE id <> 42 FOR UPDATE SKIP LOCKED") == [(4,)]
    for _ in range(3):  # the leader has the plan of a lone change by then
        await other.run("UPDATE t SET n = n + 1 WHERE id = 4")
    assert await other.outcome("UPDATE t SET n = n + 1 WHERE id = 40") == "55P03"
    await large.run("COMMIT")
    await other.run("UPDATE t SET n = n + 1 WHERE id = 40")


async def a_waiter_does_not_get_a_row_that_a_span_takes_over(cluster, large, other) -> None:
    await large.run("SELECT FROM t WHERE id = 40 FOR UPDATE")
    waiting = other.start("SELECT FROM t WHERE id = 40 FOR UPDATE")
    await until(lambda: leader_of(cluster).locks.waiting)
    await escalated(cluster, large, LOCK, NEXT)
    assert await waiting == "55P03"
    await large.run("ROLLBACK")


async def lone_changes_wait_for_spans_and_then_share_an_entry(cluster, large, other) -> None:
    """They first wait for the row's own lock, which a span takes over."""
    sql = "UPDATE t SET n = n + 1 WHERE id = 40"
    for _ in range(3):
        await other.run(sql)
    await large.run("SELECT FROM t WHERE id = 40 FOR UPDATE")
    changes = [(await cluster.session(node)).start(sql) for node in (OTHER, OTHER, LEADER, LEADER)]
    leader = leader_of(cluster)
    await until(lambda: leader.locks.waiting == len(changes))
    await escalated(cluster, large, LOCK, NEXT)
    await asyncio.sleep(0.1)
    assert leader.locks.waiting == len(leader.lone.running) == len(changes)
    before = leader.machine.applied
    await large.run("COMMIT")
    assert await asyncio.gather(*changes) == ["ok"] * len(changes)
    assert leader.machine.applied == before + 1
    assert await other.value("SELECT n FROM t WHERE id = 40") == 3 + len(changes)


async def a_row_that_was_locked_before_stays_its_holders(cluster, large, other) -> None:
    await other.run("BEGIN", "SELECT FROM t WHERE id = 40 FOR UPDATE", "SELECT FROM t WHERE id = 4 FOR UPDATE")
    await other.run("SAVEPOINT s", "DELETE FROM t WHERE id = 40", "ROLLBACK TO s")  # so it has to ask for the row again
    await escalated(cluster, large, f"{LOCK} SKIP LOCKED", NEXT)
    assert await other.outcome("UPDATE t SET n = n + 1 WHERE id BETWEEN 39 AND 41") == "ok"
    waiting = large.start("UPDATE t SET n = n + 10 WHERE id = 40", "COMMIT")
    await until(lambda: leader_of(cluster).locks.waiting)
    assert await other.outcome("DELETE FROM t WHERE id = 44") == "40P01"
    await other.run("ROLLBACK")
    assert await waiting == "ok"


async def spans_outlive_their_leader(cluster, large, other) -> None:
    await escalated(cluster, large, LOCK, NEXT, INSERT)
    with patch.object(recovery, "LISTED_MAX", 50):
        await cluster.crash(LEADER)
        assert await other.outcome("DELETE FROM t WHERE id = 40") == "55P03"
    assert await other.outcome("INSERT INTO t VALUES (45, 0)") == "55P03"
    assert not leader_of(cluster).pending.commits
    await large.run("ROLLBACK")


async def lost_spans_fail_the_commit(cluster, large, other) -> None:
    await escalated(cluster, large, LOCK, "UPDATE t SET n = 1 WHERE id IN (1, 2)")
    cluster.pause(LARGE)
    await other.run("SET lock_timeout = 0", "DELETE FROM t WHERE id = 40")
    cluster.resume(LARGE)
    assert await large.outcome("COMMIT") == "40001"


async def its_own_forgotten_keys_are_taken(cluster, large, _other) -> None:
    await cluster.lead(1, LARGE)
    await escalated(cluster, large, INSERT)
    await large.run("INSERT INTO t VALUES (42, 2), (43, 3)")
    assert await large.rows("SELECT n FROM t WHERE id IN (39, 40, 41, 42) ORDER BY id") == [(0,), (1,), (2,)]
    assert await large.outcome("INSERT INTO t VALUES (46, 0), (45, 0)") == "23505"
    await large.run("ROLLBACK")


async def readers_wait_for_a_commit_that_lists_no_keys(cluster, large, other) -> None:
    await escalated(cluster, large, INSERT)
    held, commit = cluster.hold(Finish, sender=LARGE), large.start("COMMIT")
    await held.caught()
    queries = "SELECT n FROM t WHERE id = 1001", "SELECT sum(n) FROM t", "SELECT max(id) FROM t"
    reads = [asyncio.create_task((await cluster.session(OTHER)).rows(query)) for query in queries]
    await asyncio.wait(reads, timeout=0.2)
    held.release()
    assert await asyncio.gather(commit, *reads) == ["ok", [(1,)], [(ROWS,)], [(4 * ROWS + 1,)]]


async def a_writer_comes_amid_the_resolution(cluster, large, other) -> None:
    heard = []
    listener = type("Listener", (), {"note": lambda _self, keys, _timestamp: heard.extend(keys)})()
    leader_of(cluster).listeners.append(listener)
    await escalated(cluster, large, INSERT)
    with patch("shardforge.shard.leader.resolution.KEYS_A_STEP", 2):
        await large.run("COMMIT")
        await other.run("UPDATE t SET n = n + 1 WHERE id = 1001")
        assert await other.value("SELECT sum(n) FROM t") == ROWS + 1
        assert leader_of(cluster).pending.with_spans
    await until(lambda: not leader_of(cluster).pending.commits)
    assert await other.value("SELECT n FROM t WHERE id = 1001") == 2
    assert len(heard) == ROWS + 1


async def replaced_versions_are_swept(cluster, large, _other) -> None:
    leader = leader_of(cluster)
    await until(lambda: not leader.unqueued_until, 100)
    await escalated(cluster, large, "DELETE FROM t")
    await large.run("COMMIT")
    await until(lambda: leader.engine.first(*mvcc.versions_of(b"r", b"s")) is None, 100)


MUTANTS = {
    "new keys are locked past spans": (
        new_rows_keep_others_from_their_own_keys_only,
        mutated(LocalLeader.vacant_since, "if leader.spans and", "if False and"),
    ),
    "lone changes pass spans": (
        locked_rows_stay_locked_and_new_ones_pass,
        mutated(Draft.lock, "if leader.spans else", "if False else"),
    ),
    "lone changes fail when spans change": (
        lone_changes_wait_for_spans_and_then_share_an_entry,
        mutated(LoneWait._go_on, " or isinstance(ending, SpansChangedError)", ""),
    ),
    "waiters stay in their queues": (
        a_waiter_does_not_get_a_row_that_a_span_takes_over,
        mutated(span_locks.hold_spans, "wait.table is leader.locks", "False"),
    ),
    "spans take the rows of others": (
        a_row_that_was_locked_before_stays_its_holders,
        mutated(span_locks.conflicting_spans, "leader.locks.holds(key, txn)", "None"),
    ),
    "spans are not reclaimed": (spans_outlive_their_leader, mutated(reclaim._accept, "claim.spans", "()")),
    "spans are not checked": (
        lost_spans_fail_the_commit,
        mutated(RowLocks.holds_any, " or self.spans is not None", ""),
    ),
    "forgotten keys count as vacant": (
        its_own_forgotten_keys_are_taken,
        mutated(Transaction.lock_new, "not rewrites and ", ""),
    ),
    "reads of keys ignore spans": (
        readers_wait_for_a_commit_that_lists_no_keys,
        mutated(Pending.on, "self.with_spans", "()"),
    ),
    "scans ignore spans": (
        readers_wait_for_a_commit_that_lists_no_keys,
        mutated(PendingCommit.touches, "self.spans is not None", "False"),
    ),
    "writers overtake the resolution": (
        a_writer_comes_amid_the_resolution,
        mutated(SpanResolution.begin, "= self._order", "= None"),
    ),
}


@pytest.mark.parametrize("scene", [*dict.fromkeys(scene for scene, _ in MUTANTS.values()), replaced_versions_are_swept])
def test_the_scene_holds(scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    scene, mutant = MUTANTS[name]
    with mutant, pytest.raises(AssertionError):
        play(scene)


@pytest.mark.parametrize("kind", [LockSpans, Unlock, Prewrite, Finish])
def test_the_transaction_commits_although_its_leader_is_lost_at_a_call(kind: type) -> None:
    async def scene(cluster, large, other) -> None:
        held = cluster.hold(kind, sender=LARGE, answers=True)
        work = large.start(INSERT, "UPDATE t SET n = n + 1", "COMMIT")
        await held.caught()
        await cluster.crash(LEADER)
        held.drop()
        assert await work == "ok"
        assert await other.rows("SELECT count(*), sum(n) FROM t") == [(2 * ROWS, 3 * ROWS)]

    with patch.object(recovery, "LISTED_MAX", 50):
        play(scene)
