"""Across rewrites, truncations and drops, a consumer gets the changes that PostgreSQL would send, and no others."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.sql.ddl.replication import storages
from shardforge.sql.replication import pgoutput
from shardforge.versions import NEWEST
from tests.unit.sql.replication.mirrors import mirror, rows
from tests.unit.sql.replication.streams import CREATE
from tests.unit.sql.replication.test_journal import source

FILLED = (
    "CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TABLE t (id int PRIMARY KEY, v mood);"
    "INSERT INTO t VALUES (1, 'sad'), (2, 'sad'); CREATE TABLE bare (id int); INSERT INTO bare VALUES (1);"
    "CREATE TABLE root (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE leaf (id int PRIMARY KEY);"
    "INSERT INTO leaf VALUES (1)"
)
PUBLISHED = "FOR TABLE t, bare, root WITH (publish_via_partition_root)"
REWRITE = "ALTER TABLE t ALTER id TYPE bigint USING id + 0"
CHANGES = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
SENT = {
    REWRITE: "",
    f"{REWRITE}; UPDATE t SET v = 'glad' WHERE id = 1": "U t 1 glad",
    f"DELETE FROM t WHERE id = 1; {REWRITE}": "D t [1]",
    f"INSERT INTO t VALUES (3); {REWRITE}; UPDATE t SET id = 4 WHERE id = 3; {REWRITE}; DELETE FROM t WHERE id = 4": (
        "I t 3, U t [3] 4, D t [4]"
    ),
    f"ALTER TABLE t ADD m int; UPDATE t SET m = 7 WHERE id = 1; {REWRITE}; ALTER TABLE t DROP m": "U t 1 sad 7",
    "UPDATE t SET v = 'glad' WHERE id = 1; ALTER TABLE t ALTER v TYPE text; DROP TYPE mood;"
    "UPDATE t SET v = 'x' WHERE id = 2": "U t 1 glad, U t 2 x",
    "CREATE TYPE brief AS ENUM ('b'); ALTER TABLE t ALTER v TYPE brief USING NULL; INSERT INTO t VALUES (3, 'b');"
    "ALTER TABLE t ALTER v TYPE text; DROP TYPE brief": "I t 3 b",
    "DELETE FROM t WHERE id = 1; ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (2);"
    "ALTER TABLE bare ADD PRIMARY KEY (id); UPDATE bare SET id = 2": "D t [1], I t 2, U bare [1] 2",
    f"TRUNCATE t; INSERT INTO t VALUES (3); {REWRITE}; INSERT INTO t VALUES (4)": "T t, I t 3, I t 4",
    f"{REWRITE}; INSERT INTO t VALUES (3); TRUNCATE t, bare RESTART IDENTITY": "I t 3, T t bare restart",
    "TRUNCATE t; INSERT INTO t VALUES (3); TRUNCATE t; INSERT INTO t VALUES (4); TRUNCATE t": (
        "T t, I t 3, T t, I t 4, T t"
    ),
    f"SAVEPOINT s; TRUNCATE t; {REWRITE}; ROLLBACK TO s; INSERT INTO t VALUES (3)": "I t 3",
    "ALTER TABLE t ADD m int; INSERT INTO t VALUES (3, 'sad', 7); DELETE FROM t WHERE id = 3; DROP TABLE t, bare;"
    "DROP TYPE mood": "I t 3 sad 7, D t [3]",
    "ALTER TABLE root ATTACH PARTITION leaf DEFAULT; INSERT INTO root VALUES (2); DELETE FROM root WHERE id = 1": (
        "I root 2, D root [1]"
    ),
    "ALTER PUBLICATION p ADD TABLE leaf; INSERT INTO leaf VALUES (2)": "I leaf 2",
    "ALTER TABLE t ADD m int; INSERT INTO t VALUES (3); ALTER PUBLICATION p DROP TABLE t": "I t 3",
    "ALTER PUBLICATION p DROP TABLE t; DELETE FROM t; INSERT INTO t VALUES (3)": "",
    "ALTER PUBLICATION p DROP TABLE t; DELETE FROM t; ALTER PUBLICATION p ADD TABLE t; INSERT INTO t VALUES (3)": (
        "I t 3"
    ),
    f"ALTER PUBLICATION p DROP TABLE t; {REWRITE}; DELETE FROM t; ALTER PUBLICATION p ADD TABLE t": "",
    "ALTER TABLE bare REPLICA IDENTITY FULL; UPDATE bare SET id = 2; ALTER TABLE bare REPLICA IDENTITY DEFAULT": (
        "U bare [1] 2"
    ),
    "ALTER PUBLICATION p DROP TABLE t; TRUNCATE t; INSERT INTO t VALUES (1); ALTER PUBLICATION p ADD TABLE t;"
    "INSERT INTO t VALUES (3)": "I t 3",
    "INSERT INTO t VALUES (3); ALTER TABLE t RENAME TO old; INSERT INTO bare VALUES (2); ALTER TABLE bare RENAME TO t;"
    "ALTER TABLE old RENAME TO bare; DELETE FROM bare WHERE id = 1; TRUNCATE bare": "D t [1], I t 3, I bare 2, T t",
    "ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (3); SAVEPOINT s; ALTER TABLE u RENAME TO w; ROLLBACK TO s": (
        "I u 3"
    ),
}


async def told(client):
    """The slot's changes in short: the kind, the table, the old key if it is sent, and the new values."""
    names, found = {}, []
    for (data,) in await client.fetch(f"SELECT data FROM {CHANGES}"):
        message = bytes(pgoutput.DATA_HEADER) + data
        if data[0] == pgoutput.RELATION:
            relation = pgoutput.read_relation(message)
            names[relation.oid] = relation.name
        elif data[0] == pgoutput.TRUNCATE:
            oids, restart = pgoutput.read_truncate(message)
            found.append(" ".join(["T", *map(names.get, oids), *["restart"] * restart]))
        elif data[0] in pgoutput.ROW_CHANGE_KINDS:
            kind, oid, old, new = pgoutput.read_change(message)
            found.append(" ".join([chr(kind), names[oid], *([f"[{old[0]}]"] if old else []), *filter(None, new or ())]))
    return ", ".join(found)


