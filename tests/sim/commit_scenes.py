"""Scenes that each put one rule of the commit protocol to the test. Their assertions are about what clients see.

Node 1 is the controller, node 2 leads shard 1, and node 3 leads shard 2. The `client` is at node 4, which has no
replica, so all its calls can be held back. The `other` one is at node 1. A commit's record is beside its first write.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any

import pytest

from shardforge.shard.calls.commits import Decide, Finish, Inquire, OnePhaseCommit, Prewrite
from shardforge.shard.calls.controller import Allocate
from shardforge.shard.calls.locks import Unlock
from shardforge.shard.calls.messages import TxnCall
from shardforge.shard.leader.reclaim import LIVING, LOCK_RECLAIM
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, Held, SceneClient, boundary_of, run_scene, until

CLIENT = 4
SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ"
SERIALIZABLE = "BEGIN ISOLATION LEVEL SERIALIZABLE"
CHILDREN = "CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t)"
ORPHANS = "SELECT count(*) FROM child WHERE parent NOT IN (SELECT id FROM t)"
NOTES = "CREATE TABLE notes (n int) WITH (sharding = 'range')"
"""It lies in shard 2, and its writers lock no row."""


def add(row: int, amount: int = 1) -> str:
    return f"UPDATE t SET n = n + {amount} WHERE id = {row}"


def read(row: int) -> str:
    return f"SELECT n FROM t WHERE id = {row}"


async def moment() -> None:
    """Let everything happen that is not held back. Nobody is taken for silent in so short a time."""
    await asyncio.sleep(0.08)


class Stage:
    """Table `t` has the rows `a` and `a2` in shard 1, and `b` and `b2` in shard 2, all with n = 0."""

    def __init__(self, cluster: Cluster, client: SceneClient, other: SceneClient) -> None:
        self.cluster, self.client, self.other = cluster, client, other
        self.a2, *_, self.a = sorted(cluster.ids_in(1), key=boundary_of)
        self.b, self.b2 = cluster.ids_in(2)[:2]

    def hold(self, call: type, **how: object) -> Held:
        return self.cluster.hold(call, sender=CLIENT, **how)

    def hold_timestamp(self, node: int, **how: object) -> Held:
        return self.cluster.hold(Allocate, sender=node, when=lambda parcel: parcel.call.count, **how)

    async def start(self, held: Held, *statements: str) -> asyncio.Task[str]:
        """Let the client run until a message is held back."""
        outcome = self.client.start(*statements)
        await held.caught()
        await moment()
        return outcome

    @property
    def both(self) -> tuple[str, ...]:
        return "BEGIN", add(self.a), add(self.b), "COMMIT"

    async def commit_unfinished(self) -> None:
        """The client has its answer, while `b` is still an intent."""
        self.hold(Finish, count=None)
        await self.client.run(*self.both)

    async def miss_reclaim(self, shard: int) -> None:
        """Node 1 begins to lead a shard, and does not reach the client's node."""
        held = self.cluster.hold(LOCK_RECLAIM, to=CLIENT, count=None)
        await self.cluster.lead(shard, 1)
        await until(lambda: held.time_out() or self.cluster[1].services.leaders.led[shard].open)
        held.drop()

    async def while_silent(self, leader: int, work: Awaitable[object]) -> object:
        """Run work that waits for the client, while a leader does not reach the client's node."""
        held, task = self.cluster.hold(LIVING, sender=leader, to=CLIENT, count=None), asyncio.ensure_future(work)
        await until(lambda: held.time_out() or task.done())
        held.drop()
        return task.result()

    async def remove_records(self) -> None:
        await self.cluster[CLIENT].store.coordinator.records.remove()
        await moment()

    async def kill_client(self) -> None:
        incarnation = self.cluster[CLIENT].store.membership.incarnation
        await self.cluster.crash(CLIENT)
        await self.cluster[1].services.oracle.report_exit(incarnation)

    async def expect(self, count: int, *rows: int) -> None:
        found = [await self.other.value(read(row)) for row in rows]
        assert found == [count] * len(rows), f"the rows have {found}, not {count}"


