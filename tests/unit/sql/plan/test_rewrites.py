"""A query for a few rows reads a few, whichever way it is written, and no rewrite changes an answer."""

from __future__ import annotations

import re
from collections.abc import Iterable

import pytest

from shardforge.sql.execute.operators import aggregation
from shardforge.sql.plan.build import Builder
from shardforge.sql.session.session import Session
from tests.inprocess import answer, run, run_script
from tests.unit.sql.plan.rewrite_cases import EDGES, SCHEMA, first_rows_of_windows, nested_subqueries, rows_of

ROWS = 500
SHOP = f"""
CREATE TABLE product (id int PRIMARY KEY, slug text UNIQUE, owner int, tags int[], doc jsonb);
CREATE TABLE variant (id int PRIMARY KEY, product int, price int, code numeric);
CREATE TABLE stock (id int PRIMARY KEY, variant int, warehouse int);
INSERT INTO product SELECT g, 's' || g, g / 4, ARRAY[1, g], to_jsonb(g) FROM generate_series(1, {ROWS}) g;
INSERT INTO variant SELECT g, g, g * 37 % 100, g % 50 FROM generate_series(1, {ROWS}) g;
INSERT INTO stock SELECT g, g, g % 125 FROM generate_series(1, {ROWS}) g;
CREATE INDEX ON product (owner); CREATE INDEX ON product (upper(slug)); CREATE INDEX ON variant (product);
CREATE INDEX ON stock (variant); CREATE INDEX ON stock (warehouse);
CREATE VIEW latest AS SELECT DISTINCT ON (owner) owner, id FROM product ORDER BY owner, id DESC;
CREATE VIEW tagged AS SELECT id, unnest(tags) AS tag FROM product;
CREATE VIEW named AS SELECT id, upper(slug) AS name, count(*) OVER (PARTITION BY upper(slug)) FROM product;
ANALYZE; SET shardforge.columnar = off
"""
IN_STOCK = "EXISTS (SELECT 1 FROM stock s WHERE s.variant = v.id AND s.warehouse = 7 {} LIMIT 1)"
OF_VARIANT = "EXISTS (SELECT 1 FROM variant v WHERE {} AND v.product = p.id LIMIT 1)"
NESTED = OF_VARIANT.format(IN_STOCK.format(""))
PADDED = "(SELECT v.id, p.owner FROM variant v LEFT JOIN product p ON p.id = v.product) x"
PAGE = "SELECT id FROM product p WHERE {} ORDER BY slug LIMIT 21"
FOR_A_FEW_ROWS = {
    "nested_subqueries": [
        PAGE.format(NESTED),
        PAGE.format(OF_VARIANT.format(f"EXISTS (SELECT FROM variant o WHERE o.id = v.id AND {IN_STOCK.format('')})")),
        PAGE.format(OF_VARIANT.format(IN_STOCK.format("AND s.id = p.id"))),
        PAGE.format(OF_VARIANT.format(IN_STOCK.format("AND p.owner > 1"))),
        PAGE.format(OF_VARIANT.format("EXISTS (SELECT FROM stock s WHERE s.id = p.id AND s.warehouse = 7)")),
        PAGE.format(OF_VARIANT.format("v.id IN (SELECT variant FROM stock WHERE warehouse = 7)")),
        PAGE.format(OF_VARIANT.format("v.id < 9 AND NOT EXISTS (SELECT FROM stock WHERE id = v.id AND warehouse = 7)")),
        PAGE.format(OF_VARIANT.format(f"v.id < 9 AND (v.price = 37 OR {IN_STOCK.format('')})")),
        PAGE.format("EXISTS (SELECT FROM variant v JOIN stock s ON s.id = v.id AND v.product = p.id WHERE s.id < 5)"),
        f"UPDATE product p SET doc = NULL WHERE {NESTED} RETURNING id",
        f"DELETE FROM product p WHERE {NESTED} RETURNING id",
    ],
    "subqueries_as_joins": [
        PAGE.format("EXISTS (SELECT FROM stock s WHERE s.id = p.id AND s.warehouse = 7 AND s.variant > p.owner)"),
        PAGE.format("EXISTS (SELECT FROM stock s WHERE s.variant = p.id AND s.warehouse = 7 GROUP BY s.id)"),
        f"SELECT v.id FROM stock o LEFT JOIN variant v ON v.price > o.id AND {IN_STOCK.format('')} WHERE o.id < 3",
    ],
    "push_conditions": [
        "SELECT * FROM latest WHERE owner = 77",
        "SELECT * FROM tagged WHERE id = 77 AND tag > 1",
        "SELECT * FROM named WHERE name = 'S77'",
    ],
    "optional_joins": [
        f"SELECT x.id FROM {PADDED} WHERE 7 IS NULL OR x.owner = 7",
        f"SELECT x.id FROM {PADDED.replace('LEFT', 'FULL')} WHERE CASE WHEN 7 > 0 THEN x.owner = 7 ELSE true END",
        f"SELECT count(*) FROM {PADDED} WHERE (0 = 0 OR x.owner = 0) AND ('-' = '' OR x.owner = 7)",
    ],
    "simplify": [
        "SELECT id FROM product WHERE owner = coalesce(7, owner) OR slug = 's300'",
        "SELECT id FROM product WHERE slug = 's300' OR owner = coalesce(7, owner)",
        "SELECT id FROM product WHERE CASE WHEN 7 = 0 THEN true ELSE owner = 7 END OR slug = 's300'",
    ],
    "inline_with": ["WITH w AS (SELECT id, unnest(tags) AS tag FROM product) SELECT tag FROM w WHERE id = 77"],
    "merge_append": [
        "SELECT id FROM product p WHERE EXISTS (SELECT FROM stock WHERE variant = p.id AND id = 450) "
        "UNION ALL SELECT id FROM variant ORDER BY id LIMIT 5"
    ],
    "join_lookups,pass_equalities": [
        "SELECT l.id FROM stock s JOIN latest l ON l.owner = s.id WHERE warehouse = 7",
        "SELECT tag FROM stock s JOIN tagged t ON t.id = s.id WHERE warehouse = 7",
        "SELECT tag FROM stock s LEFT JOIN tagged t ON t.id = s.id WHERE s.id = 7",
    ],
    "split_or": [
        "SELECT p.id FROM product p JOIN variant v USING (id) WHERE owner = 1 AND price > 5 OR owner = 9 AND code > 5",
        "SELECT p.id FROM product p LEFT JOIN variant v USING (id) WHERE owner = 1 OR owner = 9 AND code > 5",
        "SELECT id FROM product p WHERE owner = 1 OR owner = 9 AND (SELECT code FROM variant WHERE id = p.id) > 5",
    ],
    "drop_joins": [
        "SELECT v.id FROM variant v LEFT JOIN stock s ON s.id > v.id * 100 WHERE v.id < 9 AND s.id IS NULL",
    ],
    "streamed_windows": [
        "SELECT id, lag(tags) OVER (ORDER BY id), lead(id, 3) OVER (ORDER BY id) FROM product ORDER BY id LIMIT 10",
        "SELECT owner, sum(id) OVER (ORDER BY owner DESC) FROM product ORDER BY owner DESC LIMIT 10",
        "SELECT id, count(*) OVER (PARTITION BY owner) FROM product ORDER BY owner, id LIMIT 10",
        "SELECT id FROM (SELECT id, row_number() OVER (ORDER BY slug) AS n FROM product) q WHERE n <= 10 AND n > 5",
    ],
}
"""By the switches without which each reads a table."""