@pytest.mark.parametrize("text", SENT, ids=range(len(SENT)))
async def test_only_the_real_changes_are_sent(text):
    async with source(FILLED, PUBLISHED) as made:
        await made.run(f"BEGIN; {text}; COMMIT")
        assert await told(made.client) == SENT[text]


async def test_a_subscriber_keeps_its_rows_and_its_own_columns_across_a_migration():
    async with mirror() as both:
        await both.source.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1), (2, 2)")
        await both.copy.execute("CREATE TABLE t (id int PRIMARY KEY, n bigint, remark text)")
        await both.at_both("CREATE TABLE bare (n int)")
        await both.source.execute("INSERT INTO bare VALUES (1)")
        await both.subscribe("FOR ALL TABLES WITH (publish = 'update, delete')")
        await both.copy.execute("UPDATE t SET remark = 'kept'")
        await both.source.execute(
            "ALTER TABLE t ALTER n TYPE bigint; UPDATE t SET n = 0 WHERE id = 1;"
            "ALTER TABLE bare REPLICA IDENTITY FULL; UPDATE bare SET n = 2; ALTER TABLE bare REPLICA IDENTITY DEFAULT"
        )
        await both.same("bare")
        assert await rows(both.copy, "t") == ["(1,0,kept)", "(2,2,kept)"]


@pytest.mark.slow
async def test_a_bulk_load_arrives_between_a_truncation_and_a_rewrite():
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int PRIMARY KEY, v text)")
        await both.subscribe()
        await both.source.execute("BEGIN; INSERT INTO t VALUES (-1); TRUNCATE t")
        await both.source.copy_records_to_table("t", records=[(n, "x" * 1000) for n in range(1500)])
        await both.source.execute(f"DELETE FROM t WHERE id < 9; {REWRITE}; UPDATE t SET v = 'y' WHERE id < 99; COMMIT")
        await both.same("t")