Scene = Callable[[Stage], Awaitable[None]]


def play(scene: Scene, seed: int = 0) -> None:
    async def staged(cluster: Cluster) -> None:
        await cluster.lead(1, 2)
        await cluster.lead(2, 3)
        s = Stage(cluster, await cluster.session(CLIENT), await cluster.session(1))
        await s.other.run("CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0)")
        await s.other.run(f"INSERT INTO t VALUES ({s.a}), ({s.a2}), ({s.b}), ({s.b2})")
        await moment()
        await scene(s)

    run_scene(staged, nodes=4, seed=seed)


def assert_fails(scene: Scene, *changes: AbstractContextManager[object]) -> None:
    """With these changes of the build, the scene fails an assertion of its own. An internal error does not count."""
    with ExitStack() as stack:
        for change in changes:
            stack.enter_context(change)
        with pytest.raises(AssertionError) as noticed:
            play(scene)
    assert noticed.traceback[-1].path.is_relative_to(Path(__file__).parent)


def noticing(mutants: list[Any]) -> Callable[..., None]:
    """The test that each scene fails when a piece of a function is replaced."""

    @pytest.mark.mutant
    @pytest.mark.parametrize(("scene", "function", "old", "new"), mutants, ids=[one[0].__name__ for one in mutants])
    def test(scene: Scene, function: Callable[..., Any], old: str, new: str) -> None:
        assert_fails(scene, mutated(function, old, new))

    return test


# ---- reads and timestamps (R1, R2) -------------------------------------------------------------------


async def a_scan_meets_an_intent(s: Stage) -> None:
    await s.commit_unfinished()
    assert await s.other.value("SELECT sum(n) FROM t") == 2


async def a_read_without_a_timestamp_meets_an_intent(s: Stage) -> None:
    reader = await s.cluster.session(3)
    await s.commit_unfinished()
    assert await reader.value(read(s.b)) == 1


async def a_short_scan_at_the_leader_follows_a_commit(s: Stage) -> None:
    reader, scan = await s.cluster.session(3), "SELECT n FROM ranged WHERE id >= 1 ORDER BY id LIMIT 1"
    await s.client.run("CREATE TABLE ranged (id int PRIMARY KEY, n int) WITH (sharding = 'range')")
    await s.client.run("INSERT INTO ranged VALUES (1, 0)")
    for count in range(1, 5):
        held = s.hold(Prewrite, to=2)  # so the commit takes the other leader's timestamp
        commit = await s.start(held, "BEGIN", add(s.a), f"UPDATE ranged SET n = {count} WHERE id = 1", "COMMIT")
        held.release()
        await commit
        await until(lambda: not s.cluster[3].services.leaders.led[2].holders)
        assert await reader.value(scan) == count


async def a_follower_is_read_beside_an_intent(s: Stage) -> None:
    await s.commit_unfinished()
    await s.other.run(SNAPSHOT, read(s.b2))
    await moment()
    await s.expect(1, s.b, s.a)


async def a_reader_comes_while_a_timestamp_is_on_its_way(s: Stage) -> None:
    """A node's own readers allocate their snapshots, and so do the statements of a process without its lease."""
    node, held = s.cluster[CLIENT], s.hold_timestamp(CLIENT, answers=True)
    earlier = node.begin(node.store.oracle.next())
    await held.caught()
    await s.other.run(add(s.a))
    committed = max(one.store.oracle.last for one in s.cluster.nodes)
    snapshot = node.begin(node.store.oracle.next())
    await moment()
    held.release()
    assert await earlier < committed < await snapshot


async def a_new_leader_has_yet_to_apply_a_commit(s: Stage) -> None:
    await s.client.run(add(s.a))
    await s.cluster.crash(2)
    s.cluster.world.slow |= {1, 3}
    readers = [await s.cluster.session(CLIENT) for _ in range(8)]  # a single one may ask after it is applied
    found = await asyncio.gather(*[reader.value(read(s.a)) for reader in readers], s.other.value(read(s.a)))
    assert set(found) == {1}


