"""The rule `simplify`: conditions under COALESCE, CASE and booleans are answered by indexes, and mean the same."""

from __future__ import annotations

import json
from random import Random

import pytest

from shardforge.node import Node
from shardforge.sql.plan.rules import simplify
from shardforge.sql.session.session import Session
from tests.inprocess import answer, run, run_script, session_of
from tests.unit.sql.plan.test_spared_rows import answer_and_rows_read
from tests.unit.sql.routines.test_routines import SCRIPTS, answers

ITEMS = """CREATE TABLE item (id int PRIMARY KEY, owner bigint, name varchar(9), seen int);
    INSERT INTO item SELECT n, n, 'n' || n FROM generate_series(1, 600) n;
    CREATE INDEX ON item (owner); CREATE INDEX ON item (name); ANALYZE"""
HIDDEN = {
    "id = coalesce({}, id)": 77,
    "coalesce({}::int, owner) = owner": 77,
    "owner = coalesce(nullif({}, 0), owner)": 77,
    "name = coalesce(nullif({}, ''), name)": "n77",
    "owner = CASE WHEN {0} = 0 THEN owner ELSE {0} END": 77,
    "CASE WHEN {0} > 0 THEN id = {0} ELSE true END": 77,
    "CASE WHEN {0} = '' THEN true WHEN {0} = '-' THEN name IS NULL ELSE name = {0} END": "n77",
    "owner = ANY (coalesce({}::bigint[], ARRAY[owner]))": None,
    "(owner = {}) = true": 77,
    "(owner <> 77) = ({} = 0)": 77,
    "(owner = {}) IS TRUE": 77,
    "coalesce(owner = {}, false)": 77,
    "NOT (owner <> {} OR name IS NULL)": 77,
}


async def test_a_hidden_comparison_reads_only_its_rows(session: Session) -> None:
    await run_script(session, ITEMS)
    for condition, value in HIDDEN.items():
        literal = "'{77}'" if value is None else repr(value)
        kind = {int: "int", str: "text"}.get(type(value), "bigint[]")
        for statement in ("SELECT id FROM item WHERE {}", "UPDATE item SET seen = 1 WHERE {} RETURNING id"):
            await run(session, f"PREPARE p ({kind}) AS {statement.format(condition.format('$1'))}")
            for query in (statement.format(condition.format(literal)), f"EXECUTE p({literal})"):
                rows, read = await answer_and_rows_read(session, query)
                assert (rows, read <= 3) == ([(77,)], True), (query, condition, read)
            await run(session, "DEALLOCATE p")
    delete = "DELETE FROM item WHERE owner = coalesce({}, owner) RETURNING id"
    rows, read = await answer_and_rows_read(session, delete.format(77))
    assert (rows, read <= 3) == ([(77,)], True)
    await run(session, "SET shardforge.planner_off = simplify")
    assert (await answer_and_rows_read(session, delete.format(78)))[1] >= 599