async def test_a_rewrite_whose_table_is_published_meanwhile_must_be_retried(both):
    one, other = await both.connect(), await both.connect()
    await one.execute(FILLED)
    await one.execute(f"BEGIN; {REWRITE}; DELETE FROM t WHERE id = 1")
    await other.execute("CREATE PUBLICATION p FOR ALL TABLES")
    await other.execute(CREATE)
    with pytest.raises(asyncpg.SerializationError):
        await one.execute("COMMIT")
    await one.execute(f"{REWRITE}; DELETE FROM t WHERE id = 1")
    assert await told(other) == "D t [1]"


async def test_amid_an_upgrade_a_rewrite_with_changes_is_refused_and_a_truncation_is_sent(monkeypatch):
    monkeypatch.setattr(storages, "_SINCE", NEWEST + 1)
    monkeypatch.setattr(storages, "too_early", lambda what, _, real=storages.too_early: real(what, NEWEST))
    async with source(FILLED, PUBLISHED) as made:
        with pytest.raises(asyncpg.ObjectNotInPrerequisiteStateError, match="rewrites published table"):
            await made.run(f"{REWRITE}; DELETE FROM t WHERE id = 1")
        await made.run(REWRITE)
        await made.run("DELETE FROM t WHERE id = 1; TRUNCATE t; INSERT INTO t VALUES (3)")
        assert await told(made.client) == "D t [1], T t, I t 3"


async def test_a_detached_partition_is_followed_only_if_it_comes_back():
    attach, detach = "ALTER TABLE root ATTACH PARTITION leaf DEFAULT", "ALTER TABLE root DETACH PARTITION leaf"
    async with source(f"{FILLED}; {attach}", PUBLISHED) as made:
        await made.run(
            f"{detach}; CREATE TABLE one PARTITION OF root FOR VALUES IN (1); INSERT INTO root TABLE leaf;"
            f"UPDATE leaf SET id = 2; {attach}; UPDATE root SET id = 3 WHERE id = 2"
        )
        assert await told(made.client) == "D root [1], I root 2, U root [2] 3, I root 1"
        await made.run(f"{detach}; DELETE FROM leaf")
        assert await told(made.client) == ""


async def test_rows_that_exchange_a_deferrable_unique_value_are_sent_as_updates():
    filled = "CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE DEFERRABLE); INSERT INTO t VALUES (1, 1), (2, 2)"
    async with source(filled) as made:
        await made.run("UPDATE t SET n = 3 - n")
        assert sorted((await told(made.client)).split(", ")) == ["U t 1 2", "U t 2 1"]


async def test_a_transaction_cannot_filter_its_earlier_changes_by_altering_their_publication():
    async with source(FILLED, "FOR TABLE t WHERE (id > 0)") as made:
        for altered in ("SET (publish = 'update')", "SET TABLE t WHERE (id > 5)", "SET TABLE t"):
            with pytest.raises(asyncpg.FeatureNotSupportedError, match="has changed"):
                await made.run(f"INSERT INTO t VALUES (3); ALTER PUBLICATION p {altered}")
        await made.run("INSERT INTO t VALUES (3); ALTER PUBLICATION p ADD TABLE bare; ALTER TABLE t RENAME id TO k")
        await made.run("ALTER PUBLICATION p SET TABLE t WHERE (k > 4); INSERT INTO t VALUES (4), (5)")
        assert await told(made.client) == "I t 3, I t 5"


LEAVE, RETURN = "ALTER PUBLICATION p DROP TABLE t", "ALTER PUBLICATION p ADD TABLE t"
INSERT, PUBLISH = "INSERT INTO t VALUES (3)", "ALTER PUBLICATION p SET (publish = '{}')".format
MISREPORTED = [
    f"{PUBLISH('insert')}; DELETE FROM t; {PUBLISH('insert, delete')}",
    f"{INSERT}; {LEAVE}; {RETURN} WHERE (id > 5)",
    f"{INSERT}; {LEAVE}; DELETE FROM t WHERE id = 1; {RETURN}",
    f"{INSERT}; {LEAVE}; DO 'BEGIN DELETE FROM t; END'",
    f"TRUNCATE t; {INSERT}; {LEAVE}",
    f"{INSERT}; DROP PUBLICATION p; DELETE FROM t",
]