async def answer_and_rows_read(session: Session, query: str, off: str) -> tuple[list, int]:
    counted = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"
    await run(session, f"SET shardforge.planner_off = '{off}'")
    [[before]] = await run(session, counted)
    rows = await rows_of(session, query)
    [[after]] = await run(session, counted)
    return rows, after - before


async def test_queries_for_a_few_rows_read_no_table(session: Session) -> None:
    await run_script(session, SHOP)
    wrong = []
    for switch, queries in FOR_A_FEW_ROWS.items():
        for query in queries:
            rows, read = await answer_and_rows_read(session, query, "")
            expected, without = await answer_and_rows_read(session, query, switch)
            assert rows == expected != [], query
            if not read < ROWS / 5 < ROWS <= without:
                wrong.append((query, read, without))
    assert wrong == []


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM product WHERE CASE WHEN 30 = 0 THEN true ELSE owner = 30 END ORDER BY slug DESC LIMIT 1",
        "WITH w AS (SELECT unnest(ARRAY[7, 9]) AS n) SELECT id FROM product WHERE id IN (SELECT n FROM w)",
        "WITH w AS (SELECT unnest(ARRAY[7, 9]) AS n) SELECT id FROM product WHERE EXISTS (SELECT FROM w WHERE n = id)",
        "WITH w AS (SELECT unnest(ARRAY[7, 9]) AS n) SELECT id FROM product JOIN w ON n = id",
        "SELECT EXISTS (SELECT FROM product WHERE owner > 0 ORDER BY doc)",
        "SELECT id FROM product WHERE NOT (id <> NULL::int AND owner <> 18)",
        "SELECT id FROM product JOIN variant USING (id) WHERE slug = NULL AND code > 5 OR owner = 9 AND price > 0",
        f"SELECT x.id FROM {PADDED} JOIN stock s ON s.variant = x.owner WHERE s.id = 7",
        f"SELECT x.id FROM {PADDED} WHERE x.owner IN (SELECT variant FROM stock WHERE id = 7)",
        f"SELECT x.id FROM stock s LEFT JOIN {PADDED} ON s.variant = x.owner WHERE s.id = 7",
    ],
)
async def test_a_few_rows_are_found_by_their_index(session: Session, query: str) -> None:
    await run_script(session, SHOP)
    rows, read = await answer_and_rows_read(session, query, "")
    assert (bool(rows), read < ROWS / 2) == (True, True), read


