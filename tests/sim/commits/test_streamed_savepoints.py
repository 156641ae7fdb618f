"""ROLLBACK TO takes streamed writes back, beside other transactions, late calls and lost leaders."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from shardforge.shard.calls.commits import Stream
from shardforge.shard.leader import bulk_loads, fragments
from shardforge.txn import escalation
from shardforge.txn.bulk import streaming
from tests.sim.commits.test_span_locks import INSERT, LARGE, LEADER, ROWS, leader_of, play
from tests.sim.mutation import mutated
from tests.sim.scenes import until

STREAM = "DELETE FROM t WHERE id < 0"
"""A change begins by streaming what was written before it."""
TOTALS = "SELECT count(*), sum(n) FROM t"


def retracts(parcel) -> bool:
    return bool(parcel.call.retracted)


async def keys_that_are_taken_back_are_free(_cluster, large, other) -> None:
    await large.run("SAVEPOINT s", "INSERT INTO t SELECT 4 * g + 1, 1 FROM generate_series(1, 15) g", STREAM)
    await large.run("ROLLBACK TO s")
    assert await other.outcome("INSERT INTO t VALUES (5, 7)") == "ok"
    await large.run("COMMIT")
    assert await other.rows(TOTALS) == [(ROWS + 1, 7)]


async def a_lock_from_before_the_savepoint_stays(_cluster, large, other) -> None:
    await large.run("SELECT FROM t WHERE id = 40 FOR UPDATE", "SAVEPOINT r", "SELECT FROM t WHERE id = 44 FOR UPDATE")
    await large.run("SAVEPOINT s", "UPDATE t SET n = 1 WHERE id IN (40, 44)", INSERT, STREAM, "ROLLBACK TO s")
    assert [await other.outcome(f"DELETE FROM t WHERE id = {key}") for key in (40, 44)] == ["55P03"] * 2
    await large.run("ROLLBACK TO r")
    await other.run("DELETE FROM t WHERE id = 44", "INSERT INTO t VALUES (45, 0)")
    await large.run("COMMIT")


async def a_late_call_of_a_cancelled_statement_is_refused(cluster, large, other) -> None:
    await large.run("INSERT INTO t VALUES (2, 5)", "SAVEPOINT s", "SET statement_timeout = '100ms'")
    held = cluster.hold(Stream, sender=LARGE)
    assert await large.start(INSERT, STREAM) == "57014"
    await large.run("ROLLBACK TO s", "UPDATE t SET n = n + 1 WHERE id IN (2, 3)")
    held.release()
    await other.run("UPDATE t SET n = 1 WHERE id = 4")
    await large.run("COMMIT")
    assert await other.rows(TOTALS) == [(ROWS + 1, 7)]


async def the_fragments_of_a_cancelled_statement_come_first(cluster, large, other) -> None:
    await other.run("CREATE TABLE wide (body text)")
    await large.run("SAVEPOINT s", "SET statement_timeout = '100ms'")
    with patch.object(fragments, "FRAGMENT_BYTES", 20):
        insert = "INSERT INTO wide SELECT string_agg(md5(g::text), '') FROM generate_series(1, 900) g"
        assert await large.start(insert, STREAM) == "57014"
        await large.run("ROLLBACK TO s")
        await until(lambda: not any(holder.busy for holder in leader_of(cluster).holders.values()))
    assert await large.value("SELECT count(*) FROM wide") == 0
    await large.run("COMMIT")


async def earlier_intents_come_back_under_another_leader(cluster, large, other) -> None:
    await large.run(INSERT, STREAM, "SAVEPOINT s", "UPDATE t SET n = 9", STREAM, "SET statement_timeout = '50ms'")
    held, undone = cluster.hold(Stream, sender=LARGE, when=retracts), large.start("ROLLBACK TO s")
    await held.caught()
    await cluster.crash(LEADER)
    held.drop()
    assert await undone == "ok"
    await large.run("COMMIT")
    assert await other.rows(TOTALS) == [(2 * ROWS, ROWS)]


MUTANTS = {
    keys_that_are_taken_back_are_free: mutated(bulk_loads.stream, "holder.streamed.pop(key)", "pass"),
    a_lock_from_before_the_savepoint_stays: mutated(escalation._chosen, " and key not in earlier", ""),
    a_late_call_of_a_cancelled_statement_is_refused: mutated(bulk_loads.stream, "call.step < holder.step or ", ""),
    the_fragments_of_a_cancelled_statement_come_first: mutated(bulk_loads.stream, "await leader.idle(txn)", "pass"),
    earlier_intents_come_back_under_another_leader: mutated(streaming._spill_undo, "key in intents", "False"),
}


@pytest.mark.parametrize("scene", MUTANTS)
def test_the_scene_holds(scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MUTANTS)
def test_a_broken_build_is_noticed(scene) -> None:
    with MUTANTS[scene], pytest.raises(AssertionError):
        play(scene)
