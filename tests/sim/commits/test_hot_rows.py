"""Lone changes wait in their row's queue: a hot row stays fast, and each waiter acts as a transaction does."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.calls.lone_changes import ChangeRow, FindReceipt
from shardforge.shard.leader import lone_changes, lone_waits
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.lone_changes import Draft, LoneChanges
from shardforge.shard.leader.lone_waits import LoneWait
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.instance import Instance
from shardforge.txn.deadlock import DeadlockSearch
from tests.sim.commit_scenes import CHILDREN, CLIENT, Scene, Stage, add, moment, noticing, play, read
from tests.sim.commits.test_routed_changes import teach
from tests.sim.scenes import SceneClient, now, until

LEADER = 2
NODES = (CLIENT, LEADER)
CROWD = 4 * NODES
"""The nodes of the clients of a hot row."""


def leader_of(s: Stage) -> Leader:
    return s.cluster[s.cluster.leader_of(1)].services.leaders.led[1]


async def taught(s: Stage, node: int, sql: str = "") -> SceneClient:
    """A new session whose plan the leader knows. `sql` has the plan and changes nothing."""
    client = await s.cluster.session(node)
    await teach(client, sql or add(s.a, 0))
    return client


async def queued(s: Stage, client: SceneClient, *statements: str) -> asyncio.Task[str]:
    """Let a client run until it has joined a queue of the leader."""
    before, outcome = leader_of(s).locks.waiting, client.start(*statements)
    await moment()
    assert leader_of(s).locks.waiting == before + 1
    return outcome


async def ended(outcome: asyncio.Task[str]) -> str:
    await asyncio.wait([outcome], timeout=3)
    assert outcome.done(), "the statement still waits"
    return outcome.result()


async def expect_nothing_left(s: Stage) -> None:
    await moment()
    leader = leader_of(s)
    assert (len(leader.locks), len(leader.waits), leader.lone.running) == (0, 0, {})


# ---- a hot row ---------------------------------------------------------------------------------------


class Crowd:
    """Clients that increment row `a` without a pause."""

    def __init__(self, s: Stage, sql: str) -> None:
        self._s, self._sql = s, sql
        self._counts = [0] * len(CROWD)
        self._tasks: list[asyncio.Task[None]] = []
        self._goes_on = True

    async def begin(self) -> None:
        await taught(self._s, CLIENT, self._sql.replace("+ 1", "+ 0"))
        clients = [await self._s.cluster.session(node) for node in CROWD]
        self._tasks = [asyncio.create_task(self._work(place, client)) for place, client in enumerate(clients)]
        await self.rounds(2)

    async def _work(self, place: int, client: SceneClient) -> None:
        while self._goes_on:
            await client.run(self._sql)
            self._counts[place] += 1

    async def rounds(self, count: int) -> float:
        """Wait until every client has made so many more commits. Returns the commits in an entry."""
        before, replica = list(self._counts), leader_of(self._s).replica
        applied = replica.machine.applied
        await until(lambda: all(new >= old + count for old, new in zip(before, self._counts, strict=True)))
        return (sum(self._counts) - sum(before)) / (replica.machine.applied - applied)

    async def end(self, others: int) -> None:
        """Stop, and compare the row with the answers. Other clients have added `others`."""
        self._goes_on = False
        await asyncio.gather(*self._tasks)
        await self._s.expect(sum(self._counts) + others, self._s.a)
        await expect_nothing_left(self._s)


async def holds(sql: str, added: int, s: Stage) -> int:
    await s.other.run("BEGIN", sql.format(a=s.a))
    await until(lambda: leader_of(s).locks.waiting == len(CROWD))
    await s.other.run("COMMIT")
    return added


async def holds_two_shards(s: Stage) -> int:
    await s.other.run("BEGIN", add(s.b), add(s.a), "COMMIT")
    return 1


async def changes_the_leader(s: Stage) -> int:
    await s.other.run("BEGIN", add(s.a))
    await s.cluster.lead(1, 3)
    await s.other.run("COMMIT")
    return 1


async def alters_the_table(s: Stage) -> int:
    await s.other.run("ALTER TABLE t ADD note text")
    return 0


ADD = "UPDATE t SET n = n + 1 WHERE id = {a}"
FILTERED = f"{ADD} AND n >= 0"
UPSERT = "INSERT INTO t VALUES ({a}) ON CONFLICT (id) DO UPDATE SET n = t.n + 1"
Disturbance = Callable[[Stage], Awaitable[int]]
"""It returns how much it has added to the row."""
DISTURBANCES: dict[str, Disturbance] = {
    "update": partial(holds, ADD, 1),
    "for update": partial(holds, "SELECT FROM t WHERE id = {a} FOR UPDATE", 0),
    "for share": partial(holds, "SELECT FROM t WHERE id = {a} FOR SHARE", 0),
    "upsert": partial(holds, UPSERT, 1),
    "two shards": holds_two_shards,
    "new leader": changes_the_leader,
    "DDL": alters_the_table,
}


async def a_hot_row_recovers(s: Stage, disturb: Disturbance = DISTURBANCES["update"], sql: str = ADD) -> None:
    crowd = Crowd(s, sql.format(a=s.a))
    await crowd.begin()
    added = await disturb(s)
    await crowd.rounds(4)
    shared = await crowd.rounds(3)
    await crowd.end(added)
    assert shared > 3


async def holders_keep_coming(s: Stage, holder: str = UPSERT, sql: str = FILTERED) -> None:
    """Each holder takes an entry of its own, and the whole crowd takes the next one or two. Nobody starves."""
    crowd, added = Crowd(s, sql.format(a=s.a)), 0
    await crowd.begin()
    rounds = asyncio.create_task(crowd.rounds(6))
    while not rounds.done():
        await s.other.run("BEGIN", holder.format(a=s.a), "COMMIT")
        added += 1
    await crowd.end(added)
    assert added >= 3
    assert rounds.result() > 2.5


@pytest.mark.parametrize("name", DISTURBANCES)
def test_a_hot_row_shares_entries_again_after_a_disturbance(name: str) -> None:
    play(partial(a_hot_row_recovers, disturb=DISTURBANCES[name]))


def test_a_hot_row_shares_entries_between_blocks_that_update_it() -> None:
    play(partial(holders_keep_coming, holder=ADD, sql=ADD))


# ---- the queue ---------------------------------------------------------------------------------------


async def waiters_keep_their_order_and_neighbours_share_an_entry(s: Stage) -> None:
    sql = "UPDATE t SET n = 10 * n + {} WHERE id = " + str(s.a)
    await taught(s, CLIENT, sql.format(0))
    await s.other.run("BEGIN", f"{read(s.a)} FOR UPDATE")
    outcomes = []
    for digit, node in enumerate(3 * NODES, 1):
        statements = ("BEGIN", sql.format(digit), "COMMIT") if digit == 4 else (sql.format(digit),)
        outcomes.append(await queued(s, await s.cluster.session(node), *statements))
    before = leader_of(s).machine.applied
    await s.other.run("COMMIT")
    assert set(await asyncio.gather(*outcomes)) == {"ok"}
    assert leader_of(s).machine.applied == before + 3
    await s.expect(123456, s.a)
    await expect_nothing_left(s)


async def a_delete_keeps_its_place_while_a_foreign_key_holds_the_row(s: Stage) -> None:
    """The row's first holder stops all three waiters. The lock for a foreign key stops only the DELETE."""
    delete, sharer = "DELETE FROM t WHERE id = {}", await s.cluster.session(3)
    deleter = await taught(s, CLIENT, delete.format(s.a2))
    first, last = await taught(s, CLIENT), await taught(s, LEADER)
    await s.other.run("BEGIN", add(s.a))
    await sharer.run("BEGIN", f"{read(s.a)} FOR KEY SHARE")
    updated = await queued(s, first, add(s.a))
    deleted = await queued(s, deleter, delete.format(s.a))
    missed = await queued(s, last, add(s.a))
    await s.other.run("COMMIT")
    assert await ended(updated) == "ok"
    await moment()
    await s.expect(2, s.a)
    assert len(leader_of(s).lone.running) == leader_of(s).locks.waiting == 2
    await sharer.run("COMMIT")
    assert (await ended(deleted), await ended(missed)) == ("ok", "ok")
    assert await s.other.rows(read(s.a)) == []
    await expect_nothing_left(s)


