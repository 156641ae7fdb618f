"""What a subscription must bear of any source. Each scene runs with a cluster as the source, and with PostgreSQL."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from shardforge.sql.subscriptions import applier
from shardforge.sql.subscriptions.source import Source
from tests.unit.sql.replication.mirrors import eventually, rows

TABLES = """
CREATE TABLE t (id int, a int, b int); CREATE TABLE other (LIKE t);
CREATE TABLE parted (LIKE t) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (10); CREATE TABLE high (LIKE t)"""
ROWS = """
INSERT INTO t VALUES (1, 2, 3); INSERT INTO other VALUES (4, 5, 6);
INSERT INTO low VALUES (7, 8, 9); INSERT INTO high VALUES (10, 11, 12)"""
DDL = {
    "ALTER TABLE t ALTER a TYPE bigint USING a + 1": "t",
    "ALTER TABLE t RENAME TO old; ALTER TABLE other RENAME TO t; ALTER PUBLICATION p SET TABLE t": "t",
    "DROP TABLE t; CREATE TABLE t AS TABLE other; ALTER PUBLICATION p ADD TABLE t": "t",
    "ALTER TABLE t RENAME a TO x; ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME x TO b": "t",
    "ALTER TABLE t DROP a; ALTER TABLE t ADD a int DEFAULT 0": "t",
    "TRUNCATE t; INSERT INTO t VALUES (1, 1, 1)": "t",
    "TRUNCATE low; INSERT INTO low VALUES (1, 1, 1)": "parted",
    "ALTER TABLE parted ALTER a TYPE bigint": "parted",
    "ALTER TABLE parted ATTACH PARTITION high DEFAULT": "parted",
    "ALTER TABLE parted DETACH PARTITION low": "parted",
}


def after_the_first(method, action):
    """While this is entered, something happens as soon as a method of `Source` has returned for the first time."""
    original, due = getattr(Source, method), [action]

    async def followed(*arguments):
        result = await original(*arguments)
        if due:
            await due.pop()()
        return result

    return patch.object(Source, method, followed)


async def ddl_after_the_snapshot(both):
    await both.source.execute("CREATE ROLE reader LOGIN REPLICATION")
    both.connection += " user=reader"
    grant = "GRANT USAGE ON SCHEMA public TO reader; GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader"
    for ddl, table in DDL.items():
        await both.source.execute(f"{TABLES}; {ROWS}; {grant}")
        await both.copy.execute(f"CREATE TABLE {table} (id int, a bigint, b int)")
        with after_the_first("export", lambda ddl=ddl: both.source.execute(f"{ddl}; {grant}")):
            await both.subscribe(f"FOR TABLE {table} WITH (publish_via_partition_root)")
        shown = f"(SELECT id, a, b FROM {table})"
        assert await rows(both.copy, shown) == await rows(both.source, shown), ddl
        await both.unsubscribe()


async def a_copied_table_is_not_kept_locked(both):
    await both.at_both(";".join(f"CREATE TABLE {name} (id int)" for name in "abcd"))
    await both.source.execute("INSERT INTO a VALUES (1); INSERT INTO d VALUES (1)")
    slow, watcher = [await both.both.connect(database="copy") for _ in range(2)]
    await slow.execute("BEGIN; LOCK c, d IN SHARE MODE")
    subscribing = asyncio.create_task(both.subscribe())
    states = "SELECT string_agg(srsubstate::text, '' ORDER BY srrelid::regclass::text) FROM pg_subscription_rel"
    await eventually(lambda: watcher.fetchval(states), "rrdd")
    await both.source.execute("TRUNCATE a, b, d; INSERT INTO a VALUES (2); INSERT INTO d VALUES (2)", timeout=60)
    await slow.execute("COMMIT")
    await subscribing
    await both.same("a", "d")


async def a_table_that_is_no_longer_published_is_not_taken_for_copied(both):
    await both.at_both("CREATE TABLE t (id text)")
    await both.source.execute("CREATE PUBLICATION p FOR TABLE t")
    with after_the_first("export", lambda: both.source.execute("DROP TABLE t; CREATE TABLE t AS SELECT 'new' AS id")):
        await both.copy.execute(f"CREATE SUBSCRIPTION s CONNECTION '{both.connection}' PUBLICATION p")
        told = "SELECT last_error LIKE '%no longer publishes%REFRESH PUBLICATION%' FROM pg_stat_subscription"
        await eventually(lambda: both.copy.fetchval(told), True)
    await both.source.execute("ALTER PUBLICATION p ADD TABLE t")
    await both.copied()
    await both.same("t")


async def changes_that_the_copy_has_need_not_fit_the_table(both):
    await both.source.execute("CREATE TABLE t (id int, gone int); CREATE PUBLICATION p FOR TABLE t")
    await both.copy.execute("CREATE TABLE t (id int)")
    changes = "INSERT INTO t VALUES (1, 1)", "ALTER TABLE t DROP gone", "INSERT INTO t VALUES (2)"
    await both.copy.execute(f"CREATE SUBSCRIPTION s CONNECTION '{both.connection}' PUBLICATION p WITH (enabled = off)")
    for text in changes:
        await both.source.execute(text)
    await both.copy.execute("ALTER SUBSCRIPTION s ENABLE")
    await both.same("t")


async def deferrable_keys_are_checked_at_the_end_of_the_transaction(both):
    whole = "; ALTER TABLE {} REPLICA IDENTITY FULL"
    shapes = {
        "unique_one": "(id int PRIMARY KEY, n int UNIQUE DEFERRABLE)",
        "excluding": "(id int PRIMARY KEY, n int, EXCLUDE (n WITH =) DEFERRABLE)",
        "primary_one": "(id int, n int PRIMARY KEY DEFERRABLE)" + whole,
        "keyless": "(id int, n int UNIQUE DEFERRABLE)" + whole,
        "parted": "(id int PRIMARY KEY, n int) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF {} DEFAULT;"
        " ALTER TABLE part ADD UNIQUE (n) DEFERRABLE",
    }
    for name, shape in shapes.items():
        await both.at_both(f"CREATE TABLE {name} {shape.format(name)}")
        await both.source.execute(f"INSERT INTO {name} SELECT g, g FROM generate_series(1, 8) g")
    await both.source.execute("INSERT INTO keyless VALUES (9, NULL), (9, NULL)")
    await both.subscribe("FOR ALL TABLES WITH (publish_via_partition_root)")
    with patch.object(applier, "GATHERED_CHANGES", 3):
        for name in shapes:
            await both.source.execute(f"UPDATE {name} SET n = n + 1")
            await both.source.execute(
                f"BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO {name} VALUES (20, 2), (21, 2);"
                f" DELETE FROM {name} WHERE id = 20; UPDATE {name} SET n = -n WHERE id = 1; COMMIT"
            )
        await both.same(*shapes)
        await both.source.execute("UPDATE keyless SET n = n + 1; TRUNCATE keyless; INSERT INTO keyless VALUES (1, 1)")
        await both.same("keyless")


async def a_deferrable_key_that_stays_broken_is_a_conflict(both):
    await both.at_both("CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE DEFERRABLE)")
    await both.subscribe()
    await both.copy.execute("INSERT INTO t VALUES (0, 2)")
    for number in (1, 2, 3):
        await both.source.execute(f"INSERT INTO t VALUES ({number}, {number})")
    assert (await both.stopped()).startswith('conflict in table "public.t": duplicate key')
    assert await rows(both.copy, "t") == ["(0,2)", "(1,1)"]


async def rows_without_columns_are_copied_and_followed(both):
    await both.source.execute("CREATE TABLE bare (); CREATE TABLE wider (); ALTER TABLE bare REPLICA IDENTITY FULL")
    await both.copy.execute("CREATE TABLE bare (); CREATE TABLE wider (own text DEFAULT 'x')")
    more = "INSERT INTO bare SELECT FROM generate_series(1, 2); INSERT INTO wider DEFAULT VALUES"
    await both.source.execute(more)
    await both.subscribe()
    await both.source.execute(more)
    await both.source.execute("DELETE FROM bare WHERE ctid = (SELECT min(ctid) FROM bare)")
    await both.caught_up()
    assert await both.copy.fetchval("SELECT count(*) FROM bare") == 3
    assert await rows(both.copy, "wider") == ["(x)", "(x)"]


SCENES = (
    ddl_after_the_snapshot,
    a_copied_table_is_not_kept_locked,
    a_table_that_is_no_longer_published_is_not_taken_for_copied,
    changes_that_the_copy_has_need_not_fit_the_table,
    deferrable_keys_are_checked_at_the_end_of_the_transaction,
    a_deferrable_key_that_stays_broken_is_a_conflict,
    rows_without_columns_are_copied_and_followed,
)
