"""OLD.xmin beside other sessions, bulk paths and upgrades. PostgreSQL's answers: golden/routines/triggers/system_*."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import PropertyMock

import pytest

from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import MEMORY, answer, failure, run, run_each, running_node, session_of
from tests.locks import begin_waiting
from tests.pairs import Pair
from tests.unit.sql.bulk.test_copy import copied

OWN = "(txid_current() % 4294967296)::text"
SCHEMA = (
    "create table item (id int primary key, n int)",
    "create table seen (id int, version xid, is_own bool)",
    "insert into item values (1, 0)",
    f"""create function keep() returns trigger language plpgsql as $$ begin
        insert into seen values (old.id, old.xmin, old.xmin::text = {OWN}); return coalesce(new, old); end $$""",
)
TIMINGS = pytest.mark.parametrize("timing", ["before", "after"])


def trigger(timing: str) -> str:
    return f"create trigger keep {timing} update or delete on item for each row execute function keep()"


@TIMINGS
async def test_old_xmin_is_that_of_the_version_that_was_waited_for(one: Session, other: Session, timing: str) -> None:
    await run_each(other, *SCHEMA, trigger(timing), "begin", "update item set n = 1", "delete from seen")
    [(writer,)] = await run(other, "select xmin from item")
    waiting = await begin_waiting(one, "update item set n = n + 1 where id = 1")
    await run(other, "commit")
    await waiting
    assert await run(one, "select version, is_own from seen") == [(writer, False)]


@TIMINGS
async def test_a_version_that_was_rolled_back_is_not_the_old_one(session: Session, timing: str) -> None:
    await run_each(session, *SCHEMA, trigger(timing), "begin", "savepoint s", "update item set n = 1", "rollback to s")
    await run_each(session, "savepoint s", "update item set n = 0", "release s", "delete from item")
    assert await run(session, "select is_own from seen") == [(False,), (True,)]


async def test_each_of_many_rows_has_its_own_xmin(session: Session) -> None:
    count = 2 * BATCH_ROWS + 7
    await run_each(session, *SCHEMA, f"insert into item select g, 0 from generate_series(2, {count}) g")
    await run_each(session, "select xmin from item", "update item set n = 1 where id % 3 = 0", "begin")
    await run_each(session, "update item set n = 2 where id % 7 = 0", trigger("after"))
    shown = await run(session, "select id, xmin, id % 7 = 0 from item order by id")
    assert len({version for _, version, _ in shown}) == 3
    await run(session, "delete from item")
    assert await run(session, "select * from seen order by id") == shown


@TIMINGS
async def test_old_xmin_of_streamed_writes_and_escalated_locks(timing: str) -> None:
    config = replace(MEMORY, sql=replace(MEMORY.sql, transaction_stream_size=1, transaction_row_locks=20))
    async with running_node(config) as node:
        session = session_of(node)
        await run_each(session, *SCHEMA, "insert into item select g, 0 from generate_series(2, 120) g", "begin")
        await run_each(session, "update item set n = 1 where id % 3 = 0", "savepoint s")
        await run_each(session, "update item set n = 2 where id % 2 = 0", "rollback to s", trigger(timing))
        assert session.transaction().streamed is not None
        shown = await run(session, "select id, xmin, id % 3 = 0 from item order by id")
        await run(session, "delete from item")
        assert await run(session, "select * from seen order by id") == shown
        await session.close()


async def test_rows_of_copy_have_system_columns(session: Session) -> None:
    await run_each(
        session,
        "create table line (n int)",
        "create table seen (n int, place tid, version xid)",
        """create function keep() returns trigger language plpgsql as $$ begin
           insert into seen values (new.n, new.ctid, new.xmin); return null; end $$""",
        "create trigger keep after insert on line for each row execute function keep()",
    )
    await copied(session, "copy line from stdin", "".join(f"{n}\n" for n in range(50)))
    assert await run(session, "select * from seen order by n") == await run(
        session, "select n, ctid, xmin from line order by n"
    )


async def test_a_trigger_without_system_columns_requests_no_id(session: Session) -> None:
    await run_each(
        session,
        *SCHEMA,
        """create or replace function keep() returns trigger language plpgsql as $$ declare xmin int := 1; begin
           perform xmin, 'old.xmin'; /* new.xmin */ return new; end $$""",
        *(trigger("after"), "begin", "update item set n = 1", "update item set n = 2"),
    )
    assert not session.transaction().number


async def test_a_function_that_was_replaced_gets_no_wrong_xmin(one: Session, other: Session) -> None:
    await run_each(
        one,
        *SCHEMA[:-1],
        "create function keep() returns trigger language plpgsql as 'begin return null; end'",
        "create constraint trigger keep after update on item initially deferred for each row execute function keep()",
        *("begin", "update item set n = 1"),
    )
    await run(other, SCHEMA[-1].replace("create", "create or replace"))
    assert (await failure(one, "commit")).sqlstate == "40001"
    await run_each(one, "begin", "update item set n = 1", "commit")
    assert await run(one, "select is_own from seen") == [(False,)]


async def test_a_system_column_is_selected_from_a_parenthesized_row(session: Session) -> None:
    await run_each(
        session,
        *SCHEMA,
        """create trigger keep after update on item for each row when ((old).xmin <> (new.*).xmin)
           execute function keep()""",
        "create rule r as on update to item do also insert into seen values (-old.id, (old).xmin)",
        "create view versions as select (i).xmin, (item.*).tableoid from item i left join item on false",
    )
    [(shown,)] = await run(session, "select xmin from item")
    assert await run(session, "select xmin, tableoid from versions") == [(shown, None)]
    await run(session, "update item set n = 1")
    assert await run(session, "select id, version from seen order by id") == [(-1, shown), (1, shown)]
    [(view, when)] = await run(session, "select pg_get_viewdef('versions'), pg_get_triggerdef(oid) from pg_trigger")
    assert " ".join(view.split()).startswith("SELECT i.xmin, item.tableoid FROM")
    assert "WHEN ((old.xmin <> new.xmin))" in when
    assert await answer(session, "select (s).ctid from (select * from item) s") == "42703"


async def test_a_parenthesized_variable_has_no_system_columns(session: Session) -> None:
    """In PostgreSQL, too, `(old)` in a function is a value of the row type."""
    await run_each(session, *SCHEMA[:-1], SCHEMA[-1].replace("old.xmin", "(old).xmin"), trigger("after"))
    assert await answer(session, "update item set n = 1") == "42703"


async def test_stored_forms_wait_for_the_cluster_version(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    await run_each(session, *SCHEMA)
    when = "create trigger t after update on item for each row when ({} is null) execute function keep()"
    rule = "create rule r as on update to item where {} is null do instead nothing"
    for statement in (when, rule):
        for column in ("old.xmin", "new.tableoid"):
            assert await answer(session, statement.format(column)) == "55000"
        await run(session, statement.format("old.n"))


@TIMINGS
async def test_a_node_that_does_not_lead_agrees_with_select(both: Pair, timing: str) -> None:
    client = await both.connect()
    await client.execute(";".join((*SCHEMA, trigger(timing))))
    shown = await client.fetchval("select xmin from item")
    await client.execute("begin; update item set n = n where id = 1; update item set n = n where id = 1; commit")
    written = await client.fetchval("select xmin from item")
    await client.execute("delete from item where id = 1")
    rows = await client.fetch("select version, is_own from seen")
    assert sorted(map(tuple, rows)) == [(shown, False), (written, False), (written, True)]