@pytest.mark.parametrize("source", ["variant v", "variant v JOIN stock s ON s.id = v.id"])
async def test_an_exists_without_an_index_is_not_computed_again_for_each_row(session: Session, source: str) -> None:
    await run_script(session, SHOP)
    query = f"SELECT id FROM product p WHERE id < 80 AND (id = 70 OR EXISTS (SELECT FROM {source} WHERE code = p.id))"
    assert sorted(await run(session, query)) == [(found,) for found in (*range(1, 50), 70)]
    counts = re.findall(r"rows=(\d+) loops=(\d+)", str(await run(session, f"EXPLAIN ANALYZE {query}")))
    assert ROWS <= max(int(rows) * int(loops) for rows, loops in counts) < 3 * ROWS


async def test_an_exists_reads_no_further_than_the_keys_that_are_sought(session: Session) -> None:
    await run_script(session, SHOP)
    query = "SELECT bool_and(EXISTS (SELECT FROM variant v WHERE v.code = p.id)) FROM product p WHERE id < 9"
    rows, read = await answer_and_rows_read(session, query, "")
    assert (rows, read < ROWS / 5) == ([["t"]], True)


@pytest.mark.interpreted
async def test_a_grouping_by_a_primary_key_compares_no_other_column(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    compared, identity = [], aggregation.Aggregate
    await run_script(session, SHOP)
    monkeypatch.setattr(aggregation, "Aggregate", lambda node, rows: compared.append(node) or identity(node, rows))
    query = "SELECT p.*, min(price) AS low FROM product p JOIN variant v USING (id) GROUP BY 1, 2, 3 ORDER BY low, slug"
    rows = await run(session, f"{query} LIMIT 3")
    assert [(len(node.keys), len(node.carried)) for node in compared] == [(1, 1)], "its stored row is not even decoded"
    await run(session, "SET shardforge.planner_off = 'group_by_keys'")
    assert await run(session, f"{query} LIMIT 3") == rows
    assert len(compared[-1].keys) == 3


@pytest.mark.parametrize("off", ["", "all"])
async def test_the_columns_that_a_primary_key_determines_need_no_equality(session: Session, off: str) -> None:
    await run_script(
        session,
        f"""SET shardforge.planner_off = '{off}';
        CREATE TABLE place (id int PRIMARY KEY, at point, doc json, page xml) PARTITION BY HASH (id);
        CREATE TABLE even PARTITION OF place FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE odd PARTITION OF place FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        CREATE TABLE plain (LIKE place INCLUDING ALL); CREATE TABLE child () INHERITS (plain);
        INSERT INTO place VALUES (1, '(1,2)', '[]', '<a/>');
        INSERT INTO plain TABLE place; INSERT INTO child TABLE place""",
    )
    row = ["1", "(1,2)", "[]", "<a/>"]
    for table, count in {"place": 1, "ONLY plain": 1, "plain": 2}.items():
        query = f"SELECT t.*, count(*) FROM {table} t, generate_series(1, 2) n GROUP BY t.id"
        one, both = [*row, str(count)], [*row, str(2 * count)]
        assert await rows_of(session, query) == [both]
        assert await rows_of(session, f"{query}, ROLLUP (n)") == [one, one, both]
    assert await answer(session, "SELECT at, grouping(at) FROM place GROUP BY id") == "42803"


async def test_rows_beyond_the_memory_give_the_same_answers(session: Session) -> None:
    await run_script(session, SHOP)
    session.context().work_memory = 20_000
    await assert_alike(
        session,
        [
            "SELECT p.*, count(*), array_agg(v.id) FROM product p JOIN variant v USING (id) GROUP BY p.id",
            "SELECT id, lead(slug, 2) OVER w, sum(id) OVER w FROM product WINDOW w AS (ORDER BY id) LIMIT 5 OFFSET 450",
            "SELECT id, EXISTS (SELECT FROM product o WHERE o.doc = to_jsonb(p.id * 8)) FROM product p WHERE id < 70",
        ],
    )


async def test_the_plans_of_nested_subqueries_grow_with_their_depth(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    built, build, depth = [], Builder._build, 8
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int, b int UNIQUE)")
    monkeypatch.setattr(Builder, "_build", lambda *args: built.append(None) or build(*args))
    condition = "true"
    for level in range(depth, 0, -1):
        condition = f"EXISTS (SELECT FROM t t{level} WHERE t{level}.id = t{level - 1}.a AND {condition})"
    await run(session, f"SELECT * FROM t t0 WHERE b < 5 AND {condition} ORDER BY id LIMIT 5")
    assert len(built) < 15 * depth


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM product WHERE owner = $1 OR $2 <> '' AND id = $2::int",
        "SELECT id FROM product WHERE owner = coalesce($1, owner) OR $2 <> '' AND owner > 1 AND id = $2::int",
        "SELECT id FROM product WHERE owner = $1 OR $2 <> '' AND id BETWEEN $2::int AND 9 ORDER BY slug LIMIT 9",
        "SELECT id FROM product WHERE id BETWEEN 28 AND $1 + 24 OR $2 <> '' AND id BETWEEN $2::int AND $2::int",
        "SELECT id FROM product WHERE owner = $1 OR id > 0 AND $2 <> '' AND id = $2::int",
        "SELECT id FROM product WHERE owner = $1 OR $2 <> '' AND slug LIKE 's' || $2::int * 11 || '%'",
        f"SELECT x.id FROM {PADDED} WHERE $1 IS NULL OR x.owner = $1 OR $2 <> '' AND x.owner = $2::int / 4",
    ],
)
async def test_an_arm_that_its_parameters_switch_off_computes_no_key(session: Session, query: str) -> None:
    await run_script(session, f"{SHOP}; PREPARE q (int, text) AS {query}")
    for text, count in (("", 4), ("9", 8 if PADDED in query else 5)):
        rows, read = await answer_and_rows_read(session, f"EXECUTE q (7, '{text}')", "")
        assert (len(rows), read < ROWS / 5) == (count, True)


