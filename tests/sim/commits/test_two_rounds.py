"""Leaders allocate the timestamp, and the client does not wait for `Finish`: scenes, and builds that fail them."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.shard.calls.commits import Decide, Finish, Prewrite
from shardforge.shard.calls.controller import Renew
from shardforge.shard.calls.locks import Unlock
from shardforge.shard.leader import commits, locking, reclaim, validation
from shardforge.sim.network import RAFT
from shardforge.txn.attempt import Attempt
from shardforge.txn.commit import CommitProcess
from tests.sim import commit_scenes as scenes
from tests.sim.commit_scenes import CLIENT, SNAPSHOT, Stage, add, moment, read
from tests.sim.mutation import mutated
from tests.sim.scenes import Held, SceneClient


def lock(row: int) -> str:
    return f"{read(row)} FOR UPDATE"


# ---- timestamps (R1, R8) -----------------------------------------------------------------------------


async def a_snapshot_begins_while_a_turn_waits_for_its_timestamps(s: Stage) -> None:
    held = s.hold_timestamp(2, answers=True)
    commit = await s.start(held, "BEGIN", add(s.a), "COMMIT")
    await s.other.run(SNAPSHOT)
    first = asyncio.create_task(s.other.value(read(s.a)))
    await moment()
    held.release()
    await commit
    await moment()
    await s.expect(await first, s.a)


async def a_leader_is_lost_with_the_only_copy_of_an_intent(s: Stage) -> None:
    await s.client.run(*s.both[:-1])
    commit = await s.start(s.cluster.hold(RAFT, sender=3, count=None), "COMMIT")
    await s.cluster.crash(3)
    await s.expect(await commit == "ok", s.a, s.b)


async def only_the_last_timestamp_tells_of_a_death(s: Stage) -> None:
    """The client's process still runs, and neither it nor the anchor's leader hears that it was declared dead."""
    held = s.hold(Prewrite, to=3)
    await s.start(held, *s.both)
    news = s.cluster.hold(Renew, count=None)
    await s.cluster[1].services.oracle.report_exit(s.cluster[CLIENT].store.membership.incarnation)
    held.release()
    await moment()
    news.release()
    await s.expect(0, s.a, s.b)


# ---- scans without a snapshot (R2) -------------------------------------------------------------------

SCAN = "SELECT n FROM ranged WHERE id >= 1 ORDER BY id LIMIT 1"
CHANGE = "UPDATE ranged SET n = 1 WHERE id = 1"


async def _scanner(s: Stage, node: int) -> SceneClient:
    """The table lies in shard 2."""
    reader = await s.cluster.session(node)
    await reader.run("CREATE TABLE ranged (id int PRIMARY KEY, n int) WITH (sharding = 'range')")
    await reader.run("INSERT INTO ranged VALUES (1, 0)")
    await reader.value(SCAN)
    return reader


async def _expect_scanned(s: Stage, commit: asyncio.Task[str], last: Held, reader: SceneClient, late: Held) -> None:
    """The `last` prewrite brings the timestamp, of which the anchor's process hears only by `Decide`."""
    await last.caught()
    await moment()
    s.cluster.hold(Renew, count=None)
    last.release()
    assert await commit == "ok"
    found = asyncio.create_task(reader.value(SCAN))
    await moment()
    late.release()
    assert await found == 1


async def a_merge_brings_intents_to_the_anchor(s: Stage) -> None:
    middle = await s.cluster.split(1)
    await s.cluster.lead(1, 3)
    await s.cluster.lead(middle, 2)
    reader = await _scanner(s, 2)
    commit = await s.start(s.hold(Decide), "BEGIN", add(s.a), add(s.a2), CHANGE, "COMMIT")
    last = s.hold(Prewrite, when=lambda parcel: len(parcel.call.writes) == 1, to=3)
    await s.cluster[1].begin(s.cluster[1].controller.merging.merge(middle))
    await _expect_scanned(s, commit, last, reader, s.hold(Finish, count=None))


async def a_commit_is_answered_before_a_majority_has_it(s: Stage) -> None:
    reader = await _scanner(s, 3)
    s.cluster[CLIENT].store.coordinator.asynchronous = True
    last = s.hold(Prewrite, to=2)
    commit = await s.start(last, "BEGIN", CHANGE, add(s.a), "COMMIT")
    await _expect_scanned(s, commit, last, reader, s.cluster.hold(RAFT, sender=3, count=None))


