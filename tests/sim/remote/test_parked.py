"""Statements that are parked for a row, a lock or a commit, and what may happen to their sessions meanwhile."""

from __future__ import annotations

import asyncio
from functools import partial
from unittest.mock import patch

import pytest

from shardforge.errors import QueryError
from shardforge.server.pgwire.connection import Connection
from shardforge.server.pgwire.flow import Flow
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.calls.locks import LockRow
from shardforge.shard.calls.reads import ReadKeys
from shardforge.shard.leader.local import LocalLeader
from shardforge.sql.session.fastpath.parked_rows import ParkedChange
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.sim.commit_scenes import Scene, Stage, add, moment, play, read
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient
from tests.sim.test_repetition import SYNC, executed, query

PROTOCOLS = {"simple": query, "extended": lambda text: executed(text) + SYNC}


async def speak(s: Stage, client: SceneClient, protocol: str) -> None:
    """Keep a client to one protocol, and have its statements planned: a simple query is parked only then."""
    client.driver.execute = lambda text, _=(): client.driver._answer(PROTOCOLS[protocol](text))
    await client.run("BEGIN", add(s.a, 0), read(s.a), "COMMIT")


async def in_protocol(scene: Scene, protocol: str, s: Stage) -> None:
    await speak(s, s.client, protocol)
    await scene(s)


def lock(row: int) -> str:
    return f"{read(row)} FOR UPDATE NOWAIT"


async def table_is_free(s: Stage) -> bool:
    outcome = await s.other.outcome("BEGIN", "LOCK TABLE t IN SHARE MODE NOWAIT")
    await s.other.run("ROLLBACK")
    return outcome == "ok"


async def a_lock_is_cancelled_while_its_grant_travels(s: Stage) -> None:
    pid, held = await s.client.value("SELECT pg_backend_pid()"), s.hold(LockRow, answers=True)
    update = await s.start(held, "BEGIN", "SAVEPOINT before", add(s.a))
    activity = f"SELECT state, query, pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid = {pid}"
    assert await s.other.rows(activity) == [("active", add(s.a), True)]
    assert await update == "57014"
    held.release()
    await s.client.run("ROLLBACK TO before")
    await moment()
    assert await s.other.outcome(lock(s.a)) == "ok"
    await s.client.run("COMMIT")


