"""The rule `inline_functions`, and the calls of simple functions in SQL that stay.

golden/routines/functions/inlining.sql has PostgreSQL's answers, also after each change of a definition or a right.
"""

from __future__ import annotations

import json

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.audit_lines import Trail
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, run_script, session_of
from tests.unit.sql.plan.test_spared_rows import answer_and_rows_read
from tests.unit.sql.routines.test_routines import SCRIPTS, answers

session = session_after(
    "CREATE TABLE item (id int PRIMARY KEY, owner int, name text)",
    "INSERT INTO item SELECT n, n, 'n' || n FROM generate_series(1, 600) n",
    "CREATE INDEX ON item (owner)",
    "CREATE FUNCTION items() RETURNS SETOF item LANGUAGE sql STABLE AS 'SELECT * FROM item'",
    "CREATE FUNCTION belongs(owner int, wanted int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT owner = wanted'",
    "ANALYZE",
)


async def test_an_index_answers_the_body_of_a_function(session: Session) -> None:
    await run_script(
        session,
        """CREATE FUNCTION owned(wanted int) RETURNS TABLE (id bigint) STABLE
        BEGIN ATOMIC SELECT id FROM items() WHERE owner = coalesce(wanted, owner); END;
        CREATE FUNCTION same(anyelement, anyelement) RETURNS bool STRICT LANGUAGE sql AS 'SELECT $1 = $2';
        CREATE FUNCTION holder(item) RETURNS int RETURN $1.owner;
        CREATE OPERATOR === (FUNCTION = belongs, LEFTARG = int, RIGHTARG = int);
        CREATE VIEW shown AS SELECT * FROM items();
        PREPARE found (int) AS SELECT id FROM owned($1)""",
    )
    queries = (
        "SELECT id FROM items() WHERE id = 77",
        "SELECT id FROM item WHERE belongs(owner, 77)",
        "SELECT id FROM item WHERE same(owner, 77)",
        "SELECT id FROM item WHERE item.holder = 77",
        "SELECT id FROM shown WHERE owner === 77",
        "SELECT o.id FROM item i, items() o WHERE i.id = 77 AND belongs(o.owner, i.id)",
        "SELECT 77 WHERE 77 IN (SELECT id FROM item WHERE belongs(id, 77))",
        "EXECUTE found(77)",
        "UPDATE item SET name = 'new' WHERE belongs(owner, 77) RETURNING id",
        "DELETE FROM item USING owned(77) o WHERE o.id = item.id RETURNING item.id",
    )
    for query in queries:
        rows, read = await answer_and_rows_read(session, query)
        assert (rows, read <= 5) == ([(77,)], True), (query, read)
    await run(session, "SET shardforge.planner_off = inline_functions")
    for query in queries[:2]:
        assert (await answer_and_rows_read(session, query))[1] >= 599


async def test_the_recorded_answers_hold_without_the_rule(node: Node) -> None:
    recorded = map(json.loads, SCRIPTS["inlining"].read_text("utf-8").splitlines())
    assert await answers(node, [{"sql": "SET shardforge.planner_off = inline_functions"}, *recorded]) == []


async def test_an_index_over_a_call_is_still_found(session: Session) -> None:
    await run_script(
        session,
        """CREATE FUNCTION loud(text) RETURNS text IMMUTABLE STRICT RETURN upper($1);
        CREATE FUNCTION tail(text, int) RETURNS text IMMUTABLE RETURN substr($1, $2);
        CREATE FUNCTION is_called(text, text) RETURNS bool IMMUTABLE RETURN loud($1) = $2;
        CREATE INDEX ON item (loud(name)); CREATE INDEX ON item (tail(name, 2));
        CREATE TABLE parted (id int, name text) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF parted DEFAULT;
        INSERT INTO parted SELECT id, name FROM item; CREATE INDEX ON part (loud(name)); ANALYZE""",
    )
    for source in ("item", "items()", "parted"):
        for condition in ("loud(name) = 'N77'", "is_called(name, 'N77')"):
            rows, read = await answer_and_rows_read(session, f"SELECT id FROM {source} WHERE {condition}")
            assert (rows, read <= 3) == ([(77,)], True), (source, condition)
    rows, read = await answer_and_rows_read(session, "SELECT id FROM item WHERE tail(name, 2) = '77'")
    assert (rows, read <= 3) == ([(77,)], True)


async def test_the_tables_of_a_body_are_locked_and_audited(session: Session, other: Session, trail: Trail) -> None:
    await run_each(session, "SET pgaudit.log = read", "SET pgaudit.log_relation = on", "BEGIN")
    await run(session, "SELECT id FROM items() WHERE id = 77")
    assert trail.take("command", "object_name") == [("SELECT", "public.item")]
    await run(other, "BEGIN")
    assert await answer(other, "LOCK item NOWAIT") == "55P03"


