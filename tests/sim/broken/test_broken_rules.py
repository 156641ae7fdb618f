"""Builds that each lack a rule of replication, stale reads or backups, and the scene in which a client notices it."""

from __future__ import annotations

import asyncio
import errno
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup.archive import Archive, moments
from shardforge.backup.cluster import renewed
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.errors import DatabaseError
from shardforge.raft.state import Raft
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.copies.copy import Copy
from shardforge.shard.host.lease import Lease
from shardforge.shard.leader.leader import Leader
from shardforge.sim.clients import REFUSED, rows_of
from shardforge.sim.cluster import MAX_STALENESS_MS
from shardforge.sim.network import RAFT
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.session.reading.stale_reads import StaleReading
from shardforge.sql.session.session import Session
from shardforge.storage import mvcc
from shardforge.txn.commit import CommitProcess
from shardforge.txn.feeds.history import History
from shardforge.txn.stale import closed
from shardforge.txn.stale.reader import checked
from tests.sim.commit_scenes import SNAPSHOT, Stage, add, assert_fails, moment, play, read
from tests.sim.mutation import mutated
from tests.sim.scenes import until


async def the_power_fails_while_only_the_leader_has_a_commit(s: Stage) -> None:
    s.cluster.world.broken.update({1: errno.ENOSPC, 3: errno.ENOSPC})
    commit = s.client.start(add(s.a))
    await moment()
    await s.cluster.crash(2)
    s.cluster.world.broken.clear()
    await s.cluster.restart(1, 3)
    assert (await commit, await s.client.value(read(s.a))) == ("ok", 1)


async def a_leader_is_replaced_unawares(s: Stage) -> None:
    reader = await s.cluster.session(2)
    s.cluster.pause(2)
    await s.other.run(add(s.a))
    seen = asyncio.create_task(reader.value(read(s.a)))  # the statement is the first thing that it does on waking
    await moment()
    s.cluster.resume(2)
    assert await seen == 1


async def a_commit_is_lost_with_its_leader(s: Stage) -> None:
    commit = await s.start(s.hold(OnePhaseCommit), add(s.a))
    await s.cluster.crash(2)
    assert await commit == "ok"
    await s.expect(1, s.a)


async def a_replica_lags_behind_a_read_index(s: Stage) -> None:
    s.cluster.hold(RAFT, sender=2, to=1, count=None)
    await s.client.run(add(s.a))
    await s.other.run(SNAPSHOT, read(s.a2))
    await s.expect(1, s.a)


# ---- stale reads -------------------------------------------------------------------------------------


async def _follower(s: Stage, level: str) -> Session:
    """A session at node 3, which follows shard 1."""
    await asyncio.sleep(MAX_STALENESS_MS / 1000)
    session = s.cluster[3].session(await s.cluster[3].lifecycle.stale_reads.ready("bounded"))
    await session.execute(f"SET shardforge.consistency_level = '{level}'")
    assert session.instance.is_stale
    return session


async def _unless_refused(session: Session, sql: str) -> list[tuple[Any, ...]] | None:
    try:
        return await rows_of(session, sql)
    except DatabaseError as error:
        if error.sqlstate not in REFUSED:
            raise
        return None
    finally:
        await session.close()


async def a_follower_falls_behind(s: Stage) -> None:
    reader = await _follower(s, "bounded")
    s.cluster.hold(RAFT, sender=2, to=3, count=None)
    await s.client.run(add(s.a))
    await asyncio.sleep(1.2 * MAX_STALENESS_MS / 1000)
    assert await _unless_refused(reader, read(s.a)) in (None, [(1,)])


async def a_stale_read_meets_an_intent(s: Stage) -> None:
    """The follower has one shard's row of the commit as a version, and the other's as an intent."""
    reader = await _follower(s, "eventual")
    await s.commit_unfinished()
    for _ in range(5):  # the first reads have the leaders asked for a newer closed timestamp
        assert await rows_of(reader, "SELECT sum(n) FROM t") in ([(0,)], [(2,)])
        await moment()


async def _until_collected(s: Stage) -> None:
    """Wait until the versions that shard 1 has superseded so far are gone."""
    replica = s.cluster[3].host.find(1)
    before = replica.machine.collected
    await until(lambda: replica.machine.collected > before, 120)


