"""What no row decides is computed once for a run, and nobody can tell but by the time."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, session_of
from tests.unit.sql.test_linear_statements import calls


@pytest.mark.parametrize(
    ("condition", "module"),
    [
        ("g::text = to_char(now() - interval '1 day', 'YYYY')", "datetime"),
        ("g::varchar IN (repeat('a', 2)::varchar, repeat('b', 2)::varchar)", "strings"),
        ("g::text < ANY (ARRAY[repeat('a', 2), 'b'])", "strings"),
        ("g::text = to_tsquery('cats & dogs')::text", "textsearch"),
        ("g = current_setting('extra_float_digits')::int", "system"),
    ],
)
async def test_more_rows_make_no_more_calls(session: Session, condition: str, module: str) -> None:
    queries = [f"SELECT count(*) FROM generate_series(1, {rows}) g WHERE {condition}" for rows in (100, 300)]
    few, many = [await calls(run(session, query), f"shardforge.sql.functions.{module}") for query in queries]
    assert 0 < many <= few


async def test_a_branch_that_no_row_takes_is_not_computed(session: Session) -> None:
    query = "SELECT CASE WHEN g > 2 THEN current_setting('no.such') END FROM generate_series(1, {}) g"
    assert await run(session, query.format(2)) == [(None,), (None,)]
    assert (await failure(session, query.format(3))).sqlstate == "42704"


async def test_a_setting_that_changes_amid_a_run_is_seen(node: Node) -> None:
    query = "SELECT set_config('a.b', g::text, true), current_setting('a.b')::int FROM generate_series(1, 3) g"
    assert await run(session_of(node), query) == [("1", 1), ("2", 2), ("3", 3)]
    query = "SELECT current_setting('a.new', true), set_config('a.new', '', true) FROM generate_series(1, 2)"
    assert await run(session_of(node), query) == [(None, ""), ("", "")]


async def test_each_run_and_each_outer_row_has_its_own_values(session: Session) -> None:
    inner = "(SELECT sum(g + n * 10) FROM generate_series(1, 9) g WHERE g IN (n + 1, n + 2))"
    await run(session, f"CREATE FUNCTION f(n int) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN {inner}; END'")
    assert await run(session, f"SELECT f(n), {inner} FROM generate_series(1, 2) n") == [(25, 25), (47, 47)]


async def test_volatile_functions_and_those_of_users_are_called_for_each_row(session: Session) -> None:
    await run(session, "CREATE SEQUENCE s")
    await run(session, "CREATE FUNCTION f() RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN nextval('s'); END$$")
    query = "SELECT g, nextval('s') + 0, f() + 0 FROM generate_series(1, 2) g"
    assert await run(session, query) == [(1, 1, 2), (2, 3, 4)]
