"""The life of a subscription: conflicts, new tables, its password, and its end."""

from __future__ import annotations

import logging
import re

import asyncpg
import pytest

from shardforge.sql.subscriptions.targets import Target
from tests.unit.sql.replication.mirrors import eventually, mirror, rows


async def test_a_conflict_stops_at_its_transaction_and_names_table_key_and_remedy():
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int PRIMARY KEY, name text)")
        await both.subscribe()
        await both.copy.execute("INSERT INTO t VALUES (2, 'mine'), (5, 'mine')")
        for values in ("(1, 'a')", "(2, 'b'), (3, 'b')", "(4, 'c')", "(5, 'd')", "(6, 'e')"):
            await both.source.execute(f"INSERT INTO t VALUES {values}")
        said = await both.stopped()
        assert said.startswith('conflict in table "public.t", key (id)=(2): duplicate key')
        assert await rows(both.copy, "t") == ["(1,a)", "(2,mine)", "(5,mine)"]
        await both.copy.execute(re.search(r"ALTER SUBSCRIPTION s SKIP \(.*\)", said)[0])
        await both.copy.execute("ALTER SUBSCRIPTION s ENABLE")
        assert "(id)=(5)" in await both.stopped()
        await both.copy.execute("DELETE FROM t WHERE id = 5; ALTER SUBSCRIPTION s ENABLE")
        await both.caught_up()
        assert await rows(both.copy, "t") == ["(1,a)", "(2,mine)", "(4,c)", "(5,d)", "(6,e)"]


async def test_an_implicit_cast_does_not_make_the_search_for_a_row_ambiguous():
    async with mirror() as both:
        await both.at_both(
            "CREATE TYPE mood AS ENUM ('ok', 'sad'); CREATE CAST (mood AS text) WITH INOUT AS IMPLICIT;"
            " CREATE TABLE t (m mood PRIMARY KEY, n int)"
        )
        await both.source.execute("INSERT INTO t VALUES ('ok', 1), ('sad', 2)")
        await both.subscribe()
        for change in ("UPDATE t SET n = n + 1", "DELETE FROM t WHERE n = 2", "UPDATE t SET m = 'ok'"):
            await both.source.execute(change)
        await both.caught_up()
        assert await rows(both.copy, "t") == ["(ok,3)"]


async def test_a_missing_column_is_waited_for_and_a_new_table_is_copied_at_refresh():
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int PRIMARY KEY)")
        await both.subscribe()
        await both.source.execute("ALTER TABLE t ADD more int; INSERT INTO t VALUES (1, 1)")
        waits = "SELECT last_error LIKE '%missing replicated columns: \"more\"%' FROM pg_stat_subscription"
        await eventually(lambda: both.copy.fetchval(waits), True)
        counted = "SELECT apply_error_count > 0 FROM pg_stat_subscription_stats"
        await eventually(lambda: both.copy.fetchval(counted), True)
        await both.copy.execute("ALTER TABLE t ADD more int")
        await both.at_both("CREATE TABLE late (id int)")
        await both.source.execute("INSERT INTO late VALUES (1)")
        await both.copy.execute("ALTER SUBSCRIPTION s REFRESH PUBLICATION")
        await both.source.execute("INSERT INTO late VALUES (2)")
        await both.copied()
        await both.same("t", "late")
        assert await both.copy.fetchval("SELECT lag < '1 minute' FROM pg_stat_subscription")


async def test_the_password_is_shown_to_nobody_and_logged_nowhere(caplog):
    caplog.set_level(logging.DEBUG, "shardforge")
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int); CREATE EXTENSION pg_stat_statements")
        await both.copy.execute("SET log_statement = 'all'")
        await both.subscribe()
        await both.copy.execute(f"ALTER SUBSCRIPTION s CONNECTION '{both.connection}'")
        seen = await rows(both.source, "pg_stat_activity") + await rows(both.source, "pg_stat_statements")
        for text in ("CONNECTION 'password=open sesame' PUBLICATION p", "'password=sesame' PUBLICATION p"):
            with pytest.raises(asyncpg.PostgresSyntaxError):
                await both.copy.execute(f"CREATE SUBSCRIPTION other {text}")
        seen += await rows(both.copy, "pg_subscription")
        assert "host=127.0.0.1" in seen[-1]
        assert "sesame" not in str(seen) + str([vars(record) for record in caplog.records])