async def a_row_gets_free_amid_a_cancel_at_its_leader(s: Stage) -> None:
    holder, waiter = await s.cluster.session(2), await s.cluster.session(2)
    for iterations in range(5):
        await holder.run("BEGIN", add(s.a))
        update = waiter.start("BEGIN", "SAVEPOINT before", add(s.a))
        await moment()
        waiter.driver._connection.interrupt(QueryError("canceled", "57014"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        await holder.run("ROLLBACK")
        await update
        await waiter.run("ROLLBACK")
        assert await holder.outcome(lock(s.a)) == "ok"


async def a_wait_for_a_row_ends_in_three_ways(s: Stage) -> None:
    await s.other.run("BEGIN", f"DELETE FROM t WHERE id = {s.a2}")
    for setting, sqlstate in (("lock_timeout", "55P03"), ("statement_timeout", "57014")):
        assert await s.client.outcome("BEGIN", f"SET LOCAL {setting} = 50", add(s.a2)) == sqlstate
        await s.client.run("ROLLBACK")
    await s.client.run("BEGIN")
    update = asyncio.create_task(s.client.driver.execute(add(s.a2)))
    await moment()
    await s.other.run("COMMIT")
    assert await update == ([], "UPDATE 0")
    assert await s.other.outcome("SET lock_timeout = 1", f"INSERT INTO t VALUES ({s.a2})") == "ok"
    await s.client.run("COMMIT")


async def a_commit_outlasts_its_timeout(s: Stage) -> None:
    held = s.hold(OnePhaseCommit, answers=True)
    commit = await s.start(held, "BEGIN", add(s.b), "SET LOCAL statement_timeout = 30", "COMMIT")
    held.release()
    assert await commit == "ok"
    assert await s.client.value(read(s.b)) == 1


async def a_pipeline_grows_behind_a_read(s: Stage) -> None:
    held, driver = s.hold(ReadKeys), s.client.driver
    first = await s.start(held, read(s.b2))
    failing = executed(add(s.b2)) + executed(f"UPDATE t SET n = 1 / n WHERE id = {s.a}") + executed(add(s.b2)) + SYNC
    driver._connection.data_received(query(add(s.b2)) + failing + 20 * query(add(s.b2)))
    held.release()
    assert await first == "ok"
    answers = [(await asyncio.gather(driver._answer(b""), return_exceptions=True))[0] for _ in range(22)]
    assert answers.pop(1).sqlstate == "22012"
    assert answers == 21 * [([], "UPDATE 1")]
    await s.expect(21, s.b2)


async def a_commit_frees_an_advisory_lock(s: Stage) -> None:
    await s.client.run("BEGIN", "SELECT pg_advisory_xact_lock(1)", add(s.a, 0), "COMMIT")
    assert await s.other.value("SELECT pg_try_advisory_xact_lock(1)")


async def a_client_leaves_amid_its_commit(s: Stage) -> None:
    held = s.hold(OnePhaseCommit)
    commit = await s.start(held, "BEGIN", add(s.a), "COMMIT")
    s.client.close()
    assert await commit == "08006"
    await moment()
    assert not await table_is_free(s), "an index could be built without the row"
    held.release()
    await moment()
    assert await table_is_free(s)
    await s.expect(1, s.a)


async def the_server_ends_amid_a_commit(s: Stage) -> None:
    held = s.hold(OnePhaseCommit)
    commit = await s.start(held, "BEGIN", add(s.a), "COMMIT")
    s.client.driver._connection.shut_down()
    held.release()
    assert await commit == "ok"
    await moment()
    assert s.client.driver.is_closing()


async def one_after_the_other(s: Stage) -> None:
    """They share a cluster, which takes longer to start than they take."""
    await a_lock_is_cancelled_while_its_grant_travels(s)
    await a_row_gets_free_amid_a_cancel_at_its_leader(s)
    await a_wait_for_a_row_ends_in_three_ways(s)
    await a_commit_outlasts_its_timeout(s)
    await a_pipeline_grows_behind_a_read(s)
    await a_commit_frees_an_advisory_lock(s)
    await a_client_leaves_amid_its_commit(s)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("scene", [one_after_the_other, the_server_ends_amid_a_commit])
def test_clients_see_nothing_wrong(scene: Scene, protocol: str) -> None:
    play(partial(in_protocol, scene, protocol))


MUTANTS = {
    "a cancelled lock is kept": (
        a_lock_is_cancelled_while_its_grant_travels,
        patch.object(ParkedChange, "give_up", lambda parked: parked._awaited.give_up()),
    ),
    "a cancelled call stays in the queue": (
        a_row_gets_free_amid_a_cancel_at_its_leader,
        mutated(LocalLeader.try_unlock, "self.leader.end_wait(txn)", "pass"),
    ),
    "a session ends without its parked statement": (
        a_client_leaves_amid_its_commit,
        mutated(Connection._cancel, "self._is_amid_statement()", "False"),
    ),
    "every commit ends without waiting": (
        a_commit_frees_an_advisory_lock,
        mutated(Session.try_conclude, "self.advisory.transactional or ", ""),
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    scene, change = MUTANTS[name]
    with change, pytest.raises(AssertionError) as noticed:
        play(partial(in_protocol, scene, "extended"))
    assert noticed.traceback[-1].name == scene.__name__


@pytest.mark.interpreted
@given_by(play)
async def test_no_coroutine_runs_for_short_statements_at_a_leader_or_elsewhere(s: Stage) -> None:
    for client in (s.client, await s.cluster.session(2)):
        for protocol in PROTOCOLS:
            await speak(s, client, protocol)
            await client.run(add(s.a))
            with patch.object(Flow, "_step", autospec=True, side_effect=Flow._step) as step:
                await client.run(read(s.a), add(s.a), "BEGIN", read(s.b), add(s.a), add(s.b), "COMMIT")
            assert not step.called
    await s.expect(12, s.a)
