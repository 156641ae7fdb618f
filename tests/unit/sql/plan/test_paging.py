"""The primary key at the end of an index's entries bounds its spans."""

from __future__ import annotations

import random

import pytest

from tests.inprocess import run, run_script, running_node, session_of

READ = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables"


async def test_a_page_within_a_large_tenant_reads_only_its_rows(session) -> None:
    pages = {
        "tenant = 0 AND id > 1500 ORDER BY id": range(1505, 1605, 5),
        "tenant = 0 AND id <= 1500 ORDER BY id DESC": range(1500, 1400, -5),
        "(tenant, id) > (0, 1500) ORDER BY tenant, id": range(1505, 1605, 5),
    }
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, tenant int NOT NULL, note text);
            INSERT INTO t SELECT n, CASE WHEN n % 5 = 0 THEN 0 ELSE n % 200 END FROM generate_series(1, 3000) n;
            CREATE INDEX ON t (tenant); ANALYZE""",
    )
    for page, ids in pages.items():
        [[before]] = await run(session, READ)
        rows = await run(session, f"SELECT * FROM t WHERE {page} LIMIT 20")
        [[after]] = await run(session, READ)
        assert [row[0] for row in rows] == list(ids)
        assert after - before <= 3 * len(ids), page


@pytest.mark.parametrize(
    ("key", "options"),
    [
        ("id", "sharding = 'range'"),
        ("id", "sharding = 'hash'"),
        ("name", "sharding = 'hash'"),
        ("tenant, id", "sharding = 'range'"),
        ("tenant, id", "sharding = 'hash'"),
        ("tenant, id", "shard_key = 'tenant'"),
    ],
)
async def test_bounds_on_the_primary_key_find_what_a_whole_scan_finds(key: str, options: str) -> None:
    rng, bounded = random.Random(key + options), 0
    column = key.split()[-1]

    def value() -> str:
        return "NULL" if rng.random() < 0.05 else f"'{rng.randrange(-5, 125)}'"

    async with running_node() as node:
        session, plain = session_of(node), session_of(node)
        await run_script(
            session,
            f"""CREATE TABLE t (id int, name text, tenant int, a int, b int, c int, PRIMARY KEY ({key}))
            WITH ({options}); CREATE INDEX ON t (a DESC); CREATE UNIQUE INDEX ON t (tenant, c);
            INSERT INTO t SELECT n, n, n % 2, nullif(n % 3, 0), n % 5, nullif(n % 7, 0) * 1000 + n
            FROM generate_series(1, 120) n; CREATE INDEX ON t (b, tenant); CREATE INDEX ON t ((a + b))""",
        )
        await run(plain, "SET shardforge.planner_off = 'all'")
        for first in ("a = 1", "a IS NULL", "a IN (1, 2)", "b = 2", "a + b = 3", "c IS NULL", "c = 1001"):
            for bound in (
                f"{column} {rng.choice(('<', '<=', '>', '>='))} {value()}",
                f"{column} BETWEEN '11' AND {value()}",
                f"(b, tenant, {column}) {rng.choice('<>')} (2, 1, {value()})",
            ):
                order = f"{column} {rng.choice(('ASC', 'DESC'))}"
                query = f"SELECT * FROM t WHERE tenant = 1 AND {first} AND {bound} ORDER BY {order} LIMIT 9"
                assert await run(session, query) == await run(plain, query), query
                lines = [line for (line,) in await run(session, f"EXPLAIN {query}") if "Index Cond" in line]
                bounded += any(f"t.{column} " in line and f"t.{first[0]} " in line for line in lines)
    assert bounded >= 5