@pytest.mark.parametrize("text", MISREPORTED, ids=range(len(MISREPORTED)))
async def test_a_transaction_cannot_reveal_or_lose_changes_by_altering_their_publication(text):
    async with source(FILLED) as made:
        with pytest.raises(asyncpg.FeatureNotSupportedError, match="has changed"):
            await made.run(text)


async def test_no_enum_label_of_a_changed_row_is_sent_as_another_value_s():
    rename = "ALTER TYPE mood RENAME VALUE '{}' TO '{}'".format
    swap = f"{rename('sad', 'old')}; {rename('glad', 'sad')}; {rename('old', 'glad')}"
    nested = "CREATE DOMAIN moods AS mood[]; CREATE TYPE pair AS (v moods); CREATE TABLE deep (v pair)"
    async with source(f"{FILLED}; {nested}", "FOR TABLE t, bare, deep") as made:
        for change in ("INSERT INTO t VALUES (3, 'glad')", "INSERT INTO deep VALUES (ROW('{glad}'))"):
            with pytest.raises(asyncpg.FeatureNotSupportedError, match="has changed"):
                await made.run(f"{change}; {swap}")
        await made.run(f"INSERT INTO bare VALUES (2); {swap}; INSERT INTO t VALUES (3, 'glad')")
        await made.run(f"INSERT INTO t VALUES (4, 'glad'); {rename('glad', 'happy')}; ALTER TYPE mood ADD VALUE 'glad'")
        assert sorted((await told(made.client)).split(", ")) == ["I bare 2", "I t 3 glad", "I t 4 happy"]


async def test_a_changed_table_may_leave_its_publication_and_return():
    async with source(FILLED, "FOR TABLE t, bare") as made:
        await made.run(
            f"BEGIN; {INSERT}; SAVEPOINT s; {LEAVE}; ROLLBACK TO s; INSERT INTO t VALUES (4); {LEAVE}; TABLE t;"
            f"INSERT INTO bare VALUES (2); {RETURN}; INSERT INTO t VALUES (5); {PUBLISH('insert,update,delete')}; END"
        )
        assert sorted((await told(made.client)).split(", ")) == ["I bare 2", "I t 3", "I t 4", "I t 5"]


async def test_changes_go_out_under_the_name_that_the_subscriber_knows():
    attach = "ALTER TABLE root ATTACH PARTITION leaf DEFAULT"
    async with source(f"{FILLED}; {attach}", "FOR ALL TABLES") as made:
        via_root = "ALTER PUBLICATION p SET (publish_via_partition_root)"
        with pytest.raises(asyncpg.FeatureNotSupportedError, match="has changed"):
            await made.run(f"INSERT INTO root VALUES (2); {via_root}")
        await made.run(f"{via_root}; INSERT INTO root VALUES (3); ALTER TABLE root RENAME TO top")
        await made.run("CREATE TABLE next AS TABLE bare; DROP TABLE bare; ALTER TABLE next RENAME TO bare")
        await made.run("INSERT INTO bare VALUES (4)")
        assert await told(made.client) == "I root 3, I next 1, I bare 4"
        await made.run("INSERT INTO bare VALUES (5); ALTER SCHEMA public RENAME TO former")
        sent = [data for (data,) in await made.client.fetch(f"SELECT data FROM {CHANGES}")]
        assert [b"public\0bare" in data for data in sent if data[0] == pgoutput.RELATION] == [True]


