"""Rows that a plan for all values of its parameters need not fetch, or need not check again."""

from __future__ import annotations

from itertools import pairwise

import pytest

from shardforge.sql.functions.textsearch import functions
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script

READ = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"


async def answer_and_rows_read(session: Session, query: str) -> tuple[list, int]:
    [[before]] = await run(session, READ)
    rows = await run(session, query)
    [[after]] = await run(session, READ)
    return [tuple(row) for row in rows], after - before


@pytest.mark.parametrize("condition", ["tags @> '{7}'", "(a = 7 OR b = 57)"])
async def test_a_tenant_in_the_primary_key_narrows_an_index_without_it(session: Session, condition: str) -> None:
    await run_script(
        session,
        """CREATE TABLE t (tenant int, id int, tags int[], a int, b int, PRIMARY KEY (tenant, id));
        INSERT INTO t SELECT n % 3, n, ARRAY[n % 50], n % 100, n % 100 FROM generate_series(1, 3000) n;
        CREATE INDEX ON t USING gin (tags); CREATE INDEX ON t (a); CREATE INDEX ON t (b); ANALYZE""",
    )
    rows, read = await answer_and_rows_read(session, f"SELECT id, a FROM t WHERE tenant = 1 AND {condition}")
    assert sorted(row[0] for row in rows) == [n for n in range(1, 3001) if n % 3 == 1 and n % 50 == 7]
    assert read <= len(rows) + 60 * ("OR" in condition)  # the arms' entries count too


async def test_a_pattern_that_is_a_parameter_is_an_arm_of_a_union(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, path text UNIQUE, owner int);
        INSERT INTO t SELECT n, 'p' || n, n FROM generate_series(1, 3000) n; CREATE INDEX ON t (owner); ANALYZE;
        PREPARE found (text, int) AS SELECT count(path) FROM t WHERE path LIKE $1 OR owner = $2""",
    )
    rows, read = await answer_and_rows_read(session, "EXECUTE found('p299%', 5)")
    assert (rows, read < 50) == ([(12,)], True)
    assert (await answer_and_rows_read(session, "EXECUTE found('%299', 5)"))[0] == [(4,)]


async def test_a_join_hashes_a_right_side_that_has_few_rows_for_these_values(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE room (id int PRIMARY KEY, site int); CREATE INDEX ON room (site);
        CREATE TABLE booking (id int PRIMARY KEY, room int, state text);
        INSERT INTO room SELECT n, CASE WHEN n <= 40 THEN 0 ELSE n END FROM generate_series(1, 100) n;
        INSERT INTO booking SELECT n, n % 100 + 1, CASE WHEN n <= 20 THEN 'held' ELSE 'paid' END
        FROM generate_series(1, 4000) n;
        CREATE INDEX ON booking (room); CREATE INDEX ON booking (state); ANALYZE;
        PREPARE found (int, text) AS
        SELECT count(*) FROM room JOIN booking ON booking.room = room.id WHERE site = $1 AND state = $2""",
    )
    rows, read = await answer_and_rows_read(session, "EXECUTE found(0, 'held')")
    assert (rows, read < 100) == ([(20,)], True)
    assert (await answer_and_rows_read(session, "EXECUTE found(0, 'paid')"))[0] == [(1580,)]


SEARCHES = {
    "cat": ([1, 2, 4], False),
    "cat | dog": ([1, 2, 3, 4], False),
    "ca:*": ([1, 2, 4], False),
    "cat & dog": ([2, 4], True),
    "cat <-> dog": ([2], True),
    "cat:A": ([], True),
    "bird | cat & !dog": ([1, 5], True),
}


async def test_a_text_search_parses_its_rows_again_only_where_the_index_cannot_tell(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    parsed: list[str] = []
    words = functions.words
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, body text);
            CREATE INDEX ON t USING gin (to_tsvector('english', body));
            INSERT INTO t VALUES (1, 'cats'), (2, 'cat dog'), (3, 'dog'), (4, 'dog cat'), (5, 'cat'), (6, 'cat');
            BEGIN; UPDATE t SET body = 'bird' WHERE id = 5; DELETE FROM t WHERE id = 6""",
    )
    monkeypatch.setattr(functions, "words", lambda config, text: parsed.append(text) or words(config, text))
    for query, (expected, is_checked) in SEARCHES.items():
        parsed.clear()
        rows = await run(session, f"SELECT id FROM t WHERE to_tsvector('english', body) @@ '{query}' ORDER BY 1")
        assert ([row[0] for row in rows], bool(parsed)) == (expected, is_checked), query


async def test_a_join_does_not_hash_a_large_table_whose_size_is_not_known(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE account (id int PRIMARY KEY, balance int) WITH (autovacuum_enabled = false);
        INSERT INTO account SELECT n, 1 FROM generate_series(1, 10000) n;
        PREPARE total (int[]) AS SELECT sum(balance) FROM unnest($1) u (id) JOIN account USING (id)""",
    )
    keys = ",".join(map(str, range(1, 501)))
    assert await answer_and_rows_read(session, f"EXECUTE total('{{{keys}}}')") == ([(500,)], 500)


