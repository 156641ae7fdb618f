"""A subscription to PostgreSQL bears DDL amid its first copy, deferrable keys, and what only PostgreSQL sends."""

from __future__ import annotations

import pytest

from tests.unit.sql.replication.mirrors import mirror, rows
from tests.unit.sql.replication.sources import SCENES

pytestmark = pytest.mark.e2e


async def test_postgresql_is_the_source(postgres):
    for scene in SCENES:
        async with mirror(postgres.port) as both:
            await scene(both)
            await both.unsubscribe()


async def test_a_large_value_that_is_not_sent_is_null_and_logged(postgres, caplog):
    async with mirror(postgres.port) as both:
        if both.source.get_server_version().major < 15:
            pytest.skip("an older PostgreSQL has no row filters")
        for name in ("keyed", "whole"):
            await both.at_both(f"CREATE TABLE {name} (id int PRIMARY KEY, body text)")
            await both.source.execute(f"ALTER TABLE {name} ALTER body SET STORAGE EXTERNAL")
            await both.source.execute(f"INSERT INTO {name} VALUES (1, repeat('x', 10000))")
        await both.source.execute("ALTER TABLE whole REPLICA IDENTITY FULL")
        await both.subscribe("FOR TABLE keyed WHERE (id > 10), whole WHERE (id > 10)")
        await both.source.execute("UPDATE keyed SET id = 20; UPDATE whole SET id = 20; UPDATE keyed SET id = id")
        await both.same("whole")
        assert await rows(both.copy, "keyed") == ["(20,)"]
        assert "stored NULL for TOASTed values that the source did not send, in 1 new rows of keyed" in caplog.text


async def test_two_rows_with_a_key_that_only_the_source_defers_are_a_conflict(postgres):
    async with mirror(postgres.port) as both:
        await both.source.execute("CREATE TABLE t (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, word text)")
        await both.source.execute("ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 'old')")
        await both.copy.execute("CREATE TABLE t (id int PRIMARY KEY, word text)")
        await both.subscribe()
        await both.source.execute("INSERT INTO t VALUES (1, 'new'); DELETE FROM t WHERE word = 'old'")
        assert "key (id)=(1)" in await both.stopped()
