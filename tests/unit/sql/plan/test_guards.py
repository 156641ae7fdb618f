"""Each outcome of a guard gets a plan that suits it, and EXPLAIN shows the plan that runs."""

from __future__ import annotations

import gc
import itertools
import re
import weakref

import pytest

from shardforge.errors import QueryError
from shardforge.sql.parse import parse
from shardforge.sql.session.plan_cache.outline import ChosenPlans
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run, run_script

TICKETS = 3000
FEW = TICKETS / 5
KEYS = "SELECT tup_returned FROM pg_stat_database WHERE datname = current_database()"

session = session_after(
    "CREATE TABLE ticket (id int PRIMARY KEY, subject text NOT NULL, owner int)",
    "CREATE TABLE mail (id int PRIMARY KEY, ticket int NOT NULL, state text NOT NULL, tries int, sender text)",
    f"INSERT INTO ticket SELECT n, 't' || n, n / 3 FROM generate_series(1, {TICKETS}) n",
    f"""INSERT INTO mail SELECT n, 1 + n % {TICKETS},
        CASE WHEN n % 1000 = 0 THEN 'waiting' WHEN n % 3 = 0 THEN 'failed' ELSE 'sent' END, 0, 's' || n
        FROM generate_series(1, {2 * TICKETS}) n""",
    "CREATE INDEX ON ticket (owner)",
    "CREATE INDEX ON mail (ticket)",
    "CREATE INDEX ON mail (sender)",
    "CREATE INDEX waiting ON mail (id) WHERE state = 'waiting'",
    "ANALYZE",
    "SET shardforge.columnar = off",
)

JOINED = "ticket t JOIN mail m ON m.ticket = t.id"
OUTER = "ticket t LEFT JOIN mail m ON m.ticket = t.id"
STATEMENTS = (
    f"SELECT t.subject, m.tries FROM {JOINED} WHERE {{t}} AND {{m}}",
    f"SELECT t.subject, m.tries FROM {OUTER} WHERE {{t}} AND {{m}}",
    f"SELECT t.subject, m.id FROM {JOINED} WHERE {{t}} AND {{m}} ORDER BY m.id LIMIT 5",
    f"SELECT m.id FROM {JOINED} WHERE {{t}} AND {{m}} FOR UPDATE",
    "SELECT subject FROM ticket t WHERE {t} AND EXISTS (SELECT FROM mail m WHERE ticket = t.id AND {m} AND tries = 0)",
    "SELECT subject FROM ticket t WHERE {t} AND id IN (SELECT ticket FROM mail m WHERE {m} AND tries = 0)",
    f"WITH w AS MATERIALIZED (SELECT m.tries FROM {OUTER} WHERE {{t}} AND {{m}}) SELECT * FROM w",
    "UPDATE mail m SET tries = 0 FROM ticket t WHERE m.ticket = t.id AND {t} AND {m} RETURNING m.id",
    "DELETE FROM mail m USING ticket t WHERE m.ticket = t.id AND {t} AND {m} RETURNING m.id",
    "MERGE INTO mail m USING (SELECT id FROM ticket t WHERE {t}) t ON m.ticket = t.id AND {m} "
    "WHEN MATCHED THEN UPDATE SET tries = 0 RETURNING m.id",
)
CONDITIONS = {
    "m.state = {}": ("'waiting'", "'sent'"),
    "m.state IN ({0}, {0}, {0})": ("'waiting'", "'sent'"),
    "({0}::int IS NULL OR m.id = {0})": ("77", "NULL"),
    "m.id = coalesce({}::int, m.id)": ("77", "NULL"),
    "m.sender LIKE {}": ("'s777%'", "'%'"),
}
"""Each has a value that selects a few mails through an index, and one that selects most."""


async def answer_and_keys(session: Session, query: str, off: str = "") -> tuple[list, int]:
    await run_script(session, f"SET shardforge.planner_off = '{off}'")
    [[before]] = await run(session, KEYS)
    await run(session, "BEGIN")
    rows = await run(session, query)
    await run(session, "ROLLBACK")
    [[after]] = await run(session, KEYS)
    return sorted(rows), after - before


async def explained(session: Session, query: str, params: tuple = ()) -> str:
    return "\n".join(line for (line,) in await run(session, query, params))


def variants_made(session: Session) -> int:
    return session.instance.telemetry.plans_made_for.get("guards", 0)


@pytest.mark.costly
@pytest.mark.parametrize("statement", STATEMENTS)
async def test_a_join_begins_with_the_table_that_has_few_rows_for_each_outcome(
    session: Session, statement: str
) -> None:
    for condition, (narrow, wide) in CONDITIONS.items():
        text = statement.format(t="t.id <= $2", m=condition.format("$1"))
        await run_script(session, f"DEALLOCATE ALL; PREPARE q AS {text}")
        for value, last in (narrow, TICKETS), (wide, 20):
            literal = statement.format(t=f"t.id <= {last}", m=condition.format(value))
            rows, keys = await answer_and_keys(session, f"EXECUTE q({value}, {last})")
            same, literal_keys = await answer_and_keys(session, literal)
            assert rows == same != [], literal
            assert max(keys, literal_keys) < FEW, literal


