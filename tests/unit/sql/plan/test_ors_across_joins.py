"""An OR over several tables uses the indexes that its arms can use, and its copies raise no errors of their own."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script
from tests.unit.sql.plan.test_rewrites import answer_and_rows_read

ROWS = 600
DESK = f"""
CREATE EXTENSION pg_trgm;
CREATE TABLE customer (id int PRIMARY KEY, name text);
INSERT INTO customer SELECT i, 'Customer ' || i FROM generate_series(1, {ROWS}) i;
CREATE TABLE ticket (
    id int PRIMARY KEY, customer int, sender text, subject text, fields jsonb, tags int[], words tsvector,
    open int4range, net inet, code text);
INSERT INTO ticket SELECT i, i, 'User' || i, left(md5(i::text), 6), jsonb_build_object('order', i), ARRAY[i],
    ('w' || i)::tsvector, int4range(i, i + 2), '10.0.0.0'::inet + i, 'c' || i FROM generate_series(1, {ROWS}) i;
CREATE FUNCTION number_of(text) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN substr($1, 2); END';
CREATE INDEX ON ticket (customer); CREATE INDEX ON ticket (lower(sender)); CREATE INDEX ON ticket (number_of(code));
CREATE INDEX ON ticket (code text_pattern_ops); CREATE INDEX ON ticket USING gin (subject gin_trgm_ops);
CREATE INDEX ON ticket USING gin (fields); CREATE INDEX ON ticket USING gin (tags);
CREATE INDEX ON ticket USING gin (words); CREATE INDEX ON ticket USING gist (open);
CREATE INDEX ON ticket USING gist (net inet_ops);
ANALYZE; SET shardforge.columnar = off
"""
ARMS = (
    "t.subject ILIKE '%C4CA42%'",
    "t.subject ~ 'c4ca42'",
    "lower(t.sender) = 'user7'",
    "number_of(t.code) = 7",
    "t.code LIKE 'c77%'",
    """t.fields @> '{"order": 7}'""",
    "t.tags && ARRAY[7]",
    "t.words @@ 'w7'",
    "t.open @> 7",
    "t.net << '10.0.0.8/30'",
    "t.id = (SELECT min(id) FROM customer)",
    "t.id > 0 AND t.tags && ARRAY[7]",
    "'x' = '' OR t.tags && ARRAY[7]",
    "c.name <> '' AND (t.tags && ARRAY[7] OR t.words @@ 'w9' AND c.id > 0)",
    "t.sender <> '' AND (t.tags && ARRAY[7] OR t.words @@ 'w9')",
)
OTHER_ARM = "t.customer = 501 AND c.name LIKE 'Cus%'"
TAGGED = f"(t.tags && ARRAY[7] OR {OTHER_ARM})"
JOIN = "ticket t JOIN customer c ON c.id = t.customer"
BY_SWITCH = {
    "split_or": [
        *(f"SELECT t.id FROM {JOIN.replace('JOIN', 'LEFT JOIN')} WHERE {arm} OR {OTHER_ARM}" for arm in ARMS),
        f"SELECT t.id FROM {JOIN} AND {TAGGED}",
        f"SELECT t.id FROM customer c LEFT JOIN ticket t ON t.id > c.id AND {TAGGED} WHERE c.id = 3",
        f"SELECT t.id FROM ticket t WHERE EXISTS (SELECT FROM customer c WHERE c.id = t.customer AND {TAGGED})",
        f"SELECT (SELECT sum(t.id) FROM {JOIN} WHERE t.open @> o.id OR {OTHER_ARM}) FROM customer o WHERE id = 7",
        f"DELETE FROM ticket t USING customer c WHERE c.id = t.customer AND {TAGGED} RETURNING t.id",
    ],
    "subqueries_as_joins": [
        "SELECT id FROM ticket t WHERE EXISTS (SELECT FROM customer c WHERE c.id = t.customer AND t.tags && ARRAY[7])"
    ],
    "simplify": [
        "SELECT id FROM ticket WHERE id = 9 OR (tags && ARRAY[7]) = true AND sender LIKE 'U%'",
    ],
}
"""By the switches without which each reads a table."""


async def test_an_or_across_a_join_reads_no_table(session: Session) -> None:
    await run_script(session, DESK)
    wrong = []
    for switch, queries in BY_SWITCH.items():
        for query in queries:
            rows, read = await answer_and_rows_read(session, query, "")
            expected, without = await answer_and_rows_read(session, query, switch)
            assert rows == expected != [], query
            if not read < ROWS / 6 < ROWS * 0.9 <= without:
                wrong.append((query, read, without))
    assert wrong == []

    shared = "SELECT t.id FROM ticket t, customer c WHERE {0} AND c.id < t.id OR {0} AND c.name = t.sender"
    assert "Nested Loop" not in str(await run(session, f"EXPLAIN {shared.format('upper(c.name) = upper(t.code)')}"))
    gated = "SELECT (SELECT count(*) FROM ticket WHERE c.name {} AND id > c.id) FROM customer c WHERE id < 9"
    by_pattern = await answer_and_rows_read(session, gated.format("LIKE '%r 3'"), "")
    assert by_pattern == await answer_and_rows_read(session, gated.format("= 'Customer 3'"), "")


SETTINGS = """
CREATE TABLE kind (id int PRIMARY KEY, name text); INSERT INTO kind VALUES (1, 'number'), (2, 'word');
CREATE TABLE setting (id int PRIMARY KEY, kind int, value text);
INSERT INTO setting VALUES (1, 1, '5'), (2, 2, 'dark'), (3, 1, '0'), (4, NULL, 'lost'), (5, 2, 'light');
CREATE FUNCTION parsed(text) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1; END';
CREATE FUNCTION is_number(text) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN $1 < 'a'; END$$
"""


async def test_a_copy_does_not_fail_where_its_arm_is_guarded(session: Session) -> None:
    await run_script(session, SETTINGS)
    query = "SELECT s.id FROM setting s {} kind k ON k.id = s.kind WHERE {} OR s.value = 'dark' AND k.id = 2 ORDER BY 1"
    for join in ("JOIN", "LEFT JOIN"):
        for test in ("s.value::int > 1", "parsed(s.value) > 1", "(s.value::int > 1 OR s.id = 9)"):
            assert await run(session, query.format(join, f"k.id IS NOT DISTINCT FROM 1 AND {test}")) == [(1,), (2,)]
        assert (await failure(session, query.format(join, "k.id = 2 AND s.value::int > 1"))).sqlstate == "22P02"
    never = "k.name = 'date' AND s.kind = (SELECT id FROM kind) OR k.id = 1 AND s.value = '5'"
    assert await run(session, f"SELECT s.id FROM setting s JOIN kind k ON k.id + 0 = s.kind WHERE {never}") == [(1,)]


async def test_a_case_still_guards_what_the_arms_of_its_or_share(session: Session) -> None:
    await run_script(session, SETTINGS)
    arms = " OR ".join(f"upper(lower(btrim({test}))) = '1' AND value::int::bool" for test in ("kind::text", "id::text"))
    assert await run(session, f"SELECT id FROM setting WHERE kind > 0 AND CASE WHEN {arms} THEN true END") == [(1,)]


async def test_a_copy_stays_above_row_security(session: Session) -> None:
    await run_script(
        session,
        f"""{SETTINGS}; CREATE INDEX ON setting (upper(value));
        CREATE VIEW numbers WITH (security_barrier) AS SELECT * FROM setting WHERE kind + 0 = 1;
        CREATE VIEW joined WITH (security_barrier) AS SELECT s.* FROM setting s JOIN kind k ON k.id = s.kind
            WHERE upper(s.value) = '5' AND k.id = 1 OR upper(s.value) = '0' AND k.name = 'number'""",
    )
    for view in ("numbers", "joined"):
        query = (
            f"SELECT s.id FROM {view} s JOIN kind k ON k.id = s.kind WHERE s.value::int > 1 OR s.id = 9 AND k.id = 2"
        )
        assert await run(session, query) == [(1,)]


async def test_a_subquery_that_postgresql_runs_for_each_row_keeps_its_guards(session: Session) -> None:
    await run_script(session, SETTINGS)
    large, own_kind = "s.value::int > 1", "FROM kind k WHERE k.id = s.kind"
    for condition in (
        f"is_number(value) AND kind IN (SELECT id FROM kind WHERE {large})",
        f"is_number(value) AND EXISTS (SELECT FROM kind k JOIN kind o ON o.id = k.id AND {large} WHERE k.id = s.kind)",
        f"EXISTS (SELECT {own_kind} AND k.name = 'number' AND EXISTS (SELECT FROM kind WHERE id = k.id AND {large}))",
        f"EXISTS (SELECT {own_kind} AND is_number(s.value) AND k.id + 4 = s.value::int)",
    ):
        assert await run(session, f"SELECT id FROM setting s WHERE {condition}") == [(1,)], condition


async def test_a_users_function_still_guards_the_join_key_that_all_arms_share(session: Session) -> None:
    await run_script(session, SETTINGS)
    arms = "is_number(s.value) AND o.kind = 2 AND {0} OR s.id = 3 AND {0}".format("s.value::int = abs(o.id)")
    assert await run(session, f"SELECT s.id, o.id FROM setting s, setting o WHERE {arms}") == [(1, 5)]


async def test_an_exists_keeps_the_order_that_selects_the_rows_of_a_side_effect(session: Session) -> None:
    await run_script(session, f"{SETTINGS}; CREATE SEQUENCE last")
    await run(
        session, "SELECT EXISTS (SELECT FROM (SELECT setval('last', id) FROM setting ORDER BY id DESC LIMIT 1) s)"
    )
    assert await run(session, "SELECT currval('last')") == [(5,)]
