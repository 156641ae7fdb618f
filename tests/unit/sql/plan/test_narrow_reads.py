"""Conditions and orders that select few rows, in forms that hide this from an index. Each must read few keys."""

from __future__ import annotations

import itertools
import random
import re

import pytest

from shardforge.errors import QueryError
from shardforge.sql.functions.regex.outline import without_groups
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_script

ROWS = 1500
FEW = 100
KEYS = "SELECT tup_returned FROM pg_stat_database WHERE datname = current_database()"

session = session_after(
    "CREATE EXTENSION pg_trgm",
    "CREATE TABLE post (id int PRIMARY KEY, author int, score int, views int, slug text, title text, tags int[])",
    "CREATE TABLE reply (id int PRIMARY KEY, post int, state text)",
    f"""INSERT INTO post SELECT n, n / 3, n * 7 % 1501, n % 5, 'p' || lpad(n::text, 4, '0'), left(md5(n::text), 8),
        ARRAY[n] FROM generate_series(1, {ROWS}) n""",
    f"INSERT INTO reply SELECT n, n / 2, 's' || n % 3 FROM generate_series(1, {ROWS}) n",
    "ALTER TABLE post ADD flags int DEFAULT 0",
    "UPDATE post SET flags = 1 WHERE id = 9",
    *(f"CREATE INDEX ON post {on}" for on in ("(author)", "(score)", "(slug)", "(flags)", "USING gin (tags)")),
    "CREATE INDEX ON post USING gin (title gin_trgm_ops)",
    "CREATE INDEX ON reply (post)",
    "ANALYZE",
    "SET shardforge.columnar = off",
)

