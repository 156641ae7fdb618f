"""No expression sees a row that a policy or a barrier view hides. `tests/plans/barriers` searches for more cases."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import product

import pytest

from shardforge.sql.bind.tree.node import plan_node
from shardforge.sql.plan import barrier_check, build, given, nodes, steps
from shardforge.sql.plan.joins import methods
from shardforge.sql.plan.rules import pushdown
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import answer, failure, run, run_each

MINE = "tenant in (select tenant from members where name = current_user)"
session = session_after(
    "create role ann",
    "create table members (name name, tenant int, primary key (name, tenant))",
    "insert into members values ('ann', 1), ('bob', 2)",
    "create table notes (id int primary key, tenant int, body text, list int[] default '{1}',"
    " n int generated always as (body::int) virtual)",
    "insert into notes select i, 1, i from generate_series(1, 30) i",
    "insert into notes values (31, 2, 'the secret of bob', '{1,2}')",
    "alter table notes enable row level security",
    f"create policy own on notes using ({MINE})",
    f"create view own with (security_barrier) as select id, tenant, body, list, body::int as n from notes where {MINE}",
    "create function peek(text) returns bool language plpgsql as"
    " $$begin if $1 like '%secret%' then perform nextval('peeks'); end if; return false; end$$",
    "create sequence peeks",
    "grant all on notes, own, members, peeks to ann",
    "analyze",
    "set role ann",
)
SORTED = "select id from {} order by body::int limit 1"
UPSERT = "insert into {} as t (id, tenant, body) values ({}, 1, '1') on conflict (id) do update set body = '2' where {}"


async def as_owner(session: Session, *statements: str) -> None:
    await run_each(session, "reset role", *statements, "set role ann")


async def peeks(session: Session) -> int:
    [(number,)] = await run(session, "select nextval('peeks') - 1")
    return number


async def explained(session: Session, query: str) -> str:
    return "\n".join(line for (line,) in await run(session, f"explain {query}"))


async def refusal(session: Session, statement: str) -> str:
    error = await failure(session, statement)
    assert (error.sqlstate, error.message) == (
        "XX000",
        "the plan of this statement does not respect a security barrier",
    )
    return error.detail


async def test_keys_and_conditions_see_no_hidden_row(session: Session) -> None:
    for source in ("notes", "own"):
        for query, right in {
            SORTED: 1,
            "select id from {} order by n desc limit 1": 30,
            "select max(body::int) from {}": 30,
            "select id from {} order by tenant, body::int limit 1": 1,
            "select body::int from {} group by 1 order by 1 limit 1": 1,
            "select rank() over (order by body::int) from {} limit 1": 1,
            "select count(*) from {} where array[list, array[1]] > '{{0}}'": 30,
        }.items():
            assert await answer(session, query.format(source)) == [(right,)], query.format(source)


async def test_virtual_columns_are_computed_after_the_policy(session: Session) -> None:
    await as_owner(session, f"alter policy own on notes using (id = 0 or {MINE})")
    assert await run(session, "select sum(n) from notes") == [(465,)]
    assert await run(session, "select id from notes where n = 7") == [(7,)]
    assert await run(session, "delete from notes where id > 29 returning n") == [(30,)]


async def test_a_barrier_view_without_a_condition_guards_the_view_below(session: Session) -> None:
    await as_owner(
        session,
        f"create view below as select id, body from notes where {MINE}",
        "create view above with (security_barrier) as select * from below",
        "grant all on above to ann",
    )
    assert await run(session, "delete from above where body::int = 3 returning id") == [(3,)]


async def test_a_reader_cannot_switch_off_what_guards_the_outputs_of_a_view(session: Session) -> None:
    await as_owner(
        session,
        "create view first with (security_barrier) as select body::int as n from notes order by id limit 2",
        "grant all on first to ann",
    )
    await run(session, "set shardforge.planner_off = 'all'")
    assert await run(session, "select n from first") == [(1,), (2,)]


@pytest.mark.parametrize("target", ["notes", "own", "peeking"])
async def test_an_upsert_evaluates_nothing_on_a_hidden_row(session: Session, target: str) -> None:
    await run(session, "create temp view peeking with (security_barrier) as select * from notes where not peek(body)")
    assert await answer(session, UPSERT.format(target, 31, "peek(t.body)")) == "42501"
    assert await answer(session, UPSERT.format(target, 31, "true returning body")) == "42501"
    assert await peeks(session) == 0
    assert await run(session, UPSERT.format(target, 31, "t.id < 0 returning body")) == [], "as in PostgreSQL"
    assert await run(session, UPSERT.format(target, 3, "not peek(t.body) returning body")) == [("2",)]


async def test_indexes_still_give_orders_and_rows(session: Session) -> None:
    await as_owner(
        session,
        "create extension vector",
        "alter table notes add v vector(2)",
        "insert into notes (id, tenant, body, v) select i, 1, i, array[i, 1] from generate_series(32, 3000) i",
        "create index by_lower on notes (lower(body))",
        "create index by_vector on notes using hnsw (v vector_l2_ops)",
        "analyze",
    )
    for order, index in {"id": "notes_pkey", "lower(body)": "by_lower", "v <-> '[1,1]'": "by_vector"}.items():
        assert f"Index Scan using {index}" in await explained(session, f"select * from notes order by {order} limit 3")
    computed = "select * from notes order by v <-> current_setting('a.v')::vector limit 3"
    assert "Index Scan using by_vector" in await explained(session, computed)
    assert "Index Get using notes_pkey" in await explained(session, "select * from own where id = 3")


async def test_the_check_refuses_a_sort_below_the_barrier(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(build, "sorts_too_early", lambda plan: False)
    for query in (SORTED.format("notes"), SORTED.format("own"), "select id from own order by n limit 1"):
        assert await refusal(session, query) == "Sort would evaluate IoCast on hidden rows."


async def test_the_check_refuses_conditions_below_the_barrier(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await as_owner(session, "alter policy own on notes using (tenant = 1)")
    for module, name in (*product((pushdown, methods), ["is_discreet"]), *product((pushdown, given), ["is_leakproof"])):
        monkeypatch.setattr(module, name, lambda condition: True)
    for statement in (
        "select id from notes where body::int = 1",
        "update own set body = '1' where body::int = 1",
        "select (select max(id) from notes where body::int = m.tenant) from members m",
        "delete from members returning (select count(*) from notes where body::int = 1)",
    ):
        assert "would evaluate IoCast on hidden rows" in await refusal(session, statement)
    assert "ON CONFLICT" in await refusal(session, UPSERT.format("notes", 31, "peek(t.body)"))


async def test_the_check_refuses_a_plan_that_has_lost_its_barrier(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(build, "cleared", lambda plan, barrier: plan)
    assert "have not passed their barrier" in await refusal(session, "select id from notes")


async def test_the_check_refuses_an_unknown_node(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    @plan_node
    class Novel(nodes.Node):
        input: nodes.Node

    projected = steps.projected

    def with_novel(below, outputs):
        return replace(projected(below, outputs), input=Novel(columns=below.columns, rows=1.0, input=below))

    monkeypatch.setattr(steps, "projected", with_novel)
    assert await refusal(session, "select id + 1 from notes") == "The plan node Novel is unknown to the check."


def test_the_check_knows_every_node_of_the_planner() -> None:
    kinds = {kind for kind in vars(nodes).values() if isinstance(kind, type) and issubclass(kind, nodes.Node)}
    kinds -= {nodes.Node, nodes.Join}  # base classes
    assert kinds - barrier_check._INPUTS.keys() == {nodes.Insert, nodes.Update, nodes.Delete, nodes.Merge}


@pytest.mark.parametrize("policy", [MINE, "md5(tenant::text) = md5('1')"])
async def test_no_hidden_row_decides_whether_a_subquery_runs(session: Session, policy: str) -> None:
    await as_owner(
        session,
        f"alter policy own on notes using ({policy})",
        "create view pairs with (security_barrier) as"
        " select a.body, b.id from notes a join notes b on b.id = a.id - 1 where md5(a.tenant::text) = md5('1')",
        "grant all on pairs to ann",
    )
    failing = "(select 1 / (tenant - 1) from members where name = 'ann')"
    for index in ("select", "create index on notes (body)"):
        await as_owner(session, index)
        for statement in (
            "select id from notes where body = {} and tenant = {}",
            "select id from notes where body = {} and id > {}",
            "select id from notes where body = (select {}) and {} = 1",
            "select id from notes where body <> {} or tenant = {}",
            "select id from pairs where body = {} and id > {}",
            "select id from members m left join notes n on id = m.tenant + 30 and (body <> {} or n.tenant = {} + 1)",
            "delete from own where body = {} and tenant = {}",
        ):
            right = await answer(session, statement.format("'the secret of bob'", failing))
            assert right == await answer(session, statement.format("'a wrong guess'", failing)), statement


async def test_a_subquery_still_gives_the_key_of_a_guarded_row(session: Session) -> None:
    await as_owner(
        session,
        "insert into notes select i, 1, i from generate_series(32, 3000) i",
        "create view named with (security_barrier) as select id, body, name from notes join members using (tenant)",
        "create view outermost with (security_barrier, security_invoker) as select id, body from notes where id > 0",
        "grant all on named, outermost to ann",
        "analyze",
    )
    for source in ("notes", "own", "named", "outermost"):
        query = f"select id from {source} where id = (select count(*) from members) and body <> (select 'x')"
        assert await run(session, query) == [(2,)]
        assert "Index Get using notes_pkey" in await explained(session, query), source
    await as_owner(session, "create index on notes (tenant)", "create index by_body on notes (body)", "analyze")
    assert "using by_body" in await explained(session, "select id from notes where body = (select '7') and id > 5")


GUESSES = (
    "select id from notes where body = {guess} and tenant = {call}",
    "select id from notes where body = {guess} and id > {call}",
    "select id from notes where body = {guess} and id in (31, {call})",
    "select id from notes where body = {guess} and (id, tenant) > (0, {call})",
    "select id from own where body <> {guess} or tenant = {call}",
    "select id from own where id = 0 or (body = {guess} and tenant = {call})",
    "select id from pairs where body = {guess} and id > {call}",
    "select id from parts where body = {guess} and id > {call}",
    "select id from notes order by body = {guess} and tenant = {call} limit 1",
    "select max((body = {guess} and tenant = {call})::int) from own",
    "select id from members m join notes n on id = m.tenant + 30 and (body <> {guess} or n.tenant = {call})",
    "select (select count(*) from own where body = {guess} and id > {call} and tenant = m.tenant) from members m",
    "update own set list = null where body = {guess} and tenant = {call}",
    UPSERT.format("notes", 31, "t.body = {guess} and t.tenant = {call}"),
    UPSERT.format("own", 31, "t.body = {guess} and t.tenant = (select {call})"),
)


@pytest.mark.parametrize("policy", [MINE, "md5(tenant::text) = md5('1')"])
async def test_no_hidden_row_decides_whether_a_call_without_columns_runs(session: Session, policy: str) -> None:
    await as_owner(
        session,
        f"alter policy own on notes using ({policy})",
        "create view pairs with (security_barrier) as"
        " select a.body, b.id from notes a join notes b on b.id = a.id - 1 where md5(a.tenant::text) = md5('1')",
        "create table parts (id int primary key, tenant int, body text) partition by range (id)",
        "create table low partition of parts for values from (0) to (20)",
        "create table high partition of parts default",
        "insert into parts select id, tenant, body from notes",
        "alter table parts enable row level security",
        f"create policy own on parts using ({policy})",
        "create function counted() returns int stable language plpgsql cost 0.01 as"
        " $$begin perform nextval('peeks'); return 0; end$$",
        "grant all on pairs, parts to ann",
    )

    async def observed(statement: str) -> tuple[object, int]:
        before = await peeks(session)
        return await answer(session, statement), await peeks(session) - before

    for indexes in ((), ("create index on notes (body)", "create index on parts (body)")):
        await as_owner(session, *indexes)
        for statement, call in product(GUESSES, ("counted()", "current_setting('work_mem')::int")):
            right = await observed(statement.format(guess="'the secret of bob'", call=call))
            assert right == await observed(statement.format(guess="'a wrong guess'", call=call)), (statement, call)


@pytest.mark.parametrize("relation", ["notes", "own"])
async def test_a_volatile_call_without_columns_does_not_count_hidden_rows(session: Session, relation: str) -> None:
    await run(session, f"select id from {relation} where nextval('peeks') > 0")
    assert await peeks(session) == 30


async def test_a_call_without_columns_keeps_indexes_and_partitions(session: Session) -> None:
    await as_owner(
        session,
        "create function three() returns int stable language plpgsql as 'begin return 3; end'",
        "create table parts (tenant int, id int, v int, primary key (tenant, id)) partition by range (id)",
        "create table low partition of parts for values from (0) to (2000)",
        "create table high partition of parts default",
        "create table flat (like parts including all)",
        "insert into parts select i % 20, i, i from generate_series(1, 4000) i",
        "insert into flat table parts",
        *(f"alter table {name} enable row level security" for name in ("parts", "flat")),
        *(f"create policy own on {name} using (tenant = current_setting('a.t')::int)" for name in ("parts", "flat")),
        "grant all on parts, flat to ann",
        "analyze",
    )
    await run(session, "set a.t = 3")
    for query, expected, rows in (
        ("select id from flat where id = three()", "Index Get using flat_pkey", [(3,)]),
        ("select id from flat where id > three() order by id limit 1", "AND (flat.id > three())", [(23,)]),
        ("select id from parts where id = three()", "Index Get using low_pkey", [(3,)]),
        ("select id from parts where id in (three(), 4) and v = three()", "using high_pkey", [(3,)]),
        ("select id from members m join flat f on f.tenant > m.tenant and id = three()", "Index", [(3,), (3,)]),
    ):
        assert await run(session, query) == rows, query
        assert expected in await explained(session, query), query
    await as_owner(session, "alter table parts drop constraint parts_pkey")
    query = "select id from parts where id <= current_setting('a.t')::int"
    assert await run(session, query) == [(3,)]
    assert (await explained(session, query)).count("Unless") == 2, "a guard skips each partition"


async def test_the_check_refuses_calls_and_subqueries_that_hidden_rows_reach(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await as_owner(session, "alter policy own on notes using (tenant = (select 1))")
    for module in (pushdown, given):
        monkeypatch.setattr(module, "is_leakproof", lambda condition: True)
    for value, name in (("pg_backend_pid()", "pg_backend_pid"), ("(select max(tenant) from members)", "a subquery")):
        statement = f"select id from notes where body = 'guess' and tenant = {value}"
        assert await refusal(session, statement) == f"TableScan would evaluate {name} on hidden rows."
        assert "ON CONFLICT" in await refusal(session, UPSERT.format("notes", 31, f"t.id = 0 or t.tenant = {value}"))


async def test_explain_analyze_counts_no_hidden_row(session: Session) -> None:
    await as_owner(
        session,
        "alter table notes add pay numeric",
        "update notes set pay = id * 100",
        "create index on notes (pay)",
        "insert into notes (id, tenant, body, pay) select i, 1, i, 0 from generate_series(32, 500) i",
        "analyze",
    )

    async def counts(pay: int) -> list[str]:
        plan = await explained(session, f"analyze select id from notes where pay = {pay}")
        assert "notes_pay_idx" in plan
        return re.findall(r"rows=\d+ loops=\d+|Rows Read: \d+|never executed", plan)

    assert await counts(3100) == await counts(3101)
    assert "rows=1 loops=1" in await counts(3000)
    await as_owner(session, "alter policy own on notes using (tenant + 0 = 1)")
    assert await counts(3100) == await counts(3101)
