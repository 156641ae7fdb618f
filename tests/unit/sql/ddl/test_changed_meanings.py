"""What PostgreSQL leaves corrupt: indexes and partition keys whose expressions get another meaning."""

from __future__ import annotations

import asyncio
from unittest.mock import PropertyMock, patch

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.errors import DatabaseError
from shardforge.sql.catalog import codec
from shardforge.versions import NEWEST, OLDEST, VersionGate
from tests.inprocess import answer, failure, run, run_each, running_node, session_of
from tests.locks import until_blocked

BEFORE_THE_RAISE = patch.object(VersionGate, "version", PropertyMock(return_value=OLDEST), create=True)


def bucket(size: object) -> str:
    return (
        f"CREATE OR REPLACE FUNCTION bucket(n int, size int DEFAULT {size}) RETURNS int"
        " LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n / size; END'"
    )


async def by_index(session, query: str) -> list:
    await run(session, "SET enable_seqscan = off")
    assert "Index" in str(await run(session, f"EXPLAIN {query}"))
    return sorted(await run(session, query))


@pytest.mark.parametrize("concurrently", ["", "CONCURRENTLY"])
async def test_a_new_default_of_a_parameter_rebuilds_the_indexes_that_omit_it(node, concurrently) -> None:
    session = session_of(node)
    await run_each(
        session,
        bucket(10),
        "CREATE TABLE t (n int)",
        "INSERT INTO t VALUES (5), (50), (500)",
        f"CREATE UNIQUE INDEX {concurrently} ON t (bucket(n))",
    )
    assert await by_index(session, "SELECT n FROM t WHERE bucket(n) = 5") == [(50,)]
    assert await answer(session, bucket(100)) == "23505"
    assert await answer(session, bucket("(random() * 10)::int")) == "42P17"
    await run(session, bucket(25))
    assert await by_index(session, "SELECT n FROM t WHERE bucket(n) = 2") == [(50,)]
    assert await run(session, "SELECT n FROM t WHERE bucket(n, 10) = 5") == [(50,)]
    assert await answer(session, "INSERT INTO t VALUES (74)") == "23505"
    await run(session, "INSERT INTO t VALUES (25)")


@pytest.mark.parametrize(("old", "new", "lower"), [("default", "C", "É"), ("POSIX", "default", "é")])
async def test_a_collation_with_other_letters_rebuilds_indexes_and_verifies_checks(node, old, new, lower) -> None:
    session = session_of(node)
    await run_each(
        session,
        f'CREATE TABLE t (code text COLLATE "{old}")',
        "CREATE INDEX ON t (lower(code))",
        f"CREATE TABLE checked (LIKE t, CHECK (lower(code) <> '{lower}'))",
        "INSERT INTO t VALUES ('É')",
        "INSERT INTO checked TABLE t",
        f'ALTER TABLE t ALTER code TYPE text COLLATE "{new}"',
    )
    assert await by_index(session, f"SELECT code FROM t WHERE lower(code) = '{lower}'") == [("É",)]
    assert await answer(session, f'ALTER TABLE checked ALTER code TYPE text COLLATE "{new}"') == "23514"


async def test_the_default_may_be_reached_through_another_and_the_table_may_have_partitions(node) -> None:
    session = session_of(node)
    await run_each(
        session,
        bucket(10),
        "CREATE FUNCTION shifted(n int, step int DEFAULT bucket(100)) RETURNS int"
        " LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n + step; END'",
        "CREATE TABLE t (n int) PARTITION BY RANGE (n)",
        "CREATE INDEX ON t (shifted(n))",
        "CREATE TABLE t1 PARTITION OF t DEFAULT",
        "INSERT INTO t VALUES (1), (2)",
        bucket(50),
    )
    assert await by_index(session, "SELECT n FROM t WHERE shifted(n) = 3") == [(1,)]


async def test_an_index_with_named_arguments_serves_no_call_with_exchanged_ones(node) -> None:
    session = session_of(node)
    await run_each(session, bucket(10), "CREATE TABLE t (a int, b int)", "INSERT INTO t VALUES (2, 8)")
    await run(session, "CREATE INDEX ON t (bucket(size => a, n => b))")
    assert await by_index(session, "SELECT a FROM t WHERE bucket(b, a) = 4") == [(2,)]
    assert await run(session, "SELECT a FROM t WHERE bucket(a, b) = 0") == [(2,)]