JOINED = "SELECT p.id FROM post p JOIN reply r ON r.post = p.id"
BY_FLAG = "SELECT id FROM post ORDER BY CASE WHEN $1 THEN id END, CASE WHEN NOT $1 THEN id END DESC, id LIMIT 2"
IF_REPLIED = "SELECT id FROM post WHERE views = 3 AND EXISTS (SELECT FROM reply WHERE id = $1 AND state = 's0')"
AFTER_POST = "(score, id) < (SELECT score, id FROM post WHERE id = $1) ORDER BY score DESC, id DESC LIMIT 2"
LAST_REPLY = "ON r.id = (SELECT max(id) FROM reply WHERE post = p.id) WHERE p.author = $1 ORDER BY 1"
CASES: dict[str, list[tuple[str, tuple, list[int]]]] = {
    "null constants": [
        ("SELECT id FROM post WHERE views = ANY (NULL::int[])", (), []),
        ("SELECT id FROM post WHERE views NOT IN (NULL, NULL) OR id = 7", (), [7]),
        (f"{JOINED} WHERE coalesce(r.id, $1) % 40 = 1 AND coalesce(p.slug, NULL) = NULL::text", (0,), []),
        ("SELECT id FROM post WHERE tags @> ARRAY[NULL::int]", (), []),
    ],
    "null parameters": [
        (f"{JOINED} WHERE r.state = $1 ORDER BY p.id, r.id LIMIT 20", (None,), []),
        (f"{JOINED} WHERE p.views = $1 OR r.state = $2", (None, None), []),
        (f"{JOINED} WHERE p.id > $1 AND p.id + r.id > 0", (None,), []),
        ("SELECT id FROM post p WHERE id IN (SELECT post FROM reply WHERE state = $1) ORDER BY 1 LIMIT 9", (None,), []),
        ("SELECT p.id FROM post p LEFT JOIN reply ON post = p.id AND state = $1 WHERE author = 0", (None,), [1, 2]),
        ("SELECT id FROM post WHERE author = $1 OR slug LIKE $2 ORDER BY id", (2, None), [6, 7, 8]),
    ],
    "several bounds": [
        ("SELECT id FROM post WHERE id > $1 AND id > $2 AND id < $3", (5, ROWS - 1, 9999), [ROWS]),
        ("SELECT id FROM post WHERE id <= $1 AND id < $2 AND id <= $3 ORDER BY id", (ROWS, 3, 3), [1, 2]),
        ("SELECT id FROM post WHERE id >= $1 AND id > $2", (1, None), []),
        ("SELECT id FROM post WHERE slug > $1 AND slug >= $2", ("a", "p1500"), [ROWS]),
    ],
    "bounds at a common value": [
        ("SELECT id FROM post WHERE flags > 0 AND flags > $1", (-1,), [9]),
        ("SELECT id FROM post WHERE flags > 0 AND flags >= $1", (0,), [9]),
        ("SELECT id FROM post WHERE flags >= $1 AND flags > $2", (0, 0), [9]),
        ("SELECT id FROM post WHERE flags > $1 AND flags >= $2", (0, 1), [9]),
        ("SELECT id FROM post WHERE flags <= $1 AND flags < $2", (0, 0), []),
    ],
    "bounds from arrays": [
        ("SELECT id FROM post WHERE id < ANY ($1::text::int8[]) ORDER BY id", ("{2,NULL,4}",), [1, 2, 3]),
        ("SELECT id FROM post WHERE slug >= ANY ($1::text::text[])", ("{q,p1500}",), [ROWS]),
        ("SELECT id FROM post WHERE score > ANY ($1::text::int[])", ("{}",), []),
    ],
    "patterns with groups": [
        ("SELECT id FROM post WHERE slug SIMILAR TO 'p002(1|2|3)' ORDER BY id", (), [21, 22, 23]),
        ("SELECT id FROM post WHERE slug ~ $1 ORDER BY id", ("^(p00)2(1)?$",), [21]),
        ("SELECT id FROM post WHERE title SIMILAR TO $1", ("%4ca423%",), [1]),
    ],
    "subqueries": [
        (f"SELECT id FROM post WHERE {AFTER_POST}", (3,), [1075, 646]),
        (f"SELECT id FROM post WHERE {AFTER_POST}", (-1,), []),
        ("SELECT id FROM post WHERE (author, views) = (SELECT author, views FROM post WHERE id = $1)", (9,), [9]),
        (f"SELECT r.id FROM post p JOIN reply r {LAST_REPLY}", (1,), [7, 9, 11]),
        (f"SELECT r.id FROM reply r JOIN post p {LAST_REPLY}", (1,), [7, 9, 11]),
        (IF_REPLIED, (1,), []),
        (f"{IF_REPLIED} ORDER BY id LIMIT 2", (3,), [3, 8]),
    ],
    "orders": [
        (BY_FLAG, (True,), [1, 2]),
        (BY_FLAG, (False,), [ROWS, ROWS - 1]),
        (BY_FLAG, (None,), [1, 2]),
        ("SELECT id FROM post ORDER BY CASE $1 WHEN 'a' THEN author ELSE score END DESC LIMIT 1", ("b",), [1072]),
    ],
    "full joins": [
        ("SELECT id FROM post FULL JOIN (SELECT post AS id FROM reply) r USING (id) WHERE id = $1", (7,), [7, 7]),
        ("SELECT id FROM post FULL JOIN (SELECT post AS id FROM reply) r USING (id) WHERE id < $1", (1,), [0]),
        ("SELECT id FROM post FULL JOIN reply USING (id) WHERE id IN (3, 9999)", (), [3]),
    ],
}
"""Each statement, with its values and the numbers that it returns."""


@pytest.mark.parametrize("kind", CASES)
async def test_a_statement_with_few_rows_reads_few_keys(session: Session, kind: str) -> None:
    for query, values, expected in CASES[kind]:
        [[before]] = await run(session, KEYS)
        rows = await run(session, query, values)
        [[after]] = await run(session, KEYS)
        assert ([number for (number,) in rows], after - before < FEW) == (expected, True), (query, after - before)


