"""The rules by which a leader computes a session's lone change. Each has a mutant, and a scene that notices it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.server.pgwire import frontend
from shardforge.server.pgwire.backend import message
from shardforge.server.pgwire.extended import Extended
from shardforge.shard.calls.controller import Renew
from shardforge.shard.calls.locks import LockRow
from shardforge.shard.calls.lone_changes import ChangeRow, FindReceipt
from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.catalog.sharing.remote_locks import RELEASE
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.execute.fastpath.row_stores import AtLeader
from shardforge.sql.parse import parse
from shardforge.sql.session.fastpath import choice
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.fastpath.routing.routed_plans import RoutedPlans, _RoutedPlan
from shardforge.sql.session.plan_cache.route import Backoff
from shardforge.sql.session.transaction import admission
from tests.sim.commit_scenes import CLIENT, Scene, Stage, add, moment, noticing, play, read
from tests.sim.scenes import Held, SceneClient
from tests.sim.test_catalog_and_snapshot import ADOPT


def calls_of(s: Stage) -> list[type]:
    """The kinds of the client's calls from now on."""
    kinds: list[type] = []

    def note(parcel: Any) -> None:
        if parcel.sender == CLIENT and not parcel.is_answer and parcel.call is not None:
            kinds.append(type(parcel.call))

    s.cluster.world.watchers.append(note)
    return kinds


async def teach(client: SceneClient, sql: str, *params: object) -> None:
    """Run a statement until its leader has the plan."""
    for _ in range(3):
        await client.rows(sql, *params)
        await moment()


async def is_one_call(s: Stage, sql: str) -> bool:
    await teach(s.client, sql)
    calls = calls_of(s)
    await s.client.run(sql)
    return calls.count(ChangeRow) == 1 and LockRow not in calls


async def before_one_sync(client: SceneClient, *statements: str) -> str:
    bind, execute = message(b"B", bytes(8)), message(b"E", bytes(5))
    sent = [message(b"P", frontend.parse_body("", sql, ())) + bind + execute for sql in statements]
    try:
        await client.driver._answer(b"".join(sent) + message(b"S", b""))
    except DatabaseError as error:
        return error.sqlstate
    return "ok"


async def commit_before_the_call(s: Stage, held: Held, *, is_announced: bool) -> None:
    """The other client commits DDL while a call is held. The other nodes may be told of that only later."""
    await held.caught()
    for news in () if is_announced else (PUBLISHED, RELEASE):
        asyncio.get_running_loop().call_later(1, s.cluster.hold(news, count=None).release)
    committing = s.other.start("COMMIT")
    await moment()
    held.release()
    assert await committing == "ok"


# ---- which statements are alone ----------------------------------------------------------------------