async def _a_snapshot_begins_before_a_prewrite(s: Stage, leader: int, waiting: int, prewritten: int) -> None:
    held = s.hold(Prewrite, to=leader)
    commit = await s.start(held, *s.both)
    await s.other.run(SNAPSHOT, read(waiting))
    held.release()
    await commit
    await s.expect(0, prewritten)


async def a_snapshot_begins_before_the_intents(s: Stage) -> None:
    await _a_snapshot_begins_before_a_prewrite(s, 3, s.b, s.a)


async def a_snapshot_begins_before_the_anchor_is_prewritten(s: Stage) -> None:
    await _a_snapshot_begins_before_a_prewrite(s, 2, s.a, s.b)


async def a_copy_of_a_prewrite_comes_after_the_timestamp(s: Stage) -> None:
    prewrite, decision = s.hold(Prewrite, to=2), s.hold(Decide)
    commit = await s.start(prewrite, *s.both)
    prewrite.time_out()
    await decision.caught()
    await s.other.run(SNAPSHOT, read(s.a2))
    prewrite.release()
    first = asyncio.create_task(s.other.value(read(s.a)))
    await moment()
    decision.release()
    await commit
    await s.expect(await first, s.b)


async def a_reader_takes_the_pending_commits_of_a_silent_process(s: Stage) -> None:
    held = s.hold(Decide)
    commit = await s.start(held, *s.both)
    await s.other.run(SNAPSHOT)
    first = await s.while_silent(2, s.other.value(read(s.a)))
    held.release()
    await commit
    await s.expect(first, s.b)


# ---- checks (R3) -------------------------------------------------------------------------------------


async def a_row_that_was_read_changes_before_the_timestamp(s: Stage) -> None:
    """The client has not seen the other's write, so whoever sees that has to see the client's too."""
    await s.client.run(SERIALIZABLE, read(s.b), add(s.a))
    held = s.hold_timestamp(2)
    commit = await s.start(held, "COMMIT")
    await s.other.run(add(s.b), SERIALIZABLE, read(s.b))
    held.release()
    await s.expect(await commit == "ok", s.a)


async def two_insert_what_the_other_has_found_absent(s: Stage) -> None:
    await s.client.run(SERIALIZABLE, read(-1), "INSERT INTO t VALUES (-2)")
    await s.other.run(SERIALIZABLE, read(-2), "INSERT INTO t VALUES (-1)", "COMMIT")
    assert await s.client.outcome("COMMIT") == "40001"


async def a_child_loses_its_lock_on_a_parent_in_another_shard(s: Stage) -> None:
    await s.client.run(CHILDREN, "BEGIN", f"INSERT INTO child VALUES ({s.a}, {s.b})")
    await s.miss_reclaim(2)
    await s.other.run(f"DELETE FROM t WHERE id = {s.b}")
    await s.client.outcome("COMMIT")
    assert await s.other.value(ORPHANS) == 0


async def a_transaction_without_writes_loses_its_lock(s: Stage) -> None:
    await s.client.run("BEGIN", f"{read(s.a)} FOR UPDATE")
    await s.miss_reclaim(1)
    await s.other.run(add(s.a))
    assert await s.client.outcome("COMMIT") == "40001"


async def a_child_is_newer_than_the_snapshot_of_a_delete(s: Stage) -> None:
    await s.client.run(CHILDREN, SNAPSHOT, read(s.b))
    await s.other.run(f"INSERT INTO child VALUES ({s.a}, {s.b})")
    await s.client.outcome(f"DELETE FROM t WHERE id = {s.b}", "COMMIT")
    assert await s.other.value(ORPHANS) == 0


# ---- locks and reclaims (R4, R6) -------------------------------------------------------------------


async def _lose_a_to_the_other(s: Stage, locking: str) -> None:
    await s.client.run("BEGIN", locking)
    await s.miss_reclaim(1)
    await s.other.run(add(s.a))


async def a_writer_loses_its_lock(s: Stage) -> None:
    await _lose_a_to_the_other(s, add(s.a))
    await s.expect(1 + (await s.client.outcome("COMMIT") == "ok"), s.a)