async def test_a_look_up_takes_the_index_that_suits_an_outer_row_with_partners(session: Session) -> None:
    """Django's generic relations: all tagged objects are of one type among many."""
    await run_script(
        session,
        """CREATE TABLE kind (id int PRIMARY KEY, name text UNIQUE);
        CREATE TABLE tagged (id int PRIMARY KEY, kind int, object int);
        INSERT INTO kind SELECT n, n FROM generate_series(1, 200) n;
        INSERT INTO tagged SELECT n, 7, n * 10 FROM generate_series(1, 2000) n;
        CREATE INDEX ON tagged (kind); CREATE INDEX ON tagged (kind, object); ANALYZE""",
    )
    page = ", ".join(map(str, range(1, 51)))
    query = f"SELECT t.id FROM tagged t JOIN kind k ON k.id = t.kind WHERE name = '7' AND object IN ({page})"
    rows, read = await answer_and_rows_read(session, query)
    assert sorted(rows) == [(n,) for n in range(1, 6)]
    assert read < 50


async def test_a_walk_is_not_interrupted_for_a_plan_that_has_to_read_the_whole_table(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE product (id int PRIMARY KEY, parent int, title text, at int);
        INSERT INTO product SELECT n, CASE WHEN n > 13000 THEN n % 99 END, 'tea', n FROM generate_series(1, 15000) n;
        CREATE INDEX ON product (at); ANALYZE; SET shardforge.columnar = off""",
    )
    query = """SELECT p.id FROM product p LEFT JOIN product above ON above.id = p.parent
        WHERE p.parent IS NULL AND (p.title LIKE '%tea%' OR above.title LIKE '%tea%') ORDER BY p.at DESC LIMIT 2"""
    assert await run(session, query) == [(13000,), (12999,)]
    plan = [line.strip() for (line,) in await run(session, f"EXPLAIN ANALYZE {query}")]
    rival = next(below for line, below in pairwise(plan) if line.startswith("Rival plan"))
    assert rival.endswith("(never executed)")


async def test_a_join_by_a_column_that_is_mostly_null_looks_its_rows_up(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE vrf (id int PRIMARY KEY, name text); CREATE TABLE address (id int PRIMARY KEY, vrf int, n int);
        INSERT INTO vrf SELECT n, n FROM generate_series(1, 10) n;
        INSERT INTO address SELECT n, CASE WHEN n <= 100 THEN n % 10 + 1 END, 1 FROM generate_series(1, 3000) n;
        CREATE INDEX ON address (vrf); ANALYZE""",
    )
    query = "SELECT sum(n), max(name) FROM address JOIN vrf ON vrf.id = address.vrf"
    assert await answer_and_rows_read(session, query) == ([(100, "9")], 110)


async def test_a_few_rows_between_wide_bounds_do_not_need_all_entries(session: Session) -> None:
    await run_script(
        session,
        """CREATE EXTENSION btree_gin; CREATE TABLE t (id int PRIMARY KEY, tags int[], name text);
        INSERT INTO t SELECT n, ARRAY[0, n], n FROM generate_series(1, 5000) n;
        CREATE INDEX ON t USING gin (tags, name); ANALYZE t""",
    )
    for condition, count, most in (
        ("name BETWEEN '4999' AND '4999z'", 1, 2),
        ("name BETWEEN '' AND 'z'", 3, 100),
        ("tags @> '{0}' ORDER BY id", 3, 100),
    ):
        session.take_keys_read()
        assert len(await run(session, f"SELECT id FROM t WHERE {condition} LIMIT 3")) == count
        assert 0 < session.take_keys_read() <= most
    await run(session, "SELECT count(*) FROM t WHERE tags @> '{4999}'")
    assert session.take_keys_read() == 2, "an entry and its row"


async def test_a_limit_does_not_take_a_rare_term_away_from_its_index(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, made int, tags int[]);
        INSERT INTO t SELECT n, n, CASE WHEN n % 10 = 0 THEN ARRAY[n] END FROM generate_series(1, 20000) n;
        CREATE INDEX ON t USING gin (tags); CREATE INDEX ON t (made) WHERE tags IS NOT NULL; ANALYZE t""",
    )
    assert await answer_and_rows_read(session, "SELECT id FROM t WHERE tags @> '{-1}' LIMIT 20") == ([], 0)
