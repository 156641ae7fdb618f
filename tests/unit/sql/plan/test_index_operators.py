"""An index answers the operators for which people make it, by reading few keys."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.golden.releases import FORMAT_6, go_back_to, unpacked
from tests.inprocess import failure, run, run_script, running_node, session_of
from tests.planting import findings_of

READ = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_user_tables"
ROWS = 1500


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node() as node:
        yield node


async def answer_and_read(session: Session, statement: str) -> tuple[object, int]:
    """The one value that a statement gives, and the rows that it has read."""
    await run(session, "SET shardforge.fast_paths_off = on")  # one that declines has read rows too
    [[before]] = await run(session, READ)
    [[value]] = await run(session, statement)
    [[after]] = await run(session, READ)
    return value, after - before


async def check_counts(session: Session, table: str, counts: dict[str, int], *, spare: int) -> None:
    for condition, count in counts.items():
        found, read = await answer_and_read(session, f"SELECT count(*) FROM {table} WHERE {condition}")
        assert found == count, condition
        assert read <= count + spare, condition


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_networks_are_found_within_and_around_another(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (id int PRIMARY KEY, address inet, net cidr, ban inet) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n, set_masklen(inet '10.0.0.0' + n, 16), set_masklen(inet '10.0.0.0' + n * 256, 24),
            set_masklen(inet '10.0.0.7' + n * 256, 24) FROM generate_series(1, {ROWS}) n;
        INSERT INTO t VALUES (0, '::1', '10.0.0.0/8', '0.0.0.0/0');
        CREATE INDEX ON t (CAST(host(address) AS inet)); CREATE INDEX ON t (net);
        CREATE INDEX ON t USING gist (ban inet_ops); ANALYZE t""",
    )
    counts = {
        "CAST(HOST(address) AS inet) <<= '10.0.1.0/28'": 16,
        "'::/64' >> CAST(HOST(address) AS inet)": 1,
        "net << '10.1.0.0/22'": 4,
        "net >> '10.1.3.4'": 2,
        "'10.1.3.0/24' << net": 1,
        "net >>= '10.1.3.0/24'": 2,
        "net && '10.1.0.0/22'": 5,
        "ban >>= '10.1.3.4'": 2,
        "ban >>= ANY ('{10.1.3.4,10.1.3.5,NULL}')": 2,
    }
    await check_counts(session, "t", counts, spare=0)
    join = "SELECT count(*) FROM t a JOIN t b ON b.net >> a.ban WHERE a.id IN (5, 6, 7)"
    assert await answer_and_read(session, join) == (3, 6)
    first = "SELECT text(net) FROM t WHERE net <<= '10.1.0.0/16' ORDER BY net DESC LIMIT 1"
    assert await answer_and_read(session, first) == ("10.1.255.0/24", 1)


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_long_unbounded_and_empty_ranges_do_not_spoil_an_index(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (id int PRIMARY KEY, during tstzrange, parts int4multirange) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n, tstzrange(CASE n % 5 WHEN 0 THEN '-infinity' WHEN 1 THEN NULL ELSE to_timestamp(n) END,
            to_timestamp(n + 3)), int4multirange(int4range(n, n + 1), int4range(n + 3, n + 4))
            FROM generate_series(1, {ROWS}) n;
        INSERT INTO t VALUES (0, 'empty', '{{}}'), (-1, '[1970-01-01,1980-01-01)', '{{[0,9000)}}'),
            (-2, '(,)', '{{(,)}}');
        CREATE INDEX ON t USING spgist (during); CREATE INDEX ON t USING gist (parts); ANALYZE t""",
    )
    counts = {
        "during && tstzrange(to_timestamp(1497), to_timestamp(1499))": 7,
        "during @> to_timestamp(1497)": 6,
        "tstzrange(to_timestamp(1497), to_timestamp(1498)) <@ during": 6,
        "during <@ tstzrange(to_timestamp(702), to_timestamp(706))": 3,
        "during -|- tstzrange(to_timestamp(1499), to_timestamp(1500))": 1,
        "during >> tstzrange(NULL, to_timestamp(1497))": 3,
        "during && 'empty'::tstzrange": 0,
        "during = 'empty'": 1,
        "parts @> 700": 4,
        "parts && '{[10,11),[1400,1401)}'::int4multirange": 6,
    }
    await check_counts(session, "t", counts, spare=20)


async def test_the_index_of_an_exclusion_constraint_finds_a_booking(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gist;
        CREATE TABLE t (room int, during int4range, EXCLUDE USING gist (room WITH =, during WITH &&));
        INSERT INTO t SELECT n % 2, int4range(n, n + 2) FROM generate_series(1, {ROWS}) n;
        INSERT INTO t VALUES (0, '(,0)'), (0, '[5000,90000)'), (0, 'empty'); ANALYZE t""",
    )
    counts = {"room = 0 AND during && '[1400,1404)'::int4range": 2, "room IN (0, 1) AND during @> 80000": 1}
    await check_counts(session, "t", counts, spare=5)
    for during in ("[-9,-8)", "[701,702)", "[89999,)", "[1502,5001)"):
        assert (await failure(session, f"INSERT INTO t VALUES (0, '{during}')")).sqlstate == "23P01", during
    await run(session, "INSERT INTO t VALUES (0, '[1502,5000)'), (0, '[90000,)')")


