"""The check of constraints and indexes finds planted damage and nothing else, and the manual's steps mend it."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from tests.inprocess import MEMORY, failure, run, run_script, running_node, session_of
from tests.planting import entries, findings_of, plant, write

LOOSE = "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);"
GIST = "CREATE EXTENSION btree_gist;"
POSITIVE = "CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0);"
NOT_POSITIVE = 'value for domain positive violates check constraint "positive_check"'


@asynccontextmanager
async def database(script, config=MEMORY):
    async with running_node(config) as node:
        session = session_of(node)
        await run_script(session, script)
        yield session


async def found(session):
    return [(one.state, one.name, one.problem, one.count) for one in await findings_of(session.instance)]


def table(columns, rows, before="", after=""):
    return f"{before} CREATE TABLE t (id int PRIMARY KEY, {columns}); {after} INSERT INTO t VALUES {rows}"


def parent(column, value):
    return f"CREATE TABLE p (k {column} UNIQUE); INSERT INTO p VALUES ({value}), (NULL);"


def referring(own, theirs, value, same, before=""):
    return table(f"a {own} REFERENCES p (k)", f"(1, {same}), (2, NULL)", before + parent(theirs, value))


def excluding(columns, elements, rows):
    return table(f"{columns}, CONSTRAINT x EXCLUDE USING gist {elements}", rows, GIST)


ORPHAN, DOUBLE, CONFLICT = ("t_a_fkey", "orphans"), ("t_a_key", "duplicates"), ("x", "conflicts")
VIOLATIONS = {
    "wider integer": (referring("int8", "int2", "1", "1"), "5000000000", ORPHAN),
    "integer to numeric": (referring("int", "numeric", "1.00", "1"), "2", ORPHAN),
    "padded to text": (referring("char(3)", "text", "'a'", "'a'"), "'b  '", ORPHAN),
    "text to padded": (referring("text", "char(3)", "'a'", "'a '"), "'b'", ORPHAN),
    "loose parent": (referring("text", "text COLLATE loose", "'a'", "'A'", LOOSE), "'b'", ORPHAN),
    "ordered parent": (referring("text", 'text COLLATE "de-x-icu"', "'a'", "'a'"), "'A'", ORPHAN),
    "own table": (table("a int REFERENCES t", "(1, 1)"), "2", ORPHAN),
    "heir of the parent": (
        referring("int", "int", "1", "1") + "; CREATE TABLE heir () INHERITS (p); INSERT INTO heir VALUES (2)",
        "2",
        ORPHAN,
    ),
    "match full": (
        table(
            "a int, b text, CONSTRAINT f FOREIGN KEY (b, a) REFERENCES p (y, x) MATCH FULL",
            "(1, 1, 'a'), (2, NULL, NULL)",
            "CREATE TABLE p (x int, y text, PRIMARY KEY (x, y)) WITH (shard_key = 'x'); INSERT INTO p VALUES (1, 'a');",
        ),
        "1, NULL",
        ("f", "partly null keys"),
    ),
    "partitions on both sides": (
        """CREATE TABLE p (k int PRIMARY KEY, v int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p DEFAULT;
        CREATE TABLE p2 (v int, k int NOT NULL); ALTER TABLE p ATTACH PARTITION p2 FOR VALUES IN (2);
        CREATE TABLE w (a int REFERENCES p, id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE w1 PARTITION OF w FOR VALUES IN (1); CREATE TABLE w2 PARTITION OF w DEFAULT PARTITION BY LIST (id);
        CREATE TABLE t (id int NOT NULL, a int); ALTER TABLE w2 ATTACH PARTITION t DEFAULT;
        INSERT INTO p VALUES (1, 3), (2, 3); INSERT INTO w VALUES (2, 1), (1, 2), (2, 4)""",
        "3",
        ("w_a_fkey", "orphans"),
    ),
    "unique": (table("a numeric UNIQUE", "(1, 1.0), (2, NULL), (3, NULL)"), "1.00", DOUBLE),
    "deferrable": (table("a int UNIQUE DEFERRABLE", "(1, 1), (2, NULL), (3, NULL)"), "1", DOUBLE),
    "nulls not distinct": (table("a int UNIQUE NULLS NOT DISTINCT", "(1, NULL)"), "NULL", DOUBLE),
    "loose unique": (table("a text COLLATE loose UNIQUE", "(1, 'a')", LOOSE), "'A'", DOUBLE),
    "partial expression": (
        table("a int", "(1, 0), (2, 0), (3, 4)", after="CREATE UNIQUE INDEX t_a_key ON t ((10 / a)) WHERE a > 0;"),
        "5",
        DOUBLE,
    ),
    "across shard keys": (
        "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE) WITH (shard_key = 'id'); INSERT INTO t VALUES (1, 1)",
        "1",
        DOUBLE,
    ),
    "ranges": (
        excluding(
            "r int4range, a int",
            "(r WITH &&, a WITH =) WHERE (id <> 6)",
            "(1, '(,5)', 1), (2, '[5,9)', 1), (3, 'empty', 1), (4, '[2,)', 2), (5, NULL, 1), (6, '(,)', 1)",
        ),
        "int4range(3, 4), 1",
        CONFLICT,
    ),
    "ranges that are no neighbours": (
        excluding("r int4range, a int", "(r WITH &&, a WITH <>)", "(1, '[1,20)', 1), (2, '[2,3)', 1)"),
        "int4range(7, 8), 2",
        CONFLICT,
    ),
    "adjacent": (excluding("r int4range", "(r WITH -|-)", "(1, '[1,7)'), (2, '[2,3)')"), "int4range(7, 8)", CONFLICT),
    "shapes": (
        excluding("b box", "(b WITH &&)", "(1, '(-5,0),(9,1)'), (2, '(1,5),(2,6)')"),
        "box '(7,0),(8,1)'",
        CONFLICT,
    ),
    "check": (table("a int CHECK (a > 0)", "(1, 1), (2, NULL)"), "0", ("t_a_check", "failing rows")),
    "not null": (table('"A a" int NOT NULL', "(1, 1)"), "NULL", ("A a", "nulls")),
    "virtual": (table("a int, v int NOT NULL GENERATED ALWAYS AS (a) VIRTUAL", "(1, 1)"), "NULL, NULL", ("v", "nulls")),
    "domain": (table("a positive", "(1, 1)", POSITIVE), "NULL", ("a", "domain positive does not allow null values")),
    "domain in an array": (table("a positive[]", "(1, '{1}'), (2, NULL)", POSITIVE), "ARRAY[0]", ("a", NOT_POSITIVE)),
    "domain in a field": (
        table("a pair", "(1, ROW(1, 1))", POSITIVE + "CREATE TYPE pair AS (x int, y positive);"),
        "ROW(1, 0)",
        ("a", NOT_POSITIVE),
    ),
    "bounds": (
        """CREATE TABLE w (id int PRIMARY KEY, a int) PARTITION BY RANGE (id);
        CREATE TABLE m PARTITION OF w FOR VALUES FROM (0) TO (9) PARTITION BY LIST (id);
        CREATE TABLE t PARTITION OF m DEFAULT; INSERT INTO w VALUES (1, 1)""",
        "1",
        ("t", "rows out of bounds"),
    ),
}


@pytest.mark.parametrize("case", VIOLATIONS)
async def test_a_violation_is_named_until_its_row_is_deleted(case):
    script, values, expected = VIOLATIONS[case]
    async with database(script) as session:
        assert await found(session) == []
        await plant(session, "t", f"9, {values}")
        [one] = await findings_of(session.instance)
        assert (one.state, one.table, one.count, one.name, one.problem) == ("broken", "t", 1, *expected)
        assert "row (id)=(9)" in one.keys[0]
        await run_script(session, "DELETE FROM t WHERE id = 9; REINDEX TABLE t")
        assert await found(session) == []


@pytest.mark.parametrize("sharding", ["sharding = 'hash'", "shard_key = 'id'"])
@pytest.mark.parametrize(
    "index",
    [
        *("(a DESC, id)", "(lower(s)) WHERE a > 0", '(s COLLATE "de-x-icu")', "USING hash (a)", "USING brin (a)"),
        *("USING gin ((ARRAY[a, -a]))", "USING gist (int4range(a, 9))", "USING spgist (point(a, a))"),
        "USING gist (to_tsvector('simple', s))",
    ],
)
async def test_missing_stray_and_wrong_entries_are_found_until_reindex(index, sharding):
    async with database(
        f"""CREATE TABLE t (id int PRIMARY KEY, a int, s text) WITH ({sharding}); CREATE INDEX i ON t {index};
        INSERT INTO t VALUES (1, 1, 'x')"""
    ) as session:
        stray = (await entries(session, "t", "i"))[0]
        await run_script(session, "DELETE FROM t; INSERT INTO t VALUES (2, 2, 'a b'), (3, 3, 'c'), (4, NULL, NULL)")
        assert await found(session) == []
        (missing, _), (wrong, _), *_ = await entries(session, "t", "i")
        await write(session, {missing: None, wrong: stray[1], stray[0]: stray[1]})
        assert sorted(await found(session)) == [
            ("broken", "i", f"{problem} entries", 1) for problem in ("missing", "stray", "wrong")
        ]
        await run(session, "REINDEX INDEX CONCURRENTLY i")
        assert await found(session) == []


async def test_entries_that_have_exchanged_their_rows_are_wrong():
    async with database(table("a int UNIQUE", "(1, 1), (2, 2)")) as session:
        (one, first), (other, second) = await entries(session, "t", "t_a_key")
        await write(session, {one: second, other: first})
        assert await found(session) == [("broken", "t_a_key", "wrong entries", 2)]


async def test_an_index_neither_hides_an_orphan_nor_makes_one():
    async with database(
        table("a int UNIQUE", "(1, 10), (2, 20)")
        + "; CREATE TABLE c (a int REFERENCES t (a)); INSERT INTO c VALUES (10), (20)"
    ) as session:
        before = dict(await entries(session, "t", "t_a_key"))
        await plant(session, "t", "1, 11")
        [renamed] = [row for key, row in await entries(session, "t", "t_a_key") if key not in before]
        await write(session, {key: None for key, row in before.items() if row != renamed})
        keys = {one.problem: one.keys for one in await findings_of(session.instance)}
        [orphan] = keys.pop("orphans")
        assert keys == {"stray entries": ["(a)=(10) for row (id)=(1)"], "missing entries": ["(a)=(20) in row (id)=(2)"]}
        await run(session, "REINDEX TABLE t")
        assert await run(session, f"DELETE FROM c WHERE {orphan.split(' in row ')[1]} RETURNING a") == [(10,)]
        assert await found(session) == []


async def test_a_duplicate_is_deleted_without_its_twins_children():
    async with database(
        table("a int UNIQUE", "(1, 1)")
        + "; CREATE TABLE c (a int REFERENCES t (a) ON DELETE CASCADE); INSERT INTO c VALUES (1)"
    ) as session:
        await plant(session, "t", "9, 1")
        await run_script(
            session,
            "BEGIN; SET LOCAL session_replication_role = replica; DELETE FROM t WHERE id = 9; REINDEX TABLE t; COMMIT",
        )
        assert (await found(session), await run(session, "TABLE c")) == ([], [(1,)])


async def test_a_row_under_a_wrong_key_is_found_until_the_table_is_filled_again():
    async with database(table("a int", "(1, 1), (2, 2)")) as session:
        (_, row), (key, _) = await entries(session, "t", "t_pkey")
        await write(session, {key: row})
        assert await found(session) == [("broken", "t_pkey", p, 1) for p in ("rows under a wrong key", "duplicates")]
        await run_script(session, "CREATE TABLE kept AS TABLE t; TRUNCATE t; INSERT INTO t SELECT DISTINCT * FROM kept")
        assert await found(session) == []


async def test_what_need_not_hold_is_skipped():
    async with database(
        table("a d, b int", "(1, 0), (2, 0)", "CREATE DOMAIN d AS int CONSTRAINT z CHECK (VALUE < 5);")
        + """; ALTER TABLE t ADD CHECK (a > 0) NOT VALID, ADD FOREIGN KEY (a) REFERENCES t NOT VALID,
        ADD CHECK (id > 5) NOT ENFORCED, ADD NOT NULL b NOT VALID; ALTER DOMAIN d ADD CHECK (VALUE > 0) NOT VALID"""
    ) as session:
        assert (await failure(session, "CREATE UNIQUE INDEX CONCURRENTLY ON t (a)")).sqlstate == "23505"
        assert [state for state, *_ in await found(session)] == ["skipped"] * 7


async def test_functions_run_as_the_owner_and_what_fails_is_unchecked():
    bodies = {
        "owner": "RETURN current_user = 'ann'",
        "reads": "RETURN EXISTS (TABLE secret)",
        "writes": "DELETE FROM own; RETURN true",
        "escapes": "RESET SESSION AUTHORIZATION; RETURN true",
        "misled": "RETURN EXISTS (TABLE t)",
        "refuses": "RETURN false",
    }
    async with database(
        """CREATE ROLE ann; CREATE TABLE secret (); CREATE TABLE own (); CREATE TABLE t (id int PRIMARY KEY);
        ALTER TABLE own OWNER TO ann; ALTER TABLE t OWNER TO ann, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"""
    ) as session:
        for name, body in bodies.items():
            await run(session, f"CREATE FUNCTION {name}() RETURNS bool LANGUAGE plpgsql AS $$BEGIN {body}; END$$")
            await run(session, f"ALTER TABLE t ADD CONSTRAINT {name} CHECK ({name}())")
        await plant(session, "t", "1")
        assert {name: (state, problem.split()[-1]) for state, name, problem, _ in await found(session)} == {
            **dict.fromkeys(("reads", "escapes", "misled"), ("unchecked", "(42501)")),
            "writes": ("unchecked", "(25006)"),
            "refuses": ("broken", "rows"),
        }


async def test_each_partition_key_runs_as_the_owner_of_its_table():
    """Nor may the leaf's owner choose the search path of the others."""
    key = """CREATE FUNCTION as_role(id int, name text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
        IF current_setting('transaction_read_only')::bool AND (current_user <> name OR current_schema <> 'public') THEN
            RAISE 'called as % in %', current_user, current_schema;
        END IF;
        RETURN id;
    END$$"""
    async with database("CREATE ROLE ann; CREATE ROLE bob; CREATE ROLE cid") as session:
        for statement in (
            key,
            "CREATE TABLE top (id int) PARTITION BY LIST (as_role(id, 'ann'))",
            "CREATE TABLE middle PARTITION OF top DEFAULT PARTITION BY LIST (as_role(id, 'bob'))",
            "CREATE TABLE leaf PARTITION OF middle FOR VALUES IN (1)",
            "INSERT INTO top VALUES (1)",
            "ALTER TABLE leaf ADD CHECK (set_config('search_path', 'pg_catalog', true) <> '')",
            "RESET search_path",
            "ALTER TABLE top OWNER TO ann",
            "ALTER TABLE middle OWNER TO bob",
            "ALTER TABLE leaf OWNER TO cid",
        ):
            await run(session, statement)
        assert await found(session) == []


async def test_a_closed_database_is_checked_with_its_own_search_path(node):
    await run(session_of(node), "CREATE DATABASE shop")
    session = session_of(node, database="shop")
    await run_script(
        session,
        """CREATE SCHEMA s; CREATE FUNCTION s.g() RETURNS int RETURN 5; ALTER DATABASE shop SET search_path = s;
            CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN g(); END';
            CREATE TABLE t (id int PRIMARY KEY CHECK (id < f()))""",
    )
    await plant(session, "t", "9")
    await run(session_of(node), "ALTER DATABASE shop ALLOW_CONNECTIONS false")
    assert [(one.state, one.database) for one in await findings_of(node.instance)] == [("broken", "shop")]


async def test_all_violations_are_counted_beyond_the_work_memory(monkeypatch):
    config = replace(MEMORY, sql=replace(MEMORY.sql, work_memory=128 * 1024))
    script = table("a int UNIQUE REFERENCES t, r int4range, CONSTRAINT x EXCLUDE USING gist (r WITH &&)", "(0)")
    async with database(script, config) as session:
        await plant(session, "t", "n, n % 1990 + 18, int4range(n % 1980, n % 1980 + 1) FROM generate_series(1, 2000) n")
        files, space = [], type(session.context().spill)
        monkeypatch.setattr(space, "file", lambda self, file=space.file: files.append(1) or file(self))
        counts = {one.problem: (one.count, len(one.keys)) for one in await findings_of(session.instance)}
        assert counts == {"orphans": (7, 5), "duplicates": (10, 5), "conflicts": (20, 5)}
        assert len(files) == 4
