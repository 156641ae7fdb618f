"""A shard key beside an unchanged primary key: SQL sees only the declared key, and the global index enforces it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from unittest.mock import PropertyMock, patch

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.asynchronous import async_fixture
from tests.inprocess import failure, hashed, run, run_script, running_node, session_of
from tests.planting import entries, findings_of, plant

SHARDED = "WITH (shard_key = 'tenant')"
COLUMNS = "id int, tenant int, name text UNIQUE, n int DEFAULT 0"
ROWS = "INSERT INTO t SELECT g, nullif(g % 4, 0), 'n' || g FROM generate_series(1, 40) g"
CHILD = """CREATE TABLE child (id int PRIMARY KEY, tenant int, t int REFERENCES t ON UPDATE SET NULL);
CREATE INDEX child_t ON child (t); INSERT INTO child VALUES (1, 3, 5); ALTER TABLE child SET (shard_key = 'tenant')"""
PLAIN = f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id)); {ROWS}"
WAYS = {
    "created": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id)) {SHARDED}; {ROWS}",
    "altered": f"{PLAIN}; ALTER TABLE t SET (shard_key = 'tenant')",
    "dumped": f"CREATE TABLE t ({COLUMNS}) {SHARDED}; {ROWS}; ALTER TABLE ONLY t ADD PRIMARY KEY (id)",
    "resharded": f"{PLAIN}; ALTER TABLE t SET (shard_key = 'name, id'); ALTER TABLE t SET (shard_key = 'tenant')",
    "rekeyed": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id, n)) {SHARDED}; {ROWS};"
    " ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id); ALTER TABLE t ALTER n DROP NOT NULL",
}
CATALOGS = (
    "SELECT pg_get_indexdef(indexrelid), indisprimary, indisunique, indkey::text FROM pg_index"
    " WHERE indrelid = 't'::regclass ORDER BY 1",
    "SELECT conname, contype, conkey::text, conindid::regclass::text, pg_get_constraintdef(oid) FROM pg_constraint"
    " WHERE conrelid IN ('t'::regclass, 'child'::regclass) AND contype <> 'n' ORDER BY 1",
    "SELECT constraint_name, column_name FROM information_schema.key_column_usage WHERE table_name = 't' ORDER BY 1",
    "SELECT attname, attnotnull FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 ORDER BY attnum",
    "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1",
    "SELECT pg_get_replica_identity_index('t')::text",
    "SELECT id, ctid::text FROM t ORDER BY id",
)


@async_fixture
async def session() -> AsyncIterator[Session]:
    async with running_node(hashed(4)) as node:
        yield session_of(node)


async def sharded(session: Session, way: str = "created") -> None:
    await run_script(session, f"{WAYS[way]}; {CHILD}")


async def plan(session: Session, sql: str) -> str:
    return "\n".join(line for (line,) in await run(session, f"EXPLAIN (COSTS OFF) {sql}"))


def row_key(session: Session, name: str = "t") -> list[int]:
    return [part.column_id for part in session.catalog.table("public", name, ()).indexes[0].columns]


@pytest.mark.parametrize("way", WAYS)
async def test_the_catalogs_show_what_they_show_without_a_shard_key(session: Session, way: str) -> None:
    await run_script(session, f"{PLAIN}; {CHILD}")
    expected = [await run(session, query) for query in CATALOGS]
    await run(session, "DROP TABLE t, child")
    await sharded(session, way)
    assert row_key(session) == [2, 1]
    assert [await run(session, query) for query in CATALOGS] == expected
    assert await findings_of(session.instance) == []
    await run(session, "ALTER TABLE t RESET (shard_key)")
    assert row_key(session) == [1]
    assert [await run(session, query) for query in CATALOGS] == expected
    assert await findings_of(session.instance) == []


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t VALUES (5, 1)",
        "INSERT INTO t VALUES (5, 2)",
        "INSERT INTO t VALUES (5, NULL, 'n6')",
        "INSERT INTO t VALUES (50, 1), (5, 1), (50, 2)",
        "UPDATE t SET id = 5 WHERE id = 9",
        "UPDATE t SET id = 5, tenant = 3 WHERE tenant = 2 AND id = 6",
        "INSERT INTO t VALUES (50, 1, 'n6') ON CONFLICT (name) DO UPDATE SET id = 5",
    ],
)
async def test_an_id_is_unique_across_tenants(session: Session, statement: str) -> None:
    await sharded(session)
    for _ in range(2):  # the second execution has a fast path
        error = await failure(session, statement)
        assert (error.sqlstate, error.constraint, error.detail) == ("23505", "t_pkey", "Key (id)=(5) already exists.")


@pytest.mark.parametrize("tenants", [(1, 1), (1, 2), (None, None)])
async def test_a_new_primary_key_names_its_duplicate(session: Session, tenants: tuple[int, int]) -> None:
    await run(session, f"CREATE TABLE t (id int, tenant int) {SHARDED}")
    await run(session, "INSERT INTO t VALUES (5, $1), (5, $2)", tenants)
    error = await failure(session, "ALTER TABLE t ADD PRIMARY KEY (id)")
    assert (error.message, error.detail) == ('could not create unique index "t_pkey"', "Key (id)=(5) is duplicated.")


async def test_the_row_key_is_no_constraint(session: Session) -> None:
    await sharded(session)
    pair = "CREATE TABLE pair (tenant int, id int, FOREIGN KEY (tenant, id) REFERENCES t (tenant, id))"
    assert (await failure(session, pair)).sqlstate == "42830"
    assert (
        await failure(session, "INSERT INTO t VALUES (5, 1) ON CONFLICT (tenant, id) DO NOTHING")
    ).sqlstate == "42P10"
    await run_script(session, f"CREATE UNIQUE INDEX two ON t (tenant, id); {pair}; INSERT INTO pair VALUES (2, 6)")
    assert (await failure(session, "DROP INDEX two")).sqlstate == "2BP01"
    assert (await failure(session, "UPDATE t SET tenant = 3 WHERE id = 6")).sqlstate == "23503"
    assert (await failure(session, "ALTER TABLE t DROP CONSTRAINT t_pkey")).sqlstate == "2BP01"


async def test_statements_use_the_declared_key(session: Session) -> None:
    await sharded(session)
    assert await run(session, "SELECT name, count(*) FROM t WHERE id = 8 GROUP BY id") == [("n8", 1)]
    assert await run(session, "INSERT INTO t VALUES (5, 2), (5, 1), (50, 1) ON CONFLICT DO NOTHING RETURNING id") == [
        (50,)
    ]
    moving = "ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant"
    await run(session, f"INSERT INTO t SELECT g, 9 FROM generate_series(1, 60) g {moving}")
    assert await run(session, "SELECT count(*), count(name) FROM t WHERE tenant = 9") == [(60, 40)]
    assert (await failure(session, f"INSERT INTO t VALUES (5, 1), (5, 2) {moving}")).sqlstate == "21000"
    await run(session, "UPDATE t SET tenant = NULL")
    assert await run(session, "SELECT t FROM child") == [(5,)], "a move fires no referential action"
    assert (await failure(session, "DELETE FROM t WHERE id = 5")).sqlstate == "23503"
    await run_script(
        session,
        "BEGIN; DECLARE c CURSOR FOR SELECT FROM t WHERE id = 7; MOVE c; UPDATE t SET tenant = 1 WHERE CURRENT OF c;"
        " UPDATE t SET n = 3 WHERE CURRENT OF c; COMMIT",
    )
    assert await run(session, "SELECT id, n FROM t WHERE tenant = 1") == [(7, 3)]
    assert await findings_of(session.instance) == []


async def test_a_ctid_is_looked_up_in_the_global_index(session: Session) -> None:
    await sharded(session)
    await run(session, "INSERT INTO t VALUES (-1, 1)")
    assert "Index Scan using t_pkey" in await plan(session, "SELECT name FROM t WHERE ctid = '(0,8)'")
    assert await run(session, "SELECT name FROM t WHERE ctid = '(0,8)'") == [("n8",)]
    some = "DELETE FROM t WHERE ctid = ANY (ARRAY(SELECT ctid FROM t WHERE id < 3)) RETURNING id"
    assert sorted(await run(session, some)) == [(-1,), (1,), (2,)]


@pytest.mark.parametrize(
    ("statement", "path"),
    [
        ("SELECT * FROM t WHERE tenant = 1 AND id = 5", "read_by_key"),
        ("SELECT * FROM t WHERE id = 5", "short_query"),
        ("UPDATE t SET n = 1 WHERE tenant = 1 AND id = 5", "one_row"),
        ("UPDATE t SET tenant = 1, n = 1 WHERE tenant = 1 AND id = 5", "one_row"),
    ],
)
async def test_a_key_is_read_on_a_fast_path(session: Session, statement: str, path: str) -> None:
    await sharded(session)
    text = await plan(session, statement)
    assert "Index Get using t_pkey on t" in text
    assert text.endswith(f"Fast Path: {path}")


async def test_the_fast_path_leaves_a_new_tenant_to_the_general_path(session: Session) -> None:
    await run_script(session, f"{WAYS['created']}; CREATE TABLE tenant (id int PRIMARY KEY)")
    await run_script(
        session, "INSERT INTO tenant VALUES (1), (2), (3); ALTER TABLE t ADD FOREIGN KEY (tenant) REFERENCES tenant"
    )
    save = "UPDATE t SET tenant = $1, n = n + 1 WHERE tenant = $2 AND id = 5"
    for new, old in ((1, 1), (1, 1), (2, 1), (2, 1), (2, 2)):
        await run(session, save, (new, old))
    assert await run(session, "SELECT tenant, n FROM t WHERE id = 5") == [(2, 4)]
    assert (await failure(session, "UPDATE t SET tenant = 4 WHERE tenant = 2 AND id = 5")).sqlstate == "23503"
    assert await findings_of(session.instance) == []


async def test_a_deleted_parent_finds_its_children_by_a_global_index(session: Session) -> None:
    await sharded(session)
    with patch("shardforge.sql.execute.constraints.referring_rows.filter_of_owner") as full_scan:
        await run(session, "DELETE FROM t WHERE id = 6")
        assert (await failure(session, "DELETE FROM t WHERE id = 5")).sqlstate == "23503"
    full_scan.assert_not_called()


LOOSE = "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ("ALTER TABLE t ALTER id TYPE bigint USING id * 2", [2, 1]),
        ('ALTER TABLE t ALTER id TYPE text COLLATE "de-x-icu"', [2, 1]),
        (f"{LOOSE}; ALTER TABLE t ALTER id TYPE text COLLATE loose", [2, 2000]),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey", [2, 2000]),
        ("ALTER TABLE t DROP id", [2, 2000]),
        ("ALTER TABLE t ALTER tenant TYPE bigint", [2, 1]),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, tenant)", [1, 2]),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id) DEFERRABLE", [2, 2000]),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD k serial PRIMARY KEY", [2, 5]),
        ("ALTER TABLE t SET (shard_key = 'id')", [1]),
        ("REINDEX TABLE t", [2, 1]),
        ("REINDEX INDEX CONCURRENTLY t_pkey", [2, 1]),
        ("CREATE TABLE heir () INHERITS (t); CREATE TABLE child (t int REFERENCES t)", [2, 1]),
    ],
)
async def test_the_row_key_follows_later_changes(session: Session, change: str, key: list[int]) -> None:
    await run_script(session, f"{WAYS['created']}; DELETE FROM t WHERE tenant IS NULL")
    await run_script(session, change)
    assert row_key(session) == key
    await run(session, "UPDATE t SET tenant = tenant + 1")
    assert await run(session, "SELECT count(*), sum(tenant) FROM t") == [(30, 90)]
    assert await findings_of(session.instance) == []


async def test_partitions_have_row_keys_of_their_own(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, tenant int) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); INSERT INTO t VALUES (1, 1), (2, 1);
        ALTER TABLE t SET (shard_key = 'tenant'); CREATE TABLE high PARTITION OF t DEFAULT;
        CREATE TABLE child (t int REFERENCES t ON UPDATE CASCADE); INSERT INTO child VALUES (1), (2);
        INSERT INTO t VALUES (1, 2) ON CONFLICT (id) DO UPDATE SET tenant = 2;
        UPDATE t SET id = 12, tenant = 3 WHERE id = 2""",
    )
    assert row_key(session, "low") == row_key(session, "high") == [2, 1]
    assert await run(session, "SELECT id, tenant FROM child JOIN t ON id = child.t ORDER BY id") == [(1, 2), (12, 3)]
    assert (await failure(session, "INSERT INTO t VALUES (12, 1)")).constraint == "high_pkey"
    assert await findings_of(session.instance) == []