@pytest.mark.parametrize("layout", ["sharding = 'hash'", "shard_key = 'tenant'"])
async def test_workers_write_the_entries_that_rows_get(session: Session, layout: str) -> None:
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gist;
        CREATE TABLE t (tenant int, name text, net inet, low int, parts nummultirange, PRIMARY KEY (tenant, name))
            WITH ({layout});
        INSERT INTO t SELECT n % 3, n, set_masklen(inet '10.0.0.0' + n, n % 33), nullif(n, 5),
            CASE WHEN n > 1 THEN nummultirange(numrange(n, n * n)) END FROM generate_series(1, 60) n;
        SET shardforge.bulk_work = workers;
        CREATE INDEX ON t USING gist (net inet_ops); CREATE INDEX ON t USING gist (tenant, parts);
        CREATE INDEX ON t USING gist (int4range(low, 70), tenant)""",
    )
    assert await findings_of(session.instance) == []


CTID_TABLES = {
    "a row number": "(id int8, owner int)",
    "an integer key": "(id int8 PRIMARY KEY, owner int) WITH (sharding = 'hash')",
    "a digest": "(id int8, owner int, PRIMARY KEY (owner, id)) WITH (shard_key = 'owner')",
}


@pytest.mark.parametrize("kind", CTID_TABLES)
async def test_rows_are_found_by_their_ctids(session: Session, kind: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t {CTID_TABLES[kind]}; CREATE TABLE other {CTID_TABLES[kind]}; CREATE INDEX ON t (owner);
        INSERT INTO t SELECT n, n / 10 FROM generate_series(0, {ROWS}) n;
        INSERT INTO t VALUES (-5, 77), (1::int8 << 60, 77); INSERT INTO other VALUES (-5, 77); ANALYZE""",
    )
    counts = {
        "ctid = ANY (ARRAY(SELECT ctid FROM t WHERE owner = 77))": 12,
        "ctid IN (SELECT ctid FROM t WHERE owner = 77 LIMIT 5)": 5,
        "ctid = (SELECT ctid FROM t WHERE owner = 77 LIMIT 1)": 1,
        "ctid IN (WITH c AS MATERIALIZED (SELECT ctid FROM t WHERE owner = 77 LIMIT 5) TABLE c)": 5,
        "ctid IN (SELECT ctid FROM other)": kind == "a row number",
    }
    await check_counts(session, "t", counts, spare=24)
    for number, ctid in await run(session, "SELECT id, ctid::text FROM t WHERE id IN (-5, 7, 1::int8 << 60)"):
        found, read = await answer_and_read(session, f"SELECT id FROM t WHERE ctid = '{ctid}'")
        assert found == number
        assert read <= 3 or kind == "a digest", "a client sends a digest without its key"
    for change in ("UPDATE t SET owner = owner", "DELETE FROM t"):
        batch = f"{change} WHERE ctid IN (SELECT ctid FROM t WHERE owner = 77 LIMIT 5) RETURNING id"
        found, read = await answer_and_read(session, f"WITH done AS ({batch}) SELECT count(*) FROM done")
        assert (found, read <= 30) == (5, True), change


