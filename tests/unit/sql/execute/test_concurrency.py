"""Statements of several sessions at once: restarts, lock waits, foreign keys, ON CONFLICT."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.inprocess import failure, run, run_each, running_node, session_of
from tests.locks import begin_waiting, until_blocked
from tests.peers import until
from tests.refusals import fails_with

Scenario = Callable[[Session, Session], Awaitable[None]]


def play(scenario: Scenario, *setup: str) -> None:
    """Run a scenario of two sessions after some statements."""

    async def main() -> None:
        async with running_node() as node:
            first, second = session_of(node), session_of(node)
            for sql in setup:
                await run(first, sql)
            await scenario(first, second)

    asyncio.run(main())


ACCOUNTS = (
    "create table acc (id int primary key, grp int, v int)",
    "insert into acc select g, g % 2, 0 from generate_series(1, 6) g",
)


@pytest.mark.parametrize("condition", ["id = 1", "grp = 1", "v = 0 and grp = 1"])
@given_by(play, *ACCOUNTS)
async def test_an_update_that_waited_sees_the_row_as_it_is_now(a: Session, b: Session, *, condition: str) -> None:
    await run(a, "begin")
    await run(a, "update acc set v = v + 1 where id = 1")
    waiting = await begin_waiting(b, f"update acc set v = v + 1 where {condition} returning id, v")
    await run(a, "commit")
    rows = dict(await waiting)
    expected = {"id = 1": {1: 2}, "grp = 1": {1: 2, 3: 1, 5: 1}}
    assert rows == expected.get(condition, {3: 1, 5: 1})


@given_by(play, *ACCOUNTS)
async def test_a_delete_that_waited_does_not_find_what_is_gone(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "delete from acc where id = 1")
    waiting = await begin_waiting(b, "update acc set v = 9 where grp = 1 returning id")
    await run(a, "commit")
    assert sorted(await waiting) == [(3,), (5,)]


@given_by(play, *ACCOUNTS)
async def test_repeatable_read_refuses_a_row_changed_since_its_snapshot(a: Session, b: Session) -> None:
    await run(b, "begin isolation level repeatable read")
    await run(b, "select * from acc")
    await run(a, "update acc set v = 5 where id = 1")
    assert (await failure(b, "update acc set v = v + 1 where grp = 1")).sqlstate == "40001"


@given_by(play, *ACCOUNTS)
async def test_skip_locked_takes_the_next_free_rows_and_locks_no_more(a: Session, b: Session) -> None:
    take = "select id from acc order by id limit 2 for update skip locked"
    await run(a, "begin")
    assert await run(a, take) == [(1,), (2,)]
    await run(b, "begin")
    assert await run(b, take) == [(3,), (4,)]
    assert (await failure(b, "select id from acc where id = 1 for update nowait")).sqlstate == "55P03"


@given_by(play, *ACCOUNTS)
async def test_for_update_that_waited_returns_the_new_row(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "update acc set v = 7 where id = 1")
    waiting = await begin_waiting(b, "select v from acc where grp = 1 and id < 3 for update")
    await run(a, "commit")
    assert await waiting == [(7,)]


@given_by(play, *ACCOUNTS)
async def test_two_inserts_of_one_key_leave_one_row(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "insert into acc values (10, 0, 1)")
    waiting = await begin_waiting(b, "insert into acc values (10, 0, 2)")
    await run(a, "commit")
    with fails_with("23505"):
        await waiting


@given_by(play, *ACCOUNTS)
async def test_an_upsert_that_waited_updates_the_row_that_came_first(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "insert into acc values (10, 0, 1)")
    upsert = "insert into acc values (10, 0, 5) on conflict (id) do update set v = acc.v + excluded.v returning v"
    waiting = await begin_waiting(b, upsert)
    await run(a, "commit")
    assert await waiting == [(6,)]


PROPOSALS = ("on conflict do nothing", "on conflict (id) do nothing", "on conflict (id) do update set v = 5")


@pytest.mark.parametrize("clause", PROPOSALS)
@given_by(play, *ACCOUNTS, "create table entry (acc int references acc)")
async def test_rows_that_are_proposed_again_may_be_referred_to_meanwhile(
    a: Session, b: Session, *, clause: str
) -> None:
    await run(a, "begin")
    await run(a, f"insert into acc values (1, 0, 1) {clause}")
    await run(b, "begin")
    await run(b, "insert into entry values (1)")
    await run(b, f"insert into acc values (2, 0, 1) {clause}")
    await run(a, "insert into entry values (2)")
    await run(a, "commit")
    await run(b, "commit")
    assert await run(a, "select count(*) from entry") == [(2,)]


@given_by(play, *ACCOUNTS)
async def test_do_nothing_keeps_no_row_from_others_that_was_there(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "savepoint s")
    await run(a, "insert into acc select g, 0, 1 from generate_series(1, 7) g on conflict do nothing")
    await run(b, "update acc set v = 8 where id = 3")
    waiting = await begin_waiting(b, "insert into acc values (7, 0, 3) returning v")
    await run(a, "rollback to s")
    assert await waiting == [(3,)]
    await run(a, "commit")
    assert await run(a, "select id, v from acc where v > 0 order by id") == [(3, 8), (7, 3)]


@pytest.mark.parametrize("end", ["commit", "rollback"])
@given_by(play, *ACCOUNTS)
async def test_do_nothing_waits_for_who_may_delete_the_row(a: Session, b: Session, *, end: str) -> None:
    await run(a, "begin")
    await run(a, "delete from acc where id = 1")
    waiting = await begin_waiting(b, "insert into acc values (1, 0, 9) on conflict do nothing returning v")
    await run(a, end)
    assert await waiting == ([(9,)] if end == "commit" else [])


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
@given_by(play, *ACCOUNTS)
async def test_do_nothing_refuses_a_row_that_its_snapshot_does_not_see(a: Session, b: Session, *, level: str) -> None:
    await run(b, f"begin isolation level {level}")
    await run(b, "select * from acc")
    await run(a, "insert into acc values (7, 0, 1)")
    assert (await failure(b, "insert into acc values (7, 0, 2) on conflict do nothing")).sqlstate == "40001"


@given_by(
    play,
    "create table p (id int primary key, v int) partition by list (id)",
    "create table p1 partition of p for values in (1)",
    "create table p2 partition of p for values in (2)",
    "insert into p values (1, 1)",
)
async def test_a_row_that_leaves_its_partition_is_locked_as_one_that_is_deleted(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "update p set id = 2")
    waiting = await begin_waiting(b, "select v from p where id = 1 for key share")
    await run(a, "commit")
    assert await waiting == []


@given_by(play)
async def test_a_unique_value_given_up_by_an_open_transaction_is_waited_for(a: Session, b: Session) -> None:
    await run(a, "create table u (id int primary key, n text unique)")
    await run(a, "insert into u values (1, 'x')")
    await run(a, "begin")
    await run(a, "update u set n = 'y' where id = 1")
    waiting = await begin_waiting(b, "insert into u values (2, 'x') returning n")
    await run(a, "commit")
    assert await waiting == [("x",)]


FAMILY = (
    "create table parent (id int primary key)",
    "create table child (id int primary key, pid int references parent)",
    "insert into parent values (1)",
)


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read", "serializable"])
@given_by(play, *FAMILY)
async def test_a_parent_is_not_deleted_under_a_child_that_is_being_inserted(
    a: Session, b: Session, *, isolation: str
) -> None:
    await run(b, f"begin isolation level {isolation}")
    await run(b, "select * from child")
    await run(a, "begin")
    await run(a, "insert into child values (1, 1)")
    waiting = await begin_waiting(b, "delete from parent where id = 1")
    await run(a, "commit")
    with pytest.raises(DatabaseError) as caught:
        await waiting
    assert caught.value.sqlstate in ("23503", "40001")


@given_by(play, *FAMILY)
async def test_a_child_is_not_inserted_under_a_parent_that_is_being_deleted(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "delete from parent where id = 1")
    waiting = await begin_waiting(b, "insert into child values (1, 1)")
    await run(a, "commit")
    with fails_with("23503"):
        await waiting


@given_by(play, *FAMILY)
async def test_children_in_parallel_share_their_parent(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "insert into child values (1, 1)")
    await run(b, "begin")
    await run(b, "insert into child values (2, 1)")
    await run(a, "commit")
    await run(b, "commit")
    assert await run(a, "select count(*) from child") == [(2,)]


async def test_increments_of_many_sessions_are_all_there(node: Node) -> None:
    setup = session_of(node)
    await run_each(setup, *ACCOUNTS)

    async def work(number: int) -> None:
        session = session_of(node)
        condition = ("id = 1", "grp = 1 and id < 2", "id in (1)")[number % 3]
        for _ in range(10):
            await run(session, f"update acc set v = v + 1 where {condition}")

    await asyncio.gather(*(work(number) for number in range(12)))
    assert await run(setup, "select v from acc where id = 1") == [(120,)]


@given_by(play, *ACCOUNTS, "create table other (id int primary key, v int)", "insert into other values (2, 0)")
async def test_nowait_names_the_relation_that_is_locked(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "update other set v = 1 where id = 2")
    joined = "select * from acc join other using (id) where id = 2 for update"
    failed = await failure(b, f"{joined} nowait")
    assert (failed.sqlstate, failed.message) == (
        "55P03",
        'could not obtain lock on row in relation "other"',
    )
    assert len(await run(b, f"{joined} of acc nowait")) == 1
    assert await run(b, f"{joined} skip locked") == []
    await run(a, "rollback")


@given_by(
    play,
    "create table parent (id int primary key)",
    "create table child (id int primary key, p int references parent deferrable)",
    "insert into parent values (1)",
)
async def test_deferred_checks_hold_against_other_sessions(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "set constraints all deferred")
    await run(a, "insert into child values (1, 1)")
    await run(b, "delete from parent where id = 1")
    assert (await failure(a, "commit")).sqlstate == "23503"
    assert await run(b, "select * from child") == []


QUEUE = ("create table queue (id int primary key, place int unique deferrable initially deferred)",)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
@given_by(play, *QUEUE)
async def test_a_deferred_key_is_counted_with_what_others_have_committed(a: Session, b: Session, *, level: str) -> None:
    for session, number in ((a, 1), (b, 2)):
        await run(session, f"begin isolation level {level}")
        await run(session, f"insert into queue values ({number}, 7)")
    await run(a, "commit")
    assert (await failure(b, "commit")).sqlstate == "23505"
    assert await run(a, "select id from queue") == [(1,)]


@given_by(play, *QUEUE)
async def test_a_deferred_key_that_is_given_up_is_waited_for(a: Session, b: Session) -> None:
    await run(a, "insert into queue values (1, 7)")
    await run(a, "begin")
    await run(a, "delete from queue")
    await run(a, "set constraints all immediate")
    waiting = await begin_waiting(b, "insert into queue values (2, 7)")
    await run(a, "commit")
    await waiting
    assert await run(a, "select id from queue") == [(2,)]


BOOKINGS = (
    "create extension btree_gist",
    "create table booking (room int, days int4range, exclude using gist (room with =, days with &&))",
)


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
@given_by(play, *BOOKINGS)
async def test_of_two_bookings_that_overlap_one_is_refused(a: Session, b: Session, *, level: str) -> None:
    for session in (a, b):
        await run(session, f"begin isolation level {level}")
        await run(session, "select * from booking")
    await run(a, "insert into booking values (1, '[1,5)')")
    await run(b, "insert into booking values (2, '[1,5)')")
    waiting = await begin_waiting(b, "insert into booking values (1, '[4,8)')")
    await run(a, "commit")
    with pytest.raises(DatabaseError) as caught:
        await waiting
    assert caught.value.sqlstate == ("40001" if level == "serializable" else "23P01")
    await run(b, "rollback")
    assert await run(b, "select room from booking") == [(1,)]


@pytest.mark.parametrize("end", ["commit", "rollback"])
@given_by(play, *BOOKINGS)
async def test_a_booking_is_skipped_when_the_one_that_it_waited_for_stays(a: Session, b: Session, *, end: str) -> None:
    await run(a, "begin")
    await run(a, "insert into booking values (1, '[1,5)')")
    waiting = asyncio.create_task(
        run(b, "insert into booking values (1, '[4,8)'), (1, '[5,9)'), (1, '[9,12)') on conflict do nothing")
    )
    await until_blocked(b, waiting)
    await run(a, end)
    await waiting
    kept = {"commit": ["[1,5)", "[5,9)", "[9,12)"], "rollback": ["[4,8)", "[9,12)"]}[end]
    assert await run(a, "select days::text from booking order by days") == [(days,) for days in kept]


@given_by(play, *ACCOUNTS)
async def test_a_merge_that_waited_sees_the_rows_as_they_are_now(a: Session, b: Session) -> None:
    await run(a, "begin")
    await run(a, "update acc set v = 5 where id = 1")
    await run(a, "delete from acc where id = 2")
    merge = """merge into acc using (values (1), (2), (3)) s(k) on id = k
               when matched then update set v = v + 1 when not matched then insert values (k, 9, 9)"""
    waiting = await begin_waiting(b, merge)
    await run(a, "commit")
    await waiting
    assert await run(b, "select id, v from acc where id <= 3 order by id") == [(1, 6), (2, 9), (3, 1)]


NOTED = (
    "create table many (id int primary key, v int)",
    "insert into many select g, 0 from generate_series(1, 1500) g",
    "create table noted (id int)",
    "create function note(int) returns bool language sql as 'insert into noted values ($1) returning true'",
)


@pytest.mark.parametrize(
    "statement",
    [
        "insert into noted select id from many for update",
        "insert into noted select id from many where note(-id) for update",
        "select note(id) from many for update",
        "update many set v = 2 where note(id)",
        "with i as (insert into noted select id from many returning 1) update many set v = (select count(*) from i)",
    ],
)
@given_by(play, *NOTED)
async def test_a_statement_that_begins_again_writes_once(a: Session, b: Session, *, statement: str) -> None:
    await run(a, "begin")
    await run(a, "update many set v = 1 where id = 1500")
    waiting = asyncio.create_task(run(b, statement))
    await until(lambda: len(a.instance.store.coordinator.waits) > 0)
    await run(a, "commit")
    await waiting
    assert await run(b, "select count(*) from noted where id > 0") == [(1500,)]
    assert await run(b, "select id from noted group by id having count(*) > 1") == []
