"""Row security beyond what statements answer (tests/golden/execute/ddl/policies.jsonl): plans, and other ways in."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.bind import BindEnvironment, bind_statement, tree, walk
from shardforge.sql.parse import parse
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import failure, run, session_of

TABLE = (
    "create role reader",
    "create role other",
    "create table t (id int primary key, tenant text not null, n int)",
    "create index t_tenant on t (tenant)",
    "insert into t select g, 'tenant' || g % 50, g from generate_series(1, 2000) g",
    "grant all on t to reader, other",
    "alter table t enable row level security",
    "create policy tenant on t using (tenant = current_setting('app.tenant', true))",
)

session = session_after(*TABLE)


async def test_policies_and_comparisons_of_the_query_choose_the_index(session: Session) -> None:
    await run(session, "analyze t")
    await run(session, "set role reader")
    await run(session, "set app.tenant = 'tenant7'")
    assert "t_tenant" in str(await run(session, "explain select count(*) from t"))
    assert "t_pkey" in str(await run(session, "explain select n from t where id = 57"))
    assert await run(session, "select n from t where id = 57") == [(57,)]
    assert await run(session, "select n from t where id = 58") == []


async def test_a_cached_plan_is_for_one_role(session: Session) -> None:
    query = "select count(*) from t"
    await run(session, "create policy all_of_it on t to other using (true)")
    counts = []
    for role in ("reader", "other", "reader", "none"):
        await run(session, f"set role {role}")
        counts += await run(session, query)
    assert counts == [(0,), (2000,), (0,), (2000,)]


async def test_two_sessions_see_their_own_tenants(node: Node, session: Session) -> None:
    sessions = [session_of(node) for _ in range(2)]
    for number, one in enumerate(sessions):
        await run(one, "set role reader")
        await run(one, f"set app.tenant = 'tenant{number}'")
    for number, one in enumerate(sessions):
        await run(one, "update t set n = -1")
        assert await run(one, "select distinct tenant from t") == [(f"tenant{number}",)]
    assert await run(session, "select count(*) from t where n = -1") == [(80,)]


@pytest.mark.parametrize("sql", ["copy t from stdin", "copy t to stdout (changefeed)"])
async def test_ways_around_the_policies_are_refused(session: Session, sql: str) -> None:
    await run(session, "set role reader")
    assert (await failure(session, sql)).sqlstate == "0A000"


EVERY_WAY = (
    "select * from t",
    "select (select max(n) from t)",
    "select * from over_t",
    "insert into t values (0, 'a', 0)",
    "update t set n = 0",
    "delete from t",
    "merge into t using (select 1 as id) s on t.id = s.id when matched then delete",
)


def asks_tenant(text: str, environment: BindEnvironment) -> bool:
    """Whether the bound statement has the policy's condition."""
    bound = bind_statement(parse(text)[0].node, environment)
    return any(isinstance(part, tree.Const) and part.value == "app.tenant" for part in walk.nodes(bound))


async def test_an_environment_that_names_no_user_gets_no_rows(session: Session) -> None:
    await run(session, "create view over_t as select * from t")
    await run(session, "create table open (id int)")
    for text in EVERY_WAY:
        with pytest.raises(QueryError, match='table "t" has row-level security') as refused:
            asks_tenant(text, BindEnvironment(session.catalog))
        assert refused.value.sqlstate == "42501"
    assert not asks_tenant("select * from open", BindEnvironment(session.catalog))


async def test_policies_apply_unless_the_environment_says_otherwise(session: Session) -> None:
    await run(session, "set role reader")
    catalog, settings, query = session.catalog, session.settings, "select * from t"
    assert asks_tenant(query, BindEnvironment(catalog, settings=settings))
    assert not asks_tenant(query, BindEnvironment(catalog, settings=settings).for_definition())
    assert not asks_tenant(query, BindEnvironment(catalog, defines=True))