async def test_the_same_forms_work_under_row_security(session: Session) -> None:
    await run_script(
        session,
        """CREATE ROLE reader; GRANT SELECT ON post, reply TO reader;
           ALTER TABLE post ENABLE ROW LEVEL SECURITY; ALTER TABLE reply ENABLE ROW LEVEL SECURITY;
           CREATE POLICY few ON post USING (id BETWEEN 2 AND 30 AND id <> 7 AND (SELECT true));
           CREATE POLICY few ON reply USING (id < 30 AND id <> 9); SET ROLE reader""",
    )
    for query, values, _ in itertools.chain(*CASES.values()):
        await run(session, "RESET shardforge.planner_off")
        rows = await run(session, query, values)
        await run(session, "SET shardforge.planner_off = 'all'")
        assert rows == await run(session, query, values), query


async def test_a_full_join_keeps_its_answers(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE l (k int, n numeric, v int); INSERT INTO l VALUES (1, 1.0, 1), (2, 2, 2), (NULL, NULL, 3);
           CREATE TABLE r (k int, n numeric, w int); INSERT INTO r VALUES (1, 1.00, 1), (3, 3, 2), (NULL, NULL, 3)""",
    )
    joins = "l.k = r.k", "l.k = r.k AND v > w", "l.n = r.n", "v = w"
    tests = "{k} = 1", "{k} IS NULL", "{k} <> 2", "{k} > 1 OR v = 1", "{k} = l.k", "coalesce(l.n, r.n)::text = '1.0'"
    for on, test in itertools.product(joins, tests):
        query = f"SELECT v, w FROM l FULL JOIN r ON {on} WHERE {test.format(k='coalesce(l.k, r.k)')} ORDER BY 1, 2"
        await run(session, "RESET shardforge.planner_off")
        rows = await run(session, query)
        await run(session, "SET shardforge.planner_off = 'all'")
        assert rows == await run(session, query), query


@pytest.mark.parametrize("collation", ["C", "en-x-icu"])
async def test_combined_bounds_follow_the_order_of_partitions_and_indexes(session: Session, collation: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE w (k int, t text COLLATE "{collation}") PARTITION BY RANGE (k); CREATE INDEX ON w (t DESC);
            CREATE TABLE low PARTITION OF w FOR VALUES FROM (0) TO (3); CREATE TABLE high PARTITION OF w DEFAULT;
            INSERT INTO w VALUES (1, 'a'), (2, 'B'), (3, 'c'), (4, 'D'), (5, NULL)""",
    )
    for test in "t > 'a' AND t > 'B'", "t <= 'c' AND t < 'D'", "t < ANY ('{B,a,D}')", "k >= ANY ('{4,2}')":
        rows = await run(session, f"SELECT k FROM w WHERE {test} ORDER BY k")
        assert rows == await run(session, f"SELECT k FROM w WHERE ({test})::int = 1 ORDER BY k") != [], test


async def test_a_row_subquery_with_several_rows_still_fails(session: Session) -> None:
    with pytest.raises(QueryError) as raised:
        await run(session, "SELECT id FROM post WHERE (score, id) < (SELECT score, id FROM post WHERE id < 3)")
    assert raised.value.sqlstate == "21000"


async def test_an_invalid_regex_fails_although_no_row_has_its_trigrams(session: Session) -> None:
    for regex in "zzzz(a**)*", "zzzz(a){300}", "zzzza{3,2}":
        assert await answer(session, f"SELECT id FROM post WHERE title ~ '{regex}'") == "2201B", regex


def test_a_regex_without_its_groups_matches_at_least_the_same_texts() -> None:
    dice, parts = random.Random(1), ("a", "b", "(", "(?:", ")", ")", "|", "*", "?", "{2}", "^", "$", "[(|]", r"\)")
    texts = ["".join(letters) for size in range(4) for letters in itertools.product("ab)", repeat=size)]
    changed = 0
    for _ in range(6000):
        regex = "".join(dice.choices(parts, k=dice.randint(2, 7)))
        if (plain := without_groups(regex)) != regex:
            try:
                original = re.compile(regex)
            except re.error:
                continue
            changed += 1
            assert all(re.search(plain, text) for text in texts if original.search(text)), regex
    assert changed > 100
