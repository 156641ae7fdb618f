"""Databases with the order of a language: their answers, their indexes, and their copies."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.config import ConfigError
from shardforge.node import Node
from shardforge.sql.bulk import choice, jobs
from shardforge.sql.session.session import Session
from tests.inprocess import MEMORY, failure, run, running_node, session_of
from tests.paths import ROOT
from tests.unit.sql.routines.test_routines import answers

ENGLISH = replace(
    MEMORY,
    sql=replace(MEMORY.sql, initial_locale="en_US.UTF-8"),
    columns=replace(MEMORY.columns, rows_min=100, wait_ms=60_000),
)
LOCALES = ["locale 'en_US.UTF-8'", "locale_provider icu icu_locale 'de'"]
FACTS = "select datlocprovider, datcollate, datctype, daticulocale from pg_database where datname = current_database()"
FIRST = "select name from t order by name limit 3"


@asynccontextmanager
async def names(locale: str = LOCALES[0], sharding: str = "range") -> AsyncIterator[tuple[Node, Session]]:
    async with running_node(replace(ENGLISH, sql=MEMORY.sql)) as node:
        await run(session_of(node), f"create database d {locale}")
        session = session_of(node, database="d")
        for sql in (
            "set shardforge.columnar = off",
            f"create table t (name text primary key, town varchar, n int) with (sharding = '{sharding}')",
            "insert into t select w || n, nullif(w, 'c'), n"
            " from unnest('{a,B,c,É,Z}'::text[]) w, generate_series(100, 299) n",
            "create index on t (town)",
            "analyze t",
        ):
            await run(session, sql)
        yield node, session


async def test_statements_answer_as_postgresql_does() -> None:
    lines = (ROOT / "tests/golden/collation/english.jsonl").read_text("utf-8").splitlines()
    async with running_node(ENGLISH) as node:
        assert await answers(node, [json.loads(line) for line in lines]) == []


@pytest.mark.parametrize(("locale", "sharding"), [(LOCALES[0], "range"), (LOCALES[0], "hash"), (LOCALES[1], "range")])
async def test_indexes_serve_orders_ranges_and_pages(locale: str, sharding: str) -> None:
    async with names(locale, sharding) as (_, session):
        for query, rows, plan in (
            (FIRST, ["a100", "a101", "a102"], "Limit"),
            ("select name from t where name > 'a298' order by name limit 2", ["a299", "B100"], "Index Cond"),
            ("select name from t where (town, name) > ('B', 'B299') order by town, name limit 1", ["É100"], "Only"),
            ("select max(town) from t", ["Z"], "Limit"),
            ("select town from t where name = 'É123'", ["É"], "Index Cond"),
        ):
            assert await run(session, query) == [(one,) for one in rows]
            explained = str(await run(session, f"explain {query}"))
            assert plan in explained
            assert "Sort" not in explained


async def test_an_index_serves_the_prefix_of_a_pattern_and_statistics_have_its_order() -> None:
    async with names() as (_, session):
        for pattern, count in (("É12%", 10), ("e12%", 0)):
            query = f"select count(n) from t where name like '{pattern}'"
            assert await run(session, query) == [(count,)]
            assert "Index Cond" in str(await run(session, f"explain {query}"))
        [(bounds,)] = await run(session, "select histogram_bounds::text from pg_stats where attname = 'name'")
        assert (bounds[:5], bounds[-5:]) == ("{a100", "Z299}")


@pytest.mark.parametrize("locale", LOCALES)
async def test_the_columnar_copy_has_the_same_order(locale: str) -> None:
    queries = (
        "select name from t order by town desc, name || 'x'",
        "select n, min(town), max(name), string_agg(town, '' order by town) from t group by n order by n",
        "select sum(n) from t where town || '' between 'b' and 'f'",
        "select count(*) from t where nullif(town, town) < 'b'",
    )
    async with names(locale) as (node, session):
        by_rows = [await run(session, query) for query in queries]
        await run(session, "set shardforge.columnar = on")
        assert [await run(session, query) for query in queries] == by_rows
        assert node.telemetry.columnar_queries_total == len(queries), node.telemetry.columnar_refused_for


async def test_workers_rewrite_a_table_in_another_order(monkeypatch: pytest.MonkeyPatch) -> None:
    async with names() as (_, session):
        gathered, gather = [], jobs.Copying.gather
        monkeypatch.setattr(choice, "DDL_ROWS", 100)
        monkeypatch.setattr(jobs.Copying, "gather", lambda job: gathered.append(job) or gather(job))
        await run(session, "alter table t alter n type bigint")
        assert gathered
        assert await run(session, "select n from t where name = 'É123'") == [(123,)]
        await run(session, 'alter table t alter name type text collate "C"')
        assert await run(session, FIRST) == [("B100",), ("B101",), ("B102",)]


async def test_templates_and_backups_keep_the_locale(tmp_path: Path) -> None:
    async with names("lc_collate 'de_DE.utf8' lc_ctype 'C'") as (node, session), running_node() as other:
        assert (await failure(session, "create database e template d locale 'C'")).sqlstate == "22023"
        await run(session, "create database e template d")
        archive = await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)
        await creation.create(LocalCluster(node.instance), archive)
        await recovery.restore(LocalCluster(other.instance), archive)
        copy = session_of(other, database="e")
        assert await run(copy, FACTS) == [("c", "de_DE.utf8", "C", None)]
        assert await run(copy, "show lc_collate") == [("de_DE.utf8",)]
        await run(copy, "insert into t values ('A100')")
        assert await run(copy, FIRST) == [("a100",), ("A100",), ("a101",)]


async def test_the_options_of_create_database(node: Node, session: Session) -> None:
    for options, sqlstate in (
        ("locale 'xx_YY.UTF-8'", "42809"),
        ("lc_ctype 'de_DE.ISO-8859-1'", "42809"),
        ("locale_provider other", "42P17"),
        ("icu_locale 'de'", "42P17"),
        ("locale_provider icu", "22023"),
        ("locale_provider builtin locale 'en_US'", "42809"),
        ("locale_provider icu icu_locale 'de' icu_rules '&b < a'", "0A000"),
    ):
        assert (await failure(session, f"create database d {options}")).sqlstate == sqlstate, options
    for name, options, answer in (
        ("b", "locale_provider builtin builtin_locale 'C.UTF-8' locale 'en_US'", (False, False, "ß")),
        ("i", "locale_provider icu locale 'de_DE.UTF-8'", (True, True, "SS")),
        ("c", "locale 'sv_SE.UTF-8'", (True, False, "ß")),
    ):
        await run(session, f"create database {name} {options}")
        inside = session_of(node, database=name)
        assert (await run(inside, FACTS))[0][0] == name
        assert await run(inside, "select 'a' < 'B', 'ä' < 'z', upper('ß')") == [answer]
    assert ["sv_SE" in notice.message for _, notice in session.notices] == [True]


async def test_a_node_does_not_start_with_an_unknown_locale() -> None:
    with pytest.raises(ConfigError, match="initial_locale"):
        await Node(replace(MEMORY, sql=replace(MEMORY.sql, initial_locale="english"))).start()
