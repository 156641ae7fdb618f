"""A statement without a snapshot counts only where each of its processes has the definitions in force (R8, R9)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.shard.calls.controller import Allocate, Renew
from shardforge.shard.calls.locks import LockRow
from shardforge.shard.calls.lone_changes import ChangeRow, RunQuery
from shardforge.shard.calls.reads import ReadKeys, ScanSpans
from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.session.fastpath import choice
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.fastpath.routing.routed_plans import RoutedPlans
from shardforge.sql.session.transaction.admission import is_still_admitted
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.transaction import Transaction
from tests.sim.commit_scenes import CLIENT, Scene, Stage, add, noticing, play, read
from tests.sim.commits.test_routed_changes import calls_of, commit_before_the_call, teach
from tests.sim.commits.test_routed_queries import SUM, open_shops
from tests.sim.test_catalog_and_snapshot import ADOPT


async def declare_dead(s: Stage, *nodes: int) -> None:
    """Processes lose their leases and their places on the roster, and hear of that only later."""
    for node in nodes:
        s.cluster[node].store.membership.give_up_lease()
        for call in (Renew, Allocate):
            asyncio.get_running_loop().call_later(1.5, s.cluster.hold(call, sender=node, count=None).release)
    for node in nodes:
        await s.cluster[1].services.oracle.report_exit(s.cluster[node].store.membership.incarnation)


async def a_dead_process_reads_a_row_that_has_moved(s: Stage) -> None:
    held, rows = s.hold(ReadKeys), asyncio.create_task(s.client.rows(read(s.a)))
    await held.caught()
    await declare_dead(s, CLIENT)
    await s.other.run(*ADOPT, "COMMIT")
    held.release()
    assert await asyncio.gather(rows, return_exceptions=True) != [[]]


async def a_dead_process_changes_a_row_of_a_new_child(s: Stage) -> None:
    """The leader is cut off too, so it does not refuse the call."""
    await s.other.run(f"DELETE FROM t WHERE id = {s.a}")
    await declare_dead(s, 2, CLIENT)
    await s.other.run("CREATE TABLE child () INHERITS (t) WITH (sharding = 'range')")
    await s.other.run(f"INSERT INTO child VALUES ({s.a})")
    assert await asyncio.gather(s.client.rows(f"{add(s.a)} RETURNING n"), return_exceptions=True) != [[]]


async def a_dead_process_finds_no_row_in_a_shard_that_it_leads(s: Stage) -> None:
    s.client = await s.cluster.session(2)
    await a_dead_process_changes_a_row_of_a_new_child(s)


async def a_lease_ends_while_rows_are_on_their_way(s: Stage) -> None:
    await open_shops(s)
    await _is_refused_after_its_answer(s, RunQuery, SUM)


async def a_lease_ends_while_no_row_is_reported(s: Stage) -> None:
    missing = add(next(key for key in s.cluster.ids_in(1) if key not in (s.a, s.a2)))
    await teach(s.client, missing)
    await _is_refused_after_its_answer(s, ChangeRow, missing)


async def _is_refused_after_its_answer(s: Stage, call: type, sql: str) -> None:
    held = s.hold(call, answers=True)
    outcome = await s.start(held, sql)
    await declare_dead(s, CLIENT)
    held.release()
    assert await outcome != "ok"


async def _is_declined(s: Stage) -> None:
    """The leader does not compute a change, so the client has to lock the row."""
    calls = calls_of(s)
    await s.client.run(add(s.a))
    assert [call for call in calls if call in (ChangeRow, LockRow)] == [ChangeRow, LockRow]
    await s.expect(1, s.a)


async def the_process_of_the_leader_has_no_lease(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    s.cluster[2].store.membership.give_up_lease()
    await _is_declined(s)


async def the_catalog_of_the_leader_lags(s: Stage) -> None:
    """Only temporary objects are committed without a mark."""
    await teach(s.client, add(s.a, 0))
    s.cluster.hold(PUBLISHED, to=2, count=None)
    await (await s.cluster.session(CLIENT)).run("CREATE TEMP TABLE scratch ()")
    await _is_declined(s)


async def the_catalog_of_the_leader_lags_behind_a_query(s: Stage) -> None:
    await open_shops(s)
    s.cluster.hold(PUBLISHED, to=2, count=None)
    await (await s.cluster.session(CLIENT)).run("CREATE TEMP TABLE scratch ()")
    calls = calls_of(s)
    assert await s.client.value(SUM) == 4
    assert ScanSpans in calls, "the leader has declined, so the client reads the rows itself"


async def a_process_without_a_lease_inserts_a_row(s: Stage) -> None:
    calls = calls_of(s)
    await s.client.run("INSERT INTO t VALUES (998)", "INSERT INTO t VALUES (999)")
    assert ChangeRow in calls, "with a lease, it sends the row to the leader"
    calls.clear()
    s.cluster[CLIENT].store.membership.give_up_lease()
    await s.client.run("INSERT INTO t VALUES (1000)")
    assert ChangeRow not in calls


async def a_trigger_gets_a_new_body_with_the_locked_row(s: Stage) -> None:
    body = "CREATE OR REPLACE FUNCTION scale() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := {}; RETURN NEW; END'"
    await s.other.run(body.format(0), "CREATE TRIGGER scale BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION scale()")
    await s.other.run("BEGIN", body.format("NEW.n * 10"), add(s.a))
    held, change = s.hold(LockRow), s.client.start(add(s.a))
    await commit_before_the_call(s, held, is_announced=False)
    assert await change == "ok"
    await s.expect(110, s.a)


WITHOUT_THE_LEASE = "catalog.is_in_force()", "(not catalog.has_pending_ddl())"
MUTANTS: list[tuple[Scene, Callable[..., Any], str, str]] = [
    (a_dead_process_reads_a_row_that_has_moved, is_still_admitted, *WITHOUT_THE_LEASE),
    (a_dead_process_changes_a_row_of_a_new_child, is_still_admitted, *WITHOUT_THE_LEASE),
    (a_dead_process_finds_no_row_in_a_shard_that_it_leads, choice._try_change, "is_still_admitted(session)", "True"),
    (a_lease_ends_while_rows_are_on_their_way, is_still_admitted, *WITHOUT_THE_LEASE),
    (a_lease_ends_while_no_row_is_reported, RoutedChange.try_finish, "is_still_admitted(self._session)", "True"),
    (the_process_of_the_leader_has_no_lease, RoutedPlans._check_catalog, *WITHOUT_THE_LEASE),
    (the_catalog_of_the_leader_lags, RoutedPlans._check_catalog, " or catalog.position < defined", ""),
    (the_catalog_of_the_leader_lags_behind_a_query, RoutedPlans.query, "self._check_catalog", "max"),
    (a_process_without_a_lease_inserts_a_row, Coordinator.lone_shard, "self.holds_lease()", "True"),
    (
        a_trigger_gets_a_new_body_with_the_locked_row,
        Transaction.settle_locks,
        "self.definitions.has_pending_ddl()",
        "False",
    ),
]


@pytest.mark.parametrize("scene", [mutant[0] for mutant in MUTANTS])
def test_the_rule_holds(scene: Scene) -> None:
    play(scene)


test_a_broken_rule_is_noticed = noticing(MUTANTS)