async def a_lost_lock_is_claimed_at_the_next_leader(s: Stage) -> None:
    await _lose_a_to_the_other(s, add(s.a))
    await s.cluster.lead(1, 3)
    await s.expect(1 + (await s.client.outcome("COMMIT") == "ok"), s.a)


async def a_lost_lock_is_made_stronger(s: Stage) -> None:
    await _lose_a_to_the_other(s, f"{read(s.a)} FOR SHARE")
    await s.expect(1 + (await s.client.outcome(f"UPDATE t SET n = 1 WHERE id = {s.a}", "COMMIT") == "ok"), s.a)


async def a_lock_is_lost_while_the_leader_allocates_the_timestamp(s: Stage) -> None:
    held = s.hold_timestamp(2)
    commit = await s.start(held, add(s.a))
    await s.while_silent(2, s.other.run(add(s.a)))
    held.release()
    await s.expect(1 + (await commit == "ok"), s.a)


async def a_parent_gets_a_child_while_its_delete_has_no_lock(s: Stage) -> None:
    await s.client.run(CHILDREN, "BEGIN", f"DELETE FROM t WHERE id = {s.b}")
    await s.miss_reclaim(2)
    await s.other.run(f"INSERT INTO child VALUES ({s.a}, {s.b})")
    await s.client.outcome("COMMIT")
    assert await s.other.value(ORPHANS) == 0


async def a_grant_comes_after_the_next_reclaim(s: Stage) -> None:
    row, held = s.cluster.ids_in(1)[-1], s.hold(TxnCall, answers=True)
    await s.other.run(f"DELETE FROM t WHERE id = {row}")
    first = await s.start(held, "BEGIN", f"INSERT INTO t VALUES ({row})", "COMMIT")
    await s.cluster.lead(1, 1)
    second = await s.other.outcome(f"INSERT INTO t VALUES ({row})")
    held.release()
    assert {await first, second} == {"ok", "23505"}


async def a_lock_is_given_back_late_and_was_taken_again(s: Stage) -> None:
    held = s.hold(Unlock)
    undone = await s.start(held, "BEGIN", "SAVEPOINT before", add(s.a), "ROLLBACK TO before")
    held.time_out()
    await undone
    await s.client.run(add(s.a))
    held.release()
    second = s.other.start(add(s.a))
    await moment()
    await s.client.run("COMMIT")
    await second
    await s.expect(2, s.a)


# ---- records (R5) ------------------------------------------------------------------------------------


async def _the_first_copy_comes_after_the_record_has_gone(s: Stage, held: Held) -> None:
    await s.other.run(add(s.a))
    await s.remove_records()
    held.release()
    await moment()
    await s.expect(2, s.a)


async def a_commit_comes_again_to_the_same_tenure(s: Stage) -> None:
    held = s.hold(OnePhaseCommit)
    commit = await s.start(held, add(s.a))
    held.time_out()
    await commit
    await _the_first_copy_comes_after_the_record_has_gone(s, held)


async def a_commit_comes_again_to_a_later_tenure(s: Stage) -> None:
    held = s.hold(OnePhaseCommit)
    commit = await s.start(held, add(s.a))
    await s.cluster.lead(1, 1)
    await commit
    await s.cluster.lead(1, 2)
    await _the_first_copy_comes_after_the_record_has_gone(s, held)


async def a_commit_loses_its_answer_and_then_its_locks(s: Stage) -> None:
    held = s.hold(OnePhaseCommit, answers=True)
    commit = await s.start(held, add(s.a))
    await s.miss_reclaim(1)
    held.drop()
    await s.expect(await commit == "ok", s.a)


async def a_decision_comes_after_its_intents_were_dropped(s: Stage) -> None:
    held = s.hold(Decide)
    commit = await s.start(held, *s.both)
    await s.while_silent(3, s.other.run(read(s.b)))
    held.release()
    await s.expect(await commit == "ok", s.a, s.b)


async def a_process_dies_after_its_second_attempt(s: Stage) -> None:
    s.hold(Finish, count=None)
    commit = await s.start(s.hold(Decide), "BEGIN", add(s.a), add(s.a2), add(s.b), "COMMIT")
    await s.cluster.lead(1, 1)
    await commit
    await s.kill_client()
    await s.expect(1, s.a, s.b)


