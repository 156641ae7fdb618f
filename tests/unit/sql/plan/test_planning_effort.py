"""The work of planning grows no faster than the statement, however its subqueries are nested."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardforge.sql.bind import tree, walk
from shardforge.sql.execute import compiler
from shardforge.sql.plan import table_forms
from shardforge.sql.plan.build import Builder
from shardforge.sql.plan.paths import indexes, terms
from shardforge.sql.types import oids
from tests.inprocess import run, running_node, session_of


@pytest.mark.parametrize(
    "level",
    [
        "SELECT x.id, max(y.a) AS a FROM t x LEFT JOIN ({}) y ON y.id = x.a WHERE x.b = 1 GROUP BY x.id",
        "SELECT x.id, y.a FROM t x JOIN ({}) y ON y.id = x.id ORDER BY x.id LIMIT 15",
    ],
)
async def test_nested_subqueries_are_planned_a_few_times_each(level: str, monkeypatch: pytest.MonkeyPatch) -> None:
    built, build, depth = [], Builder._build, 14
    monkeypatch.setattr(Builder, "_build", lambda *args: built.append(None) or build(*args))
    query = "SELECT id, a FROM t"
    for _ in range(depth):
        query = level.format(query)
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int, b int)")
        await run(session, "INSERT INTO t SELECT n, n, 1 FROM generate_series(1, 5) n")
        built.clear()
        assert sorted(await run(session, query)) == [(n, n) for n in range(1, 6)]
    assert len(built) < 100 * depth


async def test_paths_and_terms_are_made_once_for_a_scan_and_its_conditions(monkeypatch: pytest.MonkeyPatch) -> None:
    paths, paths_of, found, terms_of = [], indexes._paths_of, [], terms._terms
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE, b int)")
        monkeypatch.setattr(indexes, "_paths_of", lambda x, p, c: paths.append((p.scan, *c)) or paths_of(x, p, c))
        monkeypatch.setattr(terms, "_terms", lambda p, c: found.append((p.scan, c)) or terms_of(p, c))
        await run(session, "SELECT * FROM t x JOIN t y ON y.id = x.b WHERE x.a > 1 ORDER BY x.id LIMIT 5")
    for made in (paths, found):
        assert len({tuple(map(id, parts)) for parts in made}) == len(made) > 0


def test_the_facts_that_an_expression_keeps_are_no_part_of_its_value() -> None:
    first, second = (tree.ColumnRef(tree.ColumnId(column), oids.INT4) for column in (1, 2))
    call, twin = (tree.Call(1, (first,), oids.INT4) for _ in range(2))
    walk.references(call).clear()
    assert (walk.references(call), walk.is_volatile(call)) == ({1}, False)
    assert (call, hash(call), repr(call)) == (twin, hash(twin), repr(twin))
    changed = replace(call, args=(second,), volatile="v")
    assert (walk.references(changed), walk.is_volatile(changed)) == ({2}, True)


def test_a_relation_gives_the_same_nodes_again_and_a_changed_copy_its_own() -> None:
    first, second = (tree.ColumnRef(tree.ColumnId(column), oids.BOOL) for column in (1, 2))
    relation = tree.Filter(tree.Values((), ()), first)
    assert list(walk.nodes(relation)) == list(walk.nodes(relation)) == [relation, relation.input, first]
    assert walk.references(replace(relation, condition=second)) == {2}


@pytest.mark.parametrize(
    ("query", "usual", "other", "count"),
    [
        ("SELECT id FROM t WHERE name LIKE (SELECT $1::text)", "n7%", "%00", 15),
        ("SELECT id FROM t WHERE a = $1 AND b > 1497", 5, 0, 3),
        ("SELECT y.name FROM t x JOIN t y ON y.id = x.b WHERE x.a = $1", 5, 0, 1490),
    ],
    ids=["branch", "rival index", "hash join"],
)
async def test_an_alternative_is_compiled_once_by_the_first_run_that_needs_it(
    query: str, usual: object, other: object, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    late, compiled = [], compiler._compiled
    monkeypatch.setattr(compiler, "_compiled", lambda plan: late.append(compiled(plan)) or late[-1])
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int, b int, name text)")
        for key in ("a", "b", "name text_pattern_ops"):
            await run(session, f"CREATE INDEX ON t ({key})")
        await run(session, "INSERT INTO t SELECT n, n * (n <= 10)::int, n, 'n' || n FROM generate_series(1, 1500) n")
        await session.execute(query, [usual])
        assert not late
        await run(session, "CREATE TABLE unrelated (id int)")
        for one in (session_of(node), session):
            rows, _ = await one.execute(query, [other])
            assert (len(set(rows)), len(rows), len(late)) == (count, count, 1)


async def test_plans_share_the_codec_of_a_table_until_it_changes(session, monkeypatch: pytest.MonkeyPatch) -> None:
    made, codec = [], table_forms.RowCodec
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int)")
    await run(session, "INSERT INTO t VALUES (1, 2)")
    await run(session, "SELECT id FROM t")
    monkeypatch.setattr(table_forms, "RowCodec", lambda *args: made.append(None) or codec(*args))
    assert await run(session, "SELECT * FROM t") == [(1, 2)]
    assert not made
    for default in (3, 4):
        await run(session, "BEGIN")
        await run(session, f"ALTER TABLE t ADD b int DEFAULT {default}")
        assert await run(session, "SELECT * FROM t") == [(1, 2, default)]
        await run(session, "ROLLBACK")