async def a_later_statement_fails_before_the_sync(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    assert await before_one_sync(s.client, add(s.a), "SELECT 1 / 0") == "22012"
    await s.expect(0, s.a)


async def an_earlier_statement_fails_at_the_sync(s: Stage) -> None:
    await s.other.run("CREATE TABLE child (parent int REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    await teach(s.client, add(s.a, 0))
    assert await before_one_sync(s.client, "INSERT INTO child VALUES (-1)", add(s.a)) == "23503"
    await s.expect(0, s.a)


async def a_function_in_a_check_writes_a_row_that_fails_at_the_commit(s: Stage) -> None:
    there = await s.cluster.session(2)
    await there.run(
        "CREATE TABLE log (n int REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
        "CREATE FUNCTION logged(n int) RETURNS bool LANGUAGE sql AS 'INSERT INTO log VALUES (n) RETURNING true'",
        "ALTER TABLE t ADD CHECK (n = 0 OR logged(n))",
        "CREATE DOMAIN watched AS int CHECK (logged(VALUE))",
        "CREATE TABLE u (id int PRIMARY KEY, n watched)",
    )
    for sql in (add(s.a, 1000), "INSERT INTO t VALUES (1000, -1)", "INSERT INTO u VALUES (1, -1)"):
        with pytest.raises(DatabaseError, match="log_n_fkey"):
            await s.cluster[2].begin(s.cluster.direct(2).execute(sql))
        assert await there.outcome(sql) == "23503"
        assert await there.rows("SELECT n FROM t UNION SELECT n FROM u") == [(0,)]


async def the_session_only_reads(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    assert await s.client.outcome("SET default_transaction_read_only = on", add(s.a)) == "25006"


async def the_client_cannot_read_the_returned_row(s: Stage) -> None:
    sql = "UPDATE t SET n = n + {} WHERE id = {} RETURNING chr({})"
    await teach(s.client, sql.format(0, s.a, 65))
    assert await s.client.outcome("SET client_encoding = LATIN1", sql.format(1, s.a, 8364)) == "22P05"
    await s.expect(0, s.a)


# ---- the leader's answer is the session's ------------------------------------------------------------


async def a_key_is_inserted_twice(s: Stage) -> None:
    for _ in range(2):
        assert await s.client.outcome(f"INSERT INTO t VALUES ({s.a}, 5)") == "23505"


async def the_statement_asks_for_its_time(s: Stage) -> None:
    sql = f"{add(s.a)} RETURNING extract(epoch FROM now())"
    assert await is_one_call(s, sql)
    before = await s.client.value("SELECT extract(epoch FROM now())")
    assert before <= await s.client.value(sql) <= await s.client.value("SELECT extract(epoch FROM now())")


async def the_leader_has_a_plan_with_the_literals_in_it(s: Stage) -> None:
    there = s.cluster.direct(2)
    there.prepare_part(parse(add(s.a, 0))[0], part="", lifts=False)
    await teach(s.client, add(s.a, 0))
    await s.client.run(add(s.a))
    await s.expect(1, s.a)


async def a_column_becomes_not_null(s: Stage) -> None:
    await teach(s.client, f"UPDATE t SET n = nullif(n, 1) WHERE id = {s.a}")
    await s.other.run("ALTER TABLE t ALTER n SET NOT NULL")
    for _ in range(2):
        assert await s.client.outcome(f"UPDATE t SET n = nullif(n, 0) WHERE id = {s.a}") == "23502"


async def the_row_moves_to_a_child_of_which_the_leader_has_not_heard(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    await s.other.run(*ADOPT)
    held, change = s.hold(ChangeRow), s.client.start(add(s.a))
    await commit_before_the_call(s, held, is_announced=False)
    assert await change == "ok"
    await s.expect(1, s.a)


async def a_key_becomes_free_unannounced(s: Stage) -> None:
    await a_key_becomes_free_as_the_right_to_insert_goes(s, is_announced=False)


async def a_key_becomes_free_as_the_right_to_insert_goes(s: Stage, *, is_announced: bool = True) -> None:
    await s.other.run("CREATE ROLE writers", "CREATE ROLE ann IN ROLE writers", "GRANT INSERT ON t TO writers")
    await s.client.run("SET ROLE ann", "INSERT INTO t VALUES (1000)")
    await s.other.run("BEGIN", "REVOKE writers FROM ann", f"DELETE FROM t WHERE id = {s.a}")
    held, change = s.hold(ChangeRow), s.client.start(f"INSERT INTO t VALUES ({s.a})")
    await commit_before_the_call(s, held, is_announced=is_announced)
    assert await change in ("23505", "42501")


async def the_session_goes_on_while_its_change_waits_at_its_own_node(s: Stage) -> None:
    there, sql = await s.cluster.session(2), f"UPDATE t SET n = current_setting('app.n')::int WHERE id = {s.a}"
    await there.run("SET app.n = 0", sql, "SET statement_timeout = 50")
    await teach(s.client, add(s.a, 0))
    held = s.hold_timestamp(2, count=None)
    earlier = await s.start(held, add(s.a, 0))
    assert await there.outcome(sql) == "40003"
    await there.run("SET app.n = 9")
    held.release()
    await earlier
    await s.expect(0, s.a)


async def an_update_with_a_trigger_takes_a_lock_in_place_of_a_snapshot(s: Stage) -> None:
    await s.other.run(
        "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := NEW.n; RETURN NEW; END'",
        "CREATE TRIGGER same BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION same()",
    )
    calls = calls_of(s)
    await s.client.run("BEGIN", add(s.a2))
    assert [call for call in calls if call is not Renew] == [LockRow]
    await s.other.run("BEGIN", "CREATE TABLE child () INHERITS (t)", f"INSERT INTO child VALUES ({s.a})", add(s.a))
    held, rows = s.hold(LockRow), asyncio.create_task(s.client.rows(f"{add(s.a)} RETURNING n"))
    await commit_before_the_call(s, held, is_announced=False)
    assert await rows == [(2,), (2,)]


# ---- the outcome -------------------------------------------------------------------------------------


async def a_cancel_comes_after_the_commit(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    await s.client.run("SET statement_timeout = 50")
    held = s.hold(ChangeRow, answers=True)
    change = await s.start(held, add(s.a))
    held.release()
    assert await change == "ok"
    await s.expect(1, s.a)


async def a_table_is_locked_after_an_unknown_outcome(s: Stage) -> None:
    await teach(s.client, add(s.a, 0))
    held, withdrawal = s.hold(ChangeRow, count=None), s.hold(FindReceipt, count=None)
    assert await s.client.outcome("SET statement_timeout = 50", add(s.a)) == "40003"
    locked = s.other.start("BEGIN", "LOCK TABLE t IN SHARE MODE")
    await moment()
    assert not locked.done(), "the table is locked, though the change may yet be committed"
    held.release()
    await moment()
    withdrawal.release()
    assert await locked == "ok"
    assert await s.other.value(read(s.a)) == 1


# ---- what it costs -----------------------------------------------------------------------------------


async def a_plan_is_always_declined(s: Stage) -> None:
    process, calls = await s.client.value("SELECT pg_backend_pid()"), calls_of(s)
    for _ in range(40):
        assert await s.client.value(f"{add(s.a)} RETURNING pg_backend_pid()") == process
    assert 0 < calls.count(ChangeRow) < 10


async def either_side_starts_again(s: Stage) -> None:
    assert await is_one_call(s, add(s.a))
    await s.cluster.restart(2)
    await s.cluster.lead(1, 2)
    assert await is_one_call(s, add(s.a))
    await s.cluster.restart(CLIENT)
    s.client = await s.cluster.session(CLIENT)
    assert await is_one_call(s, f"UPDATE t SET n = n - 2 WHERE id = {s.a}")
    await s.expect(0, s.a)


MUTANTS: list[tuple[Scene, Callable[..., Any], str, str]] = [
    (a_later_statement_fails_before_the_sync, Extended.try_run, "is_last=sync_follows", "is_last=True"),
    (
        an_earlier_statement_fails_at_the_sync,
        choice._is_whole_transaction,
        "return False",
        "return session.status == 'I'",
    ),
    (
        a_function_in_a_check_writes_a_row_that_fails_at_the_commit,
        choice._is_whole_transaction,
        "change.is_self_contained",
        "1",
    ),
    (the_session_only_reads, choice.try_fast_path, " or session.read_only", ""),
    (the_client_cannot_read_the_returned_row, RoutedChange._can_send_row, " == UTF8", ""),
    (a_key_is_inserted_twice, AtLeader.add_row, "raise DeclinedError", "pass"),
    (the_statement_asks_for_its_time, _RoutedPlan.enter, "request.transaction_us", "0"),
    (the_leader_has_a_plan_with_the_literals_in_it, RoutedPlans._plan, " and signature.number == number", ""),
    (a_column_becomes_not_null, _RoutedPlan.suits, "self._dependencies.broken_by(catalog)", "False"),
    (
        the_row_moves_to_a_child_of_which_the_leader_has_not_heard,
        CatalogStore.is_in_force,
        "not self.has_pending_ddl() and ",
        "",
    ),
    (
        a_key_becomes_free_unannounced,
        RoutedPlans._check_catalog,
        "catalog.is_in_force()",
        "catalog.coordinator.holds_lease()",
    ),
    (a_key_becomes_free_as_the_right_to_insert_goes, RoutedPlans._check_catalog, "position < catalog.defined or ", ""),
    (the_session_goes_on_while_its_change_waits_at_its_own_node, RoutedChange.compute, "self._is_given_up", "False"),
    (
        an_update_with_a_trigger_takes_a_lock_in_place_of_a_snapshot,
        admission._lock_only_row,
        " and session.is_current(prepared)",
        "",
    ),
    (a_cancel_comes_after_the_commit, RoutedChange._decision, "self._answer.timestamp", "False"),
    (a_table_is_locked_after_an_unknown_outcome, RoutedChange.finish, "call.undecided", "False"),
    (a_plan_is_always_declined, Backoff.may_try, "return False", "pass"),
    (either_side_starts_again, Backoff.declined, "reason == UNKNOWN_PLAN", "False"),
]


@pytest.mark.parametrize("scene", [mutant[0] for mutant in MUTANTS])
def test_a_routed_change_acts_as_an_ordinary_one(scene: Scene) -> None:
    play(scene)


test_a_broken_rule_is_noticed = noticing(MUTANTS)
