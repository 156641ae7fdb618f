"""`shardforge advise` on PostgreSQL, and `migrate --shard-by`, which applies the advice while it copies."""

from __future__ import annotations

import psycopg
import pytest

from tests.e2e.commands import command
from tests.e2e.replication.conftest import run
from tests.e2e.replication.test_migrate import equal, manual, typed
from tests.e2e.waiting import until
from tests.tenant_schemas import CASES, HOSTILE, PRICED, said, shard_keys, statements_of, tables, to

pytestmark = pytest.mark.e2e

EVENTS = f"""; CREATE TABLE event (id int PRIMARY KEY, {to("org")}) PARTITION BY RANGE (id);
    CREATE TABLE events PARTITION OF event DEFAULT; INSERT INTO event SELECT g, g % 3 + 1 FROM generate_series(1, 30) g;
    CREATE TABLE skipped ({to("org")}); CREATE ROLE guest LOGIN; ANALYZE"""
CHANGES = """UPDATE task SET x = 'changed' WHERE id = {0}; UPDATE task SET org_id = 9 WHERE id IN ({0} + 1, {0} + 90);
    DELETE FROM task WHERE id = {0} + 2; UPDATE event SET org_id = 9 WHERE id = {0};
    DELETE FROM event WHERE id = {0} + 1"""


def test_postgresql_gets_the_same_advice_and_a_guest_the_same_statements(postgres, programs, server, tmp_path):
    schemas = [CASES[name].sql for name in ("partitions, inheritance and several schemas", "a policy names the tenant")]
    run("psql", postgres.dsn, "-c", "CREATE ROLE guest LOGIN")
    for number, sql in enumerate([HOSTILE, *schemas]):
        there, here = (f"{side.dsn} dbname=advised{number}" for side in (postgres, server))
        for side, dsn in ((postgres, there), (server, here)):
            run("psql", side.dsn, "-c", f"CREATE DATABASE advised{number}")
            run("psql", dsn, "-c", sql)
        script = command("advise", f"{there} user=guest").stdout
        assert statements_of(script)
        assert script == command("advise", here).stdout
        (tmp_path / "shard.sql").write_text(script)
        run("psql", here, "-v", "ON_ERROR_STOP=1", "-f", tmp_path / "shard.sql")
        assert not statements_of(command("advise", here).stdout)


def test_tables_are_sharded_before_their_rows_arrive_and_changes_flow_both_ways(postgres, programs, fresh):
    fresh.start()
    run("psql", postgres.dsn, "-c", "CREATE DATABASE shop")
    source, target = f"{postgres.dsn} dbname=shop", f"{fresh.dsn} dbname=shop"
    check, move, switch, back = manual(source, fresh.advertised)
    sharded = ["--shard-by", "auto", "--exclude-table", "skipped"]
    with psycopg.connect(source, autocommit=True) as old:
        old.execute(PRICED + EVENTS)
        assert "the largest tenant has 70% of the rows; 10% have" in said(command("advise", source).stdout)
        assert 'table "nobody" does not exist' in typed([*move, "--shard-by", "nobody"], programs, 2)
        assert "The tenant is public.org (id), and 3 of " in typed([*check, *sharded], programs)
        typed([*move, *sharded], programs)
        with psycopg.connect(target, autocommit=True) as new:
            assert shard_keys(new) == {"org": "id", "task": "org_id", "event": "org_id"}
            old.execute(CHANGES.format(1))
            for side in (new, old):  # the schema's default does not cover this name
                side.execute(tables(f"later: {to('org', 'buyer_id')}"))
            old.execute("INSERT INTO later VALUES (1, '', 1)")
            assert "Resuming" in typed([*move, *sharded], programs)
            assert shard_keys(new)["later"] == "buyer_id"
            old.execute(CHANGES.format(4))
            assert "may switch" in typed(switch, programs)
            new.execute(CHANGES.format(7))
            until(lambda: equal(source, target, but="public.skipped"))
            assert "may switch back" in typed(back, programs)
        assert old.execute("SELECT count(*), count(*) FILTER (WHERE org_id = 9) FROM task").fetchone() == (97, 6)