async def test_a_subscription_takes_its_slot_along_and_no_copy_of_the_database_has_it():
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int)")
        await both.subscribe()
        await both.copy.execute("CREATE PUBLICATION onwards FOR TABLE t WHERE (id > 0) WITH (publish = insert)")
        await both.copy.execute("ALTER SUBSCRIPTION s DISABLE")
        await both.copy.close()
        with pytest.raises(asyncpg.ObjectInUseError, match="has a replication slot"):
            await both.source.execute("DROP DATABASE copy")
        await both.source.execute("CREATE DATABASE third TEMPLATE copy")
        third, copy = await both.both.connect(database="third"), await both.both.connect(database="copy")
        assert await rows(third, "pg_subscription") == []
        assert await rows(third, "pg_publication_tables") == ['(onwards,public,t,{id},"(id > 0)")']
        await copy.execute("ALTER SUBSCRIPTION s ENABLE")
        await copy.execute("DROP SUBSCRIPTION s")
        assert await rows(copy, "pg_replication_slots") + await rows(copy, "pg_subscription_rel") == []


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("CREATE SUBSCRIPTION x CONNECTION 'host=127.0.0.1 port={port} user=nobody' PUBLICATION p", "08006"),
        ("CREATE SUBSCRIPTION x CONNECTION '{connection}' PUBLICATION p", "42P01"),
        ("BEGIN; CREATE SUBSCRIPTION x CONNECTION '{connection}' PUBLICATION p", "25001"),
        ("CREATE SUBSCRIPTION x CONNECTION '' PUBLICATION p WITH (connect = false, enabled)", "42601"),
        ("CREATE SUBSCRIPTION x CONNECTION '' PUBLICATION p WITH (slot_name = 'No')", "42602"),
        (
            "CREATE ROLE ann; SET ROLE ann; CREATE SUBSCRIPTION x CONNECTION '' PUBLICATION p WITH (connect = off)",
            "42501",
        ),
    ],
)
async def test_a_subscription_that_cannot_work_leaves_nothing(statement, sqlstate):
    async with mirror() as both:
        await both.source.execute("CREATE TABLE t (id int); CREATE PUBLICATION p FOR TABLE t")
        with pytest.raises(asyncpg.PostgresError) as caught:
            await both.copy.execute(statement.format(port=both.both.port, connection=both.connection))
        assert caught.value.sqlstate == sqlstate
        await both.copy.execute("ROLLBACK")
        assert await rows(both.copy, "pg_subscription") + await rows(both.copy, "pg_replication_slots") == []


@pytest.mark.parametrize(
    "index",
    [
        "UNIQUE INDEX ON t (n)",
        "INDEX ON t (n, word)",
        "UNIQUE INDEX ON t (lower(word))",
        "INDEX ON t (word) WHERE on_",
    ],
)
async def test_a_row_that_is_named_by_all_its_values_is_found_by_any_index(index, monkeypatch):
    statements, run = {}, Target._execute

    async def noted(target, text, given):
        statements[text] = given
        return await run(target, text, given)

    async with mirror() as both:
        await both.at_both(f"CREATE TABLE t (word text NOT NULL, n int, on_ bool, body json); CREATE {index}")
        await both.source.execute("ALTER TABLE t REPLICA IDENTITY FULL")
        await both.source.execute("INSERT INTO t SELECT 'W' || g, nullif(g, 1), g < 900 FROM generate_series(1, 999) g")
        await both.subscribe()
        await both.copy.execute("ANALYZE t")
        with monkeypatch.context() as patched:
            patched.setattr(Target, "_execute", noted)
            await both.source.execute("UPDATE t SET body = '1' WHERE word IN ('W1', 'W2'); DELETE FROM t WHERE n = 3")
            await both.caught_up()
        assert len(statements) >= 2
        for text, parameters in statements.items():
            assert "Seq Scan" not in str(await both.copy.fetch(f"EXPLAIN {text}", *parameters)), text
        await both.source.execute("UPDATE t SET word = word || 'x', on_ = NOT on_ WHERE n IN (4, 950)")
        await both.same("t")


async def test_a_change_that_has_waited_for_ddl_is_read_by_the_new_type():
    async with mirror() as both:
        await both.source.execute("CREATE TABLE t (id int PRIMARY KEY, n float8)")
        await both.copy.execute("CREATE TABLE t (id int PRIMARY KEY, n float4)")
        await both.subscribe()
        await both.copy.execute("BEGIN; ALTER TABLE t ALTER n TYPE float8")
        await both.source.execute("INSERT INTO t VALUES (1, 1.23456789012)")
        await eventually(lambda: both.copy.fetchval("SELECT count(*) FROM pg_locks WHERE NOT granted"), 1)
        await both.copy.execute("COMMIT")
        await both.same("t")


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
async def test_rows_move_between_tenants_at_both_ends(identity):
    async with mirror() as both:
        await both.at_both("CREATE TABLE t (id int PRIMARY KEY, tenant int) WITH (shard_key = 'tenant')")
        await both.source.execute(f"ALTER TABLE t REPLICA IDENTITY {identity}; INSERT INTO t VALUES (1, 1), (2, 2)")
        await both.subscribe()
        for change in ("tenant = 3 - tenant", "tenant = NULL WHERE id = 1", "id = 3 - id, tenant = 5"):
            await both.source.execute(f"UPDATE t SET {change}")
        await both.caught_up()
        await both.same("t")