async def a_snapshot_at_a_follower_outlives_its_versions(s: Stage) -> None:
    reader = await _follower(s, "bounded")
    await reader.execute(SNAPSHOT)
    await reader.execute(read(s.a2))
    await s.client.run(add(s.a))
    await _until_collected(s)
    assert await _unless_refused(reader, read(s.a)) in (None, [(0,)])


# ---- backups -----------------------------------------------------------------------------------------


async def _back_up(s: Stage, archive: Archive) -> None:
    await create(LocalCluster(s.cluster[1].instance), archive)


async def _restored(s: Stage, archive: Archive, sql: str) -> list[tuple[Any, ...]] | None:
    instance = s.cluster[1].instance
    await restore(LocalCluster(instance), archive, None, 0, Selection("shardforge", "", "restored"))
    return await _unless_refused(Session(instance, user="shardforge", database="restored"), sql)


async def a_backup_meets_an_intent(s: Stage) -> None:
    await s.commit_unfinished()
    await _back_up(s, archive := memory_archive())
    assert await _restored(s, archive, "SELECT sum(n) FROM t") == [(2,)]


async def a_deleted_row_is_collected_between_two_backups(s: Stage) -> None:
    await _back_up(s, archive := memory_archive())
    await s.client.run(f"DELETE FROM t WHERE id = {s.a}")
    await _until_collected(s)
    await _back_up(s, archive)
    assert await _restored(s, archive, read(s.a)) == []


async def a_backup_goes_to_a_copy_of_the_place_of_a_run(s: Stage) -> None:
    cluster, archive = LocalCluster(s.cluster[1].instance), memory_archive()
    first = await create(cluster, archive, keep_seconds=600)
    await s.client.run(add(s.a))
    await create(LocalCluster(s.cluster[3].instance), memory_archive())
    await s.cluster.lead(0, 3)
    last = await create(cluster, archive, keep_seconds=600)
    assert list(moments(await archive.backups())) == [(first.until, last.until)]


MUTANTS: dict[str, tuple[Any, ...]] = {
    "acknowledged before it is durable": (
        the_power_fails_while_only_the_leader_has_a_commit,
        mutated(Raft.respond, "self.after_append.append", "self.messages.append"),
    ),
    "a lease without a quorum": (a_leader_is_replaced_unawares, patch.object(Lease, "held", lambda *_: True)),
    "a lost answer taken for a commit": (
        a_commit_is_lost_with_its_leader,
        mutated(CommitProcess._ask_for_record, "RETRY", "Committed(self._coordinator.oracle.last)"),
    ),
    "replicas that are not waited for": (
        a_replica_lags_behind_a_read_index,
        mutated(Copy._prove, "offers[count - 1].index > applied", "False"),
    ),
    "reading at a closed timestamp before its entries are applied": (
        a_follower_falls_behind,
        patch.object(closed, "_holds", lambda *_: True),
    ),
    "timestamps are closed too early": (
        a_stale_read_meets_an_intent,
        mutated(Leader.closed_below, "self.pending.commits.values()", "()"),
    ),
    "bounded readers that accept any age": (
        a_follower_falls_behind,
        patch.object(StaleReading, "_age_us_max", lambda _: None),
    ),
    "reading where versions were collected": (
        a_snapshot_at_a_follower_outlives_its_versions,
        mutated(checked, "timestamp < shard.machine.gc_threshold", "False"),
    ),
    "a backup that does not wait for commits under way": (
        a_backup_meets_an_intent,
        mutated(History._apply, "wait=True", "wait=False"),
    ),
    "a backup that does not know what was deleted": (
        a_deleted_row_is_collected_between_two_backups,
        patch.object(mvcc, "deletions", lambda *_: []),
    ),
    "a backup that gives up changes which the place lacks": (
        a_backup_goes_to_a_copy_of_the_place_of_a_run,
        mutated(renewed, "if since <= old.timestamp", "if True"),
    ),
}


@pytest.mark.parametrize("scene", list(dict.fromkeys(scene for scene, *_ in MUTANTS.values())))
def test_clients_see_nothing_wrong(scene: Any) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    assert_fails(*MUTANTS[name])