async def test_a_join_does_not_scan_the_table_for_each_ctid_of_a_client(session: Session) -> None:
    await run(session, "CREATE TABLE t (id text PRIMARY KEY)")
    await run(session, "INSERT INTO t SELECT n FROM generate_series(1, 300) n")
    [[ctids]] = await run(session, "SELECT array_agg(ctid)::text FROM t WHERE id LIKE '7%'")
    query = f"SELECT count(*) FROM t WHERE ctid IN (SELECT unnest('{ctids}'::tid[]))"
    assert await answer_and_read(session, query) == (11, 300)


async def test_inverted_indexes_answer_lists_paths_and_regular_expressions(session: Session) -> None:
    await run_script(
        session,
        """CREATE EXTENSION pg_trgm; CREATE EXTENSION btree_gin; CREATE EXTENSION intarray; CREATE EXTENSION ltree;
        CREATE TABLE t (id int PRIMARY KEY, n int, name text, doc jsonb, same jsonb, tags int[], path ltree);
        INSERT INTO t SELECT n, n, 'Item' || n, doc, doc, ARRAY[n, n + 1], text2ltree('top.' || n)
            FROM generate_series(1, 400) n, jsonb_build_object('a', jsonb_build_array(jsonb_build_object('b', n))) doc;
        CREATE INDEX ON t USING gin (n, name gin_trgm_ops, doc, same jsonb_path_ops, tags gin__int_ops);
        CREATE INDEX ON t USING gist (path); ANALYZE t""",
    )
    counts = {
        "n IN (5, 6, NULL)": 2,
        "name LIKE ANY ('{%m123,%m321}')": 2,
        "name ~ '^Item123$'": 1,
        "name ~* 'EM123|.*m321'": 2,
        "doc @@ '$.a.b == 7'": 1,
        "same @? '$.a[*] ? (@.b == 7 || @.b == 8)'": 2,
        "tags @@ '7 & !8 | 20'": 3,
        "path ? '{top.7.*,top.8}'": 2,
    }
    await check_counts(session, "t", counts, spare=10)


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_btree_gin_answers_comparisons(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gin;
        CREATE TABLE t (id int PRIMARY KEY, n int, day date, tags int[]) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n, nullif(n - 3, 700), date '2020-01-01' + n, ARRAY[n] FROM generate_series(1, {ROWS}) n;
        CREATE INDEX ON t USING gin (n, day, tags); ANALYZE t""",
    )
    counts = {
        "n < 1": 3,
        "n <= 1::int8": 4,
        "1495 < n": 2,
        "n BETWEEN 698 AND 702": 4,
        "n > 5 AND n > 800 AND n < 803": 2,
        "day >= '2024-02-08'": 2,
        "n > 0 AND tags && '{7,8}'": 2,
    }
    await check_counts(session, "t", counts, spare=0)


async def test_btree_gin_answers_comparisons_of_texts_in_byte_order(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gin; CREATE TABLE t (name text, spoken text COLLATE "en-x-icu");
        INSERT INTO t SELECT v, v FROM (SELECT n || repeat('x', n % 2 * 200) FROM generate_series(1, {ROWS}) n
            UNION ALL VALUES ('a'), ('B')) s (v);
        CREATE INDEX ON t USING gin (name, spoken); ANALYZE t""",
    )
    counts = {"name < '1002'": 4, "name > '998'": 5, "name = 7 || repeat('x', 200)": 1, "name >= 'a'": 1}
    await check_counts(session, "t", counts, spare=0)
    assert await run(session, "SELECT name FROM t WHERE spoken >= 'a' ORDER BY spoken") == [("a",), ("B",)]