# ---- locks that outlive the answer -------------------------------------------------------------------


async def _rows_after(s: Stage, commit: asyncio.Task[str], finish: Held, sql: str) -> object:
    """Run a query as soon as the client has its answer, while `Finish` is late by a moment. Its rows, or its error."""

    async def query() -> object:
        await commit
        return await s.other.rows(sql)

    asked = asyncio.create_task(query())
    await finish.caught()
    await moment()
    finish.release()
    return (await asyncio.gather(asked, return_exceptions=True))[0]


async def _expect_free(s: Stage, commit: asyncio.Task[str], row: int) -> None:
    assert await _rows_after(s, commit, s.hold(Finish, count=None), f"{lock(row)} NOWAIT") == [(0,)]


async def the_answer_comes_before_finish(s: Stage) -> None:
    commit = await s.start(s.hold(Finish), *s.both)
    assert commit.done()
    await s.expect(1, s.a, s.b)


async def nowait_meets_a_lock_beside_an_intent(s: Stage) -> None:
    await _expect_free(s, s.client.start("BEGIN", lock(s.b2), *s.both[1:]), s.b2)


async def nowait_of_an_older_snapshot_meets_an_intent(s: Stage) -> None:
    """Its read does not wait for the intent. The row has changed, and is not locked."""
    await s.other.run(SNAPSHOT, read(s.b))
    error = await _rows_after(s, s.client.start(*s.both), s.hold(Finish), f"{lock(s.b)} NOWAIT")
    assert error.sqlstate == "40001"


async def nowait_meets_a_lock_in_a_shard_without_writes(s: Stage) -> None:
    await _expect_free(s, s.client.start("BEGIN", lock(s.b), add(s.a), "COMMIT"), s.b)


async def skip_locked_asks_for_several_rows_at_once(s: Stage) -> None:
    commit = s.client.start("BEGIN", lock(s.b), lock(s.b2), add(s.a), "COMMIT")
    assert len(await _rows_after(s, commit, s.hold(Finish), "SELECT n FROM t FOR UPDATE SKIP LOCKED")) == 4


async def skip_locked_sends_its_candidates(s: Stage) -> None:
    commit = s.client.start("BEGIN", lock(s.b), add(s.a), "COMMIT")
    query = f"SELECT id FROM t WHERE id + 0 = {s.b} LIMIT 1 FOR UPDATE SKIP LOCKED"
    assert await _rows_after(s, commit, s.hold(Finish), query) == [(s.b,)]


async def an_upsert_meets_the_intent_of_a_delete(s: Stage) -> None:
    commit = s.client.start("BEGIN", add(s.a), f"DELETE FROM t WHERE id = {s.b}", "COMMIT")
    upsert = f"INSERT INTO t VALUES ({s.b}, 7) ON CONFLICT DO NOTHING RETURNING n"
    assert await _rows_after(s, commit, s.hold(Finish), upsert) == [(7,)]


async def nowait_meets_a_reclaimed_lock(s: Stage) -> None:
    held = s.hold(Decide)
    commit = await s.start(held, "BEGIN", lock(s.b), add(s.a), "COMMIT")
    await s.cluster.lead(2, 1)
    held.release()
    await _expect_free(s, commit, s.b)


async def nowait_meets_a_lock_that_was_not_given_back(s: Stage) -> None:
    """Its shard gets neither `Prewrite` nor `Check`."""
    await s.cluster.split(1)
    s.hold(Unlock, count=None)
    await s.client.run("BEGIN", "SAVEPOINT before", lock(s.b), "ROLLBACK TO before", add(s.a), add(s.a2))
    await _expect_free(s, s.client.start("COMMIT"), s.b)


async def nowait_follows_a_refused_commit(s: Stage) -> None:
    await s.client.run("BEGIN", lock(s.b), add(s.a))
    await s.miss_reclaim(1)
    await _expect_free(s, s.client.start("COMMIT"), s.b)


async def nowait_meets_a_commit_that_stands_still(s: Stage) -> None:
    held = s.hold(Decide, count=None)
    commit = await s.start(held, "BEGIN", lock(s.b), add(s.a), "COMMIT")
    assert await s.other.outcome(f"{lock(s.b)} NOWAIT") == "55P03"
    again = s.other.start(f"{lock(s.b)} NOWAIT")
    await moment()
    assert again.done(), "only the first request waits"
    held.release()
    await _expect_free(s, commit, s.b)