async def test_each_combination_of_optional_filters_reads_few_rows(session: Session) -> None:
    await run_script(
        session,
        f"""PREPARE q(int, int, text, text) AS SELECT t.id, m.id FROM {OUTER}
            WHERE ($1 IS NULL OR t.owner = $1) AND ($2 IS NULL OR m.id = $2) AND ($3 IS NULL OR m.state = $3)
              AND ($4 IS NULL OR EXISTS (SELECT FROM mail o WHERE o.ticket = t.id AND o.sender = $4))
            ORDER BY t.id, m.id LIMIT 10""",
    )
    for values in itertools.product(("333", "NULL"), ("1000", "NULL"), ("'waiting'", "NULL"), ("'s1000'", "NULL")):
        rows, keys = await answer_and_keys(session, f"EXECUTE q({', '.join(values)})")
        assert (1001, 1000) in rows or set(values) == {"NULL"}, values
        assert keys < FEW, values


async def test_a_statement_in_a_routine_gets_a_plan_for_each_outcome(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE FUNCTION mails(wanted text, last int) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN
                RETURN (SELECT count(m.tries) FROM {JOINED} WHERE t.id <= last AND m.state = wanted);
            END $$""",
    )
    for call, count in (f"mails('waiting', {TICKETS})", 6), ("mails('failed', 30)", 18), ("mails(NULL, 30)", 0):
        rows, keys = await answer_and_keys(session, f"SELECT {call}")
        assert (rows, keys < FEW) == ([(count,)], True), call


@pytest.mark.parametrize("condition", ["m.state = (SELECT {}::text)", "((SELECT {0} = 'sent') OR m.sender = 's7')"])
async def test_a_guard_that_needs_a_subquery_has_a_rival_join(session: Session, condition: str) -> None:
    for value, last in ("'waiting'", TICKETS), ("'sent'", 20):
        query = STATEMENTS[0].format(t=f"t.id <= {last}", m=condition.format(value))
        rows, keys = await answer_and_keys(session, query)
        assert rows == (await answer_and_keys(session, query, "all"))[0] != []
        assert keys < FEW, query


@pytest.mark.parametrize("condition", ["sender LIKE $1", "upper(state) = lower($1)", "state = $1 OR sender ~ $1"])
async def test_a_null_parameter_that_no_row_can_match_reads_nothing(session: Session, condition: str) -> None:
    await run_script(session, f"PREPARE q(text, int) AS SELECT id FROM mail WHERE {condition}")
    assert await answer_and_keys(session, "EXECUTE q(NULL, 7)") == ([], 0)
    await run_script(session, f"PREPARE other(text, int) AS SELECT id FROM mail WHERE {condition} OR ticket - 1 = $2")
    assert await run(session, "EXECUTE other(NULL, 7)") == [(7,), (7 + TICKETS,)]


async def test_only_the_outcomes_that_occur_are_planned_and_few_are_kept(session: Session) -> None:
    filters = " AND ".join(f"(${n}::int IS NULL OR m.id > ${n})" for n in range(1, 21))
    query = f"SELECT count(*) FROM {JOINED} WHERE t.id = 2 AND {filters}"
    session.instance.plans.variants = ChosenPlans(3)
    before = variants_made(session)
    for given in range(5):
        for bound, count in (0, 2), (1, 1):
            assert await run(session, query, tuple(bound if n == given else None for n in range(20))) == [(count,)]
    kept = session.prepare(query).executable.guards.variants.plans
    assert (variants_made(session) - before, len(kept)) == (5, 3)


async def test_a_guard_that_fails_raises_only_if_the_statement_reaches_it(session: Session) -> None:
    query = "SELECT id FROM mail WHERE id < $2::int AND id > 0 AND (tries = 0 OR $1::text::int = 0)"
    assert await run(session, query, ("x", 2)) == [(1,)]


@pytest.mark.parametrize(
    ("one", "other", "text"),
    [
        ("scale(1.0)::text", "scale(1.00)::text", "1"),
        ("'0'::float8::text", "'-0'::float8::text", "0"),
        ("'[1.0]'::jsonb ->> 0", "'[1.00]'::jsonb ->> 0", "1.0"),
        ("('{1.0}'::numeric[])[1]::text", "('{1.00}'::numeric[])[1]::text", "1.0"),
    ],
)
async def test_conditions_differ_if_their_constants_are_equal_but_not_identical(
    session: Session, one: str, other: str, text: str
) -> None:
    for condition, expected in (
        (f"({one} = $1 OR id = 1) AND ({other} = $1 OR id = 2)", [(2,)]),
        (f"{other} = $1 OR {one} = $1 OR id = 1", [(1,), (2,), (3,)]),
        (f"({one} = $1 AND id = 1) OR ({other} = $1 AND id = 2)", [(1,)]),
    ):
        query = f"SELECT id FROM mail WHERE id < 4 AND ({condition}) ORDER BY id"
        assert await run(session, query, (text,)) == expected, condition


async def test_a_variant_is_freed_with_its_plan(session: Session) -> None:
    prepared = session.prepare_parsed(parse("SELECT id FROM mail WHERE state = $1")[0])  # as for a very long text
    variant = weakref.ref(session.for_values(prepared, ("waiting",)).executable)
    assert variant() is session.for_values(prepared, ("waiting",)).executable is not prepared.executable
    del prepared
    gc.collect()
    assert variant() is None


async def test_a_variant_does_not_outlive_its_index(session: Session) -> None:
    await run_script(session, "PREPARE q(text) AS SELECT id FROM mail WHERE state = $1 ORDER BY id")
    expected = await run(session, "EXECUTE q('waiting')")
    await run_script(session, "DROP INDEX waiting; UPDATE mail SET state = 'waiting' WHERE id = 1")
    assert await run(session, "EXECUTE q('waiting')") == [(1,), *expected]


async def test_tenants_share_a_variant_but_not_its_rows(session: Session) -> None:
    for n in range(3):
        await run_script(
            session,
            f"""CREATE SCHEMA t{n}; CREATE TABLE t{n}.job (id int PRIMARY KEY, state text);
                CREATE INDEX ON t{n}.job (id) WHERE state = 'ready'; INSERT INTO t{n}.job VALUES ({n}, 'ready')""",
        )
    for query in "SELECT id FROM t{}.job WHERE state = $1", "SELECT id FROM job WHERE state = $1":
        before = variants_made(session)
        for n in (0, 1, 2, 1, 0):
            await run_script(session, f"SET search_path = {'public' if '{}' in query else f't{n}'}")
            assert await run(session, query.format(n), ("ready",)) == [(n,)]
        assert variants_made(session) - before == 1


# ---------------------------------------------------------------- EXPLAIN


@pytest.mark.parametrize("state", ["waiting", "sent"])
async def test_explain_shows_the_plan_that_the_text_runs(session: Session, state: str) -> None:
    query = STATEMENTS[0].format(t="t.owner < 5", m=f"m.state IN ('{state}', '{state}')")
    _, keys = await answer_and_keys(session, query)
    planned = session.instance.telemetry.plan_cache_misses_total
    plan = await explained(session, f"EXPLAIN (COSTS OFF) {query}")
    analyzed = await explained(session, f"/* ( */ explain ANALYZE VERBOSE {query};")
    assert session.instance.telemetry.plan_cache_misses_total == planned
    assert ("using waiting" in plan, "$" in plan, "(t.owner < 5)" in plan) == (state == "waiting", False, True), plan
    assert 0 < sum(map(int, re.findall(r"Rows Read: (\d+)", analyzed))) <= keys
    await run_script(session, f"PREPARE q AS {STATEMENTS[0].format(t='t.owner < $1', m='m.state IN ($2, $3)')}")
    assert await explained(session, f"EXPLAIN (COSTS OFF) EXECUTE q(5, '{state}', '{state}')") == plan
    with_parameters = STATEMENTS[0].format(t="t.owner < $1", m="m.state IN ($2, $3)")
    assert await explained(session, f"EXPLAIN (COSTS OFF) {with_parameters}", (5, state, state)) == plan
    assert await explained(session, f"EXPLAIN (COSTS OFF) DECLARE c CURSOR FOR {query}") == plan
    assert await explained(session, f"EXPLAIN (COSTS OFF) ({query})") == plan


async def test_explain_shows_the_values_of_lists(session: Session) -> None:
    for listed, params in ("1, 2, 3", ()), ("$1, $2, $3", (1, 2, 3)):
        assert "'{1,2,3}'" in await explained(session, f"EXPLAIN SELECT * FROM mail WHERE id IN ({listed})", params)


async def test_a_generic_plan_names_the_values_that_get_another(session: Session) -> None:
    plan = await explained(session, "EXPLAIN (GENERIC_PLAN) SELECT id FROM mail WHERE state = $1")
    assert "Replanned For: ($1 = 'waiting'::text)" in plan
    volatile = "EXPLAIN (GENERIC_PLAN) SELECT id FROM mail WHERE (clock_timestamp() > $1) IS NULL OR id = 1"
    assert "Replanned For" not in await explained(session, volatile)


async def test_an_error_points_into_the_text_of_explain(session: Session) -> None:
    text = "EXPLAIN (COSTS OFF) /* é */ SELECT absent FROM mail WHERE id = 1"
    with pytest.raises(QueryError) as raised:
        await run(session, text)
    assert raised.value.position == text.index("absent") + 1
