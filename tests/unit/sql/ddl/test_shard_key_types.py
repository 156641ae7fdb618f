"""A column is refused as a shard key, or its rows are found by key, by scans and in copies."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.encoding.keys import can_be_key
from shardforge.encoding.storedtypes import KIND_OF, kind_of
from shardforge.sql.ddl.tables import alter_options, alter_table
from tests.beside_writers import after_the_copy, described, indexes_agree
from tests.inprocess import failure, on_disk, run, run_script, running_node, session_of

ACCEPTED = {
    "boolean": ["true", "false"],
    "smallint": ["-1", "7"],
    "integer": ["-1", "7"],
    "bigint": ["-1", "9223372036854775807"],
    "oid": ["1", "4294967295"],
    "xid8": ["1", "9223372036854775807", "18446744073709551615"],
    "pg_lsn": ["0/1", "FFFFFFFF/1"],
    "real": ["1.5", "NaN"],
    "double precision": ["1.5", "-Infinity"],
    "text": ["", "a long name of a tenant"],
    "char(3)": ["a", "abc"],
    "citext": ["a", "Acme Limited"],
    "hstore": ["", "a=>1, b=>2"],
    "tsvector": ["", "cat:1 dog:2"],
    "bytea": ["\\x00", "\\x0000ff"],
    "date": ["2026-01-01", "infinity"],
    "time": ["00:00", "24:00"],
    "timetz": ["10:00+02", "11:00-05"],
    "timestamptz": ["2026-01-01", "-infinity"],
    "interval": ["1 day", "-3 years"],
    "uuid": ["00000000-0000-0000-0000-000000000000", "ffffffff-ffff-ffff-ffff-ffffffffffff"],
    "mood": ["sad", "glad"],
}
REFUSED = {
    "jsonb": "a shard_key of type jsonb",
    "document": "a shard_key of type jsonb",
    "numeric": "a shard_key of type numeric",
    "int[]": "a shard_key of type integer[]",
    "text COLLATE any_case": "a shard_key with a nondeterministic collation",
}
TYPES = """
CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN document AS jsonb;
CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
"""


async def test_rows_are_found_under_every_kind_of_shard_key_that_is_accepted(node) -> None:
    await run(session_of(node), "CREATE DATABASE original")
    session = session_of(node, database="original")
    await run_script(session, TYPES)
    kinds = set()
    for number, (name, values) in enumerate(ACCEPTED.items()):
        await run(session, f"CREATE TABLE t{number} (k {name}, n int UNIQUE) WITH (shard_key = 'k')")
        rows = ", ".join(f"('{value}', {n})" for n, value in enumerate(values))
        await run(session, f"INSERT INTO t{number} VALUES {rows}, (NULL, -1)")
        table = session.instance.catalog.current("original").table("public", f"t{number}", ())
        kinds.add(kind_of(table.columns[0].type_oid))
    assert kinds >= {kind for oid, kind in KIND_OF.items() if can_be_key(oid)} - {"numeric", "jsonb"}
    await run(session, "CREATE DATABASE copied TEMPLATE original")
    for reader in (session, session_of(node, database="copied")):
        for number, (name, values) in enumerate(ACCEPTED.items()):
            assert await run(reader, f"SELECT count(k) FROM t{number}") == [(len(values),)], name
            assert await run(reader, f"SELECT n FROM t{number} WHERE k IS NULL") == [(-1,)], name
            for n, value in enumerate(values):
                assert await run(reader, f"SELECT n FROM t{number} WHERE k = '{value}'") == [(n,)], name


async def test_other_shard_keys_are_refused_by_create_and_alter(session) -> None:
    await run_script(session, TYPES)
    for number, (name, message) in enumerate(REFUSED.items()):
        created = await failure(session, f"CREATE TABLE t{number} (k {name}) WITH (shard_key = 'k')")
        await run(session, f"CREATE TABLE t{number} (k {name})")
        altered = await failure(session, f"ALTER TABLE t{number} SET (shard_key = 'k')")
        await run(session, f"CREATE TABLE u{number} (k text) WITH (shard_key = 'k')")
        retyped = await failure(session, f"ALTER TABLE u{number} ALTER k TYPE {name} USING NULL")
        for error in (created, altered, retyped):
            assert (error.sqlstate, error.message) == ("0A000", f"{message} is not supported"), name


@pytest.mark.parametrize("key", [", PRIMARY KEY (k, n)", ""])
async def test_the_type_of_a_shard_key_changes_beside_writers(
    node, session, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    await run_script(
        session,
        f"""CREATE EXTENSION citext;
        CREATE TABLE t (k int, n int UNIQUE, m int, UNIQUE (k, m){key}) WITH (shard_key = 'k');
        INSERT INTO t SELECT g % 3, g, g FROM generate_series(1, 9) g""",
    )
    other, sharding = session_of(node), (await described(session)).sharding
    for number, name in enumerate(("bigint", "varchar(20)", "citext", "smallint USING k::text::int"), start=10):
        with monkeypatch.context() as patch:
            async with after_the_copy(patch).beside(session, f"ALTER TABLE t ALTER k TYPE {name}") as altering:
                await run(other, f"INSERT INTO t VALUES ('7', {number}, {number})")
                await run(other, f"UPDATE t SET k = '7' WHERE n = {number - 9}")
            await altering
        assert (await described(session)).sharding == sharding
        assert await run(other, "SELECT count(*) FROM t WHERE k = '7'") == [(2 * (number - 9),)], name
        await indexes_agree(node, session)


async def test_a_volatile_shard_key_is_computed_under_the_lock(node, session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    await run_script(session, "CREATE TABLE t (k int) WITH (shard_key = 'k'); INSERT INTO t VALUES (1), (2)")
    sql = "ALTER TABLE t ALTER k TYPE uuid USING gen_random_uuid()"
    async with after_the_copy(monkeypatch).beside(session, sql) as altering:
        assert node.instance.catalog.locks.exclusive
    await altering
    await indexes_agree(node, session)


async def test_the_shard_key_of_partitions_grows(node, session) -> None:
    await run_script(
        session,
        """CREATE TABLE tenant (k int PRIMARY KEY) WITH (shard_key = 'k');
        CREATE TABLE t (k int REFERENCES tenant, n int, PRIMARY KEY (k, n))
            PARTITION BY LIST (n) WITH (shard_key = 'k');
        CREATE TABLE one PARTITION OF t FOR VALUES IN (1) WITH (shard_key = 'k');
        CREATE TABLE rest PARTITION OF t DEFAULT WITH (shard_key = 'k');
        INSERT INTO tenant VALUES (7);
        INSERT INTO t VALUES (7, 1), (7, 2);
        ALTER TABLE tenant ALTER k TYPE bigint;
        ALTER TABLE t ALTER k TYPE bigint;
        INSERT INTO tenant VALUES (5000000000);
        INSERT INTO t VALUES (5000000000, 1), (5000000000, 2)""",
    )
    for tenant in (7, 5000000000):
        assert await run(session, f"SELECT n FROM t WHERE k = {tenant} ORDER BY n") == [(1,), (2,)]
    for name in ("one", "rest"):
        await indexes_agree(node, session, name)


async def test_a_table_that_has_a_refused_shard_key_still_opens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = on_disk(tmp_path)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(alter_options, "_check_shard_column", lambda column: None)
        async with running_node(config) as node:
            session = session_of(node)
            await run(session, "CREATE TABLE t (k jsonb PRIMARY KEY, n int) WITH (shard_key = 'k')")
            await run(session, "INSERT INTO t VALUES ('[1]', 1)")
    async with running_node(config) as node:
        session = session_of(node)
        await run(session, "ALTER TABLE t SET (fillfactor = 70)")
        await run(session, "INSERT INTO t VALUES ('[2]', 2)")
        assert await run(session, "SELECT n FROM t WHERE k = '[1]'") == [(1,)]
        await run(session, "DROP TABLE t")