async def test_a_partition_that_is_reloaded_while_it_is_detached_is_truncated_first():
    attach, detach = "ALTER TABLE root ATTACH PARTITION leaf DEFAULT", "ALTER TABLE root DETACH PARTITION leaf"
    async with source(f"{FILLED}; {attach}", "FOR TABLE root") as made:
        await made.run(f"{detach}; TRUNCATE leaf; INSERT INTO leaf VALUES (1); {attach}")
        assert await told(made.client) == "T leaf, I leaf 1"


async def test_a_migration_s_scratch_table_is_not_sent():
    async with source(FILLED, "FOR ALL TABLES") as made:
        await made.run(
            "CREATE TABLE scratch AS TABLE bare; TRUNCATE scratch; INSERT INTO scratch VALUES (2); "
            "ALTER TABLE bare ADD n int; INSERT INTO bare TABLE scratch; DROP TABLE scratch"
        )
        assert await told(made.client) == "I bare 2"


ATTACH, DETACH = "ALTER TABLE root ATTACH PARTITION leaf DEFAULT", "ALTER TABLE root DETACH PARTITION leaf"
PARTED = (
    "CREATE TABLE root (id int PRIMARY KEY, a int, b int) PARTITION BY LIST (id);"
    "CREATE TABLE leaf PARTITION OF root DEFAULT; INSERT INTO root VALUES (1), (2);"
    "CREATE TABLE t (LIKE root INCLUDING ALL)"
)
VIA_ROOT = "WITH (publish_via_partition_root)"
ADD, RETYPE = "INSERT INTO root VALUES (3)", "ALTER TABLE {} ALTER a TYPE bigint".format
SWAP = "ALTER TABLE root RENAME a TO x; ALTER TABLE root RENAME b TO a; ALTER TABLE root RENAME x TO b"
NINTH = "CREATE TABLE nine PARTITION OF root FOR VALUES IN (9); INSERT INTO root VALUES (9)"
REFUSED = {
    "FOR TABLE root": [
        f"{ADD}; {DETACH}; DELETE FROM leaf",
        f"{ADD}; {SWAP}",
        f"{ADD}; ALTER TABLE root RENAME a TO x; ALTER TABLE root ADD a int",
        f"{ADD}; ALTER TABLE root DROP a; ALTER TABLE root RENAME b TO a",
        f"{ADD}; ALTER PUBLICATION p SET TABLE root, leaf (id)",
        f"TRUNCATE leaf; {ADD}; {DETACH}",
        f"{RETYPE('root')}; {ADD}; {DETACH}",
        f"{NINTH}; ALTER TABLE root DETACH PARTITION nine",
        f"{DETACH}; {ATTACH}; {ADD}; {DETACH}",
        f"{RETYPE('root')}; {DETACH}; DELETE FROM leaf; {ATTACH}",
        f"SAVEPOINT s; {DETACH}; ROLLBACK TO s; {ADD}; {DETACH}; DELETE FROM leaf",
    ],
    f"FOR TABLE root {VIA_ROOT}; CREATE PUBLICATION q FOR TABLE t": [
        "INSERT INTO t VALUES (5); DELETE FROM t; ALTER PUBLICATION p ADD TABLE t",
        "INSERT INTO t VALUES (5); DELETE FROM t; ALTER TABLE root ATTACH PARTITION t FOR VALUES IN (5)",
        f"{DETACH}; TRUNCATE leaf; INSERT INTO leaf VALUES (1); {ATTACH}",
    ],
    f"FOR ALL TABLES {VIA_ROOT}": [
        f"{ADD}; {DETACH}",
        "INSERT INTO t VALUES (5); ALTER TABLE root ATTACH PARTITION t FOR VALUES IN (5)",
        f"{DETACH}; TRUNCATE leaf; {ATTACH}",
    ],
}


@pytest.mark.parametrize("published", REFUSED, ids=range(len(REFUSED)))
async def test_a_transaction_whose_changes_would_be_misreported_cannot_commit(published):
    async with source(PARTED, published) as made:
        for text in REFUSED[published]:
            with pytest.raises(asyncpg.FeatureNotSupportedError, match="separate transactions"):
                await made.run(f"BEGIN; {text}; COMMIT")
        assert await told(made.client) == ""


