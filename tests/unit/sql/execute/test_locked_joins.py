"""Which rows a locking clause locks in joins and views. What it accepts: golden/routines/effects/locks_and_*."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import answer, run, run_each
from tests.locks import begin_waiting
from tests.pairs import Pair

JOINED = "wallet w left join owner o on o.id = w.owner_id"
SCHEMA = (
    "create table owner (id int primary key, name text)",
    "create table wallet (id int primary key, owner_id int, balance int)",
    "insert into owner values (1, 'ann'), (2, 'bob'), (3, 'cy')",
    "insert into wallet values (1, 1, 50), (2, null, 60), (3, 2, 70)",
    f"create view owned as select w.id, w.balance, o.name from {JOINED}",
    "create view named as select * from owner",
)


async def locked(other: Session, table: str) -> set[int]:
    return {1, 2, 3} - {row[0] for row in await run(other, f"select id from {table} for update skip locked")}


@pytest.mark.parametrize("off", ["", "all"])
async def test_exactly_the_returned_rows_are_locked(one: Session, other: Session, off: str) -> None:
    await run_each(one, *SCHEMA, f"set shardforge.planner_off = '{off}'")
    for query, wallets, owners in (
        (f"from {JOINED} where o.name = 'bob' for update", {3}, {2}),
        (f"from {JOINED} where o.name = 'bob' for share of o nowait", set(), {2}),
        ("from wallet w full join owner o on o.id = w.owner_id where o.id > 1 for update of o", set(), {2, 3}),
        ("from owned where name = 'ann' for no key update", {1}, {1}),
        ("from owned where name > '' order by balance desc limit 1 for update skip locked", {3}, {2}),
        ("from wallet w left join named o on o.id = w.owner_id where w.id = 1 and name > '' for update", {1}, {1}),
        ("from (wallet join owner using (id)) j where name = 'cy' for update", {3}, {3}),
        ("from wallet left join (values (2)) v (id) using (id) where balance < 70 for update", {1, 2}, set()),
    ):
        await run_each(one, "begin", f"select {query}")
        assert (await locked(other, "wallet"), await locked(other, "owner")) == (wallets, owners), query
        await run(one, "rollback")


async def test_a_locked_row_of_the_nullable_side_is_skipped_or_reported(one: Session, other: Session) -> None:
    await run_each(other, *SCHEMA, "begin", "select from owner where id = 1 for update")
    query = "select id from owned where name > '' order by id for update"
    assert await run(one, f"{query} skip locked") == [(3,)]
    assert await answer(one, f"{query} nowait") == "55P03"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("update owner set name = 'bo' where id = 2", [(3, "bo")]),
        ("update owner set name = 'al' where id = 2", []),
        ("delete from owner where id = 2", []),
        ("update wallet set owner_id = null where id = 3", []),
    ],
)
@pytest.mark.parametrize("source", [f"(select w.id, name from {JOINED}) s", "owned"])
async def test_a_row_that_was_waited_for_is_tested_again(
    one: Session, other: Session, source: str, change: str, expected: list[tuple[int, str]]
) -> None:
    await run_each(other, *SCHEMA, "begin", change)
    waiting = await begin_waiting(one, f"select id, name from {source} where name like 'b%' for update")
    await run(other, "commit")
    assert await waiting == expected


@pytest.mark.parametrize("order", ["id, copy", "copy, id"])
async def test_a_cursor_that_restarts_returns_each_match_of_a_row_once(
    one: Session, other: Session, order: str
) -> None:
    query = f"select id, copy, name from named, generate_series(1, 3) copy order by {order}"
    await run_each(one, *SCHEMA, "begin", f"declare c cursor for {query} for update")
    first = await run(one, "fetch 2 from c")
    await run(other, "update owner set name = 'cyd' where id = 3")
    assert first + await run(one, "fetch all from c") == await run(other, query)


async def test_a_shared_plan_accepts_what_each_text_would(session: Session) -> None:
    await run_each(session, *SCHEMA)
    query = f"select w.id from {JOINED} where o.id = 1 or {{}} = 0 for update"
    assert [await answer(session, query.format(n)) for n in (1, 0, 2, 0)] == [[(1,)], "0A000", [(1,)], "0A000"]


async def test_a_node_that_does_not_lead_locks_both_sides(both: Pair) -> None:
    one, other = await both.connect(), await both.connect_to_leader()
    await one.execute(";".join(SCHEMA))
    await one.execute("begin")
    assert await one.fetchval(f"select w.id from {JOINED} where o.id = any ($1) for update", [2, 3]) == 3
    for row in ("wallet where id = 3", "owner where id = 2"):
        with pytest.raises(asyncpg.LockNotAvailableError):
            await other.execute(f"select from {row} for share nowait")
