"""The setting `bulk_work` forces either way, and both give PostgreSQL's answers."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.adapters.metrics import metrics_text
from tests.inprocess import MEMORY, failure, on_disk, run, run_script, running_node, session_of
from tests.unit.sql.routines.test_routines import SCRIPTS, answers

DDL = re.compile(r"(?i)create (unique )?index|alter (table|domain)|reindex")
SQL = {way: replace(MEMORY.sql, bulk_work=way) for way in ("rows", "workers")}


@pytest.mark.slow
@pytest.mark.parametrize("way", SQL)
@pytest.mark.parametrize("name", [name for name, path in SCRIPTS.items() if DDL.search(path.read_text("utf-8"))])
async def test_the_recorded_ddl_passes_on_rocksdb(tmp_path: Path, name: str, way: str) -> None:
    async with running_node(replace(on_disk(tmp_path), sql=SQL[way])) as node:
        assert await answers(node, list(map(json.loads, SCRIPTS[name].read_text("utf-8").splitlines()))) == []
        if name == "changed_values":
            assert all(node.telemetry.bulk_jobs[kind, way] for kind in ("index", "rewrite", "check"))


@pytest.mark.parametrize(
    ("of_node", "setting", "way"),
    [
        ("workers", "bulk_work = DEFAULT", "workers"),
        ("workers", "bulk_work = auto", "rows"),
        ("workers", "fast_paths_off = on", "rows"),
        ("rows", "bulk_work = workers", "workers"),
    ],
)
async def test_a_forced_way_is_counted_and_has_the_same_errors(of_node: str, setting: str, way: str) -> None:
    async with running_node(replace(MEMORY, sql=SQL[of_node])) as node:
        session = session_of(node)
        await run_script(session, "CREATE TABLE t (k int, n numeric); INSERT INTO t VALUES (1, 1.0), (2, 1.00), (3, 0)")
        await run(session, f"SET shardforge.{setting}")
        assert (await failure(session, "CREATE UNIQUE INDEX ON t (n)")).detail == "Key (n)=(1.0) is duplicated."
        assert (await failure(session, "CREATE UNIQUE INDEX ON t ((1 / n))")).sqlstate == "22012"
        await run(session, "ALTER TABLE t ADD CHECK (k > 0)")
        await run(session, "ALTER TABLE t ADD r float8 DEFAULT random()")
        assert node.telemetry.bulk_jobs == {("index", way): 2, ("check", way): 1, ("rewrite", "rows"): 1}
        assert f'bulk_jobs_total{{kind="index",way="{way}"}} 2' in metrics_text(node.telemetry, node.metrics)