async def test_copy_into_a_changed_and_detached_partition_cannot_commit():
    async with source(PARTED, "FOR TABLE root") as made:
        await made.run(f"BEGIN; {ADD}; {DETACH}")
        await made.client.copy_records_to_table("leaf", records=[(4, 0, 0)])
        with pytest.raises(asyncpg.FeatureNotSupportedError, match="has changed"):
            await made.run("COMMIT")


async def test_another_session_s_change_of_a_publication_does_not_fail_a_writer(both):
    one, other = await both.connect(), await both.connect()
    await one.execute(f"{PARTED}; CREATE PUBLICATION p FOR TABLE t")
    await one.execute(f"BEGIN; {INSERT}; CREATE TABLE unrelated ()")
    await other.execute("CREATE PUBLICATION q FOR ALL TABLES")
    await one.execute("COMMENT ON TABLE unrelated IS 'x'; COMMIT")
    assert await other.fetchval("SELECT id FROM t") == 3


def split(key):
    return (
        f"{DETACH}; CREATE TABLE only{key} PARTITION OF root FOR VALUES IN ({key});"
        f"WITH moved AS (DELETE FROM leaf WHERE id = {key} RETURNING *) INSERT INTO root TABLE moved; {ATTACH}"
    )


MIGRATIONS = {
    f"{ADD}; {split(1)}; {split(2)}": "D root [1], D root [2], I root 1, I root 2, I root 3",
    "ALTER TABLE root ADD c int; UPDATE root SET c = 7 WHERE id = 3; ALTER TABLE root DROP a;"
    "ALTER TABLE root RENAME c TO a": "U root 3 7",
    f"{RETYPE('root')}; UPDATE root SET a = 8 WHERE id = 3": "U root 3 8",
    "CREATE TABLE five (LIKE root INCLUDING ALL); INSERT INTO five VALUES (5);"
    "ALTER TABLE root ATTACH PARTITION five FOR VALUES IN (5)": "I root 5",
    f"{SWAP}; DELETE FROM root WHERE id = 5": "D root [5]",
    f"SAVEPOINT s; {SWAP}; DELETE FROM root; {DETACH}; ROLLBACK TO s; COMMENT ON TABLE root IS 'x'": "",
}


@pytest.mark.parametrize(
    "published", [f"FOR TABLE root {VIA_ROOT}", f"FOR ALL TABLES {VIA_ROOT}; CREATE PUBLICATION q FOR TABLE root"]
)
async def test_ordinary_migrations_work_in_one_transaction(published):
    async with source(PARTED, published) as made:
        for text, expected in MIGRATIONS.items():
            await made.run(f"BEGIN; {text}; COMMIT")
            assert ", ".join(sorted((await told(made.client)).split(", "))) == expected


@pytest.mark.parametrize("published", ["FOR TABLE root", f"FOR TABLE root {VIA_ROOT}"])
async def test_columns_go_out_under_the_names_of_their_first_change(published):
    rename = "ALTER TABLE root RENAME {} TO {}".format
    async with source(PARTED, published) as made:
        for text, expected in {
            f"{ADD}; {rename('a', 'x')}; {rename('x', 'y')}; {rename('b', 'z')}": "id a b",
            "DELETE FROM root WHERE id = 3": "id y z",
            f"{rename('y', 'a')}; {ADD}; SAVEPOINT s; {rename('a', 'x')}; ROLLBACK TO s; {rename('z', 'b')}": "id a z",
            f"DELETE FROM root; {rename('a', 'x')}; ALTER TABLE root ALTER x TYPE bigint; {ADD}": "id a b",
        }.items():
            await made.run(f"BEGIN; {text}; COMMIT")
            sent = [data for (data,) in await made.client.fetch(f"SELECT data FROM {CHANGES}")]
            tables = [pgoutput.read_relation(bytes(pgoutput.DATA_HEADER) + one) for one in sent if one[:1] == b"R"]
            assert {" ".join(column.name for column in one.columns) for one in tables} == {expected}, text