async def test_verify_finds_an_id_in_two_tenants(session: Session) -> None:
    await run_script(session, f"CREATE TABLE t (id int PRIMARY KEY, tenant int) {SHARDED}; INSERT INTO t VALUES (5, 1)")
    assert len(await entries(session, "t", "t_pkey")) == 1
    await plant(session, "t", "5, 2")
    [found] = [one for one in await findings_of(session.instance) if one.problem == "duplicates"]
    assert (found.name, found.count) == ("t_pkey", 1)
    assert "row (id)=(5)" in found.keys[0]


async def test_a_restored_table_has_both_keys(session: Session, tmp_path) -> None:
    await sharded(session)
    archive = await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)
    await creation.create(LocalCluster(session.instance), archive)
    async with running_node() as other:
        restored = session_of(other)
        await recovery.restore(LocalCluster(other.instance), archive)
        assert await run(restored, "SELECT id, tenant FROM t WHERE id IN (5, 8) ORDER BY id") == [(5, 1), (8, None)]
        assert (await failure(restored, "INSERT INTO t VALUES (5, 2)")).constraint == "t_pkey"
        assert await findings_of(other.instance) == []


async def test_the_stored_form_waits_for_the_cluster_version() -> None:
    with patch.object(VersionGate, "version", PropertyMock(return_value=OLDEST), create=True):
        async with running_node() as node:
            session = session_of(node)
            await run_script(
                session,
                f"CREATE TABLE keyed (id int PRIMARY KEY, tenant int); CREATE TABLE bare (LIKE keyed) {SHARDED}",
            )
            for statement in (
                f"CREATE TABLE t (id int PRIMARY KEY, tenant int) {SHARDED}",
                "ALTER TABLE keyed SET (shard_key = 'tenant')",
                "ALTER TABLE bare ADD PRIMARY KEY (id)",
            ):
                error = await failure(session, statement)
                assert (error.sqlstate, "not part of the primary key" in error.message) == ("55000", True)
