"""Long lists of literals come without the parser, and mean the same."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.sql.parse import parse
from shardforge.sql.parse.literal_rows import NAME
from shardforge.sql.parse.statements import value_lists
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run

NUMBERS = ", ".join(map(str, range(1, 3000)))
MIXED = "1, -2,  0, 2147483648, -2147483648 ,\n1.50, -.5e3, 'ä''b', '', NULL, true, False, 12345678901234567890, "
ROWS = ", ".join(f"({n}, 'é {n}', -1.5, DEFAULT , null)" for n in range(1000))


def _whole(value: Any) -> tuple[Any, int]:
    """The tree with the parser's nodes in the places of lists, and how many there were."""
    if isinstance(value, list):
        if value and NAME in value[0]:
            return value_lists(value[0][NAME]), 1
        parts = [_whole(item) for item in value]
        return [part for part, _ in parts], sum(count for _, count in parts)
    if not isinstance(value, dict):
        return value, 0
    if NAME in value:
        return {"List": {"items": value[NAME].nodes()}}, 1
    fields = {key: _whole(item) for key, item in value.items()}
    return {key: part for key, (part, _) in fields.items()}, sum(count for _, count in fields.values())


@pytest.mark.parametrize(
    ("text", "lists"),
    [
        (f"SELECT 'ü', a FROM t WHERE id IN ({NUMBERS}) AND b = 1 -- in (1", 1),
        (f"SELECT 1 WHERE a NOT in  ( {MIXED * 100} 1) OR b IN ({NUMBERS}) OR c IN (1, 2)", 2),
        (f"INSERT INTO t (a, b) VALUES {ROWS} RETURNING a;", 1),
        (f"VALUES {ROWS.replace('DEFAULT', '7')} ORDER BY 1", 1),
        (f"SELECT 1; INSERT INTO t VALUES {ROWS}; DELETE FROM t WHERE a IN ({NUMBERS}) AND b = 2; SELECT 2", 2),
        (f"INSERT INTO t VALUES {ROWS}, (1, now(), $2::int, E'a\\'), (', ARRAY[1, (2)])", 1),
        (f"INSERT INTO t VALUES {ROWS}, (1, 'a'\n'b', 2, 3, 4)", 0),
        (f"INSERT INTO t VALUES {ROWS}, (1, $$), ($$, 2, 3, 4)", 0),
        (f"INSERT INTO t VALUES {ROWS}, (1, 2 /* , */, 2, 3, 4)", 0),
        ("UPDATE t SET a = 'é' FROM (VALUES " + "( 1::int2, 'ö' ), " * 20 + "(-1, 2)) v WHERE 'ü' = a", 1),
        (f"INSERT INTO t VALUES {ROWS}, (1, 2)", 0),
        (f"SELECT 'a IN ({NUMBERS})', \"b IN ({NUMBERS})\" /* c IN ({NUMBERS}) */", 0),
        (f"SELECT a FROM t WHERE b IN ({NUMBERS}) AND c = 'd IN ({NUMBERS})'", 0),
        (f"SELECT $$ VALUES {ROWS} $$", 0),
        (f"SELECT position(a IN ({NUMBERS}))", 0),
        (f"CREATE VIEW v AS SELECT 1 IN ({NUMBERS})", 0),
        (f"SELECT a IN (1, E'\\n', {NUMBERS})", 0),
    ],
)
def test_the_tree_is_the_same(text: str, lists: int) -> None:
    found = parse(text, with_literal_rows=True)
    expected = parse(text)
    wholes = [_whole(statement.node) for statement in found]
    assert [whole for whole, _ in wholes] == [statement.node for statement in expected]
    assert [(one.text, one.offset) for one in found] == [(one.text, one.offset) for one in expected]
    assert sum(count for _, count in wholes) == lists


async def _answers(session: Session, sql: str) -> None:
    """Long lists give what short ones give."""
    assert await run(session, sql.format(many="7, " * 5000)) == await run(session, sql.format(many="7, "))


async def test_answers(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, n numeric(8, 2), s varchar(5), at date, b bigint)")
    await run(session, "CREATE TABLE g (id int GENERATED ALWAYS AS IDENTITY, s text DEFAULT 'x')")
    rows = ", ".join(f"({n}, {n}.256, 'a{n}', '2024-02-{n % 28 + 1}', {n})" for n in range(2000))
    assert len(await run(session, f"INSERT INTO t VALUES {rows} RETURNING id")) == 2000
    assert await run(session, "SELECT count(*), sum(n)::text, max(s), max(at)::text, sum(b)::text FROM t") == [
        (2000, "1999520.00", "a999", "2024-02-28", "1999000")
    ]
    defaults = ", ".join(f"(DEFAULT, 'ä{n}')" for n in range(2000))
    await run(session, f"INSERT INTO g VALUES {defaults}")
    assert await run(session, "SELECT min(id), max(id), count(DISTINCT s) FROM g") == [(1, 2000, 2000)]
    for condition in (
        "id IN ({many} 9, -1)",
        "id NOT IN ({many} 9)",
        "id NOT IN ({many} 9, NULL)",
        "id IN ({many} 9.0, 10000000000)",
        "id IN ({many} '9')",
        "n IN ({many} 11.26)",
        "at IN ('today', '2024-02-01') OR id IN ({many} 3)",
        "7 IN ({many} 7)",
    ):
        await _answers(session, f"SELECT count(*), min(id) FROM t WHERE {condition}")
    joined = f"SELECT count(*), sum(a)::text, min(c) FROM (VALUES {rows}) v(a, x, c, d, e) JOIN t ON t.b = v.a"
    assert await run(session, joined) == [(2000, "1999000", "a0")]
    error = await failure(session, f"SELECT 1 FROM t WHERE id IN ({NUMBERS}, 'x')")
    assert (error.sqlstate, error.position) == ("22P02", 32 + len(NUMBERS))
    error = await failure(session, f"INSERT INTO t (id, s) VALUES {', '.join(f'({n}, 1234567)' for n in range(999))}")
    assert error.sqlstate == "22001"
    error = await failure(session, f"INSERT INTO g VALUES {', '.join(f'({n}, 1)' for n in range(2000))}")
    assert error.sqlstate == "428C9"
