"""What is published arrives at a subscriber, whatever a transaction does."""

from __future__ import annotations

import random

import asyncpg
import pytest

from shardforge.sql.execute.dml.journal import Journal
from shardforge.sql.replication import order
from shardforge.sql.subscriptions import applier
from shardforge.txn.feeds import change_watcher
from tests.asynchronous import async_fixture
from tests.unit.sql.replication.mirrors import eventually, mirror, rows

both = async_fixture(mirror)


async def test_every_replica_identity_and_layout_follows_random_transactions(both):
    chance = random.Random(7)
    shapes = {
        "keyed": "(a int PRIMARY KEY, b int, c json)",
        "hashed": "(a int PRIMARY KEY, b int, c json) WITH (sharding = 'hash')",
        "colocated": "(a int PRIMARY KEY, b int, c json) WITH (shard_key = 'a')",
        "indexed": "(a int NOT NULL UNIQUE, b int, c json);"
        "ALTER TABLE indexed REPLICA IDENTITY USING INDEX indexed_a_key",
        "whole": "(a int, b int, c json); ALTER TABLE whole REPLICA IDENTITY FULL",
        "both_ways": "(a int PRIMARY KEY, b int, c json); ALTER TABLE both_ways REPLICA IDENTITY FULL",
        "parted": "(a int PRIMARY KEY, b int, c json) PARTITION BY RANGE (a);"
        "CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (10);"
        "CREATE TABLE high PARTITION OF parted DEFAULT",
    }
    for name, shape in shapes.items():
        await both.at_both(f"CREATE TABLE {name} {shape}")
        await both.source.execute(f"INSERT INTO {name} SELECT g, 0 FROM generate_series(0, 20, 3) g")
    await both.subscribe()
    for _ in range(25):
        statements = []
        for name in chance.choices(list(shapes), k=12):
            a, other = chance.sample(range(20), 2)
            statements += chance.choice(
                [
                    [f"""INSERT INTO {name} VALUES ({a}, NULL, '{{"é": "\\n"}}') ON CONFLICT DO NOTHING"""],
                    [f"UPDATE {name} SET b = {other} WHERE a % 4 = {a % 4}"],
                    [f"DELETE FROM {name} WHERE a = {a}"],
                    [f"DELETE FROM {name} WHERE a = {other}", f"UPDATE {name} SET a = {other} WHERE a = {a}"],
                ]
            )
        await both.source.execute(";".join(statements))
    await both.same(*shapes)


@pytest.mark.interpreted
@pytest.mark.parametrize(("count", "function"), [(3, "lower"), (700, "lower"), (3, "public.own")])
async def test_a_unique_value_is_given_up_before_another_row_takes_it_also_without_a_journal(
    monkeypatch, count, function
):
    monkeypatch.setattr(Journal, "_write", lambda *_: None)
    monkeypatch.setattr(order, "TAKEN_MAX", 100)
    async with mirror() as both:
        await both.at_both(
            "CREATE FUNCTION own(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN"
            " ASSERT current_query() NOT LIKE 'START%', 'it runs as the consumer'; RETURN lower($1); END$$;"
            f"CREATE TABLE t (id int PRIMARY KEY, name text); CREATE UNIQUE INDEX ON t ({function}(name))"
        )
        # A trigger makes the subscriber apply each change alone, as PostgreSQL does.
        await both.copy.execute(
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';"
            "CREATE TRIGGER f AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f();"
            "ALTER TABLE t ENABLE REPLICA TRIGGER f"
        )
        await both.source.execute(f"INSERT INTO t SELECT g, 'n' || g FROM generate_series(1, {count}) g")
        await both.subscribe()
        await both.source.execute(f"UPDATE t SET name = NULL; UPDATE t SET name = 'N' || id % {count} + 1")
        await both.source.execute("DELETE FROM t WHERE name = 'N1'; INSERT INTO t VALUES (-1, 'n1')")
        await both.source.execute("UPDATE t SET name = 'free' WHERE id = 1; INSERT INTO t VALUES (-2, 'n2')")
        await both.same("t")


