"""Bodies in PL/pgSQL whose generated code is cut into several coroutines, or calls expressions without a check."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.routines.variables import VariableResolver
from tests.inprocess import running_node, session_of

BRANCHES = " ".join(f"WHEN {number} THEN n := n + {number};" for number in range(70))
TESTS = " ".join(f"ELSIF i = {number} THEN n := n + {number};" for number in range(70))
BODIES = {
    "more loops in each other than Python allows": (
        f"<<top>> FOR i IN 1..3 LOOP {'LOOP ' * 30} n := n + i; CONTINUE top; {'END LOOP; ' * 30} END LOOP;",
        6,
    ),
    "an EXIT below many choices": (f"LOOP n := n + 1; {'IF n > 2 THEN ' * 110} EXIT; {'END IF; ' * 110} END LOOP;", 3),
    "a CONTINUE amid many statements": (
        f"FOR i IN 1..3 LOOP {'n := n + 1; ' * 40} CONTINUE WHEN i = 2; {'n := n + 100; ' * 40} END LOOP;",
        8120,
    ),
    "many branches of CASE": (f"FOR i IN 0..70 LOOP CASE i {BRANCHES} ELSE n := -n; END CASE; END LOOP;", -2415),
    "many branches of IF": (f"FOR i IN 0..70 LOOP IF false THEN {TESTS} ELSE n := -n; END IF; END LOOP;", -2415),
    "FOUND after a loop that is left from within": (
        "<<b>> BEGIN FOR i IN 1..2 LOOP LOOP EXIT b; END LOOP; END LOOP; n := 9; END; n := n + found::int;",
        1,
    ),
    "an EXIT out of a handler": (
        "FOR i IN REVERSE 2..-2 LOOP BEGIN n := n + 4 / i; EXCEPTION WHEN OTHERS THEN EXIT; END; END LOOP;",
        6,
    ),
    "a function that appears amid a loop": (
        """FOR i IN 1..4 LOOP n := n + sign(i);
        IF i = 2 THEN CREATE FUNCTION sign(int) RETURNS int LANGUAGE sql AS 'SELECT 100'; END IF; END LOOP;""",
        202,
    ),
    "a search path that an expression changes": (
        """CREATE SCHEMA s; CREATE FUNCTION s.sign(int) RETURNS int LANGUAGE sql AS 'SELECT 100';
        FOR i IN 1..4 LOOP n := n + sign(i);
        EXIT WHEN i = 2 AND set_config('search_path', 's', true) = ''; END LOOP;""",
        202,
    ),
}


async def result_of(statements: str) -> Any:
    async with running_node() as node:
        session = session_of(node)
        body = f"DECLARE n int := 0; BEGIN {statements} RETURN n; END"
        await session.execute(f"CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$ {body} $$")
        return (await session.execute("SELECT f()"))[0][0][0]


@pytest.mark.parametrize("name", BODIES)
async def test_a_body_computes_its_result(name: str) -> None:
    statements, expected = BODIES[name]
    assert await result_of(statements) == expected


async def test_an_error_in_a_later_round_names_its_statement() -> None:
    with pytest.raises(DatabaseError, match="integer out of range") as raised:
        await result_of("LOOP\n n := n * 2 + 1;\n EXIT WHEN n < 0; END LOOP;")
    assert raised.value.context == "PL/pgSQL function f() line 2 at assignment"


async def test_an_expression_over_a_whole_record_is_bound_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    field_collations = VariableResolver.field_collations
    monkeypatch.setattr(
        VariableResolver, "field_collations", lambda *args: asked.append(args) or field_collations(*args)
    )
    counts = []
    for rows in (1, 20):
        asked.clear()
        loop = f"FOR r IN SELECT generate_series(1, {rows}) LOOP IF r = r THEN n := n + 1; END IF; END LOOP;"
        assert await result_of(f"DECLARE r record; BEGIN {loop} END;") == rows
        counts.append(len(asked))
    assert counts[0] == counts[1] > 0