async def test_a_writer_that_waits_for_the_new_default_uses_it(one, other) -> None:
    await run_each(one, bucket(10), "CREATE TABLE t (n int)", "CREATE UNIQUE INDEX ON t (bucket(n))")
    insert = "INSERT INTO t VALUES ($1::int)"
    await run(other, insert, (1,))
    await run_each(one, "BEGIN", bucket(100))
    waiting = asyncio.ensure_future(run(other, insert, (50,)))
    await until_blocked(other, waiting)
    await run(one, "COMMIT")
    with pytest.raises(DatabaseError, match="duplicate key"):
        await waiting


@pytest.mark.parametrize("function", ["bucket", "int4div"])
async def test_a_check_does_not_get_an_operator_that_is_being_dropped(one, other, function) -> None:
    await run_each(
        one,
        bucket(10),
        "CREATE TABLE t (n int CHECK (bucket(n) > 0))",
        f"CREATE OPERATOR #/# (leftarg = int, rightarg = int, function = {function})",
        "BEGIN",
        "DROP OPERATOR #/# (int, int)",
    )
    waiting = asyncio.ensure_future(answer(other, "ALTER TABLE t ADD CHECK (n #/# 2 > 0)"))
    await until_blocked(other, waiting)
    await run(one, "COMMIT")
    assert await waiting == "42883"


async def test_drop_owned_finds_the_check_of_an_operator(session) -> None:
    await run_each(
        session,
        "CREATE ROLE maker",
        "CREATE OPERATOR #/# (leftarg = int, rightarg = int, function = int4div)",
        "ALTER OPERATOR #/# (int, int) OWNER TO maker",
        "CREATE TABLE t (n int CHECK (n #/# 2 > 0))",
    )
    assert await answer(session, "DROP OWNED BY maker") == "2BP01"
    await run_each(session, "DROP OWNED BY maker CASCADE", "INSERT INTO t VALUES (0)")


async def test_the_whole_row_of_a_partition_stays_whole_through_a_rename(session) -> None:
    await run_each(
        session,
        "CREATE TABLE t (a int, b text) PARTITION BY LIST (a)",
        "CREATE TABLE t1 PARTITION OF t DEFAULT",
        "CREATE FUNCTION shown(t) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1::text'",
        "ALTER TABLE t ADD CHECK (shown(t) <> '(1,x,2)')",
        "ALTER TABLE t RENAME b TO c",
        "ALTER TABLE t ADD d int",
    )
    assert await answer(session, "INSERT INTO t VALUES (1, 'x', 2)") == "23514"


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ("RENAME code TO later", "a"),
        ("ADD later text DEFAULT 'x'", "x"),
        ("DROP code, ADD later text DEFAULT 'y'", "y"),
    ],
)
async def test_an_index_over_the_whole_row_follows_the_columns(node, change, key) -> None:
    session = session_of(node)
    await run_each(
        session,
        "CREATE EXTENSION hstore",
        "CREATE TABLE t (id int, code text)",
        "INSERT INTO t VALUES (1, 'a')",
        "CREATE INDEX ON t ((hstore(t.*) -> 'later'))",
        f"ALTER TABLE t {change}",
    )
    assert await by_index(session, f"SELECT id FROM t WHERE hstore(t.*) -> 'later' = '{key}'") == [(1,)]


async def test_an_index_follows_the_fields_of_a_row_that_it_builds(node) -> None:
    session = session_of(node)
    await run_each(
        session,
        "CREATE EXTENSION hstore",
        "CREATE TABLE form (a text)",
        "CREATE TABLE t (code text)",
        "INSERT INTO t VALUES ('x')",
        "CREATE UNIQUE INDEX ON t ((hstore(ROW(code)::form) -> 'b'))",
        "ALTER TABLE form RENAME a TO b",
    )
    assert await answer(session, "INSERT INTO t VALUES ('x')") == "23505"