@pytest.mark.parametrize("column", ['text COLLATE "C"', "varchar(20)", 'text COLLATE "en_US.utf8"'])
async def test_a_btree_answers_a_regular_expression_by_its_prefix(session: Session, column: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (name {column}); INSERT INTO t SELECT 'a.' || n FROM generate_series(1, {ROWS}) n;
        CREATE INDEX ON t (name); ANALYZE t""",
    )
    counts = {r"name ~ '^a\.123'": 11, r"name ~ '^a\.1234?$'": 2, r"name ~ '^a\.77+$'": 2, "name ^@ 'a.123'": 11}
    await check_counts(session, "t", counts, spare=10)
    assert (await failure(session, "SELECT FROM t WHERE name ~ '^none['")).sqlstate == "2201B"


async def test_the_operators_of_pattern_classes_bound_only_keys_in_byte_order(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (name text COLLATE "en_US.utf8", code char(6), other text COLLATE "en_US.utf8");
        INSERT INTO t SELECT v, v, v
            FROM (SELECT 'a' || generate_series(1, {ROWS}) UNION ALL VALUES ('B'), ('z')) s (v);
        CREATE INDEX ON t (name text_pattern_ops); CREATE INDEX ON t (code bpchar_pattern_ops);
        CREATE INDEX ON t (other); ANALYZE t""",
    )
    counts = {"name ~<~ 'a1'": 1, "name ~<=~ 'a1'": 2, "'a998' ~<~ name": 2, "code ~>=~ 'a998 '": 3, "code ~>~ 'z'": 0}
    await check_counts(session, "t", counts, spare=0)
    assert await run(session, "SELECT other FROM t WHERE other ~<~ 'a1'") == [("B",)]


@pytest.mark.parametrize("sharding", ["range", "hash"])
async def test_an_index_of_one_type_of_floats_answers_for_the_other(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (single float4 PRIMARY KEY, double float8) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n / 10.0, n / 10.0 FROM generate_series(0, {ROWS}) n; INSERT INTO t VALUES ('NaN', 'NaN');
        CREATE INDEX ON t (double); ANALYZE t""",
    )
    counts = {
        "single = 0.5": 1,
        "single = 0.1": 0,
        "single <= 0.1": 1,
        "single > 1e300::float8": 1,
        "single = ANY ('{0.1,-0,NaN,1e300}'::float8[])": 2,
        "single = 0.1::float4 OR single = 0.2::float8": 1,
        "double = 0.5::float4": 1,
        "double = 0.1::float4": 0,
        "double < 0.1::float4": 2,
    }
    await check_counts(session, "t", counts, spare=0)


@pytest.mark.parametrize(
    ("index", "counts"),
    [
        ("gin (name gin_trgm_ops)", {"name::text ILIKE 'U%777%'": 1, "name::text LIKE '%777%'": 1}),
        ("btree (name text_pattern_ops)", {"name::text LIKE 'User-777%'": 1}),
        ("gin (name)", {"name::text = 'User-777'": 1, "name::text = 'user-777'": 0}),
        ("spgist (name)", {"name::text = 'User-777'": 1}),
        ("btree (code bpchar_ops)", {"code::bpchar = '777  '": 1}),
        ("btree ((code::text))", {"code = '777'": 1, "code > '998'": 1, "code LIKE '777%'": 1, "code IS NULL": 0}),
    ],
)
async def test_a_class_of_another_type_of_texts_serves_the_cast(session: Session, index: str, counts: dict) -> None:
    await run_script(
        session,
        f"""CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE EXTENSION btree_gin;
        CREATE TABLE t (name citext, code varchar(9)); CREATE INDEX ON t USING {index};
        INSERT INTO t SELECT 'User-' || n, n FROM generate_series(1, {ROWS}) n; ANALYZE t""",
    )
    await check_counts(session, "t", counts, spare=1)
    assert await run(session, "SELECT code FROM t WHERE name = 'uSER-777'") == [("777",)]


@pytest.mark.parametrize("sharding", ["range", "hash"])
@pytest.mark.parametrize("order", ["", "DESC", "NULLS FIRST", "DESC NULLS LAST"])
async def test_the_values_of_a_column_are_found_among_many_nulls(session: Session, sharding: str, order: str) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (id int PRIMARY KEY, kind int, gone int) WITH (sharding = '{sharding}');
        INSERT INTO t SELECT n, n % 2, CASE WHEN n < 7 THEN n END FROM generate_series(1, {ROWS}) n;
        CREATE INDEX ON t (gone {order}); CREATE INDEX ON t (kind, (-gone) {order}); ANALYZE t""",
    )
    for query, answer in {
        "SELECT max(gone) FROM t": 6,
        "SELECT min(gone) FROM t": 1,
        "SELECT max(-gone) FROM t WHERE kind = 0": -2,
        "SELECT min(-gone) FROM t WHERE kind = 1": -5,
        "SELECT count(*) FROM t WHERE gone IS NOT NULL": 6,
        "SELECT id FROM t WHERE gone IS NOT NULL ORDER BY gone DESC LIMIT 1": 6,
    }.items():
        found, read = await answer_and_read(session, query)
        assert (found, read <= 6) == (answer, True), query