async def a_child_row_keeps_no_update_waiting(s: Stage) -> None:
    await s.other.run(CHILDREN)
    crowd = Crowd(s, add(s.a))
    await crowd.begin()
    await s.other.run("BEGIN", f"INSERT INTO child VALUES (1, {s.a})")
    assert await crowd.rounds(3) > 3
    await s.other.run("COMMIT")
    await crowd.end(0)


async def a_waiter_checks_its_condition_again(s: Stage) -> None:
    sql = f"{add(s.a)} AND n = {{}}"
    clients = [await taught(s, node, sql.format(7)) for node in NODES]
    await s.other.run("BEGIN", add(s.a, 5))
    await clients[0].run(sql.format(5))
    outcomes = [await queued(s, client, sql.format(0)) for client in clients]
    await s.other.run("COMMIT")
    assert [await ended(outcome) for outcome in outcomes] == ["ok", "ok"]
    await s.expect(5, s.a)
    await expect_nothing_left(s)


async def other_tables_are_made_while_changes_wait(s: Stage) -> None:
    clients = [await taught(s, node) for node in 3 * NODES]
    await s.other.run("BEGIN", f"{read(s.a)} FOR UPDATE")
    outcomes = [await queued(s, client, add(s.a)) for client in clients]
    await s.client.run("CREATE TABLE unrelated ()")
    await moment()
    commits, before = s.hold(OnePhaseCommit), leader_of(s).machine.applied
    await s.other.run("COMMIT")
    assert [await ended(outcome) for outcome in outcomes] == ["ok"] * len(clients)
    assert not commits.parcels
    assert leader_of(s).machine.applied - before < len(clients)
    await s.expect(len(clients), s.a)


