"""A range of `ctid` gives all its rows or is refused, and the other uses of `ctid` work."""

from __future__ import annotations

import pytest

from tests.inprocess import failure, run, run_script

TABLES = {
    "digest": "CREATE TABLE t (id uuid PRIMARY KEY, n int);"
    " INSERT INTO t SELECT md5(g::text)::uuid, g % 10 FROM generate_series(1, 30) g",
    "integer key": "CREATE TABLE t (id bigint PRIMARY KEY, n int);"
    " INSERT INTO t SELECT g * 100000000::bigint, g % 10 FROM generate_series(1, 30) g",
    "row number": "CREATE TABLE t (n int); INSERT INTO t SELECT g % 10 FROM generate_series(1, 30) g",
}
RANGES = (
    "SELECT * FROM t WHERE ctid BETWEEN '(0,0)' AND '(0,65535)'",
    "SELECT count(*) FROM t WHERE ctid >= '(0,0)' AND ctid < '(1,0)'",
    "SELECT n FROM t WHERE '(1,0)' > ctid",
    "SELECT n FROM t WHERE '(1,0)' >= ctid LIMIT 1",
    "SELECT n FROM t WHERE ctid < ANY ('{\"(1,0)\"}')",
    "SELECT n FROM t, generate_series(1, 2) b WHERE ctid < format('(%s,0)', b)::tid",
    "SELECT n FROM (SELECT ctid AS place, n FROM t OFFSET 0) u WHERE place < '(1,0)'",
    "UPDATE t SET n = 0 WHERE ctid < '(1,0)'",
    "DO $$ DECLARE bound tid := '(1,0)'; BEGIN DELETE FROM t WHERE ctid < bound; END $$",
)


@pytest.mark.parametrize("kind", TABLES)
async def test_a_copy_by_blocks_finds_a_block_and_is_refused(session, kind):
    await run_script(session, f"{TABLES[kind]}; ANALYZE t")
    blocks = "SELECT relpages, pg_relation_size(oid) / 8192 FROM pg_class WHERE relname = 't'"
    assert await run(session, blocks) == [(1, 1)]
    for text in RANGES:
        assert (await failure(session, text)).sqlstate == "0A000", text


@pytest.mark.parametrize("kind", TABLES)
async def test_rows_are_paged_compared_and_found_by_ctid(session, kind):
    await run_script(session, TABLES[kind])
    places = [place for (place,) in await run(session, "SELECT ctid::text FROM t ORDER BY t.ctid")]
    for condition, count in {
        f"ctid > '{places[9]}'": 20,
        f"'{places[9]}' < ctid": 20,
        f"ctid >= '{places[9]}'": 21,
        f"(0, ctid) > (0, '{places[9]}')": 20,
        f"(0, ctid) < (0, '{places[9]}')": 9,
        f"ctid IN ('{places[0]}', '{places[9]}')": 2,
        "ctid = ANY (ARRAY(SELECT ctid FROM t LIMIT 3))": 3,
        "ctid BETWEEN (SELECT min(ctid) FROM t) AND (SELECT max(ctid) FROM t)": 30,
        "EXISTS (SELECT FROM t u WHERE u.n = t.n AND t.ctid < u.ctid)": 20,
    }.items():
        assert await run(session, f"SELECT count(*) FROM t WHERE {condition}") == [(count,)], condition
