"""NULL in a shard key is a value like any other: every writer and reader agrees on where its rows are."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardforge.sql.bulk import choice
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.session.session import Session
from shardforge.sql.stored.copied_pairs import _key_maker
from tests.fixtures import node_with
from tests.inprocess import MEMORY, answer, run, run_each, run_script, run_text
from tests.planting import entries, findings_of, write
from tests.unit.sql.bulk.test_copy import copied

node = node_with(replace(MEMORY, columns=replace(MEMORY.columns, rows_min=20, wait_ms=60_000)))

TABLE = "CREATE TABLE t (g int, h text, x int) WITH (shard_key = 'g, h')"
ROWS = "SELECT nullif(n % 3, 0), nullif(n % 2, 0)::text, n FROM generate_series(1, 60) n"


async def problems(session: Session) -> set[str]:
    return {finding.problem for finding in await findings_of(session.instance)}


@pytest.mark.costly
async def test_workers_store_rows_under_the_keys_that_single_writes_use(node, session, monkeypatch):
    monkeypatch.setattr(choice, "COPY_BYTES", 10)
    lines = "".join("\t".join(value or "\\N" for value in row) + "\n" for row in (await run_text(session, ROWS))[0])
    await run_each(session, "SET shardforge.bulk_work = workers", "BEGIN", TABLE, "CREATE INDEX ON t (x, h, g)")
    await copied(session, "COPY t FROM STDIN", lines)
    await run(session, "COMMIT")
    assert await problems(session) == set()
    await copied(session, "COPY t FROM STDIN", lines)
    assert await problems(session) == set()
    assert node.telemetry.bulk_jobs["copy", "workers"] == 2
    for change in ("RESET (shard_key)", "SET (sharding = 'hash')", "SET (shard_key = 'g')"):
        await run(session, f"ALTER TABLE t {change}")
        assert await problems(session) == set(), change
    assert node.telemetry.bulk_jobs["rewrite", "workers"] == 3
    assert await run(session, "SELECT count(*), count(g), count(h) FROM t") == [(120, 80, 60)]


async def test_a_restore_computes_the_keys_that_single_writes_use(session):
    await run_each(session, TABLE, f"INSERT INTO t {ROWS}")
    table = session.catalog.table("public", "t", ())
    key_of, decode = _key_maker(table, table.indexes[0]), RowWriter(table).decode
    stored = await entries(session, "t", "")
    assert [key_of(decode(row)) for _, row in stored] == [key for key, _ in stored]


async def test_a_rewrite_repairs_rows_that_earlier_releases_misplaced(session):
    await run_each(session, TABLE, f"INSERT INTO t {ROWS}")
    writer = RowWriter(session.catalog.table("public", "t", ()))
    for key, stored in await entries(session, "t", ""):
        row = writer.decode(stored)
        if None in (values := [row[writer.position[attnum]] for attnum in writer.key_columns]):
            await write(session, {key: None, key + writer.primary.primary_suffix(values): stored})
    await run_each(session, "CREATE UNIQUE INDEX ON t (x)", "DELETE FROM t WHERE x = 6")
    await run_each(session, "UPDATE t SET x = -x WHERE x IN (3, 4)", "UPDATE t SET g = g WHERE x = 9")
    before = await run(session, "SELECT * FROM t ORDER BY x")
    assert len(before) == 59
    assert "rows under a wrong key" in await problems(session)
    await run_each(session, "ALTER TABLE t RESET (shard_key)", "ALTER TABLE t SET (shard_key = 'g, h')")
    assert await problems(session) == set()
    assert await run(session, "SELECT * FROM t ORDER BY x") == before


@pytest.mark.parametrize(("block", "reset"), [(False, False), (True, False), (False, True)])
async def test_the_columnar_copy_forgets_deleted_and_updated_rows(node, session, block, reset):
    query = "SELECT count(*), sum(x) FROM t"
    await run_each(session, TABLE, f"INSERT INTO t {ROWS}", *["ALTER TABLE t RESET (shard_key)"] * reset, query)
    await run_each(session, *["BEGIN"] * block, "DELETE FROM t WHERE x > 50", "UPDATE t SET x = 1")
    assert await run(session, query) == [(50, 50)]
    assert node.telemetry.columnar_queries_total == 2


@pytest.mark.parametrize("timing", ["", "DEFERRABLE", "DEFERRABLE INITIALLY DEFERRED"])
@pytest.mark.parametrize(("nulls", "second"), [("NOT DISTINCT", "23505"), ("DISTINCT", [])])
async def test_a_unique_key_compares_null_shard_keys_as_declared(session, timing, nulls, second):
    await run(session, f"CREATE TABLE t (g int, x int, UNIQUE NULLS {nulls} (g, x) {timing}) WITH (shard_key = 'g')")
    await run(session, "INSERT INTO t VALUES (NULL, 1), (NULL, 2), (1, 1)")
    assert await answer(session, "INSERT INTO t VALUES (NULL, 1)") == second
    assert await answer(session, "UPDATE t SET g = NULL WHERE g = 1") == second


CONDITIONS = (
    "g IS NULL AND h IS NULL",
    "g IS NULL AND h = '1'",
    "g = 1 AND h IS NULL AND x > 30",
    "g IS NULL AND h IS NULL AND x = 12",
    "g IS NULL AND h = '1' AND x IN (3, 9, 10)",
    "g IS NULL AND h = (SELECT NULL::text)",
    "g = (SELECT NULL::int) AND h IS NULL AND x = 12",
    "g IS NULL AND g = 1 AND h IS NULL",
    "(g IS NULL AND h IS NULL AND x = 6) OR (g = 1 AND h IS NULL AND x = 4)",
)


@pytest.mark.parametrize(
    "script",
    [
        TABLE,
        f"{TABLE}; CREATE UNIQUE INDEX ON t (x, g, h)",
        f"{TABLE}; CREATE UNIQUE INDEX ON t (g, h, x) NULLS NOT DISTINCT",
        "CREATE TABLE t (g int, h text, x int); ALTER TABLE t SET (shard_key = 'g, h')",
    ],
)
async def test_is_null_reads_only_the_rows_without_a_shard_key(session, script):
    await run_script(session, f"{script}; INSERT INTO t {ROWS}; CREATE TABLE plain (g, h, x) AS {ROWS}")
    for condition in CONDITIONS:
        query = f"SELECT * FROM {{}} WHERE {condition} ORDER BY x"
        assert await run(session, query.format("t")) == await run(session, query.format("plain")), condition
    plan = str(await run(session, f"EXPLAIN ANALYZE SELECT * FROM t WHERE {CONDITIONS[0]}"))
    assert "'  Rows Read: 10'" in plan


async def test_a_ctid_finds_its_row_after_the_shard_key_is_reset(session):
    await run_each(session, TABLE, f"INSERT INTO t {ROWS}", "ALTER TABLE t RESET (shard_key)")
    [[ctid]], _ = await run_text(session, "SELECT ctid FROM t WHERE x = 6")
    assert await run(session, f"SELECT x FROM t WHERE ctid = '{ctid}'") == [(6,)]