async def nobody_waits_where_a_transaction_would_not(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.other.run(f"DELETE FROM t WHERE id = {s.a2}", "BEGIN", add(s.a), f"INSERT INTO t VALUES ({s.a2})")
    assert await ended(client.start(add(s.a2))) == "ok"
    await s.other.run("ROLLBACK", "BEGIN", f"{read(s.a)} FOR UPDATE")
    assert await ended(client.start(f"INSERT INTO t VALUES ({s.a2})", f"INSERT INTO t VALUES ({s.a})")) == "23505"


async def a_waiter_is_committed_once_though_its_answer_is_lost(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.other.run("BEGIN", add(s.a))
    answers = s.hold(ChangeRow, answers=True, count=None)
    outcome = await queued(s, client, add(s.a))
    await s.other.run("COMMIT")
    await answers.caught()
    await s.cluster.crash(LEADER)
    assert await outcome == "ok"
    await s.expect(2, s.a)


async def a_copy_of_a_call_keeps_its_place(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.other.run("BEGIN", add(s.a))
    first = s.hold(ChangeRow)
    outcome = client.start(add(s.a))
    await first.caught()
    first.time_out()
    await moment()
    first.release()
    await asyncio.sleep(3)
    assert len(leader_of(s).lone.running) == leader_of(s).locks.waiting == 1
    await s.other.run("COMMIT")
    assert await outcome == "ok"
    await s.expect(2, s.a)


async def a_commit_that_stays_undecided_declines_its_waiter(s: Stage) -> None:
    sql = f"{add(s.a)} AND n >= {{}}"
    client = await taught(s, CLIENT, sql.format(9))
    timestamp = s.hold_timestamp(LEADER, count=None)
    commit = s.other.start("BEGIN", add(s.a), "COMMIT")
    await timestamp.caught()
    outcome = client.start(sql.format(0))
    await moment()
    assert leader_of(s).lone.running
    await asyncio.sleep(lone_waits.COMMIT_SECONDS)
    assert not leader_of(s).lone.running
    timestamp.release()
    assert await asyncio.gather(commit, outcome) == ["ok", "ok"]
    await s.expect(2, s.a)


async def a_waiter_dies(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.other.run("BEGIN", add(s.a))
    outcome = await queued(s, client, add(s.a))
    await s.kill_client()
    await asyncio.gather(outcome, return_exceptions=True)
    await asyncio.sleep(2)
    assert not leader_of(s).locks.waiting
    await s.other.run("COMMIT")
    await s.expect(1, s.a)


async def a_holder_dies(s: Stage) -> None:
    client = await taught(s, LEADER)
    await s.client.run("BEGIN", add(s.a))
    outcome = await queued(s, client, add(s.a))
    await s.cluster.crash(CLIENT)
    assert await ended(outcome) == "ok"
    await s.expect(1, s.a)


# ---- what a session sees of its wait -----------------------------------------------------------------


async def a_wait_is_ended(s: Stage, setting: str, sqlstate: str) -> None:
    clients = [await taught(s, node) for node in NODES]
    await s.other.run("BEGIN", add(s.a))
    for client in clients:
        began = now()
        assert await ended(await queued(s, client, f"SET {setting} = 200", add(s.a))) == sqlstate
        assert 0.19 < now() - began < 0.3
    await s.other.run("LOCK t NOWAIT", "COMMIT")
    await expect_nothing_left(s)
    await s.expect(1, s.a)


async def the_lock_timeout_runs_out(s: Stage) -> None:
    await a_wait_is_ended(s, "lock_timeout", "55P03")


async def the_statement_timeout_runs_out(s: Stage) -> None:
    await a_wait_is_ended(s, "statement_timeout", "57014")


async def waiting_sessions_end(s: Stage) -> None:
    ended_by_other, leaving = [await taught(s, node) for node in NODES]
    process = await ended_by_other.value("SELECT pg_backend_pid()")
    await s.other.run("BEGIN", add(s.a))
    outcomes = [await queued(s, client, add(s.a)) for client in (ended_by_other, leaving)]
    await s.other.run(f"SELECT pg_terminate_backend({process})")
    assert await ended(outcomes[0]) == "08006"
    leaving.close()
    await asyncio.gather(outcomes[1], return_exceptions=True)
    await moment()
    await s.other.run("LOCK t NOWAIT", "COMMIT")
    await expect_nothing_left(s)
    await s.expect(1, s.a)


async def a_cancel_overtakes_its_change(s: Stage) -> None:
    client = await taught(s, CLIENT)
    process, held = await client.value("SELECT pg_backend_pid()"), s.hold(ChangeRow, count=None)
    outcome = client.start(add(s.a))
    await held.caught()
    await s.other.run(f"SELECT pg_cancel_backend({process})")
    assert await outcome == "57014"
    held.release()
    await expect_nothing_left(s)
    await s.expect(0, s.a)


async def a_cancel_comes_after_the_row(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.other.run("BEGIN", add(s.a))
    withdrawal = s.hold(FindReceipt)
    outcome = await queued(s, client, "SET statement_timeout = 200", add(s.a))
    await withdrawal.caught()
    await s.other.run("COMMIT")
    await moment()
    withdrawal.release()
    assert await outcome == "ok"
    await s.expect(2, s.a)


async def others_see_who_waits_for_whom(s: Stage) -> None:
    clients = [await taught(s, node) for node in NODES]
    holder, first, second = [await one.value("SELECT pg_backend_pid()") for one in (s.other, *clients)]
    await s.other.run("BEGIN", add(s.a))
    outcomes = [await queued(s, client, add(s.a)) for client in clients]
    assert len(leader_of(s).lone.running) == 2
    watcher = await s.cluster.session(3)
    assert await watcher.rows("SELECT pid FROM pg_locks WHERE NOT granted") == [(first,), (second,)]
    waiting = "FROM pg_stat_activity, unnest(pg_blocking_pids(pid)) blocker WHERE wait_event_type = 'Lock'"
    found = await watcher.rows(f"SELECT pid, blocker {waiting} AND xact_start IS NOT NULL")
    assert sorted(found) == sorted([(first, holder), (second, holder), (second, first)])
    await s.other.run("COMMIT")
    await asyncio.gather(*outcomes)


async def the_holder_wants_the_table(s: Stage) -> None:
    """The lone change is younger by the clock of their node, so it is the victim."""
    for node in NODES:
        client, holder = await taught(s, node), await s.cluster.session(node)
        await holder.run("BEGIN", add(s.a))
        outcome = await queued(s, client, add(s.a))
        locked = holder.start("LOCK t", "ROLLBACK")
        assert (await ended(outcome), await ended(locked)) == ("40P01", "ok")
    await expect_nothing_left(s)
    await s.expect(0, s.a)


async def the_holder_wants_an_advisory_lock_of_the_waiting_session(s: Stage) -> None:
    client = await taught(s, CLIENT)
    await s.client.run("BEGIN", add(s.a))
    outcome = await queued(s, client, "SELECT pg_advisory_lock(1)", add(s.a))
    locked = s.client.start("SELECT pg_advisory_lock(1)")
    assert await ended(outcome) == "40P01"
    await client.run("SELECT pg_advisory_unlock(1)")
    assert await locked == "ok"


SCENES: list[Scene] = [
    a_child_row_keeps_no_update_waiting,
    a_waiter_is_committed_once_though_its_answer_is_lost,
    a_copy_of_a_call_keeps_its_place,
    a_holder_dies,
    waiting_sessions_end,
    a_cancel_overtakes_its_change,
    a_cancel_comes_after_the_row,
    the_holder_wants_an_advisory_lock_of_the_waiting_session,
]
MUTANTS: list[tuple[Scene, Callable[..., Any], str, str]] = [
    (a_hot_row_recovers, LoneChanges._wait, "began_us is None", "True"),
    (holders_keep_coming, LoneChanges._wait, "began_us is None", "True"),
    (waiters_keep_their_order_and_neighbours_share_an_entry, LoneWait._go_on, "self._gather_followers()", "pass"),
    (a_delete_keeps_its_place_while_a_foreign_key_holds_the_row, LoneChanges._wait, "wait.is_waiting", "False"),
    (a_waiter_checks_its_condition_again, LoneChanges.conclude, "self._leader.locks.release(", "("),
    (nobody_waits_where_a_transaction_would_not, LoneChanges._wait, "not has_row(self._leader, draft.key)", "False"),
    (nobody_waits_where_a_transaction_would_not, RoutedChange.send, "self._new is None", "True"),
    (a_commit_that_stays_undecided_declines_its_waiter, LoneWait.begin, "end, DECLINED", "end, None"),
    (a_commit_that_stays_undecided_declines_its_waiter, Draft._newest, "commit.txn, commit)", "commit.txn, None)"),
    (other_tables_are_made_while_changes_wait, RoutedChange.finish, "not self._is_second_try", "False"),
    (a_waiter_dies, LoneChanges.stop_dead_waiters, "draft.stop_waiting()", "pass"),
    (the_lock_timeout_runs_out, LoneWait.begin, "if timeout_ms:", "if False:"),
    (the_statement_timeout_runs_out, lone_changes.find_receipt, "isinstance(call, FindReceipt)", "False"),
    (others_see_who_waits_for_whom, Instance.transaction_of, "txn in self.store.coordinator.lone", "False"),
    (others_see_who_waits_for_whom, DeadlockSearch.waiting_processes, "txn in self._lone", "False"),
    (the_holder_wants_the_table, RoutedChange.send, "session.lock_owner.transaction = call.txn", "pass"),
]


@pytest.mark.parametrize("scene", [*SCENES, *dict.fromkeys(mutant[0] for mutant in MUTANTS[1:])])
def test_a_lone_change_waits_as_a_transaction_does(scene: Scene) -> None:
    play(scene)


test_a_broken_rule_is_noticed = noticing(MUTANTS)
