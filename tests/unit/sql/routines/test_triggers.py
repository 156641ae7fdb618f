"""Triggers beside other sessions, and where rows come by COPY. What they do otherwise: `test_routines`."""

from __future__ import annotations

import asyncio

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_each, session_of
from tests.unit.sql.bulk.test_copy import copied

COUNTED = (
    "create table item (id int primary key, shop int)",
    "create table shop (id int primary key, items int default 0)",
    "insert into shop values (1), (2)",
    """create function counted() returns trigger language plpgsql as $$ begin
       update shop set items = items + 1 where id = new.shop; return null; end $$""",
    "create trigger counted after insert on item for each row execute function counted()",
)


async def test_moddatetime_without_its_argument_names_the_table(session: Session) -> None:
    await run_each(
        session,
        "create extension moddatetime",
        "create table note (id int primary key)",
        "insert into note values (1)",
        "create trigger m before update on note for each row execute function moddatetime()",
    )
    error = await failure(session, "update note set id = 2")
    assert error.message == "moddatetime (note): A single argument was expected"
    [(definition,)] = await run(session, "select pg_get_triggerdef(oid) from pg_trigger where tgname = 'm'")
    assert definition.endswith("EXECUTE FUNCTION moddatetime()")


async def test_triggers_fire_for_rows_of_copy_and_once_for_its_statement(session: Session) -> None:
    await run_each(
        session,
        *COUNTED,
        """create function told() returns trigger language plpgsql as $$ begin
           raise notice '% % %', tg_when, tg_op, (select count(*) from item); return null; end $$""",
        "create trigger a before insert on item for each statement execute function told()",
        "create trigger b after insert on item for each statement execute function told()",
    )
    assert (
        await copied(session, "copy item from stdin", "".join(f"{n}\t{n % 2 + 1}\n" for n in range(3000)))
        == "COPY 3000"
    )
    assert [notice.message for _, notice in session.notices] == ["BEFORE INSERT 0", "AFTER INSERT 3000"]
    assert await run(session, "select items from shop order by id") == [(1500,), (1500,)]


async def test_counters_kept_by_triggers_are_right_under_concurrent_inserts(node: Node) -> None:
    await run_each(session_of(node), *COUNTED)

    async def insert(worker: int) -> None:
        session = session_of(node)
        for number in range(20):
            await run(session, f"insert into item values ({worker * 100 + number}, {number % 2 + 1})")

    await asyncio.gather(*map(insert, range(5)))
    assert await run(session_of(node), "select items from shop order by id") == [(50,), (50,)]


async def test_what_a_trigger_did_is_undone_with_its_statement(session: Session) -> None:
    await run_each(session, *COUNTED, "insert into item values (1, 1)")
    assert (await failure(session, "insert into item values (2, 1), (1, 2)")).sqlstate == "23505"
    assert await run(session, "select items from shop order by id") == [(1,), (0,)]