@pytest.mark.parametrize(
    "condition",
    [
        "id = $1 OR tags = '{}' AND current_setting('app.unset') = $2 AND owner = 3",
        "id = $1 OR tags = '{}' AND $2::int > 1 AND id = $1 + 1",
    ],
)
async def test_a_test_that_no_row_comes_to_does_not_guard_a_key(session: Session, condition: str) -> None:
    await run_script(session, f"{SHOP}; PREPARE q (int, text) AS SELECT id FROM product WHERE {condition}")
    assert await run(session, "EXECUTE q (1, '')") == [(1,)]


async def test_a_lookup_in_a_with_query_with_sets_reads_only_its_rows(session: Session) -> None:
    await run_script(session, SHOP)
    tagged = f"SELECT id, 10 / (id - {ROWS}) AS share, unnest(tags) FROM product"
    query = f"WITH w AS ({tagged}) SELECT (SELECT sum(share) FROM w WHERE w.id = s.id) FROM stock s WHERE id < 3"
    rows, read = await answer_and_rows_read(session, query, "")
    assert (len(rows), read < 10) == (2, True)


async def test_many_choices_in_one_or_do_not_multiply_its_conditions(session: Session) -> None:
    arms = " OR ".join(f"owner = coalesce(${number}, owner)" for number in range(1, 7))
    await run_script(session, f"{SHOP}; PREPARE q AS SELECT id FROM product WHERE {arms}")
    assert len(str(await run(session, "EXPLAIN EXECUTE q (1, 2, 3, 4, 5, 6)"))) < 3 * len(arms)


