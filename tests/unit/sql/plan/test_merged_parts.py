"""ORDER BY and LIMIT over partitions and over UNION ALL."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script

SCHEMA = """
CREATE TABLE event (id int PRIMARY KEY, at int, who int) PARTITION BY HASH (id);
CREATE TABLE event_0 PARTITION OF event FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE event_1 PARTITION OF event FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE person (id int PRIMARY KEY);
INSERT INTO event SELECT n, nullif(n * 7 % 400, 0), n % 30 FROM generate_series(1, 1200) n;
INSERT INTO person SELECT generate_series(1, 20);
CREATE INDEX ON event (at);
CREATE VIEW feed AS SELECT id, at FROM event UNION ALL SELECT -id, id * 19 % 400 FROM person;
ANALYZE;
"""
QUERIES = (
    "SELECT e.id FROM event e JOIN person p ON p.id = e.who ORDER BY at DESC, e.id LIMIT 10",
    "SELECT id FROM event WHERE who > 3 ORDER BY at, id DESC LIMIT 7 OFFSET 9",
    "SELECT id FROM feed ORDER BY at DESC, id LIMIT 30",
    "SELECT id FROM feed WHERE at > 398 ORDER BY at, id LIMIT 1",
    "SELECT p.id, (SELECT id FROM feed WHERE at >= p.id ORDER BY at, id LIMIT 1) FROM person p WHERE id < 3 ORDER BY 1",
)


async def rows_read(session: Session) -> int:
    [[count]] = await run(session, "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables")
    return int(count)


async def test_parts_in_order_are_merged_and_only_their_first_rows_are_read(session: Session) -> None:
    await run_script(session, SCHEMA)
    for query in QUERIES:
        await run(session, "SET shardforge.planner_off = 'all'")
        expected = await run(session, query)
        await run(session, "RESET shardforge.planner_off")
        before = await rows_read(session)
        assert await run(session, query) == expected, query
        assert await rows_read(session) - before < 200, query


async def test_the_order_of_merged_parts_may_name_the_one_row_that_they_are_joined_to(session: Session) -> None:
    await run_script(
        session,
        f"""{SCHEMA} CREATE TABLE pin (id int PRIMARY KEY, who int); INSERT INTO pin VALUES (1, 7); ANALYZE""",
    )
    query = "SELECT e.id FROM pin p JOIN event e ON e.who = p.who WHERE p.id = 1 ORDER BY p.id, at, e.id LIMIT 3"
    assert "Merge Append" in str(await run(session, f"EXPLAIN {query}"))
    expected = sorted(range(7, 1201, 30), key=lambda n: (n * 7 % 400, n))[:3]
    assert [row[0] for row in await run(session, query)] == expected


async def test_exists_over_a_limit_that_leaves_no_row_is_false(session: Session) -> None:
    await run_script(session, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);")
    for limit, count in (("LIMIT 1", 2), ("LIMIT 0", 0), ("LIMIT 1 OFFSET 1", 0)):
        query = f"SELECT id FROM t WHERE EXISTS (SELECT FROM t u WHERE u.id = t.id {limit})"
        assert len(await run(session, query)) == count, limit