async def records_are_removed_beside_an_intent(s: Stage) -> None:
    await s.commit_unfinished()
    await s.remove_records()
    await s.expect(1, s.a, s.b)


async def a_split_moves_the_anchor_of_an_intent(s: Stage) -> None:
    await s.commit_unfinished()
    await s.cluster.split(1, boundary_of(s.a))
    await s.expect(1, s.a, s.b)


async def a_decision_comes_right_behind_a_split(s: Stage) -> None:
    held = s.hold(Decide)
    commit = await s.start(held, *s.both)
    s.cluster.world.slow |= {1, 2, 3}
    split = asyncio.create_task(s.cluster.split(1, boundary_of(s.a)))
    await until(lambda: s.cluster[2].services.leaders._reshaping)
    s.cluster.world.slow.clear()
    reclaims = s.cluster.hold(LOCK_RECLAIM, to=CLIENT, count=None)
    held.release()
    await asyncio.wait({commit}, timeout=0.3)
    reclaims.release()
    await asyncio.gather(split, commit)
    assert await s.other.value("SELECT sum(n) FROM t") == 2


# ---- dead processes (R8) -----------------------------------------------------------------------------


async def _a_check_is_added_after_the_writer_has_died(s: Stage, held: Held) -> None:
    await s.start(held, "INSERT INTO notes VALUES (-1)")
    await s.kill_client()
    added = s.other.start("ALTER TABLE notes ADD CHECK (n > 0)")
    pending = s.cluster[3].services.leaders.led[2].pending.commits
    await until(lambda: added.done() or any(one.is_awaited for one in pending.values()))
    held.release()
    await moment()
    seen = await added, await s.other.rows("SELECT n FROM notes")
    assert seen == ("ok", []), seen


async def a_commit_arrives_after_its_process_has_died(s: Stage) -> None:
    await s.client.run(NOTES)
    await _a_check_is_added_after_the_writer_has_died(s, s.hold(OnePhaseCommit, to=3))


async def a_commit_waits_for_its_timestamp_while_its_process_dies(s: Stage) -> None:
    await s.client.run(NOTES)
    await moment()
    await _a_check_is_added_after_the_writer_has_died(s, s.hold_timestamp(3))


# ---- what a client is told -----------------------------------------------------------------------


async def a_lost_lock_lets_in_a_duplicate(stage: Stage, how: str = "") -> None:
    await stage.other.run(f"CREATE TABLE numbers (n int UNIQUE {how})")
    await stage.client.run("BEGIN", add(stage.a))
    await stage.miss_reclaim(1)
    await stage.other.run("BEGIN", add(stage.a), "INSERT INTO numbers VALUES (1)", "COMMIT")
    assert await stage.client.outcome("INSERT INTO numbers VALUES (1)", "COMMIT") == "40001"
    await stage.client.run("ROLLBACK", "BEGIN", add(stage.a))
    assert await stage.client.outcome("INSERT INTO numbers VALUES (1)", "COMMIT") == "23505"


async def a_lost_lock_lets_in_a_deferred_duplicate(stage: Stage) -> None:
    await a_lost_lock_lets_in_a_duplicate(stage, "DEFERRABLE INITIALLY DEFERRED")


async def a_commit_finds_a_shard_without_a_leader(stage: Stage) -> None:
    held = stage.hold(Prewrite, to=3, count=None)
    assert await stage.client.outcome(*stage.both) == "40001"
    held.drop()
    assert await stage.other.value("SELECT sum(n) FROM t") == 0


async def a_commit_of_unknown_outcome_was_never_received(stage: Stage) -> None:
    commits, questions = stage.hold(OnePhaseCommit), stage.hold(Inquire, count=None)
    outcome = await stage.start(commits, add(stage.a))
    await stage.cluster.lead(1, 1)
    assert await outcome == "40003"
    assert await stage.other.value(read(stage.a)) == 0
    questions.drop()
    assert await stage.other.value(f"{read(stage.a)} FOR UPDATE") == 0, "the client may have repeated it by now"