@pytest.mark.parametrize(
    "body",
    [
        "SELECT sum((SELECT n FROM w WHERE tag = s.id)) FROM stock s WHERE id < 20",
        "SELECT count(*) FROM stock s, LATERAL (SELECT * FROM w WHERE tag < s.id LIMIT 1) l WHERE id < 20",
        ", r (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r JOIN w ON tag = i WHERE i < 20) TABLE r",
    ],
)
async def test_the_sets_of_a_with_query_are_computed_once(session: Session, body: str) -> None:
    await run_script(session, SHOP)
    counted = "SELECT unnest(tags) AS tag, count(*) AS n FROM product GROUP BY 1"
    _, read = await answer_and_rows_read(session, f"WITH RECURSIVE w AS ({counted}) {body}", "")
    assert read < 2 * ROWS


async def test_an_array_of_empty_arrays_lets_the_padded_rows_pass(session: Session) -> None:
    await run_script(session, SHOP)
    empty = "ARRAY[ARRAY[]::int[], CASE WHEN v.id > 0 THEN '{}'::int[] END]"
    query = f"SELECT count(*) FROM variant v LEFT JOIN stock s ON s.id = v.id * 100 WHERE NOT s.id = ANY ({empty})"
    assert await run(session, query) == [(ROWS,)]


async def assert_alike(session: Session, queries: Iterable[str]) -> None:
    for query in queries:
        await run(session, "SET shardforge.planner_off = ''")
        rows = await rows_of(session, query)
        await run(session, "SET shardforge.planner_off = 'all'")
        assert rows == await rows_of(session, query), query


async def test_no_rewrite_changes_an_answer_at_its_edges(session: Session) -> None:
    await run_script(session, SCHEMA)
    await assert_alike(session, [*EDGES, *map(nested_subqueries, range(20)), *map(first_rows_of_windows, range(30))])