async def test_a_row_filter_and_a_column_list_hold_for_the_copy_and_for_changes(both):
    await both.at_both("CREATE TABLE t (id int PRIMARY KEY, shown text, secret text DEFAULT 'none')")
    await both.source.execute("INSERT INTO t VALUES (1, 'a', 's'), (11, 'b', 's'), (12, 'c', 's')")
    await both.subscribe("FOR TABLE t (id, shown) WHERE (id > 10)")
    assert await rows(both.copy, "t") == ["(11,b,none)", "(12,c,none)"]
    await both.source.execute("UPDATE t SET id = 13 WHERE id = 1; UPDATE t SET id = 2 WHERE id = 11")
    await both.caught_up()  # these changes name the column as it is now
    await both.at_both("ALTER TABLE t RENAME id TO key")
    await both.source.execute("INSERT INTO t VALUES (3, 'd'), (14, 'e')")
    await both.caught_up()
    assert await rows(both.copy, "t") == ["(12,c,none)", "(13,a,none)", "(14,e,none)"]


async def test_a_row_filter_computes_as_the_version_that_its_database_reports(both):
    await both.source.execute("ALTER DATABASE shardforge SET shardforge.postgresql_version = 18")
    await both.at_both("CREATE TABLE t (id int PRIMARY KEY, j jsonb)")
    await both.subscribe("FOR TABLE t WHERE (j::int IS NULL) WITH (publish = 'insert')")
    await both.caught_up()
    await both.source.execute("INSERT INTO t VALUES (1, 'null'), (2, '2')")
    await both.caught_up()
    assert await rows(both.copy, "t") == ["(1,null)"]


async def test_partitions_go_out_as_their_root_and_into_other_partitions(both):
    await both.at_both("CREATE TABLE t (a int PRIMARY KEY, b text) PARTITION BY LIST (a)")
    await both.copy.execute("CREATE TABLE rest PARTITION OF t DEFAULT")
    await both.source.execute(
        "CREATE TABLE one (b text, a int NOT NULL); ALTER TABLE t ATTACH PARTITION one FOR VALUES IN (1);"
        "INSERT INTO t VALUES (1, 'x')"
    )
    await both.subscribe("FOR TABLE t WITH (publish_via_partition_root)")
    await both.source.execute("CREATE TABLE two PARTITION OF t FOR VALUES IN (2); UPDATE t SET a = 2")
    await both.same("t")
    await both.source.execute("TRUNCATE t; INSERT INTO t VALUES (1, 'y')")
    await both.same("t")


async def test_a_truncate_cascades_into_the_partitions_of_a_table_with_a_foreign_key(both):
    await both.at_both(
        "CREATE TABLE t (a int PRIMARY KEY); CREATE TABLE child (a int REFERENCES t) PARTITION BY LIST (a);"
        "CREATE TABLE part PARTITION OF child DEFAULT"
    )
    await both.source.execute("INSERT INTO t VALUES (1); INSERT INTO child VALUES (1)")
    await both.subscribe()
    await both.source.execute("TRUNCATE t CASCADE")
    await both.same("t", "child")


async def test_old_changes_are_read_by_the_definitions_of_their_time(both):
    await both.at_both("CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TABLE t (a int PRIMARY KEY, b mood, c int)")
    await both.at_both("CREATE TABLE child (a int REFERENCES t); CREATE TABLE gone (a int)")
    await both.subscribe()
    await both.copy.execute("ALTER SUBSCRIPTION s DISABLE")
    await both.copy.execute("ALTER TABLE t ADD d int")
    for text in (
        "INSERT INTO t VALUES (1, 'sad', 1); INSERT INTO child VALUES (1)",
        "TRUNCATE t, child; INSERT INTO t VALUES (2, 'sad', 2)",
        "ALTER TABLE t ADD d int; INSERT INTO t VALUES (3, 'glad', 3, 3)",
        "ALTER TABLE t ALTER c TYPE bigint",
        "ALTER TABLE t ALTER d TYPE bigint; UPDATE t SET d = 4 WHERE a = 3",
        "INSERT INTO gone VALUES (5)",
        "DROP TABLE gone; ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'; ALTER TABLE t DROP c",
    ):
        await both.source.execute(text)
    await both.copy.execute("ALTER SUBSCRIPTION s ENABLE")
    await both.caught_up()
    assert await rows(both.copy, "t") == ["(2,sad,2,)", "(3,glad,3,4)"]
    assert (await rows(both.copy, "child"), await rows(both.copy, "gone")) == ([], ["(5)"])