async def test_an_index_serves_all_patterns_that_begin_with_a_text(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (name text, code char(8)); CREATE INDEX ON t (name); CREATE INDEX ON t (code);
        INSERT INTO t SELECT 'n' || n, 'c' || n FROM generate_series(1, {ROWS}) n; ANALYZE t""",
    )
    narrow = ["name ~ '^(n777)$'", "name ~ '^(?:n777.*)$'", "name ~ '\\An777'", "name SIMILAR TO 'n777%'"]
    narrow += ["code LIKE 'c777%'", "code LIKE 'c777 %'", "code LIKE 'c777    '", "code ~ '^c777 '"]
    await check_counts(session, "t", dict.fromkeys(narrow, 1), spare=2)
    wide = {"name ~ '^(x)?n777$'": 1, "name ~ '^(x)*(n777)$'": 1, "name ~ '^(x|n777)$'": 1, "name ~ '^(n7777?)$'": 1}
    await check_counts(session, "t", wide, spare=ROWS)


async def test_create_index_says_what_the_index_will_not_do(session: Session) -> None:
    await run_script(session, "CREATE EXTENSION ltree; CREATE EXTENSION btree_gin")
    await run(session, "CREATE TABLE t (a int, b int, paths ltree[], q tsquery, name text, tags text[])")
    for columns, said in {
        "gist (paths)": 'index "i" does not speed up the operators of class "gist__ltree_ops"',
        "gist (q)": 'index "i" does not speed up the operators of class "tsquery_ops"',
        "brin (a, b)": 'index "i" serves only queries with a condition on its first column',
        "gin (a, name, tags)": None,
        "brin (a)": None,
        "btree (q, a)": None,
    }.items():
        session.notices.clear()
        await run_script(session, f"CREATE INDEX i ON t USING {columns}; DROP INDEX i")
        assert [notice.message for _, notice in session.notices] == ([said] if said else [])


async def test_an_index_of_version_0_5_stays_right_and_reindex_makes_it_faster(tmp_path, monkeypatch) -> None:
    go_back_to(FORMAT_6, monkeypatch)
    async with running_node(unpacked(FORMAT_6, tmp_path, "held")) as node:
        held, query = session_of(node), "SELECT count(*) FROM t WHERE during @> 590"
        assert (await failure(held, "INSERT INTO t VALUES ('[7,9)')")).sqlstate == "23P01"
        await run(held, "DELETE FROM t WHERE during <@ '[1,101)'::int4range")
        assert await answer_and_read(held, query) == (1, 490)
        await run(held, "REINDEX TABLE t")
        assert await answer_and_read(held, query) == (1, 2)
        below = "SELECT count(*) FROM named WHERE name < '101'"
        await check_counts(held, "named", {"name = rpad('7', 200)": 1}, spare=0)
        assert await answer_and_read(held, below) == (3, 600)
        await run(held, "REINDEX TABLE named")
        assert await answer_and_read(held, below) == (3, 3)
