"""The summary of effects: which statements keep their batches, and what a retry does about a failed attempt."""

from __future__ import annotations

import asyncio
import pickle

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.dml.row_by_row import QUICK_RETRIES
from shardforge.sql.execute.operators import index_join
from shardforge.sql.functions.aggregates.window import GrowingFrame
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_each, session_of
from tests.locks import begin_waiting
from tests.unit.sql.bulk.test_copy import copying

JOBS = (
    "create table job (id int primary key, n int default 0, seen int default 0)",
    "insert into job select generate_series(1, 9)",
    "create sequence ticket",
)
ROWS = "select n from job where id <= 3 order by id"

COMPUTING = [
    "begin return x * 2; end",
    "declare t text collate \"C\" := 'a'; begin for i in 1..x loop t := t || random(); end loop; return x; end",
    "begin if x < 0 then raise exception 'no'; end if; return extract(day from now()); end",
    "begin return (select sum(g) from generate_series(1, x) g); end",
    "begin return case when x > 0 then f(x - 1) else computes(x) end; end",
]
ACTING = [
    "begin return (select count(*) from job); end",
    "begin return reads(x); end",
    "begin return behind_stable(x); end",
    "begin execute 'select 1'; return x; end",
    "begin raise notice 'called'; return x; end",
    "begin perform pg_advisory_xact_lock(x); return x; end",
    "begin return x::checked; end",
    "declare y checked := x; begin return y; end",
    "declare y job.n%type := reads(x); begin return y; end",
    "declare y int := length(set_config('a.b', 'c', true)); begin return y; end",
    "declare r job; begin return r.of_row; end",
]


async def test_only_a_function_with_effects_costs_a_statement_its_batches(one: Session) -> None:
    await run_each(
        one,
        *JOBS,
        "create function computes(x int) returns int language plpgsql as 'begin return x; end'",
        "create function reads(int) returns int language sql as 'select count(*)::int from job'",
        "create function behind_stable(x int) returns int language plpgsql stable as 'begin return reads(x); end'",
        "create function of_row(job) returns int language sql as 'select reads(1)'",
        "create domain checked as int check (reads(value) > 0)",
    )
    for body in COMPUTING + ACTING:
        await run(one, f"create or replace function f(x int) returns int language plpgsql as $$ {body} $$")
        prepared = one.prepare("update job set n = f(n) where f(id) > 0")
        assert prepared.executable.precautions.singly == (body in ACTING), body


@pytest.mark.parametrize(
    ("statement", "singly"),
    [
        ("insert into job select nextval('ticket') from generate_series(1, 9)", False),
        ("insert into job select nextval('ticket') from generate_series(1, 9) returning nextval('other')", False),
        ("insert into job select nextval('ticket') from generate_series(1, 9) returning nextval('ticket')", True),
        ("insert into job select nextval('ticket') from generate_series(1, 9) returning lastval()", True),
        ("insert into checked select nextval('other') from generate_series(1, 9)", False),
        ("insert into checked select nextval('ticket') from generate_series(1, 9)", True),
        ("update job set n = random() * 9 returning pg_notify('jobs', now()::text)", False),
    ],
)
async def test_built_in_effects_keep_batches_unless_their_order_shows(
    one: Session, statement: str, singly: bool
) -> None:
    view = "create view checked as select * from job where nextval('ticket') > 0 with check option"
    await run_each(one, *JOBS, "create sequence other", view)
    assert one.prepare(statement).executable.precautions.singly == singly


@pytest.mark.parametrize(
    ("default", "condition", "rows"),
    [("next_number()", "", [(1, 1), (2, 2), (3, 3)]), ("7", "where next_number() = 1", [(1, 7)])],
)
async def test_copy_writes_each_row_before_the_next(one: Session, default: str, condition: str, rows: list) -> None:
    await run_each(
        one,
        "create table invoice (id int primary key, number int)",
        "create function next_number() returns bigint language sql as 'select count(*) + 1 from invoice'",
        f"alter table invoice alter number set default {default}",
    )
    async with copying(one, f"copy invoice (id) from stdin {condition}") as copy:
        await copy.feed(b"1\n2\n3\n")
        await copy.finish()
    await one.finish_implicit()
    assert await run(one, "select * from invoice order by id") == rows