async def nowait_meets_a_lock_whose_finish_is_lost(s: Stage) -> None:
    s.hold(Finish, count=None)
    await s.client.run("BEGIN", lock(s.b), add(s.a), "COMMIT")
    assert await s.other.outcome(f"{lock(s.b)} NOWAIT") == "ok"


MUTANTS: dict[str, tuple[Any, ...]] = {
    "a turn allocates before it prewrites": (
        a_snapshot_begins_while_a_turn_waits_for_its_timestamps,
        mutated(commits.Decision.prewrite, "self._try_prewrite(call.writes) is None", "False"),
        mutated(
            commits.Decision.stamp,
            "commit, reads =",
            "isinstance(self._call, Decide) or self._try_prewrite(self._call.writes); commit, reads =",
        ),
    ),
    "only the anchor's timestamp counts": (
        scenes.a_snapshot_begins_before_the_intents,
        mutated(CommitProcess._allocated, "*timestamps", "timestamps[0]"),
    ),
    "the anchor's timestamp does not count": (
        scenes.a_snapshot_begins_before_the_anchor_is_prewritten,
        mutated(CommitProcess._allocated, "*timestamps", "timestamps[-1]"),
    ),
    "the timestamp does not wait for the intents": (
        a_leader_is_lost_with_the_only_copy_of_an_intent,
        mutated(commits._Prewriting._answer_if_ready, " and not self._replicating", ""),
    ),
    "a leader ignores the roster of its timestamp": (
        only_the_last_timestamp_tells_of_a_death,
        mutated(commits._Prewriting.stamp, "self._check_still_valid()", "pass"),
    ),
    "the anchor's intents take a timestamp that nobody there has heard of": (
        a_merge_brings_intents_to_the_anchor,
        mutated(commits.Decision.stamp, "= timestamps[first]", "= commit.timestamp = timestamps[first]"),
    ),
    "the anchor's process has not heard of the timestamp": (
        a_commit_is_answered_before_a_majority_has_it,
        mutated(commits.Decision.stamp, "self.leader.oracle.hear(self._timestamp)", "pass"),
    ),
    "NOWAIT never waits": (
        nowait_meets_a_lock_beside_an_intent,
        mutated(locking._lock_in_turn, "await _commits_ended(leader, call)", "pass"),
    ),
    "Prewrite does not tell of the commit": (
        nowait_of_an_older_snapshot_meets_an_intent,
        mutated(commits._Prewriting.prewrite, "self._holder.committing = ", ""),
    ),
    "Check does not tell of the commit": (
        nowait_meets_a_lock_in_a_shard_without_writes,
        mutated(validation.check, "committing = True", "committing = False"),
    ),
    "a reclaim does not tell of the commit": (
        nowait_meets_a_reclaimed_lock,
        mutated(reclaim._accept, "not claim.streaming", "False"),
    ),
    "rows that are locked ahead are refused": (
        skip_locked_asks_for_several_rows_at_once,
        mutated(locking._Offers._take, "_committing_holders(", "False and ("),
    ),
    "candidates of committing holders are skipped": (
        skip_locked_sends_its_candidates,
        mutated(locking._first_free, "_committing_holders(", "False and ("),
    ),
    "a shard that was not told is not waited for": (
        nowait_meets_a_lock_that_was_not_given_back,
        patch.object(Attempt, "reaches_all_locks", lambda _: True),
    ),
    "a refusal does not wait": (
        nowait_follows_a_refused_commit,
        mutated(CommitProcess._conclude, "(isinstance(outcome, Committed) and ", "("),
    ),
    "a slow commit does not wait": (
        nowait_meets_a_commit_that_stands_still,
        mutated(CommitProcess._conclude, "coordinator.client.now() < ", ""),
    ),
    "nobody asks after a lost Finish": (
        nowait_meets_a_lock_whose_finish_is_lost,
        mutated(locking._commits_ended, "leader.contended = True", "pass"),
    ),
}
SCENES = [scene for scene, *_ in MUTANTS.values() if scene.__module__ == __name__]


@pytest.mark.parametrize("scene", [*SCENES, the_answer_comes_before_finish, an_upsert_meets_the_intent_of_a_delete])
def test_clients_see_nothing_wrong(scene: scenes.Scene) -> None:
    scenes.play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    scenes.assert_fails(*MUTANTS[name])