@pytest.mark.parametrize(
    "statements",
    [
        ["CREATE TABLE t (n int) PARTITION BY LIST (bucket(n))", bucket(20)],
        ["CREATE EXTENSION hstore", "CREATE TABLE t (n int) PARTITION BY LIST ((hstore(t.*) -> 'n'))"],
    ],
)
async def test_what_would_give_another_result_is_refused_with_a_hint(node, statements) -> None:
    session = session_of(node)
    await run_each(session, bucket(10), *statements[:-1])
    error = await failure(session, statements[-1])
    assert (error.sqlstate, bool(error.hint)) == ("0A000", True)


async def test_a_unique_index_does_not_ignore_the_nondeterministic_collation_of_a_field(node) -> None:
    session = session_of(node)
    await run_each(
        session,
        "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        "CREATE TYPE named AS (a text COLLATE loose)",
        "CREATE TABLE t (n named)",
    )
    assert await answer(session, "CREATE UNIQUE INDEX ON t (((n).a))") == "0A000"


DEFINITIONS = (
    "CREATE EXTENSION hstore",
    bucket(10),
    "CREATE OPERATOR #/# (leftarg = int, rightarg = int, function = bucket)",
    "CREATE TABLE gone (a int)",
    "CREATE TABLE t (n int CONSTRAINT small CHECK (bucket(n) < 9 AND n #/# 2 > 0), r regclass[] DEFAULT '{gone}')"
    " PARTITION BY RANGE (n)",
    "CREATE INDEX halves ON t ((n #/# 2))",
    "CREATE TABLE u (n int DEFAULT (ROW(1)::gone).a)",
    "CREATE INDEX ON u (bucket(n), (hstore(u.*) -> 'n'))",
)


async def test_a_mixed_cluster_stores_the_previous_forms_which_match_the_new_ones(node) -> None:
    session = session_of(node)
    with BEFORE_THE_RAISE:
        await run_each(session, *DEFINITIONS, "ALTER TABLE u RENAME n TO m", bucket(20))
    assert {codec.encode_row(1, table, NEWEST)[:1] for table in session.catalog.tables()} == {b"%d" % OLDEST}
    await run_each(
        session,
        bucket(10),
        "CREATE TABLE t1 (n int CONSTRAINT small CHECK (bucket(n) < 9 AND n #/# 2 > 0), r regclass[])",
        "CREATE INDEX halves1 ON t1 ((n #/# 2))",
        "ALTER TABLE t ATTACH PARTITION t1 DEFAULT",
    )
    assert await run(session, "SELECT indexname FROM pg_indexes WHERE tablename = 't1'") == [("halves1",)]
    [partition] = [table for table in session.catalog.tables() if table.name == "t1"]
    assert codec.encode_row(1, partition, NEWEST)[:1] == b"%d" % NEWEST


async def test_a_restore_renumbers_the_new_forms_and_lets_an_array_dangle(node, tmp_path) -> None:
    session = session_of(node)
    await run(session, "CREATE DATABASE shop")
    shop = session_of(node, database="shop")
    await run_each(
        shop,
        *DEFINITIONS,
        "CREATE TABLE t1 PARTITION OF t DEFAULT",
        "CREATE TABLE dropped ()",
        "CREATE VIEW v AS SELECT '{dropped,gone}'::regclass[] AS r",
        "DROP TABLE dropped",
    )
    archive = await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)
    await creation.create(LocalCluster(node.instance), archive)
    async with running_node() as other:
        await run(session_of(other), "CREATE TABLE takes_the_first_oids (a int PRIMARY KEY, b serial)")
        await recovery.restore(LocalCluster(other.instance), archive, wanted=Selection("shop"))
        restored = session_of(other, database="shop")
        assert await run(restored, "INSERT INTO t (n) VALUES (4) RETURNING r::text") == [("{gone}",)]
        assert await run(restored, "SELECT r[2]::text FROM v") == [("gone",)]
        await run_each(restored, "INSERT INTO u VALUES (40)", bucket(20))
        assert await by_index(restored, "SELECT n FROM u WHERE bucket(n) = 2") == [(40,)]
        assert await answer(restored, "DROP OPERATOR #/# (int, int)") == "2BP01"
