"""Functions, procedures, DO blocks and triggers: ours against PostgreSQL 15's answers (golden/routines)."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_each, run_text, session_of
from tests.locks import until_blocked
from tests.paths import ROOT

GOLDEN = ROOT / "tests" / "golden" / "routines"
SCRIPTS = {file.stem: file for file in sorted(GOLDEN.glob("*/*.jsonl"))}
INEXACT = ("syntax error",)
"""Messages that PostgreSQL words otherwise where only the SQLSTATE matters."""


async def answers(node: Node, recorded: list[dict[str, Any]]) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """(PostgreSQL's answer, ours) where they differ."""
    session = session_of(node)
    different = []
    for wanted in recorded:
        found: dict[str, Any] = {"sql": wanted["sql"]}
        try:
            rows, types = await run_text(session, wanted["sql"])
            if types:
                found["rows"] = rows
        except DatabaseError as error:
            found |= {"error": error.sqlstate, "message": error.message}
        if session.notices and wanted["sql"].startswith("VACUUM FULL"):  # PostgreSQL has no erasure to announce
            assert session.notices.pop()[1].message.startswith("erasure ")
        if session.notices:
            told = [(severity, notice) for severity, notice in session.notices if severity not in ("DEBUG", "LOG")]
            found["notices"] = [f"{severity}: {notice.message}" for severity, notice in told]
            session.notices.clear()
        inexact = any(word in wanted.get("message", "") for word in INEXACT)
        if found != wanted and not (inexact and found.get("error") == wanted["error"]):
            different.append((wanted, found))
    await session.close()
    return different


@pytest.mark.parametrize("name", SCRIPTS)
@pytest.mark.usefixtures("both_ways")
async def test_routines_answer_as_postgresql_does(node: Node, name: str) -> None:
    lines = SCRIPTS[name].read_text("utf-8").splitlines()
    assert await answers(node, [json.loads(line) for line in lines]) == []


# ---- beside other sessions -----------------------------------------------------------------------


async def test_a_function_that_loops_for_ever_stops_nobody_and_can_be_cancelled(one: Session, other: Session) -> None:
    await run_each(one, "create function spin() returns int language plpgsql as $$ begin loop null; end loop; end $$")
    spinning = asyncio.create_task(run(one, "select spin()"))
    for number in range(3):
        assert await run(other, f"select {number}") == [(number,)]
    assert not spinning.done()
    spinning.cancel()
    with pytest.raises(asyncio.CancelledError):
        await spinning
    assert await run(one, "select 1") == [(1,)]


async def test_a_function_waits_for_a_row_that_another_session_has_locked(one: Session, other: Session) -> None:
    await run_each(
        one,
        "create table account (id int primary key, balance int)",
        "insert into account values (1, 100), (2, 0)",
        """create function take(n int) returns int language plpgsql as $$ declare left_over int;
           begin update account set balance = balance - n where id = 1 returning balance into left_over;
           return left_over; end $$""",
    )
    await run_each(other, "begin", "update account set balance = 50 where id = 1")
    taking = asyncio.create_task(run(one, "select take(10), sum(take(1)) from account"))
    while await run(other, "select count(*) from pg_locks where not granted") == [(0,)]:
        assert not taking.done()
        await asyncio.sleep(0)
    await run(other, "commit")
    assert await taking == [(38, 97)]


async def test_a_stable_function_sees_what_its_statement_sees_and_a_volatile_one_what_is_new(node: Node) -> None:
    one, other = session_of(node), session_of(node)
    await run_each(one, "create table seen (id int primary key)", "insert into seen values (1)")
    for kind in ("stable", "volatile"):
        await run(
            one, f"create function {kind}_count() returns bigint language sql {kind} as 'select count(*) from seen'"
        )
    await run(other, "select pg_advisory_lock(1)")
    counting = asyncio.create_task(
        run(one, "select stable_count(), pg_advisory_lock(1), stable_count(), volatile_count() from seen")
    )
    await until_blocked(one, counting)
    await run_each(other, "insert into seen values (2)", "select pg_advisory_unlock(1)")
    assert await counting == [(1, "", 1, 2)]


async def test_recursion_without_end_is_an_error(session: Session) -> None:
    await run(
        session, "create function down(n int) returns int language plpgsql as $$ begin return down(n + 1); end $$"
    )
    assert (await failure(session, "select down(1)")).sqlstate == "54001"
    assert await run(session, "select 1") == [(1,)]


async def test_routines_outlive_a_change_of_what_they_use(one: Session, other: Session) -> None:
    await run_each(
        one,
        "create table thing (a int)",
        "insert into thing values (7)",
        "create function first_thing() returns text language plpgsql as $$ declare r thing; begin"
        " select * into r from thing limit 1; return r::text; end $$",
    )
    assert await run(one, "select first_thing()") == [("(7)",)]
    await run(other, "alter table thing add b text default 'x'")
    assert await run(one, "select first_thing()") == [("(7,x)",)]
    await run_each(other, "drop table thing")
    assert (await failure(one, "select first_thing()")).sqlstate in ("42P01", "42704")


async def test_a_notice_says_where_it_was_raised(session: Session) -> None:
    await run(session, "DO $$ BEGIN\n  RAISE WARNING 'look'; END $$")
    [(severity, notice)] = session.notices
    assert (severity, notice.message, notice.sqlstate) == ("WARNING", "look", "01000")
    assert notice.context == "PL/pgSQL function inline_code_block line 2 at RAISE"


async def test_a_temporary_function_is_its_sessions_own(node: Node, session: Session) -> None:
    body = "LANGUAGE sql AS 'SELECT 7'"
    await run(session, f"CREATE FUNCTION pg_temp.seven() RETURNS int {body}")
    await run(session, f"CREATE OR REPLACE FUNCTION pg_temp.seven() RETURNS int {body}")
    assert await run(session, "SELECT pg_temp.seven()") == [(7,)]
    assert (await failure(session, "SELECT seven()")).sqlstate == "42883"
    assert (await failure(session_of(node), "SELECT pg_temp.seven()")).sqlstate == "42883"
    await run(session, "DROP FUNCTION pg_temp.seven()")
    assert (await failure(session, "SELECT pg_temp.seven()")).sqlstate == "42883"


async def test_a_row_that_a_trigger_builds_has_no_new_null_in_an_array_of_a_domain(one: Session) -> None:
    await run_each(
        one,
        "create domain d as int not null",
        "create table t (id int, l d[])",
        "insert into t values (1, '{1}')",
        "create function f() returns trigger language plpgsql as 'begin return row(1, array[null::int]); end'",
        "create trigger f before update on t for each row execute function f()",
    )
    with pytest.raises(DatabaseError, match="does not allow null values"):
        await run(one, "update t set id = 1")