async def test_rows_are_sent_across_a_type_change_that_keeps_the_storage(both):
    await both.at_both("CREATE TABLE t (a numeric(3, 1) PRIMARY KEY, b cidr)")
    await both.subscribe()
    widen = "ALTER TABLE t ALTER a TYPE numeric(9, 1), ALTER b TYPE inet"
    await both.copy.execute(widen)
    await both.source.execute("INSERT INTO t VALUES (1, '10/8')")
    await both.source.execute(
        f"INSERT INTO t VALUES (2, '10.0.0.2'); {widen}; INSERT INTO t VALUES (1000, '10.0.0.3/8');"
        " UPDATE t SET a = 2000 WHERE a = 1"
    )
    await both.caught_up()
    assert sorted(await rows(both.copy, "t")) == ["(1000.0,10.0.0.3/8)", "(2.0,10.0.0.2)", "(2000.0,10.0.0.0/8)"]


async def test_transactions_beyond_every_buffer_arrive_whole(monkeypatch):
    monkeypatch.setattr(change_watcher, "HINTS_MAX", 200)
    monkeypatch.setattr(applier, "GATHERED_CHANGES", 300)
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (a int PRIMARY KEY, b int UNIQUE); CREATE TABLE loaded (a int, b text)")
        await both.subscribe()
        await both.source.execute("INSERT INTO t VALUES (0, 0)")
        await both.source.execute(
            "INSERT INTO t SELECT g, g FROM generate_series(1, 2500) g; COMMENT ON TABLE t IS 'x'"
        )
        await both.source.execute("UPDATE t SET b = -b")
        await both.source.copy_records_to_table("loaded", records=[(n, "x" * 1000) for n in range(1500)])
        await both.same("t", "loaded")


async def test_a_backlog_on_disk_goes_on_across_new_storages(monkeypatch):
    monkeypatch.setattr(change_watcher, "HINTS_MAX", 50)
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (a int PRIMARY KEY, b int); CREATE TABLE emptied (a int PRIMARY KEY)")
        await both.subscribe()
        await both.copy.execute("ALTER SUBSCRIPTION s DISABLE")
        for first in range(0, 1200, 300):
            rows_added = f"FROM generate_series({first}, {first + 299}) g"
            await both.source.execute(f"INSERT INTO t SELECT g, 0 {rows_added}")
            await both.source.execute("TRUNCATE emptied")
            await both.source.execute(f"INSERT INTO emptied SELECT g {rows_added}")
            await both.source.execute("UPDATE t SET b = b + 1 WHERE a % 7 = 0")
        await both.copy.execute("ALTER SUBSCRIPTION s ENABLE")
        await both.same("t", "emptied")


async def test_identity_and_generated_columns_are_the_subscribers_own_affair(both):
    await both.at_both(
        "CREATE TABLE t (a int PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY,"
        " g int GENERATED ALWAYS AS (2 * a) STORED,"
        """ "Odd name" char(3), bits bit(2), list int[])"""
    )
    await both.source.execute("""INSERT INTO t (a, "Odd name", bits, list) VALUES (1, 'x', '10', '{{1},{2}}')""")
    await both.subscribe()
    await both.source.execute("UPDATE t SET n = DEFAULT; INSERT INTO t (a) VALUES (2)")
    await both.same("t")


async def test_rows_are_found_by_keys_of_an_extensions_type(both):
    await both.at_both("CREATE EXTENSION ltree; CREATE EXTENSION citext")
    await both.at_both("CREATE TABLE t (path ltree, name citext, list ltree[], n int, PRIMARY KEY (path, name))")
    await both.at_both("CREATE TABLE loose (path ltree PRIMARY KEY DEFERRABLE, n int)")
    await both.source.execute("ALTER TABLE loose REPLICA IDENTITY FULL; INSERT INTO loose VALUES ('a.b', 1)")
    await both.source.execute("INSERT INTO t VALUES ('a.b', 'x', '{a}', 1), ('a.c', 'y', '{}', 1)")
    await both.subscribe()
    await both.source.execute("UPDATE t SET n = 2; DELETE FROM t WHERE name = 'Y'; UPDATE loose SET n = 2")
    await both.same("t", "loose")