async def retried(one: Session, other: Session, statement: str) -> None:
    """Run a statement that waits for the second row, which changes meanwhile."""
    await run_each(other, "begin", "update job set seen = 1 where id = 2")
    waiting = await begin_waiting(one, statement)
    await run(other, "commit")
    await waiting


@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        ("update job set n = 7 where id + 0 = 1 + (select nextval('ticket'))", [0, 7, 0]),
        ("update job set n = t from (select id i, nextval('ticket') t from job) s where i = id", [1, 2, 3]),
        ("update job set n = counted() where counted() > 0", [2, 4, 6]),
    ],
)
async def test_a_retry_undoes_or_replays_effects(one: Session, other: Session, statement: str, rows: list[int]) -> None:
    counted = "begin return set_config('my.n', (current_setting('my.n')::int + 1)::text, false); end"
    await run_each(
        one, *JOBS, "set my.n = 0", f"create function counted() returns int language plpgsql as $$ {counted} $$"
    )
    await retried(one, other, statement)
    assert await run(one, ROWS) == [(n,) for n in rows]


async def test_a_retry_appends_to_a_large_object_once(one: Session, other: Session) -> None:
    await run_each(one, *JOBS, "select lo_from_bytea(5000, 'a')")
    await retried(one, other, "with w as (select lo_put(5000, length(lo_get(5000)), 'b')) update job set n = 1 from w")
    assert await run(one, "select lo_get(5000)") == [(b"ab",)]


@pytest.mark.parametrize("call", ["pg_advisory_unlock(1)", "setval('ticket', 5) > 0", "hidden()"])
async def test_a_permanent_effect_is_not_repeated(one: Session, other: Session, call: str) -> None:
    hidden = "begin execute 'select setval(''ticket'', 5)'; return true; end"
    await run_each(
        one,
        *JOBS,
        "select pg_advisory_lock(1)",
        f"create function hidden() returns bool language plpgsql as $$ {hidden} $$",
    )
    with pytest.raises(DatabaseError) as raised:
        await retried(one, other, f"update job set n = 1 where (select {call})")
    assert raised.value.sqlstate == "40001"
    assert await run(one, ROWS) == [(0,)] * 3


async def test_a_retry_does_not_fetch_from_a_cursor_twice(one: Session, other: Session) -> None:
    fetched = "declare c refcursor := 'numbers'; n int; begin fetch c into n; return n; end"
    await run_each(one, *JOBS, f"create function fetched() returns int language plpgsql as $$ {fetched} $$")
    await run_each(one, "begin", "declare numbers cursor for select generate_series(2, 3)")
    with pytest.raises(DatabaseError) as raised:
        await retried(one, other, "update job set n = 1 where id + 0 = (select fetched())")
    assert raised.value.sqlstate == "40001"


async def test_a_statement_that_locks_row_by_row_retries_a_bounded_number_of_times(node, one: Session) -> None:
    noisy = "begin if i = 1 then raise notice 'attempt'; end if; return true; end"
    await run_each(one, *JOBS, f"create function noisy(i int) returns bool language plpgsql as $$ {noisy} $$")
    writers = [session_of(node) for _ in range(8)]
    for row, writer in enumerate(writers, 2):
        await run_each(writer, "begin", f"update job set seen = 1 where id = {row}")
    waiting = asyncio.create_task(run(one, "update job set n = 1 where noisy(id)"))
    for writer in writers:
        while await run(writer, f"select pg_blocking_pids({one.process_id}) = array[pg_backend_pid()]") != [(True,)]:
            assert not waiting.done()
            await asyncio.sleep(0.001)
        await run(writer, "commit")
        await writer.close()
    await waiting
    assert await run(one, "select sum(n), sum(seen) from job") == [(9, 8)]
    assert len(one.notices) <= QUICK_RETRIES + 2


LOG = (
    "create table log (i int)",
    "create function logged(x int) returns int language sql as 'insert into log values (x) returning i'",
)


@pytest.mark.parametrize(("rows", "guard"), [(9, "logged(id) > 0"), (600, "random() >= 0")])
async def test_a_subquery_that_locks_amid_the_writes_changes_no_row_twice(
    one: Session, other: Session, rows: int, guard: str
) -> None:
    await run_each(one, *JOBS, *LOG, "create table total (id int primary key, n int)")
    await run(one, f"insert into total select g, 0 from generate_series(1, {rows}) g")
    locked = f"select 1 from job where job.id = case total.id when {rows} then 2 else 1 end for update"
    await retried(one, other, f"update total set n = n + case when {guard} then ({locked}) end")
    assert await run(one, "select distinct n from total") == [(1,)]


