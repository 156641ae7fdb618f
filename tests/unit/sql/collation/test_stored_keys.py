"""Texts that a nondeterministic collation takes for equal meet in shards, partitions and keys."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator

import pytest

from shardforge.node import Node
from shardforge.sql.ddl.tables import alter_options, row_keys
from shardforge.sql.session.session import Session
from shardforge.sql.types.collation import icu
from shardforge.sql.types.hashes import partition_hash
from shardforge.sql.types.oids import BYTEA
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, run_script, running_node, session_of

ANY_CASE = "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"


@async_fixture
async def session() -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        await run(session, ANY_CASE)
        yield session


@pytest.mark.parametrize(
    "definition",
    [
        "ALTER TABLE t SET (shard_key = 'org'); CREATE UNIQUE INDEX ON t (org COLLATE any_case, id)",
        "CREATE UNIQUE INDEX ON t (org COLLATE any_case, id); ALTER TABLE t SET (shard_key = 'org')",
    ],
)
async def test_an_index_may_ignore_the_case_of_a_shard_key(session: Session, definition: str) -> None:
    await run_script(session, f"CREATE TABLE t (org text, id int); INSERT INTO t VALUES ('Acme', 1); {definition}")
    assert (await failure(session, "INSERT INTO t VALUES ('ACME', 1)")).sqlstate == "23505"
    assert await run(session, "SELECT org FROM t WHERE org COLLATE any_case = 'acme' AND id = 1") == [("Acme",)]


@pytest.mark.parametrize("mend", ["REINDEX TABLE t", "ALTER TABLE t RESET (shard_key)"])
async def test_a_shard_key_of_an_earlier_release_is_mended(
    session: Session, mend: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(alter_options, "_check_shard_column", lambda column: None)
        earlier_release.setattr(row_keys, "with_placement", lambda table, index: index)
        await run(
            session, "CREATE TABLE t (org text COLLATE any_case, id int, UNIQUE (org, id)) WITH (shard_key = org)"
        )
    await run(session, "INSERT INTO t VALUES ('Acme', 1), ('ACME', 1), ('Acme', 2)")
    assert 'indexes of table "t" miss conflicts between different shard keys' in caplog.text
    assert (await failure(session, mend)).sqlstate == "23505"
    await run(session, "DELETE FROM t WHERE org = 'ACME' COLLATE \"C\"")
    await run(session, mend)
    assert (await failure(session, "INSERT INTO t VALUES ('ACME', 1)")).sqlstate == "23505"
    await run(session, "INSERT INTO t VALUES ('acme', 2) ON CONFLICT (org, id) DO UPDATE SET id = 3")
    await run(
        session,
        "CREATE TABLE task (org text COLLATE any_case, id int, FOREIGN KEY (org, id) REFERENCES t (org, id))",
    )
    await run(session, "INSERT INTO task VALUES ('aCME', 3)")
    assert await run(session, "SELECT id FROM t WHERE org = 'acmE' ORDER BY id") == [(1,), (3,)]


async def test_other_spellings_of_a_value_are_the_same_shard_key(node: Node) -> None:
    spellings = {
        "citext": ("Acme", "ACME"),
        "bpchar": ("a", "a  "),
        "float8": ("0", "-0"),
        "real": ("0", "-0"),
        "interval": ("1 mon", "720 hours"),
        "timestamptz": ("2026-01-01 01:00+01", "2026-01-01 00:00+00"),
        "hstore": ("a=>1, b=>2", "b=>2, a=>1"),
    }
    session = session_of(node)
    await run_script(session, "CREATE EXTENSION citext; CREATE EXTENSION hstore")
    for name, (one, other) in spellings.items():
        await run(session, f"CREATE TABLE of_{name} (k {name}, n int, UNIQUE (k, n)) WITH (shard_key = k)")
        await run(session, f"INSERT INTO of_{name} VALUES ('{one}', 1)")
        assert (await failure(session, f"INSERT INTO of_{name} VALUES ('{other}', 1)")).sqlstate == "23505", name
        assert await run(session, f"SELECT n FROM of_{name} WHERE k = '{other}'") == [(1,)], name


async def test_a_query_reads_only_the_partition_of_its_text(session: Session) -> None:
    bounds = {
        "LIST": ("IN ('Abe', 'Al', 'Amy', 'Ann')", "IN ('Bob')"),
        "RANGE": ("FROM ('A') TO ('B')", "FROM ('b') TO ('c')"),
        "HASH": ("WITH (MODULUS 2, REMAINDER 0)", "WITH (MODULUS 2, REMAINDER 1)"),
    }
    for strategy, parts in bounds.items():
        await run(session, f"CREATE TABLE t (name text COLLATE any_case) PARTITION BY {strategy} (name)")
        for number, bound in enumerate(parts):
            await run(session, f"CREATE TABLE part_{number} PARTITION OF t FOR VALUES {bound}")
        await run(session, "INSERT INTO t VALUES ('abe'), ('al'), ('amy'), ('ann'), ('bob')")
        query = "SELECT name FROM t WHERE name = 'BOB'"
        assert await run(session, query) == [("bob",)]
        read = re.findall(r"Rows Read: (\d+)", str(await run(session, f"EXPLAIN ANALYZE {query}")))
        assert 0 < sum(map(int, read)) < 5, strategy
        await run(session, "DROP TABLE t")


def test_a_hash_of_texts_is_that_of_postgresql_with_the_same_library() -> None:
    same = [library for library in icu.libraries() if library.suffix == "_72"]
    if not same:
        pytest.skip("ICU 72 is not installed")
    key = icu.key_function(same[0], "und-u-ks-level2", deterministic=False)
    assert [partition_hash([key(text)], [BYTEA], {}) % 3 for text in ("ann", "Bob", "CY", "dee", "Émile")] == [
        2,
        0,
        1,
        0,
        1,
    ]


async def test_a_foreign_key_compares_by_the_referenced_collation(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE loose (name text COLLATE any_case PRIMARY KEY);
        CREATE TABLE exact (name text PRIMARY KEY REFERENCES loose ON UPDATE CASCADE);
        CREATE TABLE below (name text COLLATE any_case REFERENCES exact ON DELETE CASCADE);
        INSERT INTO loose VALUES ('Ann');
        INSERT INTO exact VALUES ('ann'), ('ANN');
        INSERT INTO below VALUES ('ann'), ('ANN');
        DELETE FROM exact WHERE name = 'ann'""",
    )
    assert await run(session, "DELETE FROM below RETURNING name") == [("ANN",)]
    await run(session, "UPDATE loose SET name = 'Anne'")
    assert await run(session, "SELECT name FROM exact") == [("Anne",)]


async def test_a_new_type_is_refused_where_a_new_constraint_would_be(session: Session) -> None:
    for definition in (
        "CREATE TABLE t (name text UNIQUE DEFERRABLE)",
        "CREATE TABLE t (name text, EXCLUDE (name WITH =))",
        "CREATE TABLE t (name text); CREATE UNIQUE INDEX ON t (left(name, 1))",
        "CREATE TABLE t (name text) WITH (shard_key = name)",
    ):
        await run_script(session, definition)
        assert (await failure(session, "ALTER TABLE t ALTER name TYPE text COLLATE any_case")).sqlstate == "0A000"
        await run(session, "DROP TABLE t")
