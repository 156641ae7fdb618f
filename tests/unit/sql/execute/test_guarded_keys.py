"""Exclusion constraints and deferrable keys: who waits for whom, and which rows an error names."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.execute.constraints import deferrable_keys, exclusions
from tests.asynchronous import given_by
from tests.fixtures import session_after
from tests.inprocess import failure, run
from tests.locks import until_blocked
from tests.unit.sql.execute.test_concurrency import play

DEFERRED = "deferrable initially deferred"
OVERLAP = "exclude using gist (r with &&)"
CONSTRAINTS = {
    "exclusion": OVERLAP,
    "partial": f"{OVERLAP} where (id > 0)",
    "deferred exclusion": f"{OVERLAP} {DEFERRED}",
    "key": "unique (r) deferrable",
    "deferred key": f"unique (r) {DEFERRED}",
}
every_kind = pytest.mark.parametrize("kind", CONSTRAINTS)
deferred_kinds = pytest.mark.parametrize("kind", ["deferred exclusion", "deferred key"])
a, b = session_after(), session_after()


def violation(kind: str) -> str:
    return "23505" if "key" in kind else "23P01"


def insert(number: int, slot: int) -> str:
    return f"insert into t values ({number}, int4range({10 * slot}, {10 * slot + 10}))"


def insert_many(first: int, count: int) -> str:
    return (
        f"insert into t select n, int4range(10 * n, 10 * n + 10) from generate_series({first}, {first + count - 1}) n"
    )


async def outcome(session, *statements: str) -> str:
    try:
        for sql in statements:
            await run(session, sql)
    except DatabaseError as error:
        return error.sqlstate
    return "ok"


async def succeed(session, *statements: str) -> None:
    assert await outcome(session, *statements) == "ok"


async def blocked(session, *statements: str) -> asyncio.Task[str]:
    task = asyncio.create_task(outcome(session, *statements))
    await until_blocked(session, task)
    return task


async def prepare(a, b, kind: str) -> None:
    """Row 1 has slot 1. A wait that should not happen ends with an error."""
    await succeed(a, f"create table t (id int primary key, r int4range, {CONSTRAINTS[kind]})", insert(1, 1))
    for session in a, b:
        await run(session, "set lock_timeout = '5s'")


@every_kind
@pytest.mark.parametrize("removal", ["delete from t", "update t set r = '[90,99)'"])
async def test_a_new_row_waits_for_the_removal_of_its_rival(a, b, kind: str, removal: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, "begin", "savepoint s")
    for end, expected in ("rollback to s", violation(kind)), ("commit", "ok"):
        await succeed(a, removal)
        waiting = await blocked(b, insert(2, 1))
        await succeed(a, end)
        assert await waiting == expected


@pytest.mark.parametrize(("end", "expected"), [("commit", [(-1,), (2,)]), ("rollback", [(1,)])])
async def test_a_proposal_waits_for_a_row_that_leaves_a_partial_constraint(a, b, end: str, expected) -> None:
    await prepare(a, b, "partial")
    await succeed(a, "begin", "update t set id = -1")
    waiting = await blocked(b, f"{insert(2, 1)} on conflict do nothing")
    await succeed(a, "savepoint s", insert(2, 1), "rollback to s", end)  # the waiter holds not even its primary key
    assert (await waiting, await run(a, "select id from t order by 1")) == ("ok", expected)


@every_kind
async def test_a_mere_locker_is_not_waited_for(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, "begin", "select from t for update")
    assert await outcome(b, insert(2, 1)) == violation(kind)


@every_kind
async def test_a_waiter_holds_nothing_that_the_remover_needs(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, "begin", "delete from t")
    waiting = await blocked(b, insert(2, 1))
    await succeed(a, insert(3, 5), insert(4, 1), "commit")
    assert await waiting == violation(kind)


@every_kind
@pytest.mark.parametrize("level", ["read committed", "serializable"])
async def test_writers_without_a_conflict_do_not_wait(a, b, kind: str, level: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, f"begin isolation level {level}", insert(2, 2))
    await succeed(b, f"begin isolation level {level}", insert(3, 3), "delete from t where id = 1")
    await succeed(a, insert_many(100, 40), "set constraints all immediate")
    await succeed(b, insert(4, 4), "commit")
    await succeed(a, "commit")


@deferred_kinds
async def test_the_earlier_writer_wins_although_it_commits_later(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, "begin", insert(2, 2), insert(3, 3))
    await succeed(b, "begin", insert(4, 3), insert(5, 2))
    waiting = await blocked(b, "commit")
    await succeed(a, "commit")
    assert await waiting == violation(kind)


@deferred_kinds
async def test_a_value_that_is_taken_away_waits_for_nobody(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, "begin", insert(2, 2), "set constraints all immediate")
    await succeed(b, "begin", insert(3, 2), "delete from t where id = 3", "commit")


async def test_key_share_keeps_a_deferrable_key_as_it_is(a, b) -> None:
    await prepare(a, b, "deferred key")
    await succeed(a, "begin", "select from t for key share")
    waiting = await blocked(b, "update t set r = '[90,99)'")
    await succeed(a, "delete from t", "commit")
    assert await waiting == "ok"


@deferred_kinds
async def test_a_row_that_awaits_its_check_is_waited_for_without_a_deadlock(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    await succeed(a, insert(2, 2), "begin", insert(3, 1), insert(4, 2))
    await succeed(b, "delete from t", "begin", insert(5, 2), insert(6, 1))
    waiting = await blocked(b, "commit")
    await succeed(a, "commit")
    assert await waiting == violation(kind)


async def test_the_rows_before_a_waiting_one_are_not_overtaken(a, b) -> None:
    await prepare(a, b, "exclusion")
    await succeed(a, "begin", insert(30, 3))
    waiting = await blocked(b, insert_many(2, 3))
    await succeed(a, insert(40, 4))
    assert sorted([await outcome(a, insert(20, 2), "rollback"), await waiting]) == ["40P01", "ok"]


async def test_a_writer_of_many_rows_waits_only_for_conflicts_and_holds_up_later_writers(a, b) -> None:
    await prepare(a, b, "exclusion")
    await succeed(b, "begin", insert(2, 2))
    await succeed(a, "begin", insert_many(100, 300))
    waiting = await blocked(b, insert(3, 500))
    await succeed(a, insert(4, 500), "commit")
    assert await waiting == "23P01"


async def test_repeatable_read_checks_the_newest_rows(a, b) -> None:
    await prepare(a, b, "exclusion")
    await succeed(b, "begin isolation level repeatable read", "table t")
    await succeed(a, "delete from t", insert(2, 2))
    await succeed(b, insert(3, 1), "savepoint s")
    assert await outcome(b, insert(4, 2)) == "23P01"
    assert await outcome(b, "rollback to s", f"{insert(4, 2)} on conflict do nothing") == "40001"


@pytest.mark.parametrize("clause", ["", "on conflict do nothing"])
async def test_a_conflict_counts_as_a_serializable_read(a, b, clause: str) -> None:
    await prepare(a, b, "exclusion")
    await outcome(b, "begin isolation level serializable", "savepoint s", f"{insert(2, 1)} {clause}")
    await succeed(a, "begin isolation level serializable", "table t", "delete from t", "commit")
    assert await outcome(b, "rollback to s", insert(3, 3), "commit") == "40001"


@deferred_kinds
async def test_a_deferred_check_follows_its_row(a, b, kind: str) -> None:
    await prepare(a, b, kind)
    assert await outcome(a, "begin", insert(2, 1), "update t set id = id + 10", "commit") == violation(kind)
    await succeed(a, "create table p (id int not null, r int4range) partition by range (id)")
    await succeed(a, "alter table p attach partition t for values from (0) to (10)")
    await succeed(a, f"create table u partition of p ({CONSTRAINTS[kind]}) default")
    assert await outcome(a, "begin", insert(2, 1), "update p set id = id + 10", "commit") == violation(kind)
    await succeed(a, "begin", insert(2, 1), "update p set id = 11 where id = 1", "commit")


async def test_a_row_that_awaits_its_check_hides_no_other(a, b) -> None:
    await prepare(a, b, "deferred exclusion")
    await succeed(a, "begin", "insert into t values (2, '[11,12)')", "insert into t values (3, '[15,16)')")
    assert await outcome(a, "delete from t where id = 2", "commit") == "23P01"


def detail(new: tuple[int, int], old: tuple[int, int]) -> str:
    return f"Key (r)=([{new[0]},{new[1]})) conflicts with existing key (r)=([{old[0]},{old[1]}))."


@pytest.mark.parametrize(("count", "others_each"), [(8, 100), (50, 100), (50, 0)])
async def test_the_error_names_the_first_faulty_row_and_its_oldest_rival(a, b, count, others_each, monkeypatch):
    monkeypatch.setattr(exclusions, "OTHERS_EACH", others_each)
    await prepare(a, b, "exclusion")
    for random in map(Random, range(12)):
        rows = [(3 * slot, 3 * slot + 2) for slot in random.sample(range(2 * count), 2 * count)]
        for _ in range(3):
            low = random.randrange(6 * count - 2)
            rows.insert(random.randint(count, len(rows)), (low, low + random.randint(2, 9)))
        pairs = ((new, old) for at, new in enumerate(rows) for old in rows[:at] if new[0] < old[1] and old[0] < new[1])
        values = [f"({at}, int4range{row})" for at, row in enumerate(rows)]
        await succeed(a, "delete from t", f"insert into t values {', '.join(values[:count])}")
        error = await failure(a, f"insert into t values {', '.join(values[count:])}")
        assert error.detail == detail(*next(pairs))


async def test_the_error_names_the_later_row_across_batches_and_statements(a, b, monkeypatch) -> None:
    monkeypatch.setattr(deferrable_keys, "CHECKED_MAX", 100)
    await prepare(a, b, "deferred exclusion")
    error = await failure(a, f"{insert_many(2, 2100)} union all select 0, '[21,22)'")
    assert error.detail == detail((21, 22), (20, 30))
    await succeed(a, "begin", insert(2, 2), "insert into t values (0, '[21,22)')")
    assert (await failure(a, "commit")).detail == detail((21, 22), (20, 30))


@pytest.mark.parametrize(
    ("kind", "element", "first", "apart", "meeting"),
    [
        ("circle", "v with &&", "<(0,0),2>", "<(9,0),2>", "<(1,1),2>"),
        ("int4range", "(v * '[0,9)'::int4range) with &&", "[1,3)", "[5,6)", "[2,3)"),
        ("floats", "v with -|-", "[1,2)", "[5,6)", "[2,3)"),
        ("period", "v with &&", "[1,3)", "[5,6)", "[2,3)"),
        ("mood", "v with <>", "sad", "sad", "glad"),
        ("varchar(9)", "v with <>", "a", "a", "b"),
    ],
)
@given_by(
    play,
    "create extension btree_gist",
    "create type floats as range (subtype = float8)",
    "create domain period as numrange",
    "create type mood as enum ('sad', 'glad')",
)
async def test_a_claim_shows_a_value_of_any_type(a, b, *, kind, element, first, apart, meeting) -> None:
    await succeed(a, f"create table t (v {kind}, room int default 1, exclude using gist ({element}, room with =))")
    await succeed(a, "insert into t values (null)", "begin", f"insert into t values ('{first}')")
    await succeed(
        b, "set lock_timeout = '5s'", f"insert into t values ('{apart}')", "delete from t where v is not null"
    )
    waiting = await blocked(b, f"insert into t values ('{meeting}')")
    await succeed(a, "commit")
    assert await waiting == "23P01"


HIDING = {
    "exclusion": (
        "create trigger tidy before insert on t for each row when (new.id = 9) execute function tidy()",
        "insert into t values (2, '[11,12)'), (9, null)",
    ),
    "deferred exclusion": (
        f"create constraint trigger tidy after insert on t {DEFERRED} for each row"
        " when (new.id = 9) execute function tidy()",
        "insert into t values (3, '{}')",
        "insert into t values (9, null)",
        "insert into t values (2, '[11,12)')",
    ),
}


@pytest.mark.parametrize("kind", HIDING)
@pytest.mark.parametrize(("third", "expected"), [("[15,16)", "23P01"), ("[25,26)", "ok")])
async def test_a_row_that_leaves_before_its_check_hides_no_conflict(a, b, kind, third, expected) -> None:
    """Row 2 lies between rows 1 and 3 while row 3 is checked, and then a trigger removes it."""
    await prepare(a, b, kind)
    body = f"insert into t values (3, '{third}') on conflict (id) do nothing; delete from t where id = 2; return null;"
    await succeed(a, f"create function tidy() returns trigger language plpgsql as $$ begin {body} end $$")
    assert await outcome(a, "begin", *[sql.format(third) for sql in HIDING[kind]], "commit") == expected