async def test_a_retry_undoes_the_triggers_of_a_view(one: Session, other: Session) -> None:
    last = BATCH_ROWS + 1
    await run_each(
        one,
        *JOBS,
        *LOG,
        f"create view number as select generate_series(1, {last}) as g",
        "create function keep() returns trigger language plpgsql as 'begin return old; end'",
        "create trigger t instead of delete on number for each row execute function keep()",
    )
    locked = f"select from job where id = case g when {last} then 2 else 1 end for update"
    await retried(one, other, f"delete from number where g in (1, {last}) = exists ({locked}) returning logged(g)")
    assert await run(one, "select i from log order by i") == [(1,), (last,)]


@pytest.mark.parametrize(
    "condition", ["counted() > 1", "in_xml() > 1", "(select last_count(g) from unnest(array[id]) g) > 1"]
)
async def test_an_indirect_read_sees_the_earlier_rows_of_its_statement(one: Session, condition: str) -> None:
    in_xml = "regexp_count(table_to_xml('job', true, false, '')::text, '<row>')"
    await run_each(
        one,
        *JOBS,
        "create function jobs() returns bigint language sql stable as 'select count(*) from job'",
        "create function counted() returns int language plpgsql as 'begin return jobs(); end'",
        f"create function in_xml() returns int language plpgsql as $$ begin return {in_xml}; end $$",
        "create function step(bigint, int) returns bigint language sql as 'select count(*) from job'",
        "create aggregate last_count(int) (sfunc = step, stype = bigint)",
    )
    await run(one, f"delete from job where {condition}")
    assert await run(one, "select count(*) from job") == [(1,)]


@pytest.mark.parametrize(
    ("volatility", "body"),
    [
        ("stable", "declare y job.n%type; begin return logged(1); end"),
        ("volatile", "begin return by_default(); end"),
        ("volatile", "begin return checked(1); end"),
    ],
)
async def test_a_retry_undoes_an_indirect_write(one: Session, other: Session, volatility: str, body: str) -> None:
    await run_each(
        one,
        *JOBS,
        *LOG,
        "create function by_default(x int default logged(1)) returns int language sql as 'select x'",
        "create domain checked as int check (logged(value) > 0)",
        f"create function f() returns int language plpgsql {volatility} as $$ {body} $$",
    )
    await retried(one, other, "update job set n = 1 where (select f()) > 0")
    assert await run(one, "select count(*) from log") == [(1,)]


async def test_a_retry_undoes_the_writes_of_an_aggregate(one: Session, other: Session) -> None:
    await run_each(one, *JOBS, *LOG, "create function step(int, int) returns int language sql as 'select logged($2)'")
    await run(one, "create aggregate last_logged(int) (sfunc = step, stype = int)")
    await retried(one, other, "update job set n = 1 where (select last_logged(1)) > 0")
    assert await run(one, "select count(*) from log") == [(1,)]


LOGGING_TRIGGER = (
    "create function logs() returns trigger language plpgsql as 'begin perform logged(0); return new; end'"
)
UPDATE_JOBS = "update job set n = 1 where (select f()) > 0"


@pytest.mark.parametrize(
    ("trigger", "statement"),
    [
        ("after truncate on log", UPDATE_JOBS),
        ("before update on job", UPDATE_JOBS),
        (
            "instead of update on shown for each row",
            "update shown set n = 1 from (select id from job for update) j where j.id = shown.id and (select f()) > 0",
        ),
    ],
)
async def test_a_write_that_no_summary_shows_is_not_repeated(
    one: Session, other: Session, trigger: str, statement: str
) -> None:
    await run_each(
        one,
        *JOBS,
        *LOG,
        LOGGING_TRIGGER,
        "create view logging as select logged(1) as x",
        "create view shown as select * from job",
        "create function f() returns int stable return (select x from logging)",
        f"create trigger t {trigger} execute function logs()",
    )
    with pytest.raises(DatabaseError) as raised:
        await retried(one, other, statement)
    assert raised.value.sqlstate == "40001"