async def test_a_missing_right_fails_only_the_statement_that_makes_the_call(session: Session) -> None:
    await run_each(session, "CREATE ROLE ann", "GRANT SELECT ON item TO ann", "SET ROLE ann")
    query = "SELECT CASE WHEN {} > 0 THEN (SELECT id FROM items() WHERE id = 77) END"
    assert await answer(session, query.format(1)) == [(77,)]
    await run_each(session, "RESET ROLE", "REVOKE SELECT ON item FROM ann", "SET ROLE ann")
    assert [await answer(session, query.format(n)) for n in (1, 0)] == ["42501", [(None,)]]


async def test_a_tenant_reads_its_own_tables_through_a_common_function(node: Node, session: Session) -> None:
    await run_script(
        session,
        """SET check_function_bodies = off;
        CREATE FUNCTION notes() RETURNS TABLE (id int, body text) LANGUAGE sql STABLE AS 'TABLE note';
        CREATE FUNCTION of_one() RETURNS TABLE (id int, body text) LANGUAGE sql STABLE AS 'TABLE one.note';
        CREATE FUNCTION number() RETURNS float8 LANGUAGE sql AS $$SELECT CAST('note' AS regclass)::bigint$$""",
    )
    tenants = {name: session_of(node) for name in ("one", "two", "three")}
    for name, tenant in tenants.items():
        await run_script(
            tenant,
            f"""CREATE SCHEMA {name}; SET search_path = {name}, public;
            CREATE TABLE note (id int PRIMARY KEY, body text); INSERT INTO note VALUES (1, '{name}')""",
        )
    assert node.instance is not None
    telemetry, query = node.instance.telemetry, "SELECT body FROM notes() WHERE id = 1"
    copies = telemetry.plan_cache_copies_total
    assert [await run(tenant, query) for tenant in tenants.values()] == [[(name,)] for name in tenants]
    assert telemetry.plan_cache_copies_total == copies + 2
    for tenant in tenants.values():
        assert await run(tenant, "SELECT body FROM of_one() WHERE id = 1") == [("one",)]
        assert await run(tenant, "SELECT number()") == await run(tenant, "SELECT tableoid::bigint FROM note")
    body = "BEGIN ATOMIC SELECT 1, 'replaced'; END"
    await run(session, f"CREATE OR REPLACE FUNCTION notes() RETURNS TABLE (id int, body text) STABLE {body}")
    assert [await run(tenant, query) for tenant in tenants.values()] == [[("replaced",)]] * 3


async def test_functions_that_double_at_each_level_stay_calls(session: Session) -> None:
    await run(session, "CREATE FUNCTION f0(int) RETURNS int RETURN $1")
    for level in range(1, 30):
        body = f"CASE WHEN $1 > 0 THEN f{level - 1}($1) ELSE f{level - 1}(-$1) END"
        await run(session, f"CREATE FUNCTION f{level}(int) RETURNS int RETURN {body}")
    for name, is_called in (("f3", False), ("f29", True)):
        assert (name in str(await run(session, f"EXPLAIN SELECT FROM item WHERE {name}(id) = 7"))) is is_called


@pytest.mark.interpreted
async def test_a_body_that_only_computes_runs_no_statement(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run_each(
        session,
        "CREATE FUNCTION earlier(anyelement, anyelement) RETURNS anyelement LANGUAGE sql STRICT AS 'SELECT $1'",
        "CREATE AGGREGATE first(anyelement) (sfunc = earlier, stype = anyelement)",
    )
    frames, run_frame = [], type(session.routines).run
    monkeypatch.setattr(type(session.routines), "run", lambda *args: frames.append(None) or run_frame(*args))
    assert await run(session, "SELECT first(id ORDER BY id DESC), min(earlier(id, 0)) FROM item") == [(600, 1)]
    assert not frames
    await run(session, "ALTER FUNCTION earlier SECURITY DEFINER")
    assert await run(session, "SELECT earlier(id, 0) FROM item WHERE id = 7") == [(7,)]
    assert len(frames) == 1


async def test_the_case_of_an_operator_does_not_hide_the_subject_of_its_caller(session: Session) -> None:
    await run_script(
        session,
        """CREATE FUNCTION kept(anyelement) RETURNS anyelement LANGUAGE plpgsql STABLE AS 'BEGIN RETURN $1; END';
        CREATE FUNCTION means(bool, int) RETURNS bool STABLE RETURN CASE kept($2) WHEN 1 THEN $1 END;
        CREATE OPERATOR = (FUNCTION = means, LEFTARG = bool, RIGHTARG = int)""",
    )
    query = "SELECT CASE kept(n > 1) WHEN 1 THEN 'yes' ELSE 'no' END FROM generate_series(1, 2) n ORDER BY n"
    assert await run(session, query) == [("no",), ("yes",)]
