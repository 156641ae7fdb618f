"""The races of the rules C1 to C6 (docs/internals/replicated-tables.md), each with the broken build that loses it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.encoding.keys import range_prefix
from shardforge.ids import Timestamp
from shardforge.node.admin import ACCEPT_LOSS
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.calls.reads import ScanSpans
from shardforge.shard.host.quarantine import quarantine
from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.catalog.sharing.remote_locks import RELEASE, REQUEST, RemoteLocks
from shardforge.sql.catalog.sharing.replicated import ReplicatedTables
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.ddl.tables.alter_options import set_options
from shardforge.sql.ddl.tables.alter_table import ROWS_UNDER_THE_LOCK
from shardforge.sql.execute.constraints.foreign_keys import _Reference
from shardforge.sql.execute.constraints.key_actions import Incoming
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.replicated.cache import TableCache
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.replicated.stage import FAR, RAISE, RATE, SELL, Scene, calls, clients, play, warm_up
from tests.sim.scenes import Cluster, now, run_scene, until

REMOVE = "DELETE FROM currency WHERE id = 1"
ORPHANS = (
    "SELECT count(*) FROM sale WHERE currency NOT IN (SELECT id FROM currency)"
    " OR code NOT IN (SELECT code FROM currency)"
)


# ---- stale reads ---------------------------------------------------------------------------------


async def every_write_is_seen_at_once(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    everything = "SELECT * FROM currency ORDER BY id"
    for statements in (
        [RAISE],
        ["INSERT INTO currency VALUES (4, 'd', 40)"],
        ["DELETE FROM currency WHERE id = 4"],
        ["BEGIN", "UPDATE currency SET rate = rate + 1", "COMMIT"],
        ["INSERT INTO currency VALUES (1, 'a', 0) ON CONFLICT (id) DO UPDATE SET rate = 5"],
        ["MERGE INTO currency USING (SELECT 2 n) s ON id = n WHEN MATCHED THEN DELETE"],
        ["ALTER TABLE currency ALTER rate TYPE int USING rate * 2"],
        ["TRUNCATE currency CASCADE"],
    ):
        before = await reader.rows(everything)
        await writer.run(*statements)
        assert before != await reader.rows(everything) == await writer.rows(f"{everything} FOR SHARE"), statements
        await warm_up(reader)


async def a_streamed_write_is_seen_at_once(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("BEGIN", "UPDATE currency SET rate = rate + 1", "INSERT INTO sale VALUES (2, 2)", "COMMIT")
    assert await reader.value(RATE) == 11


async def a_fill_that_overlaps_a_write_is_discarded(cluster: Cluster) -> None:
    writer, reader = await clients(cluster, warm=False)
    await asyncio.sleep(0.3)
    fill = cluster.hold(ScanSpans, sender=FAR, answers=True)
    assert await reader.value(RATE) == 10
    await fill.caught()
    await writer.run(RAISE)
    await asyncio.sleep(0.1)
    fill.release()
    await asyncio.sleep(0.1)
    assert await reader.value(RATE) == 11


async def no_fill_starts_under_a_mark(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    commit = cluster.hold(OnePhaseCommit, sender=2)
    write = writer.start(RAISE)
    await commit.caught()
    assert await reader.value(RATE) == 10
    await asyncio.sleep(0.2)
    commit.release()
    assert await write == "ok"
    assert await reader.value(RATE) == 11


async def an_older_snapshot_reads_its_own_rows(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", RATE)
    await writer.run(RAISE)
    await warm_up(await cluster.session(FAR))
    assert await reader.value(RATE) == 10
    assert await reader.value("SELECT sum(rate) FROM currency") == 60


async def a_partitioned_reader_stops_before_the_writer_goes_on(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    cluster.cut(FAR)
    began = now()
    await writer.run(RAISE)
    assert 3 < now() - began < 7
    read = asyncio.create_task(reader.value(RATE))
    await asyncio.wait({read}, timeout=1)
    assert not read.done() or read.exception() is not None
    read.cancel()


async def a_process_that_joins_learns_of_the_mark(cluster: Cluster) -> None:
    writer, _ = await clients(cluster)
    await cluster[FAR].stop()
    commit = cluster.hold(OnePhaseCommit, sender=2, count=None)
    write = writer.start(RAISE)
    await commit.caught()
    await cluster.restart(FAR)
    reader = await cluster.session(FAR)
    await warm_up(reader)
    commit.release()
    assert await write == "ok"
    assert await reader.value(RATE) == 11


async def a_commit_of_unknown_outcome_keeps_its_mark(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    commit = cluster.hold(OnePhaseCommit, sender=2, count=None)
    await writer.run("SET statement_timeout = 300")
    assert await writer.outcome(RAISE) == "40003"
    await warm_up(reader)
    commit.release()
    await asyncio.sleep(0.5)
    assert await reader.value(RATE) == await writer.value(f"{RATE} FOR SHARE") == 11


async def a_reader_without_a_table_lock_meets_a_reset(cluster: Cluster) -> None:
    """The columnar copy and vector indexes read like this, and would keep a stale row for good."""
    writer, _ = await clients(cluster)
    table = cluster.direct(FAR).catalog.relation(None, "currency", ("public",))
    prefix = range_prefix(table.storage_id, table.indexes[0].number)
    news = [cluster.hold(method, sender=2, to=FAR, count=None) for method in (PUBLISHED, RELEASE)]
    reset = writer.start("ALTER TABLE currency SET (sharding = 'range')")
    await news[0].caught()
    await (await cluster.session(3)).run(RAISE)
    far, near = [await cluster[n].begin(stored_rows(cluster[n].store.coordinator, prefix)) for n in (FAR, 3)]
    for held in news:
        held.release()
    assert await reset == "ok"
    assert far == near


async def an_accepted_loss_empties_the_caches(cluster: Cluster) -> None:
    _, reader = await clients(cluster)
    coordinator = cluster[1].store.coordinator
    await cluster[1].begin(coordinator.clear([[(b"r", b"s")]], Timestamp(0)))
    quarantine(cluster[1].host, cluster[1].host.find(1), "it may lack commits")
    await cluster[2].ask(ACCEPT_LOSS, 1)
    assert await reader.rows(RATE) == []


@pytest.mark.parametrize("commits", [True, False])
def test_a_dead_writers_mark_is_dropped(*, commits: bool) -> None:
    async def scene(cluster: Cluster) -> None:
        writer, reader = await clients(cluster)
        held = cluster.hold(RELEASE, sender=2, count=None) if commits else cluster.hold(OnePhaseCommit, count=None)
        write = writer.start(RAISE)
        await held.caught()
        await cluster.crash(2)
        await write
        await warm_up(reader)
        assert await calls(cluster, reader.run(RATE)) == ["ReadKeys"]
        await until(lambda: 2 not in cluster[FAR].store.membership.roster.values())
        await warm_up(reader)
        held.release()
        await asyncio.sleep(0.5)
        assert await calls(cluster, reader.run(RATE)) == []
        assert await reader.value(RATE) == await reader.value(f"{RATE} FOR SHARE") == 10 + commits

    play(scene)


@given_by(play)
async def test_a_write_that_is_cancelled_while_it_marks_has_no_effect(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    mark = cluster.hold(REQUEST, to=3, count=None)
    await writer.run("SET statement_timeout = 300")
    assert await writer.outcome(RAISE) == "57014"
    mark.release()
    await warm_up(reader)
    assert await calls(cluster, reader.run(RATE)) == []
    assert await reader.value(f"{RATE} FOR UPDATE NOWAIT") == 10


@given_by(play)
async def test_serializable_validates_a_cached_read(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await reader.run("BEGIN ISOLATION LEVEL SERIALIZABLE", "SELECT 1")
    assert await calls(cluster, reader.run(RATE)) == []
    await writer.run(RAISE)
    assert await reader.outcome("INSERT INTO sale VALUES (1, 1)", "COMMIT") == "40001"


# ---- orphans -------------------------------------------------------------------------------------


async def every_removal_waits_for_a_cached_check(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("UPDATE currency SET rate = 0")
    for statements in (
        [REMOVE],
        ["BEGIN ISOLATION LEVEL REPEATABLE READ", REMOVE, "COMMIT"],
        ["UPDATE currency SET id = 7 WHERE id = 1"],
        ["UPDATE currency SET code = 'x' WHERE id = 1"],
        ["BEGIN", "SET CONSTRAINTS ALL DEFERRED", "UPDATE currency SET id = 7 WHERE id = 1", "COMMIT"],
        ["INSERT INTO currency VALUES (1, 'x') ON CONFLICT (id) DO UPDATE SET code = 'x'"],
        ["MERGE INTO currency USING (SELECT 1 n) s ON id = n WHEN MATCHED THEN DELETE"],
    ):
        await warm_up(reader)
        await reader.run("BEGIN")
        assert len(await calls(cluster, reader.run(SELL))) == 1
        removal = writer.start(*statements)
        await asyncio.sleep(1)
        await reader.run("COMMIT")
        assert await removal == "23503", statements
        await writer.run("ROLLBACK", "DELETE FROM sale WHERE id = 1")


async def a_cascade_finds_the_row_of_a_cached_check(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("CREATE TABLE price (currency int REFERENCES currency ON DELETE CASCADE)")
    await writer.run(
        "CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree)", "INSERT INTO tree VALUES (1)"
    )
    await warm_up(reader)
    await reader.run("BEGIN", "INSERT INTO price VALUES (1)")
    # The check of the first table's key takes a snapshot before the wait.
    removal = writer.start(f"WITH first AS (DELETE FROM tree RETURNING id) {REMOVE} AND id IN (TABLE first)")
    await asyncio.sleep(1)
    await reader.run("COMMIT")
    assert await removal == "ok"
    assert await writer.rows("SELECT * FROM price") == []


async def a_check_meets_an_uncommitted_removal(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("BEGIN", REMOVE)
    assert await reader.outcome("INSERT INTO sale VALUES (1, 2, 2, 'b')") == "ok"
    insert = reader.start(SELL)
    await asyncio.sleep(1)
    await writer.run("COMMIT")
    assert await insert == "23503"


async def a_check_sees_its_own_removal(cluster: Cluster) -> None:
    _, reader = await clients(cluster)
    assert await reader.outcome("BEGIN", REMOVE, SELL) == "23503"


async def the_option_is_not_reset_under_a_cached_check(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run(f"INSERT INTO currency SELECT generate_series(4, {ROWS_UNDER_THE_LOCK + 4})")
    await warm_up(reader)
    await reader.run("BEGIN", "INSERT INTO sale VALUES (1, 1, 1)")
    removal = writer.start("ALTER TABLE currency SET (sharding = 'range')", REMOVE)
    await asyncio.sleep(2)
    other = await cluster.session(3)
    await other.run("SET lock_timeout = 100", "INSERT INTO sale VALUES (1, 2, 2)")  # the ALTER blocks nobody
    await reader.run("COMMIT")
    assert await removal == "23503"


@given_by(play)
async def test_a_write_that_removes_no_key_waits_for_no_check(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await reader.run("BEGIN", SELL)
    await writer.run("SET lock_timeout = 200", "UPDATE currency SET id = id, code = code, rate = 0")
    await writer.run("INSERT INTO currency VALUES (1, 'a', 1), (4, 'd', 4) ON CONFLICT (id) DO UPDATE SET rate = 1")
    assert await writer.outcome("DELETE FROM currency WHERE id = 2") == "55P03"
    assert await writer.outcome("TRUNCATE currency CASCADE") == "55P03"


@given_by(play)
async def test_removals_of_different_keys_do_not_wait_for_each_other(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("BEGIN", RAISE)
    await reader.run("BEGIN", "SET LOCAL lock_timeout = 200", "DELETE FROM currency WHERE id = 2")
    await writer.run("SET LOCAL lock_timeout = 200", REMOVE, "COMMIT")
    await reader.run("COMMIT")
    assert await writer.rows("SELECT id FROM currency") == [(3,)]


@given_by(play)
async def test_a_deadlock_over_the_key_lock_is_detected(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("BEGIN", "UPDATE sale SET code = NULL WHERE tenant = 1 AND id = 0")
    await reader.run("BEGIN", SELL)
    reader_pid, writer_pid = [await client.value("SELECT pg_backend_pid()") for client in (reader, writer)]
    removal = writer.start("DELETE FROM currency WHERE id = 2")
    await asyncio.sleep(0.5)
    assert await reader.value(f"SELECT pg_blocking_pids({writer_pid})::text") == f"{{{reader_pid}}}"
    assert sorted([await reader.outcome("DELETE FROM sale WHERE id = 0"), await removal]) == ["40P01", "ok"]


@given_by(play)
async def test_a_dead_process_cannot_commit_what_it_has_checked(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    commit = cluster.hold(OnePhaseCommit, sender=FAR, count=None)
    insert = reader.start(SELL)
    await commit.caught()
    cluster.pause(FAR)
    await writer.run(REMOVE)
    commit.release()
    await asyncio.sleep(0.5)
    cluster.resume(FAR)
    assert await insert != "ok"
    assert await writer.value(ORPHANS) == 0


@given_by(play)
async def test_a_deferred_check_locks_again_after_a_rollback_to_a_savepoint(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await reader.run("BEGIN", "SET CONSTRAINTS ALL DEFERRED", "INSERT INTO sale VALUES (1, 1, 1)")
    await reader.run("SAVEPOINT s", "SET CONSTRAINTS ALL IMMEDIATE", "ROLLBACK TO s")
    await writer.run("SET lock_timeout = 200", REMOVE)
    assert await reader.outcome("COMMIT") == "23503"


# ---- mutants -------------------------------------------------------------------------------------

MUTANTS: dict[str, tuple[Scene, tuple[Any, ...]]] = {
    "no mark": (every_write_is_seen_at_once, (CommitProcess._prepare_attempt, "await self._mark()", "pass")),
    "a lone change": (every_write_is_seen_at_once, (Coordinator.lone_shard, " or self.replicated.has(key)", "")),
    "rows outlive a mark": (
        every_write_is_seen_at_once,
        (ReplicatedTables._on_grant, "self._cache.invalidate(storage)", "pass"),
    ),
    "streamed writes set no mark": (
        a_streamed_write_is_seen_at_once,
        (Streamed.add, "chain(*pieces)", "()"),
    ),
    "a late fill is kept": (
        a_fill_that_overlaps_a_write_is_discarded,
        (TableCache._fill, " and table.generation == generation", ""),
    ),
    "a fill under a mark": (
        no_fill_starts_under_a_mark,
        (ReplicatedTables.allows_fill, "not self._locks.is_used(_mark_of(storage))", "True"),
    ),
    "any snapshot": (an_older_snapshot_reads_its_own_rows, (TableCache._page, "timestamp < index.table.since or ", "")),
    "no lease": (
        a_partitioned_reader_stops_before_the_writer_goes_on,
        (TableCache._page, " or not self._coordinator.holds_lease()", ""),
    ),
    "a new process has no marks": (
        a_process_that_joins_learns_of_the_mark,
        (RemoteLocks.learn, "self._locks.grant(note.owner, table, mode)", "pass"),
    ),
    "the mark leaves with the client": (
        a_commit_of_unknown_outcome_keeps_its_mark,
        (
            CommitProcess.abandon,
            "self._marking.cancel()",
            "self._coordinator.replicated.marks.unmark(self._transaction.id)",
        ),
    ),
    "the cache is read while the catalog is marked": (
        a_reader_without_a_table_lock_meets_a_reset,
        (TableCache._page, " or marks.has_pending_ddl()", ""),
    ),
    "lost rows stay cached": (
        an_accepted_loss_empties_the_caches,
        (TableCache.invalidate_everywhere, "sorted(self._tables)", "[]"),
    ),
    "a removal takes no lock": (
        every_removal_waits_for_a_cached_check,
        (Incoming._work, "await current._exclude_cached_checks(run)", "pass"),
    ),
    "a check takes no lock": (
        every_removal_waits_for_a_cached_check,
        (_Reference._try_keep_cached, "return session.", "return True or session."),
    ),
    "a check passes a removal": (
        a_check_meets_an_uncommitted_removal,
        (Incoming._exclude_cached_checks, "REMOVING", "type(REMOVING).SHARE_UPDATE_EXCLUSIVE"),
    ),
    "the search has an old snapshot": (
        a_cascade_finds_the_row_of_a_cached_check,
        (Incoming._exclude_cached_checks, "transaction.begin_statement()", "pass"),
    ),
    "the option changes under a weak lock": (
        the_option_is_not_reset_under_a_cached_check,
        (set_options, "new.replicated != table.replicated", "False"),
    ),
    "a check ignores own writes": (
        a_check_sees_its_own_removal,
        (_Reference._is_cached, " or transaction.has_changed(parent.key)", ""),
    ),
}


def run(scene: Scene) -> None:
    play(scene, streaming=scene is a_streamed_write_is_seen_at_once)


@pytest.mark.parametrize("scene", dict.fromkeys(scene for scene, _ in MUTANTS.values()))
def test_scene(scene: Scene) -> None:
    run(scene)


@pytest.mark.costly
@pytest.mark.parametrize("how", [{"asynchronous": True, "nodes": FAR}, {"processes": 2, "nodes": 6}], ids=str)
@pytest.mark.parametrize("scene", [every_write_is_seen_at_once, every_removal_waits_for_a_cached_check])
def test_scene_in_another_cluster(scene: Scene, how: dict[str, Any]) -> None:
    run_scene(scene, shards=1, **how)


@pytest.mark.mutant
@pytest.mark.interpreted
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_noticed(name: str) -> None:
    scene, mutant = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError):
        run(scene)