async def test_the_write_of_a_statement_trigger_allows_a_retry(one: Session, other: Session) -> None:
    await run_each(one, *JOBS, *LOG, LOGGING_TRIGGER, "create trigger t before update on job execute function logs()")
    await retried(one, other, "update job set n = 1")
    assert await run(one, "select count(*), (select sum(n) from job) from log") == [(2, 9)]  # once for each session


@pytest.mark.parametrize(
    ("draw", "statement", "last"),
    [
        ("nextval('ticket')", "with w as (update job set n = 1 returning 1) select from w", 2),
        ("setval('ticket', 5)", "update job set n = nextval('ticket')", 14),
    ],
)
async def test_a_statement_trigger_acts_once(
    one: Session, other: Session, draw: str, statement: str, last: int
) -> None:
    body = f"begin perform pg_advisory_lock_shared(7), {draw}; return null; end"
    await run_each(one, *JOBS, f"create function acts() returns trigger language plpgsql as $$ {body} $$")
    await run(one, "create trigger t before update on job execute function acts()")
    await retried(one, other, statement)
    unlock = "pg_advisory_unlock_shared(7)"
    assert await run(one, f"select {unlock}, {unlock}, lastval()") == [(True, False, last)]


async def test_a_stable_function_calls_no_procedure(one: Session) -> None:
    await run_each(one, *JOBS, "create procedure purge() language sql as 'delete from job'")
    await run(one, "create function f() returns int language plpgsql stable as 'begin call purge(); return 1; end'")
    with pytest.raises(DatabaseError) as raised:
        await run(one, "select f()")
    assert raised.value.sqlstate == "0A000"


