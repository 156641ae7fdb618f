"""Vector indexes find the nearest rows that a transaction sees, without reading the table."""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import psycopg
import pytest

from shardforge.config import Config
from shardforge.sql.functions.contrib.vector import vector_function
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.vector import BITS
from shardforge.sql.types.contrib.vector_metrics import METRICS
from shardforge.sql.vectors import changes, entries, graph
from shardforge.sql.vectors.indexes import VectorIndexes
from shardforge.testing.cluster import cluster
from tests.inprocess import MEMORY, failure, hashed, on_disk, run, running_node, session_of
from tests.peers import until

ROWS = 1200
CLASSES = {"<->": "vector_l2_ops", "<=>": "vector_cosine_ops", "<#>": "vector_ip_ops", "<+>": "vector_l1_ops"}
NUMBERS = "array[sin(i * 1.1), sin(i * 2.3), cos(i * 0.7), sin(i * 3.9)]"
FILL = f"insert into t select i, i % 10, {NUMBERS} from generate_series(1, {ROWS}) i"
AROUND = "'[0.3,-0.2,0.5,0.1]'"
NEAREST = f"select id from t order by v <-> {AROUND} limit 5"
FOUR_SHARDS = hashed(4)


@pytest.fixture(autouse=True)
def small_graphs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A thousand short vectors are linked and walked as many long ones are."""
    monkeypatch.setattr(graph, "SMALL_NUMBERS", 4000)
    monkeypatch.setattr(graph, "TAIL_ROWS", 16)
    monkeypatch.setattr(graph, "BLOCK_NUMBERS", 6000)
    monkeypatch.setattr(graph, "COMPARED", 3)


def indexes_of(session: Session) -> VectorIndexes:
    assert session.instance.vectors is not None
    return session.instance.vectors


async def define(session: Session, *statements: str) -> None:
    for statement in statements:
        await run(session, statement)
    await until(lambda: not session.instance.store.metrics()["commit_marks"])  # a search reads unresolved rows too
    await indexes_of(session).wait_until_current()


@asynccontextmanager
async def filled(*more: str, config: Config = MEMORY, options: str = "") -> AsyncIterator[tuple[Session, Session]]:
    """Two sessions over table t."""
    async with running_node(config) as node:
        session = session_of(node)
        table = f"create table t (id int, tenant int, v vector(4), primary key (id, tenant)) {options}"
        await define(session, "create extension vector", table, FILL, *more)
        yield session, session_of(node)


def by_rows(query: str) -> str:
    """The same query, sorted by an expression that neither an index nor a batch computes."""
    before, _, after = query.rpartition("order by ")
    return f"{before}order by 0 is null or random() > 1, {after}"


def rows_read(session: Session) -> int:
    return sum(counts.rows_read for counts in session.instance.usage.counts.values())


async def checked(session: Session, query: str, most: int = 100, params: tuple[Any, ...] = ()) -> list[Any]:
    """The rows of a query, which are those of the exact way, and took no more than so many rows to find."""
    before = rows_read(session)
    rows = await run(session, query, params)
    assert rows_read(session) - before <= most, query
    assert repr(rows) == repr(await run(session, by_rows(query), params)), query
    return rows


@pytest.mark.parametrize("name", METRICS)
@pytest.mark.parametrize("dimensions", [1, 3, 384])
def test_a_batch_has_the_distances_of_single_rows(name: str, dimensions: int) -> None:
    matrix = np.random.default_rng(dimensions).normal(size=(50, dimensions)).astype("<f4")
    matrix[7] = 0
    kind: Any = METRICS[name].kind
    around, *vectors = ("".join(np.where(row > 0, "1", "0")) if kind is BITS else kind.vector_of(row) for row in matrix)
    bare = name.removeprefix("vector_").removeprefix("halfvec_")
    single = [vector_function(bare, oids.BIT if kind is BITS else kind.oid)(vector, around) for vector in vectors]
    assert METRICS[name].distances(vectors, around).tolist() == pytest.approx(single, rel=1e-6, abs=1e-7, nan_ok=True)


async def test_indexes_of_half_precision_and_of_bits_find_the_nearest() -> None:
    bits = "('x' || md5(id::text))::bit(24)"
    columns = "alter table t add h halfvec(4), add b bit(24)", f"update t set h = v, b = {bits}"
    searches = [
        *(("h", name.replace("vector", "halfvec"), operator, AROUND) for operator, name in CLASSES.items()),
        ("(v::halfvec(4))", "halfvec_cosine_ops", "<=>", AROUND),
        ("(subvector(v, 1, 2)::vector(2))", "vector_l2_ops", "<->", f"subvector({AROUND}::vector, 1, 2)"),
        ("(binary_quantize(v)::bit(4))", "bit_hamming_ops", "<~>", f"binary_quantize({AROUND}::vector)"),
        ("b", "bit_hamming_ops", "<~>", "x'a5c31e'"),
        ("b", "bit_jaccard_ops", "<%>", "x'a5c31e'"),
    ]
    async with filled(*columns, "insert into t values (0, 0, null, '[0,0,0,0]', x'000000')") as (session, _):
        for value, name, operator, around in searches:
            await define(session, f"create index near on t using hnsw ({value} {name})")
            distance = f"{value} {operator} {around}"
            await checked(session, f"select id from t where {distance} < 9 order by {distance}, id limit 5", ROWS // 3)
            await run(session, "drop index near")


async def test_a_program_for_the_former_version_goes_on_working() -> None:
    async with running_node(MEMORY) as node:
        session = session_of(node)
        await run(session, "create extension vector version '0.5.1'")
        await run(session, "create function hamming_distance(bit, bit) returns int language sql return -1")
        calls = "select l2_distance('[0]', '[2]'), hamming_distance(b'1', b'0'), b'1' <~> b'0', extversion"
        query = f"{calls} from pg_extension where extname = 'vector'"
        assert await run(session, query) == [(2.0, -1, 1.0, "0.5.1")]
        await run(session, "alter extension vector update")
        assert await run(session, query) == [(2.0, -1, 1.0, "0.8.1")]


async def test_without_an_index_the_answers_are_those_of_single_rows() -> None:
    unusual = "insert into t values (-1, 0, null), (-2, 0, '[0,0,0,0]'), (-3, 0, '[1,1,1,1]'), (-4, 0, '[1,1,1,1]')"
    async with filled(unusual) as (session, _):
        for operator in CLASSES:
            distance = f"v {operator} '[1,1,1,1]'"
            for rest in ("order by d, id desc limit 1", "where id < 3 order by d, id limit 5 offset 1"):
                await checked(session, f"select id, {distance} d from t {rest}", 2 * ROWS)
        await checked(session, "select id from t order by v <-> null, id limit 3", 2 * ROWS)
        error = await failure(session, "select id from t order by v <-> '[1,2]' limit 3")
        assert (error.sqlstate, error.message) == ("22000", "different vector dimensions 4 and 2")


async def test_each_operator_uses_the_index_of_its_class() -> None:
    made = [f"create index {name} on t using hnsw (v {name})" for name in CLASSES.values()]
    async with filled("insert into t values (-1, 0, null), (-2, 0, '[0,0,0,0]')", *made) as (session, _):
        for operator, name in CLASSES.items():
            query = f"select id, v {operator} {AROUND} as d from t order by d limit 10 offset 3"
            assert f"Index Scan using {name}" in str(await run(session, f"explain {query}"))
            await checked(session, query, 20)
            around = np.array([1, 0, -1, 2], "<f4").tobytes()
            await checked(session, f"select id from t order by $1 {operator} v limit $2", 20, (around, 7))
        everything = await checked(session, f"select id from t order by v <=> {AROUND} limit 2000", 4 * ROWS)
        assert everything[-2:] == [(-2,), (-1,)], "NaN and NULL come last"
        assert (await failure(session, "select id from t order by v <-> '[1,2]' limit 3")).sqlstate == "22000"


async def test_more_rows_are_proposed_until_enough_pass() -> None:
    async with filled(
        "create index on t using ivfflat (v)",
        "create table tenants (id int primary key, name text)",
        "insert into tenants select i, 'n' || i % 2 from generate_series(0, 9) i",
        "create role reader",
        "grant select on t, tenants to reader",
        "alter table t enable row level security",
        "create policy own on t using (tenant in (select id from tenants where name = current_setting('app.name')))",
    ) as (session, _):
        order = f"order by v <-> {AROUND} limit 5"
        await checked(session, f"select id from t where tenant = 3 {order}", 300)
        assert len(await checked(session, f"select id from t where id % 400 = 0 {order}", 2 * ROWS)) == 3
        await checked(session, f"select t.id, name from t join tenants n on n.id = tenant where name = 'n1' {order}")
        assert len(await checked(session, f"select id from t where 1 - (v <-> {AROUND}) > 0.99 {order}", 20)) < 5
        assert await checked(session, f"select id from t where v <-> '[1,1,1,1]' < 0.7 {order}", 2 * ROWS)
        await checked(session, f"select id from t where v <-> {AROUND} > 0.5 {order}", 300)
        await checked(session, "select id from t order by v <-> (select v from t where id = 9 and tenant = 9) limit 5")
        await run(session, "set app.name = 'n1'")
        await run(session, "set role reader")
        assert all(number % 2 for (number,) in await checked(session, NEAREST))


async def test_a_vector_index_takes_the_place_of_other_indexes() -> None:
    async with filled(
        "update t set tenant = 0 where id % 100 <> 1",
        "create index on t using hnsw (v vector_l2_ops)",
        "create index on t (tenant)",
        "create table tenants (id int primary key, name text)",
        "insert into tenants values (0, 'large'), (1, 'small')",
        "analyze",
    ) as (session, _):
        order = f"order by v <-> {AROUND} limit 5"
        for tenant, most in ((0, 20), (1, 150)):
            await checked(session, f"select id from t where tenant = {tenant} {order}", most)
            joined = f"select t.id from t join tenants n on n.id = tenant where tenant = {tenant} {order}"
            await checked(session, joined, most + 10)
        await checked(session, f"select id from t where $1::int is null or tenant = $1 {order}", 20, (0,))
        await checked(session, f"select t.id from t join tenants n on n.id = tenant where name = 'large' {order}", 20)
        await checked(session, f"select a.id, b.v from t a join t b on b.id = a.id + 1 {order.replace('v', 'a.v')}", 40)


async def test_each_outer_row_has_its_own_search() -> None:
    async with filled("create index on t using hnsw (v vector_l2_ops)") as (session, _):
        outer = "(values (1, '[1,0,0,0]'::vector), (2, '[0,1,0,0]')) q (n, v)"
        for inner in ("order by t.v <-> q.v limit 3", f"where tenant = n order by t.v <-> {AROUND} limit 3"):
            await checked(session, f"select n, id from {outer}, lateral (select id from t {inner}) x", 500)
        await checked(session, f"select n, id from {outer}, lateral ({NEAREST.replace('limit 5', 'limit n')}) x")


async def test_rows_at_the_same_distance_are_all_seen_by_the_next_sort_key() -> None:
    equal = "insert into t select -i, 0, '[5,5,5,5]' from generate_series(1, 60) i"
    async with filled(equal, "create index on t using hnsw (v vector_l2_ops)") as (session, _):
        assert await checked(session, "select id from t order by v <-> '[5,5,5,4]', id limit 1", 300) == [(-60,)]


async def test_partial_and_expression_indexes_and_partitions() -> None:
    async with filled(
        "create table loose (id int primary key, model int, v vector)",
        "insert into loose select id, 4, v from t union all select -id, 2, array[id, 1]::vector from t where id < 300",
        "create index on loose using hnsw ((v::vector(2)) vector_l2_ops) where model = 2",
        "create index on loose using hnsw (v vector_l1_ops)",
        "create table parted (id int, v vector(4)) partition by range (id)",
        "create table low partition of parted for values from (0) to (500)",
        "create table high partition of parted default",
        "create index on parted using hnsw (v vector_cosine_ops)",
        "insert into parted select id, v from t",
    ) as (session, _):
        await checked(session, "select id from loose where model = 2 order by v::vector(2) <-> '[7.2,0]' limit 3", 20)
        bound = "select id from loose where model = $1 order by v::vector(2) <-> '[7.2,0]' limit 3"
        await checked(session, bound, 20, (2,))
        assert await checked(session, bound, 2 * ROWS, (3,)) == []
        assert "((v)::vector(2))" in str(await run(session, "select indexdef from pg_indexes"))
        await checked(session, f"select id from parted order by v <=> {AROUND} limit 5", 30)
        await checked(session, f"select id from loose where model = 4 order by v <+> {AROUND} limit 3", 2 * ROWS)
        assert (await failure(session, f"select id from loose order by v <+> {AROUND} limit 3")).sqlstate == "22000"
        assert (
            await failure(session, "create index on loose using hnsw ((v::vector(2)) vector_l2_ops)")
        ).sqlstate == "22000"


@pytest.mark.parametrize("options", ["", "with (shard_key = 'tenant')"])
async def test_a_transaction_finds_the_rows_of_its_snapshot_and_its_own(options: str) -> None:
    async with filled("create index on t using hnsw (v vector_l2_ops)", config=FOUR_SHARDS, options=options) as (
        old,
        writer,
    ):
        await run(old, "begin isolation level repeatable read")
        first = await checked(old, NEAREST)
        await run(writer, f"insert into t values (-1, 1, {AROUND})")
        assert (await checked(writer, NEAREST))[0] == (-1,), "before the index has read it"
        await run(writer, f"delete from t where id = {first[0][0]}")
        await run(writer, f"update t set v = '[9,9,9,9]' where id = {first[1][0]}")
        assert await checked(old, NEAREST) == first
        await indexes_of(old).wait_until_current()
        assert await checked(old, NEAREST) == first, "the index is newer than the snapshot"
        await run(old, f"insert into t values (-2, 2, {AROUND})")
        await run(old, f"update t set v = null where id = {first[2][0]}")
        assert (await checked(old, NEAREST))[:4] == [(-2,), first[0], first[1], first[3]]
        assert (await checked(writer, NEAREST))[:2] == [(-1,), first[2]]
        await checked(writer, NEAREST.replace("from t", "from t where tenant = 3"), 300)


async def test_a_serializable_search_conflicts_with_a_nearer_row() -> None:
    async with filled("create index on t using hnsw (v vector_l2_ops)") as (one, other):
        await run(one, "begin isolation level serializable")
        await run(one, NEAREST)
        await run(one, "insert into t values (-1, 0, null)")
        await run(other, f"insert into t values (-2, 0, {AROUND})")
        assert (await failure(one, "commit")).sqlstate == "40001"


@pytest.mark.slow
async def test_searches_beside_writers_give_the_exact_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entries, "DEAD_MIN", 50)
    monkeypatch.setattr(changes, "UNREAD_MAX", 500)
    monkeypatch.setattr(changes, "RECENT_MAX", 300)
    rng = random.Random(5)

    def vector() -> str:
        return f"'{[round(rng.uniform(-1, 1), 3) for _ in range(4)]}'"

    async def write(session: Session) -> None:
        for turn in range(40):
            low = rng.randrange(ROWS)
            rows = f"id between {low} and {low + rng.choice((0, 0, 30, 150))}" if turn != 30 else "id % 2 = 0"
            await run(session, f"update t set v = v + {vector()} where {rows}")
            await run(session, f"delete from t where id = {rng.randrange(ROWS)}")
            await run(session, f"insert into t values ({-turn}, 0, {vector()})")
            if turn % 5 == 4:
                await indexes_of(session).wait_until_current()

    async with filled("create index on t using ivfflat (v) with (lists = 1)", config=FOUR_SHARDS) as (reader, writer):
        writing = asyncio.create_task(write(writer))
        while not writing.done():
            await run(reader, "begin isolation level repeatable read")
            for _ in range(3):
                query = f"select id from t order by v <-> {vector()}, id limit 4"
                found = await run(reader, query)
                assert found == await run(reader, query.replace("by v", "by v + '[0,0,0,0]'"))
                await asyncio.wait([writing], timeout=0.01)
            await run(reader, "commit")
        await writing
        await define(reader)  # the last commits may not be resolved yet
        await checked(reader, NEAREST, 20)
        assert indexes_of(reader).memory < 1.6 * ROWS * (16 + 128 + 32 + entries.KEY_BYTES), "dead slots are gone"


async def test_the_settings_choose_between_time_and_recall() -> None:
    wide = "array(select sin(i * j * 12.9898 + j) from generate_series(1, 32) j)"
    async with filled(
        "create table w (id int primary key, v vector(32))",
        f"insert into w select i, {wide} from generate_series(1, 800) i",
        "create index on w using hnsw (v vector_l2_ops) with (m = 2, ef_construction = 4)",
        "create index on w using ivfflat (v vector_cosine_ops) with (lists = 4)",
    ) as (session, _):

        async def found(operator: str) -> int:
            query = f"select id from w order by v {operator} '{[0.5] * 16 + [-0.5] * 16}' limit 10"
            return len(set(await run(session, query)) & set(await run(session, by_rows(query))))

        assert await run(session, "show hnsw.ef_search") == [("40",)]
        await run(session, "set hnsw.ef_search = 1")
        assert await found("<->") < 10
        await run(session, "set hnsw.ef_search = 1000")
        await run(session, "set ivfflat.probes = 4")
        assert await found("<->") == await found("<=>") == 10
        assert (await failure(session, "set hnsw.ef_search = 0")).sqlstate == "22023"


async def test_an_index_follows_ddl_and_gives_its_memory_back() -> None:
    async with filled() as (session, _):
        await run(session, "create index i on t using hnsw (v vector_l2_ops)")
        building = "select index_relid::regclass::text from pg_stat_progress_create_index"
        assert await run(session, building) == [("i",)]
        await checked(session, NEAREST, ROWS)
        await define(
            session, "alter table t add column note text default 'n'", f"insert into t values (0, 0, {AROUND})"
        )
        assert (await checked(session, NEAREST))[0] == (0,)
        assert await run(session, building) == []
        for statement in ("reindex index i", "alter index i set (m = 8)", "alter table t alter tenant type bigint"):
            await define(session, statement)
            await checked(session, NEAREST)
        await run(session, "begin")
        await run(session, "truncate t")
        assert await run(session, NEAREST) == []
        await define(session, "rollback")
        await checked(session, NEAREST)
        await define(session, "truncate t")
        assert indexes_of(session).memory == 0
        await define(session, FILL)
        await checked(session, NEAREST)
        await define(session, "drop index i")
        assert indexes_of(session).memory == 0
        await define(session, "create index concurrently on t using hnsw (v vector_l2_ops)")
        await checked(session, NEAREST)


async def test_queries_do_without_an_index_that_does_not_fit(caplog: pytest.LogCaptureFixture) -> None:
    config = replace(MEMORY, vectors=replace(MEMORY.vectors, memory=600_000))
    made = ("create index first on t using hnsw (v vector_l1_ops)",)
    async with filled(*made, config=config) as (session, _):
        await define(session, "create index second on t using hnsw (v vector_l2_ops)")
        assert "vector index second does not fit" in caplog.text
        assert indexes_of(session).memory <= 600_000
        await checked(session, NEAREST, ROWS)
        await define(session, "drop index first")
        await checked(session, NEAREST)


async def test_a_restart_reads_the_graph_from_its_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = replace(Config(), cluster=replace(MEMORY.cluster, data_directory=str(tmp_path)))
    async with filled("create index i on t using hnsw (v vector_l2_ops)", config=config) as (session, _):
        first = await checked(session, NEAREST)
        await define(session, f"insert into t values (0, 0, {AROUND})", f"delete from t where id = {first[0][0]}")
    file, bookmark = sorted((tmp_path / "vectors").iterdir())
    links = []
    link = graph.Graph.link
    monkeypatch.setattr(graph.Graph, "link", lambda self: links.append(link(self)))
    for damaged in (False, True):
        if damaged:
            file.write_bytes(file.read_bytes()[:100] + b"x" + file.read_bytes()[101:])
        async with running_node(config) as node:
            session = session_of(node)
            await define(session)
            assert await checked(session, NEAREST, 9) == [(0,), *first[1:]]
            assert (len(links) > 1) == damaged
            if damaged:
                await define(session, "drop index i")
    assert not file.exists()
    assert not bookmark.exists()


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["shards put back", "graph put back", "bookmark cut short"])
async def test_a_bookmark_that_does_not_fit_is_not_used(tmp_path: Path, fault: str) -> None:
    data, earlier = tmp_path / "data", tmp_path / "earlier"
    async with filled("create index i on t using hnsw (v vector_l2_ops)", config=on_disk(data)) as (session, _):
        await checked(session, NEAREST)
    shutil.copytree(data, earlier)
    async with running_node(on_disk(data)) as node:
        await define(session_of(node), "delete from t where id % 4 = 0")
    file, bookmark = sorted((data / "vectors").iterdir())
    if fault == "shards put back":
        shutil.copytree(data / "vectors", earlier / "vectors", dirs_exist_ok=True)
        data = earlier
    elif fault == "graph put back":
        shutil.copy(earlier / "vectors" / file.name, file)
    else:
        bookmark.write_bytes(bookmark.read_bytes()[:20])
    async with running_node(on_disk(data)) as node:
        session = session_of(node)
        await define(session)
        [index] = indexes_of(session)._indexes.values()
        assert await run(session, "select count(*) from t") == [(len(index._entries.slots),)]


def searches_by_the_index(connection: psycopg.Connection, number: int) -> int:
    """Find a new row before and after its commit. Says how many of the two searches the index served."""
    scans = "select idx_scan from pg_stat_user_indexes where indexrelname = 'i'"
    query, around = "select id from t order by v <-> %s limit 1", f"[{number},7,7,7]"
    [(before,)] = connection.execute(scans).fetchall()
    with connection.transaction():
        connection.execute("insert into t values (%s, 0, %s)", (number, around))
        assert connection.execute(query, (around,)).fetchall() == [(number,)]
    assert connection.execute(query, (around,)).fetchall() == [(number,)]
    [(after,)] = connection.execute(scans).fetchall()
    return after - before


def test_every_node_uses_the_index_also_after_the_controller_is_lost() -> None:
    numbers = count(-1, -1)
    with cluster(nodes=3) as made:

        def term_of_the_table(node: int) -> int:
            return made._running[node].host.replicas[1].group.term

        def search_beside(controller: int) -> None:
            other = next(node for node in made.nodes if node != controller)
            instance = made._running[other].instance
            assert instance is not None
            assert instance.vectors is not None
            with psycopg.connect(made.node_dsn(other), autocommit=True) as connection:
                term = served = 0
                # The controller may move the table's leader, and a search right after that does without the index.
                while term != term_of_the_table(other):
                    term = term_of_the_table(other)
                    connection.execute("select id from t order by v <-> '[0,0,0,0]' limit 1")  # has the index built
                    made._do(instance.vectors.wait_until_current())
                    served = searches_by_the_index(connection, next(numbers))
                assert served == 2

        with psycopg.connect(made.dsn, autocommit=True) as connection:
            connection.execute("create extension vector; create table t (id int primary key, tenant int, v vector(4))")
            connection.execute(f"create index i on t using hnsw (v vector_l2_ops); {FILL}".encode())
        stores = [node.store for node in made._running.values()]
        # A search also does without the index while most rows are unresolved.
        made._do(until(lambda: not any(store.metrics()["commit_marks"] for store in stores)))
        search_beside(made.serving)
        made.stop(made.serving)
        search_beside(made.serving)


@pytest.mark.interpreted
async def test_ddl_looks_for_vector_indexes_only_in_the_tables_that_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    async with filled("create index on t using hnsw (v vector_l2_ops)", "create table other (a int)") as (session, _):
        looked_at: list[str] = []
        monkeypatch.setattr("shardforge.sql.vectors.indexes.vector_indexes", lambda table: looked_at.append(table.name))
        await define(session, "alter table other add b int")
        assert looked_at == ["other"]
        await checked(session, NEAREST)
