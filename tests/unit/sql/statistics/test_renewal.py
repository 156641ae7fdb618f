"""Statistics are renewed in the background, when that is worth it, and in nobody's way."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pytest

from shardforge.config import Config
from shardforge.node import Node
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.session.background import analysis as background_analysis
from shardforge.sql.statistics import analysis, renewal
from shardforge.sql.statistics.sampling import Sample, Sampler
from tests.inprocess import MEMORY, run, run_script, running_node, session_of
from tests.peers import until
from tests.three_nodes import settled_cluster

RENEWING = replace(MEMORY, sql=Config().sql)
TABLE = "CREATE TABLE t (id int PRIMARY KEY, kind int)"
SECONDS_MAX = 60


def rows(first: int, last: int, table: str = "t") -> str:
    return f"INSERT INTO {table} SELECT n, n % 5 FROM generate_series({first}, {last}) n"


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ROUND_SECONDS", "SAMPLES_APART_SECONDS", "DRIFT_SECONDS_MAX", "_PAUSE_SECONDS_MAX"):
        monkeypatch.setattr(renewal, name, 0.002)


async def renewed(node: Node, script: str = "", name: str = "t") -> TableStatistics | None:
    """The statistics of a table, when a script has run and the background has come to rest."""
    assert node.instance is not None
    assert node.instance.renewer is not None
    await run_script(session_of(node), script)
    async with asyncio.timeout(SECONDS_MAX):
        await node.instance.renewer.resting.wait()
    catalog = node.instance.catalog.current("shardforge")
    return next((catalog.statistics_of(table) for table in catalog.tables() if table.name == name), None)


async def rows_after(node: Node, script: str = "", name: str = "t") -> float | None:
    found = await renewed(node, script, name)
    return None if found is None else found.rows


@pytest.mark.parametrize("layout", ["sharding = 'range'", "sharding = 'hash'", "shard_key = 'id'"])
async def test_statistics_follow_the_rows(layout: str) -> None:
    async with running_node(RENEWING) as node:
        assert await rows_after(node, f"{TABLE} WITH ({layout})") is None
        assert await rows_after(node, rows(1, 1000)) == 1000
        assert await rows_after(node, rows(1001, 1100)) == 1000
        assert await rows_after(node, rows(1101, 1200)) == 1200
        assert await rows_after(node, "DELETE FROM t WHERE id > 300") == 300
        assert await rows_after(node, f"TRUNCATE t; {rows(1, 10)}") == 10


async def test_rows_count_when_they_are_committed() -> None:
    async with running_node(RENEWING) as node:
        loader = session_of(node)
        assert await rows_after(node, f"{TABLE}; ANALYZE t") == 0
        await run_script(loader, f"BEGIN; {rows(1, 500)}")
        assert await rows_after(node) == 0
        await run(loader, "COMMIT")
        assert await rows_after(node) == 500


async def test_plans_are_kept_until_the_table_has_doubled() -> None:
    async with running_node(RENEWING) as node:
        before, session = await renewed(node, f"{TABLE}; {rows(1, 500)}"), session_of(node)
        prepared = session.prepare("SELECT count(*) FROM t WHERE kind = 1")
        assert prepared is not None
        assert await renewed(node, "UPDATE t SET kind = (kind + 1) % 5") is before
        assert session.is_fresh(prepared)
        asked = "SELECT autoanalyze_count, n_mod_since_analyze, last_autoanalyze <= now() FROM pg_stat_user_tables"
        assert await run(session, asked) == [(2, 0, True)]
        after = await renewed(node, "UPDATE t SET kind = id")
        assert after is not None
        assert after.columns[2].distinct == 500
        assert session.is_fresh(prepared)
        await renewed(node, rows(501, 1200))
        assert session.refreshed(prepared) is not prepared


async def test_a_new_index_is_sampled_with_the_rights_of_the_owner() -> None:
    async with running_node(RENEWING) as node:
        await renewed(node, f"CREATE ROLE clerk; {TABLE}; {rows(1, 300)}; ALTER TABLE t OWNER TO clerk")
        body = "BEGIN RETURN CASE WHEN current_user = 'clerk' THEN n % 7 ELSE 0 END; END"
        function = f"CREATE FUNCTION f(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $${body}$$"
        found = await renewed(node, f"{function}; CREATE INDEX ON t (f(id)) WHERE kind = 0")
        assert found is not None
        assert found.indexes[max(found.indexes)].distinct == (7,)
        assert found.indexes[max(found.indexes)].share == 0.2


async def test_ddl_earns_only_the_statistics_that_are_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    done: Counter[str] = Counter()
    take, summary = Sampler.take, analysis.column_statistics

    async def taken(*arguments: Any) -> Sample:
        done["samples"] += 1
        return await take(*arguments)

    def summarized(*arguments: Any, **options: Any) -> Any:
        done["columns"] += 1
        return summary(*arguments, **options)

    async with running_node(RENEWING) as node:
        values = "n, n % 5, nullif(n % 8, 0), n / 5, n, n"
        await renewed(
            node,
            "CREATE TABLE t (id int PRIMARY KEY, kind int, a int, b int, c int, gone int);"
            f"INSERT INTO t SELECT {values} FROM generate_series(1, 300) n",
        )
        monkeypatch.setattr(Sampler, "take", taken)
        monkeypatch.setattr(analysis, "column_statistics", summarized)
        for change, wanted in {
            "CREATE INDEX i ON t (kind); CREATE INDEX ON t (a); CREATE UNIQUE INDEX ON t (c)": {},
            "CREATE UNIQUE INDEX ON t (kind, b)": {},
            "DROP INDEX i; ALTER TABLE t DROP gone": {},
            "CREATE INDEX ON t (kind, a); CREATE UNIQUE INDEX ON t (a, b)": {"samples": 1},
            "CREATE INDEX ON t ((b % 3)) WHERE kind = 1": {"samples": 1, "columns": 1},
        }.items():
            done.clear()
            completed = await renewed(node, change)
            assert done == wanted, change
        analyzed = await renewed(node, "ANALYZE t")
        assert completed is not None
        assert analyzed is not None
        assert (completed.columns, completed.indexes) == (analyzed.columns, analyzed.indexes)
        assert await rows_after(node, "CREATE INDEX ON t (b); INSERT INTO t SELECT generate_series(301, 400)") == 400


@pytest.mark.parametrize("body", ["RETURN 1 / 0;", "LOOP END LOOP;"])
async def test_a_broken_function_costs_only_its_index(body: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background_analysis, "EXPRESSIONS_SECONDS", 0.05)
    function = "CREATE OR REPLACE FUNCTION f(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {} END$$"
    async with running_node(RENEWING) as node:
        script = [TABLE, rows(1, 100), function.format("RETURN n;"), "CREATE INDEX ON t (f(id))", function.format(body)]
        found = await renewed(node, "; ".join(script))
        assert found is not None
        assert (found.rows, len(found.indexes)) == (100, 1)


async def test_some_tables_are_left_alone() -> None:
    async with running_node(RENEWING) as node:
        assert await rows_after(node, f"CREATE TEMP TABLE u (id int, kind int); {rows(1, 100, 'u')}", "u") is None
        assert await rows_after(node, f"{TABLE} WITH (autovacuum_enabled = false); {rows(1, 100)}") is None
        assert await rows_after(node, "ALTER TABLE t RESET (autovacuum_enabled)") == 100
    async with running_node(MEMORY) as node:
        assert await rows_after(node, f"{TABLE}; {rows(1, 100)}") is None


@pytest.mark.parametrize("change", ["DROP TABLE t", "TRUNCATE t", "ALTER TABLE t ALTER kind TYPE text"])
async def test_ddl_does_not_wait_for_a_sample(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sampling, changed, take = asyncio.Event(), asyncio.Event(), Sampler.take

    async def held(sampler: Sampler, *landmarks: None) -> Sample:
        found = await take(sampler, *landmarks)
        sampling.set()
        await changed.wait()
        return found

    async with running_node(RENEWING) as node:
        assert node.instance is not None
        await renewed(node, f"{TABLE}; {rows(1, 100)}")
        monkeypatch.setattr(Sampler, "take", held)
        await run(session_of(node), rows(101, 300))
        await sampling.wait()
        await run_script(session_of(node), f"SET lock_timeout = '1s'; {change}")
        changed.set()
        found = await renewed(node)
        assert (found and found.columns[2].type_oid) == (25 if "text" in change else None)
        assert len(node.instance.catalog.statistics) == (found is not None)


async def test_statistics_outlive_a_restart_and_missed_changes_are_found(tmp_path: Path) -> None:
    on_disk = replace(MEMORY, cluster=replace(MEMORY.cluster, data_directory=str(tmp_path)), storage=Config().storage)
    async with running_node(on_disk) as node:
        for name in "tuv":
            await renewed(node, f"CREATE TABLE {name} (id int PRIMARY KEY, kind int); {rows(1, 100, name)}")
        before = await renewed(node, "ANALYZE t, u")
        await renewed(node, rows(101, 400, "u"))
    async with running_node(replace(on_disk, sql=RENEWING.sql)) as node:
        assert await renewed(node) == before
        assert [await rows_after(node, name=name) for name in "uv"] == [400, 100]


def test_every_node_has_the_statistics_and_open_transactions_go_on() -> None:
    with settled_cluster(replace(Config(), columns=replace(Config().columns, enabled=False))) as made:
        controller = made._running[made.serving]
        other = next(number for number in made.nodes if number != made.serving)
        with psycopg.connect(made.node_dsn(other), autocommit=True, prepare_threshold=0) as client:
            client.execute(TABLE)
            with client.transaction():
                client.execute("INSERT INTO t VALUES (%s, 0)", (0,))
                made._do(renewed(controller, rows(1, 500)))
                made._do(until(lambda: controller.instance.catalog.statistics))
                assert made._do(rows_after(controller)) == 500
                client.execute("INSERT INTO t VALUES (%s, 0)", (-1,))
            assert client.execute("SELECT kind FROM t WHERE id = -1").fetchall() == [(0,)]
            instance, found = made._running[other].instance, made._do(renewed(controller))
            assert instance is not None
            made._do(until(lambda: list(instance.catalog.statistics.values()) == [found]))