@pytest.mark.interpreted
async def test_a_function_that_only_computes_leaves_an_index_join_its_batches(
    one: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_each(
        one,
        *JOBS,
        "create table step (job int, n int, primary key (job, n))",
        "insert into step select j, n from generate_series(1, 500) j, generate_series(1, 2) n",
        "create function computes(x int) returns int language plpgsql as 'begin return x; end'",
        "analyze",
    )
    query = "select count(*) from job join step on step.job = job.id and computes(step.n + job.n) > 1"
    assert "Index Join" in str(await run(one, f"explain {query}"))
    monkeypatch.delattr(index_join, "pairs")  # it reads the partners of one row, in a round trip of its own
    assert await run(one, query) == [(9,)]


@pytest.mark.parametrize(
    ("query", "totals"),
    [
        ("select total(id) over (order by id) from job", [1, 3, 6, 10, 15, 21, 28, 36, 45]),
        ("select total(id) over () from job", [45] * 9),
        ("select total(id) over (partition by id / 5 order by id / 2) from job", [1, 6, 6, 10, 5, 18, 18, 35, 35]),
        (
            "select total(id) over (order by id rows between unbounded preceding and 1 following),"
            " rank() over (order by id desc) from job order by id desc",
            [45, 45, 36, 28, 21, 15, 10, 6, 3],
        ),
    ],
)
async def test_an_aggregate_takes_each_row_of_a_growing_frame_once(one: Session, query: str, totals: list[int]) -> None:
    await run_each(
        one,
        *JOBS,
        "create function add(a int, b int) returns int strict return a + b + 0 * nextval('ticket')",
        "create aggregate total(int) (sfunc = add, stype = int, initcond = 0)",
    )
    assert [row[0] for row in await run(one, query)] == totals
    assert await run(one, "select lastval()") == [(9,)]


async def test_a_sort_that_spills_does_not_repeat_the_rows_of_a_frame(one: Session) -> None:
    await run_each(
        one,
        "create sequence ticket",
        "create function add(a int, b int) returns int strict return a + b + 0 * nextval('ticket')",
        "create aggregate total(int) (sfunc = add, stype = int, initcond = 0)",
    )
    one.context().work_memory = 20_000
    totals = "select total(g) over (order by g), rank() over (order by g desc) from generate_series(1, 600) g"
    assert sorted(await run(one, totals)) == [(g * (g + 1) // 2, 601 - g) for g in range(1, 601)]
    assert await run(one, "select lastval()") == [(600,)]


def test_a_growing_frame_may_go_to_disk_before_it_is_folded() -> None:
    frame = GrowingFrame(None, [(0,)])
    frame.settle((0, True))
    for number in range(1, 2000):
        frame = GrowingFrame(frame, [(number,)])
    progress, [only] = pickle.loads(pickle.dumps(frame)).unfolded()
    assert (progress, list(only.rows)) == ((0, True), [(number,) for number in range(1, 2000)])


async def test_later_frames_leave_the_states_of_earlier_ones_alone(one: Session) -> None:
    body = "begin s[cardinality(s) + 1] := x; s[1] := x; return s; end"
    await run_each(one, *JOBS, f"create function put(s int[], x int) returns int[] language plpgsql as '{body}'")
    await run(one, "create aggregate listed(int) (sfunc = put, stype = int[], initcond = '{}')")
    query = "select listed(id) over (order by id)::text, rank() over (order by id desc) from job where id < 4"
    assert sorted(await run(one, query)) == [("{1}", 3), ("{2,2}", 2), ("{3,2,3}", 1)]


HIDING = [
    "language plpgsql immutable as 'begin return acts(); end'",
    "language plpgsql stable as 'begin return (table acting); end'",
]


@pytest.mark.parametrize("hiding", HIDING)
@pytest.mark.parametrize("trigger", ["after truncate", "before update"])
async def test_a_retry_repeats_no_effect_that_a_declaration_hides(
    one: Session, other: Session, hiding: str, trigger: str
) -> None:
    acts = """begin
        perform pg_advisory_lock_shared(7), set_config('my.n', current_setting('my.n', true) || '+', false);
        return nextval('ticket');
    end"""
    fires = "begin if current_setting('my.n', true) > '' then perform acts(); end if; return null; end"
    await run_each(
        one,
        *JOBS,
        "set my.n = 0",
        f"create function acts() returns bigint language plpgsql as $$ {acts} $$",
        f"create function fires() returns trigger language plpgsql as $$ {fires} $$",
        f"create trigger t {trigger} on job execute function fires()",
        "create view acting as select acts()",
        f"create function f(int) returns bigint {hiding}",
    )
    await retried(one, other, "update job set n = 1 where id = 2 and seen < (select f(id) + 1 from job where id = 1)")
    calls = 1 + (trigger == "before update")
    assert await run(one, "select lastval(), current_setting('my.n')") == [(calls, "0" + "+" * calls)]
    unlocked = await run(one, "select pg_advisory_unlock_shared(7) from generate_series(1, 4)")
    assert unlocked.count((True,)) == calls


@pytest.mark.parametrize("call", ["setval('ticket', 5)", "pg_advisory_unlock(1)"])
async def test_a_hidden_permanent_effect_is_not_repeated(one: Session, other: Session, call: str) -> None:
    body = f"begin perform {call}; return i; end"
    hidden = f"create function f(i int) returns int language plpgsql immutable as $$ {body} $$"
    await run_each(one, *JOBS, "select pg_advisory_lock(1)", hidden)
    with pytest.raises(DatabaseError) as raised:
        await retried(one, other, "select from job where f(id) > 0 for update")
    assert raised.value.sqlstate == "40001"


async def test_the_arguments_of_a_window_may_spill_and_are_computed_once(one: Session) -> None:
    await run(one, "create sequence ticket")
    one.context().work_memory = 20_000
    window = "over (order by g rows 1 preceding) from generate_series(1, 2000) g"
    sums = await run(one, f"select sum(nextval('ticket')) {window}")
    assert [int(total) for (total,) in sums] == list(range(1, 4000, 2))
    assert await run(one, "select lastval()") == [(2000,)]


async def test_the_statement_trigger_of_a_cascade_leaves_no_value_to_replay(one: Session, other: Session) -> None:
    await run_each(
        one,
        *JOBS,
        "create table step (job int references job on delete cascade)",
        "create function nothing() returns trigger language plpgsql as 'begin return null; end'",
        "create trigger nothing before delete on step execute function nothing()",
        "delete from job where id = 9",
    )
    unseen = "select id i, nextval('ticket') t from job where seen = 0"  # the retry needs one value less
    await retried(one, other, f"update job set n = t from ({unseen}) s where i = id")
    await run(other, "select setval('ticket', 100)")
    assert await run(one, "select nextval('ticket')") == [(101,)]