@pytest.mark.parametrize(
    ("index", "condition"),
    [
        ("(id) WHERE NOT (seen = 1)", "NOT (seen = 1)"),
        ("(id) WHERE coalesce(seen = 2, false)", "coalesce(seen = 2, false)"),
        ("(id) WHERE (seen > 1) IS TRUE", "(seen > 1) IS TRUE"),
        ("((seen = 2))", "(seen = 2) = true"),
    ],
)
async def test_an_index_over_such_a_condition_is_still_found(session: Session, index: str, condition: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE item (id int PRIMARY KEY, seen int);
        INSERT INTO item SELECT n, 1 + (n = 77)::int FROM generate_series(1, 600) n;
        CREATE INDEX ON item {index}; CREATE VIEW shown AS TABLE item; ANALYZE""",
    )
    for source in "item", "shown", "w", "(SELECT * FROM item WHERE false UNION ALL TABLE shown) u":
        query = f"WITH w AS (TABLE shown) SELECT * FROM {source} WHERE {condition}"
        rows, read = await answer_and_rows_read(session, query)
        assert (rows, read <= 3) == ([(77, 2)], True), source


async def test_a_row_with_a_null_field_equals_another_though_it_fails_is_not_null(session: Session) -> None:
    await run_script(
        session,
        """CREATE TYPE pair AS (x int, y int); CREATE TABLE t (id int, p pair); INSERT INTO t VALUES (1, '(1,)');
        PREPARE p (bool, pair) AS SELECT id FROM t WHERE CASE WHEN $1 THEN p = $2 ELSE p IS NOT NULL END""",
    )
    assert await run(session, "EXECUTE p(true, '(1,)')") == [(1,)]
    assert await run(session, "EXECUTE p(false, '(1,)')") == []


async def test_a_join_by_a_choice_still_looks_its_rows_up(session: Session) -> None:
    await run_script(session, ITEMS)
    query = "SELECT b.id FROM item a JOIN item b ON b.owner = coalesce(nullif(0, 0), a.owner) WHERE a.id = 77"
    rows, read = await answer_and_rows_read(session, query)
    assert (rows, read <= 6) == ([(77,)], True)


async def test_the_recorded_answers_hold_without_the_rule(node: Node) -> None:
    recorded = map(json.loads, SCRIPTS["simplified_conditions"].read_text("utf-8").splitlines())
    assert await answers(node, [{"sql": "SET shardforge.planner_off = simplify"}, *recorded]) == []


async def test_a_statement_without_such_nodes_is_not_looked_into(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen, simplified = [], simplify._simplified
    monkeypatch.setattr(simplify, "_simplified", lambda *args: seen.append(None) or simplified(*args))
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int)")
    await run(session, "SELECT * FROM t JOIN t u USING (id) WHERE t.a = 1 OR u.a > 2")
    assert not seen
    await run(session, "SELECT * FROM t WHERE NOT a = 1")
    assert seen


def random_value(dice: Random, depth: int) -> str:
    if depth == 0 or dice.random() < 0.4:
        return dice.choice(["a", "a", "b", "$1", "$2", "1", "NULL::int"])
    one, other = random_value(dice, depth - 1), random_value(dice, depth - 1)
    return dice.choice(
        [
            f"coalesce($1, {one})",
            f"coalesce(nullif($2, 1), {one}, {other})",
            f"CASE WHEN {random_test(dice)} THEN {one} ELSE {other} END",
            f"CASE WHEN $1 = 0 THEN {one} ELSE 2 / $1 END",
            f"({one})::bigint",
        ]
    )


def random_test(dice: Random) -> str:
    return dice.choice(["$1 IS NULL", "$2 > 0", "$3", "NOT $3", "true", "1 > 2", "NULL", "b = 1"])


def random_condition(dice: Random, depth: int) -> str:
    if depth == 0:
        value, sign = random_value(dice, 2), dice.choice(["=", "=", "<>", "<", ">="])
        return dice.choice([f"a {sign} {value}", f"{value} {sign} b", f"{value} IS NULL", f"a NOT IN (1, {value})"])
    one, other = (f"({random_condition(dice, dice.randrange(depth))})" for _ in range(2))
    truth = dice.choice(["true", "false", "$3"])
    return dice.choice(
        [
            *(f"NOT {one}", f"{one} AND {other}", f"{one} OR {other}", f"NOT ({one} OR {other})"),
            *(f"{one} = {truth}", f"{truth} <> {one}", f"coalesce({one}, {truth})", f"coalesce($3, {one})"),
            f"{one} IS {dice.choice(['TRUE', 'FALSE', 'NOT TRUE', 'NOT FALSE'])}",
            f"{random_test(dice)} {dice.choice(['AND', 'OR'])} {one}",
            f"CASE WHEN {random_test(dice)} THEN {one} ELSE {other} END",
            f"CASE WHEN {random_test(dice)} THEN {one} WHEN {random_test(dice)} THEN {other} END",
            f"CASE WHEN {one} THEN true ELSE {truth} END",
        ]
    )


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 1500), marks=pytest.mark.slow)], ids=str)
async def test_random_conditions_pass_the_rows_for_which_they_are_true(node: Node, seeds: range) -> None:
    session = session_of(node)
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE INDEX ON t (a); CREATE INDEX ON t (b);
        INSERT INTO t SELECT n, nullif(n % 4, 3), nullif(n / 4, 3) FROM generate_series(0, 15) n""",
    )
    for seed in seeds:
        dice = Random(seed)
        condition = random_condition(dice, 3)
        # The rule does not look into a select list.
        query = f"SELECT ARRAY(SELECT id FROM t WHERE {condition} ORDER BY id)::text, "
        query += f"coalesce(array_agg(id ORDER BY id) FILTER (WHERE {condition})::text, '{{}}') FROM t"
        await run(session, f"PREPARE p{seed} (int, int, bool) AS {query}")
        for _ in range(5):
            values = [*dice.choices(["0", "1", "2", "NULL"], k=2), dice.choice(["true", "false", "NULL"])]
            rows = await answer(session, f"EXECUTE p{seed}({', '.join(values)})")
            assert isinstance(rows, list), (seed, condition, values)
            assert rows[0][0] == rows[0][1], (seed, condition, values)