async def test_rows_are_found_by_their_values_as_the_subscriber_has_stored_them(both):
    theirs = "k numeric, at timestamp, list numeric[], name text, d numeric"
    ours = "k numeric(9,2), at timestamp(0), list numeric(4,1)[], name varchar(2), d tenths"
    await both.copy.execute("CREATE DOMAIN tenths AS numeric(4,1)")
    for name, key in (("keyed", ", PRIMARY KEY (k, at)"), ("whole", "")):
        await both.source.execute(f"CREATE TABLE {name} ({theirs}{key})")
        await both.copy.execute(f"CREATE TABLE {name} ({ours}{key})")
    await both.source.execute("ALTER TABLE whole REPLICA IDENTITY FULL; CREATE TABLE texts (k numeric PRIMARY KEY)")
    await both.copy.execute("CREATE TABLE texts (k text PRIMARY KEY)")
    await both.subscribe()
    row = "g + 0.004, '2020-01-01 00:00:00.7', '{1.26}', 'ab  ', 2 FROM generate_series(1, 2) g"
    for text in (f"INSERT INTO @ SELECT {row}", "UPDATE @ SET d = 3.33 WHERE k < 2; DELETE FROM @ WHERE k > 2"):
        await both.source.execute(";".join(text.replace("@", name) for name in ("keyed", "whole")))
        await both.caught_up()
    await both.source.execute("INSERT INTO texts VALUES (1.0); UPDATE texts SET k = 1.00")
    await both.same("texts")
    for name in ("keyed", "whole"):
        assert await rows(both.copy, name) == ['(1.00,"2020-01-01 00:00:01",{1.3},ab,3.3)']
    assert await both.copy.fetchval("SELECT missing_rows FROM pg_stat_subscription") == 0


async def test_changes_that_find_no_row_are_counted_durably(both):
    await both.copy.execute("ALTER DATABASE copy SET shardforge.postgresql_version = 18")
    await both.at_both("CREATE TABLE t (a int PRIMARY KEY, b int); CREATE TABLE whole (a int)")
    await both.source.execute("ALTER TABLE whole REPLICA IDENTITY FULL; INSERT INTO whole VALUES (1)")
    await both.source.execute("INSERT INTO t VALUES (1), (2), (3)")
    await both.subscribe()
    await both.copy.execute("TRUNCATE t, whole")
    await both.source.execute("UPDATE t SET b = 1 WHERE a < 3; DELETE FROM t WHERE a = 3")
    await both.caught_up()
    await both.copy.execute("ALTER SUBSCRIPTION s DISABLE")
    await both.source.execute("UPDATE whole SET a = 2")
    await both.copy.execute("ALTER SUBSCRIPTION s ENABLE")
    await both.caught_up()
    counts = "missing_rows, confl_update_missing, confl_delete_missing"
    found = await both.copy.fetchrow(f"SELECT {counts} FROM pg_stat_subscription, pg_stat_subscription_stats")
    assert tuple(found) == (4, 3, 1)


async def test_a_partition_in_several_publications_arrives_once_as_its_topmost_table(both):
    await both.at_both(
        "CREATE TABLE t (a int) PARTITION BY LIST (a); CREATE TABLE mid PARTITION OF t DEFAULT PARTITION BY LIST (a);"
        "CREATE TABLE leaf PARTITION OF mid DEFAULT"
    )
    await both.source.execute(
        "INSERT INTO t VALUES (1); CREATE PUBLICATION leaves FOR ALL TABLES;"
        "CREATE PUBLICATION mid FOR TABLE mid WITH (publish_via_partition_root);"
        "CREATE PUBLICATION top FOR TABLE t WITH (publish_via_partition_root, publish = 'truncate')"
    )
    await both.copy.execute(f"CREATE SUBSCRIPTION s CONNECTION '{both.connection}' PUBLICATION leaves, mid, top")
    await both.copied()
    await both.source.execute("INSERT INTO t VALUES (2)")
    await both.same("t")
    with pytest.raises(asyncpg.ObjectNotInPrerequisiteStateError, match="copied twice"):
        await both.copy.execute("ALTER SUBSCRIPTION s SET PUBLICATION leaves")
    await both.copy.execute("ALTER SUBSCRIPTION s SET PUBLICATION leaves WITH (copy_data = false)")
    await both.source.execute("INSERT INTO t VALUES (3)")
    await both.same("t")


async def test_a_policy_that_would_hide_rows_from_the_owner_holds_the_subscription_up(both):
    await both.at_both("CREATE TABLE t (a int PRIMARY KEY, b int)")
    await both.source.execute("INSERT INTO t VALUES (1, 1)")
    await both.copy.execute(
        "CREATE ROLE boss SUPERUSER; ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT ALL ON t TO boss"
    )
    await both.copy.execute("SET ROLE boss")
    await both.subscribe()
    await both.copy.execute("RESET ROLE; ALTER ROLE boss NOSUPERUSER")
    await both.source.execute("UPDATE t SET b = 2")
    await eventually(lambda: both.copy.fetchval("SELECT last_error ~ 'row-level' FROM pg_stat_subscription"), True)
    await both.copy.execute("ALTER ROLE boss SUPERUSER")
    await both.same("t")
